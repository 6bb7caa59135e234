//! How long a channel does without side connections after one of them has broken its connection, or has stalled.

use std::time::{Duration, Instant};

/// One reset costs little. A path that always fails does so three times in the first five minutes, and later about twice an hour.
const FIRST: Duration = Duration::from_secs(10);
const FACTOR: u32 = 6;
const LONGEST: Duration = Duration::from_mins(36);

/// A fault that comes this long after the end of the last pause counts as the first.
const FORGOTTEN_AFTER: Duration = Duration::from_mins(10);

/// The end and the length of the last pause. It outlives the connections to a server.
#[derive(Debug, Default)]
pub struct Pause(Option<(Instant, Duration)>);

impl Pause {
    /// Begins the next pause. A fault during a pause is a late effect of the same cause, and changes nothing.
    pub fn begin(&mut self, now: Instant) {
        let length = match self.0 {
            Some((until, _)) if now < until => return,
            Some((until, length)) if now < until + FORGOTTEN_AFTER => LONGEST.min(FACTOR * length),
            _ => FIRST,
        };
        self.0 = Some((now + length, length));
    }

    /// When the last pause ends, or has ended.
    pub fn until(&self) -> Option<Instant> {
        self.0.map(|(until, _)| until)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_path_that_always_fails_is_tried_ever_more_rarely_and_a_mended_one_is_forgiven() {
        let start = Instant::now();
        let mut pause = Pause::default();
        let mut next_try = |second| {
            pause.begin(start + Duration::from_secs(second));
            (pause.until().unwrap() - start).as_secs()
        };
        assert_eq!([0, 9, 10, 70, 430, 2590].map(&mut next_try), [10, 10, 70, 430, 2590, 4750]);
        assert_eq!(next_try(4750 + 600), 4750 + 610);
    }
}

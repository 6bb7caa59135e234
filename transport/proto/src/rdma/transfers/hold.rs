//! Keeps a state for a while after its cause, and for longer each time that the cause returns soon.

use std::time::{Duration, Instant};

const LONGEST: Duration = Duration::from_secs(1);

#[derive(Debug, Clone, Copy)]
pub(super) struct Hold {
    shortest: Duration,
    /// A hold that starts within this time after the last one is twice as long.
    relapse: Duration,
    /// The end and the length of the last one.
    last: Option<(Instant, Duration)>,
}

impl Hold {
    pub(super) fn new(shortest: Duration, relapse: Duration) -> Self {
        Self { shortest, relapse, last: None }
    }

    #[inline]
    pub(super) fn lasts(&self, now: Instant) -> bool {
        self.last.is_some_and(|(until, _)| now < until)
    }

    /// This has no effect while the hold lasts.
    pub(super) fn start(&mut self, now: Instant) {
        let length = match self.last {
            Some((until, _)) if now < until => return,
            Some((until, length)) if now < until + self.relapse => LONGEST.min(2 * length),
            _ => self.shortest,
        };
        self.last = Some((now + length, length));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn it_doubles_up_to_a_second_while_its_cause_returns_soon() {
        let ms = Duration::from_millis;
        let (mut hold, mut now) = (Hold::new(ms(200), ms(10)), Instant::now());

        for (pause, length) in [(0, 200), (9, 400), (0, 800), (0, 1000), (0, 1000), (10, 200)] {
            now += ms(pause);
            hold.start(now);
            hold.start(now + ms(1));

            now += ms(length);
            assert!(hold.lasts(now - ms(1)) && !hold.lasts(now), "{length}");
        }
    }
}

//! Decides when the side connections of a server are idle.
//!
//! The large frame that causes an offer takes the main connection. So if transfers come at intervals, as checkpoints do, each of them
//! would open a side connection that closes unused. The timeout therefore grows to cover such intervals.

use std::time::{Duration, Instant};

const MIN_TIMEOUT: Duration = Duration::from_secs(10);

/// Some load balancers forget an idle connection after four minutes, and tell neither end.
const MAX_TIMEOUT: Duration = Duration::from_secs(200);

/// Nobody sees how far a frame has come, so each gets the time that it would need at 1 MB/s.
const TIME_PER_BYTE: Duration = Duration::from_micros(1);

pub(super) struct Idleness {
    last_frame: Instant,
    timeout: Duration,
    idle_at: Instant,
}

impl Idleness {
    pub(super) fn new(now: Instant) -> Self {
        Self { last_frame: now, timeout: MIN_TIMEOUT, idle_at: now + MIN_TIMEOUT }
    }

    /// Notes a large frame of `len` bytes, on whichever connection.
    pub(super) fn note(&mut self, len: u64, now: Instant) {
        let interval = now.saturating_duration_since(std::mem::replace(&mut self.last_frame, now));
        self.timeout = self.timeout.max(2 * interval).min(MAX_TIMEOUT);
        let transfer = TIME_PER_BYTE * u32::try_from(len).unwrap_or(u32::MAX);
        self.idle_at = self.idle_at.max(now + self.timeout + transfer);
    }

    /// Notes that earlier frames are still on their way.
    pub(super) fn postpone(&mut self, now: Instant) {
        self.idle_at = self.idle_at.max(now + MIN_TIMEOUT);
    }

    pub(super) fn last_frame(&self) -> Instant {
        self.last_frame
    }

    pub(super) fn is_idle(&self, now: Instant) -> bool {
        now >= self.idle_at
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_timeout_covers_a_long_frame_and_the_interval_of_periodic_ones() {
        let start = Instant::now();
        let (mut idleness, at) = (Idleness::new(start), |seconds| start + Duration::from_secs(seconds));
        let mut idle_after = |second, len| {
            idleness.note(len, at(second));
            (second..).find(|later| idleness.is_idle(at(*later))).unwrap() - second
        };
        assert_eq!([idle_after(0, 0), idle_after(1, 40_000_000), idle_after(2, 0)], [10, 50, 49]);
        assert_eq!([idle_after(62, 0), idle_after(122, 0), idle_after(10_000, 0)], [120, 120, 200]);
    }
}

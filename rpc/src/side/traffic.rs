//! Decides whether a large frame is worth the way over a side connection.
//!
//! That way passes two more threads, which would double the time of a call of 1 MiB that has its connection to itself. So a
//! connection that carries nothing but large frames keeps those that come one at a time, unless they are long enough to hold up the
//! other connections of its dispatcher.

use std::time::{Duration, Instant};

/// A longer frame takes a side connection in any case. It is a little more than the segment of a stream, or a message of 1 MiB.
const MAX_ON_MAIN: u64 = (1 << 20) + (64 << 10);

/// After a small frame or a second call, more are expected for this long.
const MIXED_FOR: Duration = Duration::from_secs(1);

/// What this side has sent on the main connection. It is derived from the connection's count of frames, so a small one costs nothing.
#[derive(Default)]
pub(super) struct Traffic {
    /// That count at the last large frame.
    sent: Option<u64>,
    /// Large frames and control messages that the count does not have yet.
    expected: u64,
    mixed_until: Option<Instant>,
}

impl Traffic {
    /// Returns true if a large frame of `len` bytes should leave the main connection, which has `sent` so many frames.
    pub(super) fn wants_side(&mut self, len: u64, is_alone: bool, sent: u64, now: Instant) -> bool {
        let since = sent - self.sent.replace(sent).unwrap_or(sent);
        if since > self.expected || !is_alone {
            self.note_others(now);
        }
        self.expected = self.expected.saturating_sub(since);
        len > MAX_ON_MAIN || self.mixed_until.is_some_and(|until| now < until)
    }

    /// Notes that large frames do not have the connection to themselves, one at a time.
    pub(super) fn note_others(&mut self, now: Instant) {
        self.mixed_until = Some(now + MIXED_FOR);
    }

    /// Notes that the main connection gets a frame that is not part of a small call.
    pub(super) fn expect_frame(&mut self) {
        self.expected += 1;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    #[test]
    fn large_frames_stay_only_while_they_are_alone() {
        let (mut traffic, start) = (Traffic::default(), Instant::now());
        let mut sent = 7;
        let mut next = |small_before, len, is_alone, millis| {
            sent += small_before;
            let leaves = traffic.wants_side(len, is_alone, sent, start + Duration::from_millis(millis));
            if !leaves {
                traffic.expect_frame();
                sent += 1;
            }
            leaves
        };
        assert!(!next(0, MIB, true, 0) && !next(0, MIB, true, 1));
        assert!(next(0, 2 * MIB, true, 2), "it is too long");
        assert!(next(0, MIB, false, 3) && next(0, MIB, true, 1002), "another one was under way");
        assert!(!next(0, MIB, true, 1003));
        assert!(next(1, MIB, true, 1004) && next(0, MIB, true, 2003), "a small one was sent");
        assert!(!next(0, MIB, true, 2004));
    }
}

//! When the requests of a connection were read. Their deadlines count from then, also if they wait for many turns.

use std::collections::VecDeque;
use std::time::Instant;

use ucrpc_transport::Frames;

/// How many frames had been read at the beginning of each turn that left some of them waiting. The receive window limits
/// the frames that wait, and so the entries.
#[derive(Default)]
pub(super) struct Arrivals(VecDeque<(u64, Instant)>);

impl Arrivals {
    /// Call this when frames may be left for a later turn.
    pub(super) fn note(&mut self, frames: &Frames, now: Instant) {
        let (taken, read) = (frames.taken(), frames.taken() + frames.left() as u64);
        if read > taken.max(self.0.back().map_or(0, |(noted, _)| *noted)) {
            self.0.push_back((read, now));
        }
    }

    /// When the frame was read that was taken last.
    #[inline]
    pub(super) fn of_last(&mut self, frames: &Frames, now: Instant) -> Instant {
        while let Some(&(read, at)) = self.0.front() {
            if frames.taken() <= read {
                return at;
            }
            self.0.pop_front();
        }
        now
    }
}

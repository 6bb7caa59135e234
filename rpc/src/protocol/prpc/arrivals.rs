//! When the requests of a connection were read. Their deadlines count from then, also if they wait for many turns.

use std::collections::VecDeque;
use std::time::Instant;

use ucrpc_transport::Receiver;

/// How many frames had been read at the beginning of each turn that left some of them waiting. The receive window limits
/// the frames that wait, and so the entries.
#[derive(Default)]
pub(super) struct Arrivals(VecDeque<(u64, Instant)>);

impl Arrivals {
    /// Call this when frames may be left for a later turn.
    pub(super) fn note(&mut self, receiver: &Receiver, now: Instant) {
        let (taken, read) = receiver.progress();
        if read > taken.max(self.0.back().map_or(0, |(noted, _)| *noted)) {
            self.0.push_back((read, now));
        }
    }

    /// When the frame was read that the receiver has just returned.
    #[inline]
    pub(super) fn of_last(&mut self, receiver: &Receiver, now: Instant) -> Instant {
        while let Some(&(read, at)) = self.0.front() {
            if receiver.progress().0 <= read {
                return at;
            }
            self.0.pop_front();
        }
        now
    }
}

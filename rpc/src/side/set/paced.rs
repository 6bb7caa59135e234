//! Applies [`Pacing`] to the large frames of calls, if an RDMA card reads them.

use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use ucrpc_transport::__private::{CardReads, card_reads};
use ucrpc_transport::Frame;

use super::{Paced, Sides, State};
use crate::alarm::Alarm;
use crate::side::pacing::{Pacing, Progress, Source, Verdict};

/// The reader looks at a window that stays full at this interval, unless a frame makes it look sooner. The timer takes
/// the loop away from a caller that has borrowed it, so it should be rare.
const RECHECK: Duration = Duration::from_millis(4);

impl Paced {
    fn judge(&mut self, reads: &CardReads, frame: &Frame, now: Instant) -> Verdict {
        if !reads.counts(frame) {
            return Verdict::Side;
        }
        let source = if reads.is_in_place(frame) { Source::InPlace } else { Source::Copied };
        self.pacing.judge(frame.body.len(), source, now)
    }
}

impl Sides {
    /// The state of the pacing, brought up to date.
    fn paced<'a>(&self, state: &'a mut State, now: Instant) -> Option<(&CardReads, &'a mut Paced)> {
        let reads = card_reads(&self.main)?;
        let new = || Paced {
            pacing: Pacing::new(reads.credit(), reads.peer_lets_pass(), now),
            last: Verdict::Side,
            alarm: Alarm::default(),
        };
        let paced = state.paced.get_or_insert_with(new);

        // A frame that leaves the queue just now may be in neither count. The window is then too large by that frame.
        paced
            .pacing
            .on_progress(Progress { read: reads.total_read(), unread: self.main.queued().1 + reads.bytes() }, now);
        Some((reads, paced))
    }

    /// Returns true if the main connection should take a frame now, and no other frame waits for its window.
    pub(super) fn fits_at_once(&self, state: &mut State, frame: &Frame, now: Instant) -> bool {
        let Some((reads, paced)) = self.paced(state, now) else { return false };
        paced.last != Verdict::Wait && paced.judge(reads, frame, now) == Verdict::Main
    }

    /// Decides on the first frame of the queue.
    pub(super) fn pace(&self, state: &mut State, frame: &Frame) -> Verdict {
        let now = Instant::now();
        let Some((reads, paced)) = self.paced(state, now) else { return Verdict::Side };
        paced.last = paced.judge(reads, frame, now);
        if paced.last == Verdict::Wait {
            reads.await_next();
        }
        paced.last
    }

    /// Returns true if frames have lately waited for the window, and its timer will still wake the reader of the main connection.
    pub(crate) fn is_pacing(&self) -> bool {
        let is_ahead = |paced: &Paced| paced.alarm.is_ahead(Instant::now());
        card_reads(&self.main).is_some()
            && self.state.lock().as_ref().and_then(|it| it.paced.as_ref()).is_some_and(is_ahead)
    }

    /// Returns true if the first frame of the queue waits for the window, and the reader needs no wake-up to send it.
    pub(crate) fn awaits_window(&self) -> bool {
        let is_awaited = |paced: &Paced| paced.last == Verdict::Wait && paced.alarm.is_ahead(Instant::now());
        self.state.lock().as_ref().and_then(|state| state.paced.as_ref()).is_some_and(is_awaited)
    }

    /// The bytes of a frame that count against the window, if any do.
    pub(super) fn paced_len(&self, frame: &Frame) -> Option<u64> {
        card_reads(&self.main).filter(|reads| reads.counts(frame)).map(|_| frame.body.len())
    }

    /// Notes that the main connection takes a frame with this [`Self::paced_len`].
    pub(super) fn note_on_main(&self, state: &mut State, len: Option<u64>, now: Instant) {
        let Some(len) = len else { return };
        // The transport may have the frame already, and then the next update forgets the frames before it.
        if let Some((_, paced)) = self.paced(state, now) {
            paced.pacing.on_sent(len);
        }
    }

    /// Ready when the first frame of the queue is worth another try. `None` if its last verdict was a side connection.
    ///
    /// The reader of the main connection learns of room in the window by a call of its `read`. Only the timer wakes `cx`.
    pub(super) fn poll_window(&self, state: &mut State, cx: &mut Context<'_>) -> Option<Poll<()>> {
        match state.paced.as_ref()?.last {
            Verdict::Side => None,
            Verdict::Main => Some(self.main.poll_ready(cx).map(drop)),
            Verdict::Wait => {
                let now = Instant::now();
                let (_, paced) = self.paced(state, now)?;
                if !paced.pacing.must_wait(now) {
                    return Some(Poll::Ready(()));
                }
                Some(paced.alarm.poll(&self.main.dispatcher(), Some(now + RECHECK), cx))
            }
        }
    }
}

//! The queue in which slow handlers of other protocols wait for their [turns](super::turns).

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use tokio::sync::oneshot;

pub(in crate::server) struct TurnQueue {
    waiting: VecDeque<oneshot::Sender<()>>,
    /// How many more slow polls may run in this turn of the dispatcher.
    allowed: usize,
    /// How long the last slow poll took.
    slow_poll: Duration,
    /// When the turn began, moved on by the slow polls since. The time after this has gone to the dispatcher's other work.
    served: Instant,
}

impl TurnQueue {
    pub(in crate::server) fn new(slow_poll: Duration, now: Instant) -> Self {
        Self { waiting: VecDeque::new(), allowed: 0, slow_poll, served: now }
    }

    /// Returns `None` if the call may run. Calls that were woken in earlier turns may have used up this one.
    pub(in crate::server) fn join(&mut self, has_waited: bool) -> Option<oneshot::Receiver<()>> {
        if has_waited && self.allowed > 0 {
            return None;
        }

        if self.waiting.len() == self.waiting.capacity() {
            // Cancelled calls must not pile up.
            self.waiting.retain(|call| !call.is_closed());
            self.waiting.reserve(self.waiting.len());
        }

        let (call, turn) = oneshot::channel();
        if has_waited {
            self.waiting.push_front(call);
        } else {
            self.waiting.push_back(call);
        }
        Some(turn)
    }

    pub(in crate::server) fn pop(&mut self) -> Option<oneshot::Sender<()>> {
        self.waiting.pop_front()
    }

    /// Returns how many calls may run. The queue gets as much time as all other tasks together have taken.
    pub(in crate::server) fn begin_turn(&mut self, now: Instant) -> usize {
        let others = now - std::mem::replace(&mut self.served, now);
        self.allowed = 1 + others.div_duration_f64(self.slow_poll) as usize;
        self.allowed
    }

    pub(in crate::server) fn note_slow_poll(&mut self, time: Duration) {
        self.slow_poll = time;
        self.served += time;
        self.allowed = self.allowed.saturating_sub(1);
    }
}

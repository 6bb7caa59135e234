//! Ends the wait of closed endpoints whose peers never finish connecting.
//!
//! UCX has no timeout for that once the peer has acknowledged its request. The peer may have been killed since, or its card may have no
//! queue pair left. Each such endpoint would keep its own queue pairs, its share and its worker for ever.

use std::{
    ptr::NonNull,
    sync::atomic::{AtomicU64, Ordering::Relaxed},
    time::{Duration, Instant},
};

use super::Slot;
use crate::ucx::worker::Worker;

/// How many milliseconds a closed endpoint waits for its peer. Only tests change it.
pub(crate) static CLOSE_TIMEOUT_MS: AtomicU64 = AtomicU64::new(30_000);

pub(crate) fn close_timeout() -> Duration {
    Duration::from_millis(CLOSE_TIMEOUT_MS.load(Relaxed))
}

impl Worker {
    /// Starts the timeout of an endpoint whose close waits. Those of the connection manager end with its own connection instead.
    pub(super) fn start_close_timeout(&self, slot: &Slot) {
        let due = (!slot.reply.get()).then(|| Instant::now() + close_timeout());
        slot.overdue_at.set(due);
        let next = &self.core().next_overdue;
        next.set(next.get().into_iter().chain(due).min());
    }

    /// When [`Self::close_overdue`] may have something to do.
    pub(crate) fn next_overdue(&self) -> Option<Instant> {
        self.core().next_overdue.get()
    }

    /// Closes by force the endpoints that have waited for [`close_timeout`], and returns how many. One that waits for a tcp lane to send
    /// its data stays, because UCX would use the lane after freeing it. [`Self::limit_sockets`] ends that wait.
    #[cold]
    pub(crate) fn close_overdue(&mut self, now: Instant) -> usize {
        let mut next = None;
        let count = self.stop_waiting(|worker, slot| {
            let is_overdue = slot.overdue_at.get().is_some_and(|at| now >= at);
            if !is_overdue {
                next = next.into_iter().chain(slot.overdue_at.get()).min();
            }
            is_overdue && !(slot.waits.get() > 0 && worker.has_sockets(slot.ep.get()))
        });
        self.core().next_overdue.set(next);
        count
    }

    /// Closes by force the waiting endpoints that have an RC lane, for a worker that is about to end.
    pub(in crate::ucx) fn close_waiting_over_rc(&mut self) {
        self.stop_waiting(|worker, slot| {
            worker.lanes(slot.ep.get()).contains("rc_") && !worker.has_sockets(slot.ep.get())
        });
    }

    /// Closes by force the waiting endpoints that `picks` returns true for. That cancels their flushes, whose end frees the slots.
    fn stop_waiting(&mut self, mut picks: impl FnMut(&Self, &Slot) -> bool) -> usize {
        let waiting: Vec<NonNull<Slot>> = self.core().endpoints.borrow().closing.clone();
        // SAFETY: slots live as long as the core.
        let slots = waiting.iter().map(|place| unsafe { place.as_ref() });
        let picked: Vec<_> = slots.filter(|slot| !slot.ep.get().is_null() && picks(self, slot)).collect();
        picked.iter().for_each(|slot| self.destroy(slot));
        picked.len()
    }
}

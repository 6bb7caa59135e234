//! Wakes the callers of a batch of answers together.
//!
//! Each task that a running task wakes may unpark a worker of tokio, which steals that task and parks again. For all wake-ups that are
//! [deferred](defer), tokio unparks one worker. The deferring worker may block or end before it gets to them, so the wakers stay in a
//! list of ours, which is also emptied whenever the loop's lease is renewed or ends.

use std::{
    fmt,
    panic::{AssertUnwindSafe, catch_unwind},
    sync::Arc,
    task::{Wake, Waker},
};

use super::yielding::{defer, runtime_with_several_workers};
use crate::{
    lock::{Mutex, MutexGuard},
    shared::panics,
};

/// With fewer waiting callers, deferring their wake-ups costs more than it saves.
pub(crate) const MIN_CALLERS: u64 = 8;

/// The callers that have their answers and have not been woken, in the order of those answers.
#[derive(Default)]
pub(crate) struct DeferredWakes(Mutex<Vec<Waker>>);

impl DeferredWakes {
    /// Returns `None` if waking at once is as good.
    pub(crate) fn begin(self: &Arc<Self>) -> Option<WakeBatch<'_>> {
        runtime_with_several_workers()?;
        Some(WakeBatch { wakers: self.0.lock(), _flush: FlushLater(self) })
    }

    /// Adds a waker if others wait already, and returns whether it has.
    pub(crate) fn join(&self, waker: &Waker) -> bool {
        let mut wakers = self.0.lock();
        if wakers.is_empty() {
            return false;
        }
        wakers.push(waker.clone());
        true
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.lock().is_empty()
    }

    pub(crate) fn flush(&self) {
        let wakers = std::mem::take(&mut *self.0.lock());
        for waker in wakers {
            // A panic would lose the other wake-ups, and unwind through tokio's scheduler.
            if let Err(panic) = catch_unwind(AssertUnwindSafe(|| waker.wake())) {
                log!(error, text = panics::text(&*panic), "a caller's waker panicked");
            }
        }
    }
}

impl Wake for DeferredWakes {
    fn wake(self: Arc<Self>) {
        self.flush();
    }
}

/// Collects wakers, which are woken soon after it is dropped.
pub struct WakeBatch<'a> {
    /// This is dropped first, because the flush may happen at once.
    wakers: MutexGuard<'a, Vec<Waker>>,
    _flush: FlushLater<'a>,
}

impl WakeBatch<'_> {
    /// Adds a waker.
    #[inline]
    pub fn push(&mut self, waker: Waker) {
        self.wakers.push(waker);
    }
}

impl fmt::Debug for WakeBatch<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("WakeBatch").finish_non_exhaustive()
    }
}

struct FlushLater<'a>(&'a Arc<DeferredWakes>);

impl Drop for FlushLater<'_> {
    fn drop(&mut self) {
        defer(&Waker::from(self.0.clone()));
    }
}

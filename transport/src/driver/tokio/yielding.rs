//! How a caller lets the other tasks of its thread run.
//!
//! tokio's `yield_now` resumes a task when its worker has run out of work. By then that worker is searching for tasks, and a searching
//! worker that finds one wakes another worker. For a lone caller, that takes longer than its call. So a short task yields in its place,
//! and the worker never runs out of work.

use std::{
    pin::pin,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    },
    task::{Context, Poll, Wake, Waker},
    time::Instant,
};

use tokio::{runtime::Handle, task::coop};

/// A worker that always has work rarely polls tokio's sockets and timers. So a lone caller uses `yield_now` this often, in microseconds.
const FULL_YIELD_EVERY_US: u64 = 2000;

/// tokio's default `event_interval`: a worker polls its sockets and timers after this many tasks. A caller that yields this often
/// within [`FULL_YIELD_EVERY_US`] needs no `yield_now`.
const EVENT_INTERVAL: u64 = 61;

/// A runtime may have a much longer `event_interval`, so `yield_now` still runs after this many yields, or about 50 ms.
const MAX_YIELDS: u64 = 32 * EVENT_INTERVAL;

/// More than the cooperative budget of a task.
const MAX_BUDGET: usize = 256;

/// On a worker of tokio, this wakes `waker` when the worker has run its other tasks. Elsewhere it does so at once.
pub(crate) fn defer(waker: &Waker) {
    _ = pin!(tokio::task::yield_now()).poll(&mut Context::from_waker(waker));
}

/// The current runtime, if it has workers that could wake each other.
pub(super) fn runtime_with_several_workers() -> Option<Handle> {
    Handle::try_current().ok().filter(|runtime| runtime.metrics().num_workers() > 1)
}

/// Yields for the only caller that waits.
pub(crate) struct LoneYield {
    epoch: Instant,
    /// When `yield_now` is due again, in microseconds since `epoch`.
    full_yield_at: AtomicU64,
    /// The yields since the last `yield_now`.
    yields: AtomicU64,
}

impl LoneYield {
    pub(crate) fn new(now: Instant) -> Self {
        Self { epoch: now, full_yield_at: AtomicU64::new(0), yields: AtomicU64::new(0) }
    }

    /// Wakes `waker`. A task that this wakes runs after those that are ready on this thread.
    pub(crate) fn defer(&self, waker: Waker) {
        let Some(runtime) = runtime_with_several_workers() else { return defer(&waker) };
        if self.begin_full_yield(Instant::now()) || !is_on_worker() {
            return defer(&waker);
        }

        runtime.spawn(async move {
            waker.wake();

            // The woken task would run next, on this task's budget. If none is left, tokio moves it to the end of the worker's
            // queue, and notifies no other worker.
            spend_budget();
        });
    }

    /// Counts a yield, and returns true if it has to be `yield_now`.
    pub(crate) fn begin_full_yield(&self, now: Instant) -> bool {
        let now = (now - self.epoch).as_micros() as u64;
        let yields = self.yields.load(Relaxed) + 1;
        let is_due = now >= self.full_yield_at.load(Relaxed) || yields >= MAX_YIELDS;

        self.yields.store(if is_due { 0 } else { yields }, Relaxed);
        if is_due || yields.is_multiple_of(EVENT_INTERVAL) {
            self.full_yield_at.store(now + FULL_YIELD_EVERY_US, Relaxed);
        }
        is_due
    }
}

/// Makes tokio queue the task that the current one has woken last, without notifying another worker.
pub(crate) fn spend_budget() {
    let mut nobody = Context::from_waker(Waker::noop());
    for _ in 0..MAX_BUDGET {
        let Poll::Ready(unit) = coop::poll_proceed(&mut nobody) else { return };
        // Dropping it would return it to the budget.
        std::mem::forget(unit);
    }
}

/// Returns false inside `block_on`, `block_in_place`, `spawn_blocking` and a `LocalSet`, where a spawned task would need another thread.
pub(crate) fn is_on_worker() -> bool {
    let probe = Arc::new(Probe::default());
    defer(&Waker::from(probe.clone()));
    !probe.is_woken.load(Relaxed)
}

#[derive(Default)]
struct Probe {
    is_woken: AtomicBool,
}

impl Wake for Probe {
    fn wake(self: Arc<Self>) {
        self.is_woken.store(true, Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn full_yields_are_rare_while_tokio_polls_often_enough_by_itself() {
        let in_a_second = |gap_us| {
            let start = Instant::now();
            let lone = LoneYield::new(start);
            (0..1_000_000)
                .step_by(gap_us)
                .filter(|us| lone.begin_full_yield(start + Duration::from_micros(*us)))
                .count()
        };
        assert_eq!([25, 100, 5000].map(in_a_second), [21, 500, 200]);
    }
}

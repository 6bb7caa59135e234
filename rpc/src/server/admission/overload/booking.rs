//! A call's part in the backlog: it measures the call's work, tells when its handler is not worth a poll, and reports a missed deadline.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use super::backlog::{Mark, MethodKey, TICK};
use super::clock;
use super::executor::{BUSY, Executor, Overload, State};
use crate::load::with_load;

/// A call that is cancelled after this share of its timeout has missed its deadline. A caller that times out cancels its call, a
/// little before the deadline on this side.
const MISSED: f64 = 0.75;

/// Unless handlers have worked for a call's timeout divided by this, they cannot have been [`BUSY`] until it was [`MISSED`]. So
/// most calls need not read the clock.
const LEAST_WORK: u32 = 4;

/// The caller's deadline is earlier than ours by the work of so many other calls: the request waits for one before it is read, the
/// handler for one before it is polled, and the response for one before it is sent.
const TRANSIT_CALLS: u32 = 3;

/// The request and the response can each also wait for the end of a dispatcher's turn, which lasts a tick.
const TRANSIT_TICKS: u32 = 2;

/// All that counts as at most this share of the timeout, so that expensive calls with short timeouts keep a chance.
const MAX_TRANSIT: f64 = 1.0 / 6.0;

/// If the backlog is empty, and no call was refused for this share of a timeout, the overload was only a burst.
const QUIET: f64 = 0.25;

impl Executor {
    /// Adds a call to the backlog, unless it has no deadline. `read` is when its timeout began.
    pub(crate) fn book(
        self: Arc<Self>,
        method: MethodKey,
        read: Instant,
        deadline: Option<Instant>,
    ) -> Option<Booking> {
        let deadline = deadline?;
        let now = with_load(|load| load.latest(read));
        let (timeout, mut state) = (deadline - now, self.state.lock());
        let (class, begun) = (state.backlog.class(method, timeout), state.backlog.mark(now));
        state.backlog.classes[class].running += 1;
        if state.overload.is_some() {
            // This is how a dispatcher learns of an overload that another thread has found.
            self.overload(&mut state, timeout, clock::now());
        }
        drop(state);
        Some(Booking { executor: self, class, begun, timeout, worked: Duration::ZERO, is_finished: false })
    }
}

/// A call in the backlog of its executor. Dropping it ends the call.
#[derive(Debug)]
pub(crate) struct Booking {
    executor: Arc<Executor>,
    /// An index into [`Backlog::classes`](super::backlog::Backlog::classes).
    class: usize,
    begun: Mark,
    /// The time that the call had left then.
    timeout: Duration,
    worked: Duration,
    is_finished: bool,
}

impl Booking {
    pub(crate) fn is_with(&self, executor: &Arc<Executor>) -> bool {
        Arc::ptr_eq(&self.executor, executor)
    }

    /// Counts a poll of the handler.
    #[inline]
    pub(crate) fn polled(&mut self, time: Duration, is_finished: bool) {
        self.is_finished = is_finished;
        if !time.is_zero() {
            self.add_work(time);
        }
    }

    #[cold]
    fn add_work(&mut self, time: Duration) {
        self.worked += time;
        self.executor.state.lock().backlog.classes[self.class].done += time;
    }

    /// Returns true if the executor is overloaded, most of the call's work is still to do, and its answer would come too late.
    /// The calls that were admitted before the overload was known would otherwise waste a whole timeout.
    #[inline]
    pub(crate) fn is_too_late(&self) -> bool {
        self.executor.limits_backlog.load(Relaxed) && self.lacks_time(clock::now())
    }

    #[cold]
    fn lacks_time(&self, now: Instant) -> bool {
        let state = &mut *self.executor.state.lock();
        let cost = state.backlog.classes[self.class].cost();
        let transit = (TRANSIT_CALLS * cost + TRANSIT_TICKS * TICK).min(self.timeout.mul_f64(MAX_TRANSIT));
        self.executor.overload(state, self.timeout, now).is_some()
            && self.worked < cost / 2
            && self.age(now) + (cost - self.worked) + transit > self.timeout
            && !state.backlog.ahead_of(self.class).is_zero()
    }

    fn age(&self, now: Instant) -> Duration {
        now - self.begun.at
    }

    pub(crate) fn timeout(&self) -> Duration {
        self.timeout
    }

    /// Takes the call out of the backlog, and learns from its cost.
    #[inline]
    fn leave(&self, state: &mut State) {
        let work = &mut state.backlog.classes[self.class];
        work.running -= 1;
        work.done -= self.worked;

        if let Some(abandoned) = &mut work.abandoned {
            abandoned.finished += u64::from(self.is_finished);
        }
        if self.is_finished || (!self.worked.is_zero() && self.worked > work.cost()) {
            state.backlog.sampled += work.sample(self.worked);
        }
    }

    /// The overload that this call proves by ending now.
    fn proved_overload(&self, state: &State, now: Instant) -> Option<Overload> {
        let missed_after = if self.is_finished { self.timeout } else { self.timeout.mul_f64(MISSED) };
        if self.age(now) < missed_after {
            return None;
        }

        if state.backlog.busy_threads(self.begun, now) < BUSY * self.executor.threads() {
            return None;
        }

        // With `block_in_place`, more handlers work at a time than the runtime has workers.
        let threads = state.backlog.effective_threads(self.begun, now).max(self.executor.threads());
        let waiting = state.backlog.ahead_of(self.class).div_f64(threads);
        let overload = Overload::after_miss(state.backlog.mark(now), self.timeout, waiting, threads)?;
        Some(Overload { max_backlog: Some(Duration::MAX), ..overload })
    }
}

impl Drop for Booking {
    fn drop(&mut self) {
        let state = &mut *self.executor.state.lock();
        self.leave(state);

        if let Some(overload) = state.overload.filter(|overload| overload.max_backlog.is_some()) {
            let is_refusing =
                overload.last_refusal.is_some_and(|at| clock::now() - at < overload.period.mul_f64(QUIET));
            if !is_refusing && state.backlog.is_empty_for(overload.period) {
                // It was a burst, and the next one may fit.
                self.executor.set(state, Some(Overload { max_backlog: None, ..overload }));
            }
        }

        let has_worked = state.backlog.worked != self.begun.worked;
        if has_worked && state.backlog.worked - self.begun.worked >= self.timeout / LEAST_WORK {
            let proved = self.proved_overload(state, clock::now());
            self.executor.missed(state, proved);
        }
    }
}

//! Decides when a set of threads is overloaded, and which new calls it refuses then.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::{Duration, Instant};

use ucrpc_transport::__private::Mutex;

use super::backlog::{Abandoned, Backlog, Mark, MethodKey};
use super::clock;
use crate::load::with_load;

/// If handlers take less than this share of an executor's time, it is not their work that makes calls late.
pub(super) const BUSY: f64 = 0.5;

/// The longest wait of a call that an overloaded executor admits, as a share of its timeout. The rest is for another server.
const MAX_WAIT: f64 = 0.5;

/// The same for the backlog alone. A call may take twice as long as the backlog that it finds, because tokio does not poll tasks
/// in the order in which they became ready.
const MAX_BACKLOG: f64 = 0.4;

/// The backlog includes the calls that are running. It refuses none until there are so many for each thread, or else a method that
/// needs most of its timeout would lose threads with each period.
const MORE_THREADS: f64 = 1.25;

/// A miss proves overload for calls whose timeout is at most so many times as long. Others may still fit.
const COVERS: u32 = 2;

/// With so many calls of a class running, their connection may be at its limit. HTTP/2 allows 256.
const MANY: u32 = 128;

/// The number of abandoned calls from which a share is computed. With fewer, a few impatient callers could prove overload.
const ENOUGH_ABANDONED: u64 = 32;

/// Abandoned calls prove overload if at most so many calls finish for each of them, that is, if they are a fifth of all.
const FINISHED_PER_ABANDONED: u64 = 4;

/// An abandoned call counts only if it has waited for this share of the backlog. Its caller had another reason otherwise.
const WAITED_SHARE: f64 = 0.125;

/// Overload lasts in periods of one timeout. Another follows if calls were refused and the handlers stayed busy.
#[derive(Debug, Clone, Copy)]
pub(super) struct Overload {
    pub(super) began: Mark,
    pub(super) period: Duration,
    pub(super) last_refusal: Option<Instant>,
    /// The longest timeout that it applies to. A call with a short timeout proves nothing about those that have more time.
    pub(super) covers: Duration,
    /// Set if an admitted call has missed its deadline, until the backlog is empty and no calls are being refused.
    /// [`MAX_BACKLOG`] applies in addition.
    pub(super) max_backlog: Option<Duration>,
    /// How many handlers work at a time.
    pub(super) threads: f64,
}

impl Overload {
    /// What a call proves that has missed its deadline while so much work was `waiting`.
    pub(super) fn after_miss(began: Mark, timeout: Duration, waiting: Duration, threads: f64) -> Option<Self> {
        let covers = waiting.min(timeout.saturating_mul(COVERS));
        (covers > timeout).then_some(Self {
            began,
            period: timeout,
            last_refusal: None,
            covers,
            max_backlog: None,
            threads,
        })
    }
}

#[derive(Debug, Default)]
pub(super) struct State {
    pub(super) backlog: Backlog,
    pub(super) overload: Option<Overload>,
}

/// What polls handlers: a dispatcher, a runtime, or the part of a pool that one method gets.
pub(crate) struct Executor {
    threads: Box<dyn Fn() -> f64 + Send + Sync>,
    /// True while [`Overload::max_backlog`] is set. Polls read this copy, so they need no lock.
    pub(super) limits_backlog: AtomicBool,
    pub(super) state: Mutex<State>,
}

debug!(Executor);

impl Executor {
    pub(crate) fn new(threads: usize) -> Arc<Self> {
        Self::varying(move || threads as f64)
    }

    /// An executor that shares its threads with others.
    pub(crate) fn varying(threads: impl Fn() -> f64 + Send + Sync + 'static) -> Arc<Self> {
        Arc::new(Self { threads: Box::new(threads), limits_backlog: AtomicBool::new(false), state: Mutex::default() })
    }

    /// So many handlers can certainly work at a time.
    pub(super) fn threads(&self) -> f64 {
        (self.threads)()
    }

    /// Counts the time of a poll, whether or not its call has a booking.
    pub(crate) fn add_work(&self, time: Duration) {
        self.state.lock().backlog.worked += time;
    }

    /// Decides about a new call. `behind` is the work that waits behind it in its connection. The error has the backlog that
    /// the call would wait for.
    pub(crate) fn admit(
        &self,
        method: MethodKey,
        (read, timeout): (Instant, Duration),
        behind: Duration,
        now: Instant,
    ) -> Result<(), Duration> {
        let state = &mut *self.state.lock();
        let overload = self.overload(state, timeout, now);
        let threads = overload.map_or_else(|| self.threads(), |overload| overload.threads);
        let waited = now - read;
        let class = state.backlog.class(method, timeout.saturating_sub(waited));
        let backlog = state.backlog.ahead_of(class).div_f64(threads);
        let waiting = behind.saturating_add(backlog);
        let has_thread = f64::from(state.backlog.calls() + 1) <= threads * MORE_THREADS;
        let is_refused = |overload: Overload| {
            overload.max_backlog.is_some_and(|max| !has_thread && backlog > max.min(timeout.mul_f64(MAX_BACKLOG)))
                || (waited + backlog > timeout.mul_f64(MAX_WAIT) && waiting > timeout)
        };
        if waited >= timeout && with_load(|load| load.has_queued(read, timeout)) {
            self.missed(state, Overload::after_miss(state.backlog.mark(now), timeout, waiting, threads));
        } else if !overload.is_some_and(is_refused) {
            return Ok(());
        }
        if let Some(overload) = state.overload.as_mut().filter(|overload| timeout <= overload.covers) {
            overload.last_refusal = Some(now);
        }
        Err(backlog)
    }

    /// Notes that the caller of another protocol has cancelled a call that was admitted at `begun`.
    ///
    /// A client of HTTP/2 queues the calls that exceed its connection's limit, and they arrive with their whole timeout. Their
    /// deadlines then seem far away when they miss them. So it also proves overload if callers keep abandoning a fifth of their
    /// calls in a long backlog. Halving that backlog makes room on the connection, which empties the client's queue.
    pub(crate) fn abandoned(&self, method: MethodKey, begun: Instant, timeout: Duration) {
        let (state, now) = (&mut *self.state.lock(), clock::now());
        let class = state.backlog.class(method, timeout);
        if state.backlog.classes[class].running < MANY {
            return;
        }
        let (mark, backlog) = (state.backlog.mark(now), state.backlog.ahead_of(class));
        let record = &mut state.backlog.classes[class].abandoned;
        let abandoned = record.get_or_insert(Abandoned { since: mark, calls: 0, finished: 0 });
        abandoned.calls += u64::from(
            begun > abandoned.since.at && now - begun > backlog.div_f64(self.threads()).mul_f64(WAITED_SHARE),
        );
        let Some(Abandoned { since, calls, finished }) =
            record.take_if(|abandoned| abandoned.calls >= ENOUGH_ABANDONED)
        else {
            return;
        };
        let threads = state.backlog.busy_threads(since, now);
        let waiting = backlog.div_f64(threads.max(self.threads()));
        let explains_wait = waiting > (now - begun).mul_f64(MAX_WAIT);
        if FINISHED_PER_ABANDONED * calls >= finished && threads >= BUSY * self.threads() && explains_wait {
            let proved = Overload::after_miss(mark, timeout, Duration::MAX, threads.max(self.threads()));
            self.missed(state, proved.map(|overload| Overload { max_backlog: Some(waiting / 2), ..overload }));
        }
    }

    /// The overload, if it lasts and applies to this timeout. While it lasts, this thread checks all new calls.
    pub(super) fn overload(&self, state: &mut State, timeout: Duration, now: Instant) -> Option<Overload> {
        let mut overload = state.overload?;
        if now - overload.began.at >= overload.period {
            let threads = state.backlog.busy_threads(overload.began, now);
            if overload.last_refusal < Some(overload.began.at) || threads < BUSY * self.threads() {
                self.set(state, None);
                return None;
            }
            let threads = state.backlog.effective_threads(overload.began, now).max(self.threads());
            overload = Overload { began: state.backlog.mark(now), threads, ..overload };
            state.overload = Some(overload);
        }
        with_load(|load| load.note_overload(now.checked_add(overload.period)));
        (timeout <= overload.covers).then_some(overload)
    }

    /// Begins the overload that a miss has proved, or widens the one that lasts.
    pub(super) fn missed(&self, state: &mut State, proved: Option<Overload>) {
        let Some(new) = proved else { return };
        let old = self.overload(state, Duration::ZERO, new.began.at).unwrap_or(new);
        let (period, covers) = (old.period.max(new.period), old.covers.max(new.covers));
        let max_backlog = old.max_backlog.into_iter().chain(new.max_backlog).min();
        self.set(state, Some(Overload { period, covers, max_backlog, ..old }));
    }

    pub(super) fn set(&self, state: &mut State, overload: Option<Overload>) {
        state.overload = overload;
        self.limits_backlog.store(overload.is_some_and(|overload| overload.max_backlog.is_some()), Relaxed);
    }
}

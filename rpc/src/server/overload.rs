//! Decides which calls an overloaded server refuses, for every protocol, and wherever their handlers run.
//!
//! An [`Executor`] refuses nothing until a call has missed its deadline while more work was waiting than fits into its timeout.
//! So a burst that fits its timeouts loses nothing. After such a miss, serving all calls in order would answer each of them just
//! too late. So the executor refuses new calls that would spend half of their time waiting. It stays busy with the others, and
//! the caller still has the time to try another server.
//!
//! Calls wait in two places. A protocol knows how long a request has waited in its connection. The calls that were admitted and
//! have not ended are the backlog: each has a [`Booking`], and is expected to need as much time in polls as others of its
//! [`Class`]. Measuring how long they wait would not do. That is known only when too many have been admitted, and a busy tokio
//! runtime delays even the wake-ups.

use std::cell::{Cell, OnceCell};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::{Duration, Instant};

use rustc_hash::FxHashMap;
use ucrpc_transport::lock::Mutex;

pub(super) const OVERLOADED: &str = "the server is overloaded, so send less, add servers or raise the call's timeout";

/// The longest backlog of an overloaded executor, as a share of a new call's timeout. A call may take twice as long as the
/// backlog that it finds, because tokio does not poll tasks in the order in which they became ready.
const BACKLOG: f64 = 0.4;

/// If handlers take less than this share of an executor's time, it is not their work that makes calls late.
const BUSY: f64 = 0.5;

/// With so many calls of a class running, their connection may be at its limit. HTTP/2 allows 256.
const MANY: u32 = 128;

/// The number of abandoned calls from which a share is computed. With fewer, a few impatient callers could prove overload.
const ENOUGH_ABANDONED: u64 = 32;

/// Abandoned calls prove overload if at most so many calls finish for each of them, that is, if they are a fifth of all.
const FINISHED_PER_ABANDONED: u64 = 4;

/// Calls that are so many times cheaper than those in the backlog are not refused, because that would free almost no time.
const CHEAPER: f64 = 8.0;

/// The average cost of a class forgets half of its samples at this number, so that it follows cheap handlers too.
const MAX_SAMPLES: u32 = 4096;

/// The longest tick of the clock that measures polls.
const TICK: Duration = Duration::from_millis(10);

thread_local! {
    static DISPATCHER: OnceCell<Arc<Executor>> = const { OnceCell::new() };
    /// When the last handler ended during which the coarse clock moved.
    static BUSY_AT: Cell<Option<Instant>> = const { Cell::new(None) };
    /// Until when this thread may be admitting calls for an overloaded executor.
    static OVERLOADED_UNTIL: Cell<Option<Instant>> = const { Cell::new(None) };
    /// The later of these two, so that the fast path reads only one value.
    static CHECK_UNTIL: Cell<Option<Instant>> = const { Cell::new(None) };
}

/// Returns false if a call that was read at this time is certainly not refused.
#[inline]
pub(super) fn needs_check(read: Instant) -> bool {
    CHECK_UNTIL.get().is_some_and(|until| until > read)
}

/// A second check of that kind, which also looks at the timeout. Most calls that were read before a slow poll end here.
#[inline]
pub(super) fn may_be_late(read: Instant, timeout: Duration) -> bool {
    has_queued(read, timeout) || OVERLOADED_UNTIL.get() > Some(read)
}

/// How long handlers have kept this thread since `then`, at least. It reads no clock, and may lack a tick.
#[inline]
pub(crate) fn busy_since(then: Instant) -> Option<Duration> {
    BUSY_AT.get().filter(|at| *at > then).map(|at| at - then)
}

/// Returns true if handlers have occupied this thread for half of a call's time.
#[inline]
fn has_queued(read: Instant, timeout: Duration) -> bool {
    busy_since(read).is_some_and(|busy| busy > timeout.saturating_sub(busy))
}

/// Notes a poll that has kept this thread's dispatcher until now.
pub(super) fn note_slow_poll(held: Duration) {
    let now = Some(Instant::now());
    BUSY_AT.set(now);
    CHECK_UNTIL.set(CHECK_UNTIL.get().max(now));
    DISPATCHER.with(|own| own.get().into_iter().for_each(|executor| executor.add_work(held)));
}

/// Identifies a method within the process.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) struct MethodKey {
    pub(super) service: usize,
    pub(super) method: usize,
}

/// Calls that are expected to need about the same work. The timeout tells a long poll from a quick call of the same method.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
struct Class {
    method: MethodKey,
    magnitude: u32,
}

impl Class {
    fn of(method: MethodKey, timeout: Duration) -> Self {
        Self { method, magnitude: magnitude(timeout) }
    }
}

/// One step is a factor of four.
fn magnitude(timeout: Duration) -> u32 {
    let millis = timeout.as_secs().saturating_mul(1000).saturating_add(timeout.subsec_millis().into());
    millis.max(1).ilog2() / 2
}

/// The time that calls of a class spend in polls.
#[derive(Debug, Default)]
struct Work {
    /// That of the class.
    magnitude: u32,
    running: u32,
    /// What the running calls have had so far.
    done: Duration,
    /// The number of recent calls, and what they needed together.
    samples: u32,
    sampled: Duration,
    abandoned: Option<Abandoned>,
}

/// How calls of a class have ended since one was [abandoned](Executor::abandoned).
#[derive(Debug, Clone, Copy)]
struct Abandoned {
    since: Mark,
    /// Only calls that began later count, so one caller that drops many calls at once proves nothing.
    calls: u64,
    finished: u64,
}

impl Work {
    /// What a call needs on average.
    fn cost(&self) -> Duration {
        self.sampled / self.samples.max(1)
    }

    /// What the running calls still need.
    fn left(&self) -> Duration {
        self.cost().saturating_mul(self.running).saturating_sub(self.done)
    }

    /// The average covers about a second of work. A single sample says little, because it is a whole number of ticks.
    fn sample(&mut self, mut worked: Duration) {
        const FEW: u32 = 16;
        if self.samples >= FEW / 2 && worked > 2 * TICK {
            // The process may have been paused during that call.
            worked = worked.min((8 * self.cost()).max(2 * TICK));
        }
        (self.samples, self.sampled) = (self.samples + 1, self.sampled + worked);
        if self.samples % 2 == 0 && (self.samples >= MAX_SAMPLES || (self.samples >= FEW && self.sampled.as_secs() > 0))
        {
            (self.samples, self.sampled) = (self.samples / 2, self.sampled / 2);
        }
    }
}

/// A point in time, and how long handlers had worked by then.
#[derive(Debug, Clone, Copy)]
struct Mark {
    at: Instant,
    worked: Duration,
}

/// Overload lasts in periods of one timeout. Another follows if calls were refused and the handlers stayed busy.
#[derive(Debug, Clone, Copy)]
struct Overload {
    began: Mark,
    period: Duration,
    last_refusal: Option<Instant>,
    /// The longest timeout that it applies to. A call with a short timeout proves nothing about those that have more time.
    covers: Duration,
    /// Set if an admitted call has missed its deadline, until the backlog is empty and no calls are being refused.
    /// [`BACKLOG`] applies in addition.
    max_backlog: Option<Duration>,
    /// How many handlers work at a time.
    threads: f64,
}

impl Overload {
    /// What a call proves that has missed its deadline while so much work was `waiting`.
    fn after_miss(began: Mark, timeout: Duration, waiting: Duration, threads: f64) -> Option<Self> {
        let covers = waiting.min(timeout.saturating_mul(2));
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
struct State {
    /// A class keeps its index, so a booking needs only one lookup.
    classes: Vec<Work>,
    /// A peer can only choose among a few magnitudes for each method, so a fast hash is safe.
    indices: FxHashMap<Class, usize>,
    /// The time of all polls so far.
    worked: Duration,
    overload: Option<Overload>,
}

impl State {
    /// The index of a class, which is added if it is new.
    fn index(&mut self, class: Class) -> usize {
        *self.indices.entry(class).or_insert_with(|| {
            self.classes.push(Work { magnitude: class.magnitude, ..Work::default() });
            self.classes.len() - 1
        })
    }

    fn mark(&self, at: Instant) -> Mark {
        Mark { at, worked: self.worked }
    }

    /// How many handlers have worked at a time, on average.
    fn busy_threads(&self, since: Mark, now: Instant) -> f64 {
        (self.worked - since.worked).div_duration_f64((now - since.at).max(TICK))
    }

    /// The classes that delay calls of this magnitude. Work with a much longer timeout may be spread over all that time.
    fn competing(&self, magnitude: u32) -> impl Iterator<Item = &Work> {
        self.classes.iter().filter(move |work| work.magnitude <= magnitude + 1)
    }

    /// The work that a call of this class waits for. It is zero for a class that is so cheap that refusing it would not help.
    fn backlog(&self, class: usize) -> Duration {
        let others = || self.competing(self.classes[class].magnitude);
        let left: Duration = others().map(Work::left).sum();
        let weighted: f64 = others().map(|work| work.left().as_secs_f64() * work.cost().as_secs_f64()).sum();
        let cost = self.classes[class].cost().as_secs_f64();
        if CHEAPER * cost * left.as_secs_f64() > weighted { left } else { Duration::ZERO }
    }
}

/// What polls handlers: a dispatcher, or the runtime of `handlers_on`.
#[derive(Debug)]
pub(super) struct Executor {
    threads: f64,
    /// True while [`Overload::max_backlog`] is set. Polls read this copy, so they need no lock.
    limits_backlog: AtomicBool,
    state: Mutex<State>,
}

impl Executor {
    pub(super) fn new(threads: usize) -> Arc<Self> {
        Arc::new(Self { threads: threads as f64, limits_backlog: AtomicBool::new(false), state: Mutex::default() })
    }

    /// The dispatcher that runs on this thread.
    pub(super) fn of_this_thread() -> Arc<Self> {
        DISPATCHER.with(|own| own.get_or_init(|| Self::new(1)).clone())
    }

    /// Counts the time of a poll, whether or not its call has a booking.
    pub(super) fn add_work(&self, time: Duration) {
        self.state.lock().worked += time;
    }

    /// Decides about a new call. `behind` is the work that waits behind it in its connection. The error has the backlog that
    /// the call would wait for.
    pub(super) fn admit(
        &self,
        method: MethodKey,
        (read, timeout): (Instant, Duration),
        behind: Duration,
        now: Instant,
    ) -> Result<(), Duration> {
        let state = &mut *self.state.lock();
        let overload = self.overload(state, timeout, now);
        let threads = overload.map_or(self.threads, |overload| overload.threads);
        let waited = now - read;
        let class = state.index(Class::of(method, timeout.saturating_sub(waited)));
        let backlog = state.backlog(class).div_f64(threads);
        let waiting = behind.saturating_add(backlog);
        let is_refused = |overload: Overload| {
            overload.max_backlog.is_some_and(|max| backlog > max.min(timeout.mul_f64(BACKLOG)))
                || (waited + backlog > timeout / 2 && waiting > timeout)
        };
        if waited >= timeout && has_queued(read, timeout) {
            self.missed(state, Overload::after_miss(state.mark(now), timeout, waiting, threads));
        } else if !overload.is_some_and(is_refused) {
            return Ok(());
        }
        if let Some(overload) = state.overload.as_mut().filter(|overload| timeout <= overload.covers) {
            overload.last_refusal = Some(now);
        }
        Err(backlog)
    }

    /// Adds a call to the backlog, unless it has no deadline. `read` is when its timeout began.
    pub(super) fn book(
        self: Arc<Self>,
        method: MethodKey,
        read: Instant,
        deadline: Option<Instant>,
    ) -> Option<Booking> {
        // This saves reading the clock. If handlers have delayed the call, it lacks at most a tick.
        let (deadline, now) = (deadline?, BUSY_AT.get().map_or(read, |busy| busy.max(read)));
        let (timeout, mut state) = (deadline - now, self.state.lock());
        let (class, begun) = (state.index(Class::of(method, timeout)), state.mark(now));
        state.classes[class].running += 1;
        if state.overload.is_some() {
            // This is how a dispatcher learns of an overload that another thread has found.
            self.overload(&mut state, timeout, Instant::now());
        }
        drop(state);
        Some(Booking { executor: self, class, begun, timeout, worked: Duration::ZERO, is_finished: false })
    }

    /// Notes that the caller of another protocol has cancelled a call that was admitted at `begun`.
    ///
    /// A client of HTTP/2 queues the calls that exceed its connection's limit, and they arrive with their whole timeout. Their
    /// deadlines then seem far away when they miss them. So it also proves overload if callers keep abandoning a fifth of their
    /// calls in a long backlog. Halving that backlog makes room on the connection, which empties the client's queue.
    pub(super) fn abandoned(&self, method: MethodKey, begun: Instant, timeout: Duration) {
        let (state, now) = (&mut *self.state.lock(), Instant::now());
        let class = state.index(Class::of(method, timeout));
        if state.classes[class].running < MANY {
            return;
        }
        let (mark, backlog) = (state.mark(now), state.backlog(class));
        let record = &mut state.classes[class].abandoned;
        let abandoned = record.get_or_insert(Abandoned { since: mark, calls: 0, finished: 0 });
        abandoned.calls += u64::from(begun > abandoned.since.at && now - begun > backlog.div_f64(8.0 * self.threads));
        let Some(Abandoned { since, calls, finished }) =
            record.take_if(|abandoned| abandoned.calls >= ENOUGH_ABANDONED)
        else {
            return;
        };
        let threads = state.busy_threads(since, now);
        let waiting = backlog.div_f64(threads.max(self.threads));
        if FINISHED_PER_ABANDONED * calls >= finished && threads >= BUSY * self.threads && waiting > (now - begun) / 2 {
            let proved = Overload::after_miss(mark, timeout, Duration::MAX, threads.max(self.threads));
            self.missed(state, proved.map(|overload| Overload { max_backlog: Some(waiting / 2), ..overload }));
        }
    }

    /// The overload, if it lasts and applies to this timeout. While it lasts, this thread checks all new calls.
    fn overload(&self, state: &mut State, timeout: Duration, now: Instant) -> Option<Overload> {
        let mut overload = state.overload?;
        if now - overload.began.at >= overload.period {
            let threads = state.busy_threads(overload.began, now);
            if overload.last_refusal < Some(overload.began.at) || threads < BUSY * self.threads {
                self.set(state, None);
                return None;
            }
            overload = Overload { began: state.mark(now), ..overload };
            overload.threads = threads.max(self.threads);
            state.overload = Some(overload);
        }
        let until = now.checked_add(overload.period);
        OVERLOADED_UNTIL.set(OVERLOADED_UNTIL.get().max(until));
        CHECK_UNTIL.set(CHECK_UNTIL.get().max(until));
        (timeout <= overload.covers).then_some(overload)
    }

    /// Begins the overload that a miss has proved, or widens the one that lasts.
    fn missed(&self, state: &mut State, proved: Option<Overload>) {
        let Some(new) = proved else { return };
        let old = self.overload(state, Duration::ZERO, new.began.at).unwrap_or(new);
        let (period, covers) = (old.period.max(new.period), old.covers.max(new.covers));
        let max_backlog = old.max_backlog.into_iter().chain(new.max_backlog).min();
        self.set(state, Some(Overload { period, covers, max_backlog, ..old }));
    }

    fn set(&self, state: &mut State, overload: Option<Overload>) {
        state.overload = overload;
        self.limits_backlog.store(overload.is_some_and(|overload| overload.max_backlog.is_some()), Relaxed);
    }
}

/// A call in the backlog of its executor. Dropping it ends the call.
#[derive(Debug)]
pub(crate) struct Booking {
    executor: Arc<Executor>,
    /// An index into [`State::classes`].
    class: usize,
    begun: Mark,
    /// The time that the call had left then.
    timeout: Duration,
    worked: Duration,
    is_finished: bool,
}

impl Booking {
    /// Counts a poll of the handler.
    #[inline]
    pub(super) fn polled(&mut self, time: Duration, is_finished: bool) {
        self.is_finished = is_finished;
        if !time.is_zero() {
            self.add_work(time);
        }
    }

    #[cold]
    fn add_work(&mut self, time: Duration) {
        self.worked += time;
        self.executor.state.lock().classes[self.class].done += time;
    }

    /// Returns true if the executor is overloaded, most of the call's work is still to do, and its answer would come too late.
    /// The calls that were admitted before the overload was known would otherwise waste a whole timeout.
    #[inline]
    pub(super) fn is_too_late(&self) -> bool {
        self.executor.limits_backlog.load(Relaxed) && self.lacks_time(Instant::now())
    }

    #[cold]
    fn lacks_time(&self, now: Instant) -> bool {
        let state = &mut *self.executor.state.lock();
        let cost = state.classes[self.class].cost();
        // The caller's deadline is earlier than ours: the request may have waited for other handlers before it was read, and
        // the response may do so before it is sent.
        let transit = (3 * cost + 2 * TICK).min(self.timeout / 6);
        self.executor.overload(state, self.timeout, now).is_some()
            && self.worked < cost / 2
            && self.age(now) + (cost - self.worked) + transit > self.timeout
            && !state.backlog(self.class).is_zero()
    }

    fn age(&self, now: Instant) -> Duration {
        now - self.begun.at
    }

    pub(super) fn timeout(&self) -> Duration {
        self.timeout
    }
}

impl Drop for Booking {
    fn drop(&mut self) {
        let executor = &*self.executor;
        let state = &mut *executor.state.lock();
        let work = &mut state.classes[self.class];
        (work.running, work.done) = (work.running - 1, work.done - self.worked);
        work.abandoned.iter_mut().for_each(|abandoned| abandoned.finished += u64::from(self.is_finished));
        if self.is_finished || (!self.worked.is_zero() && self.worked > work.cost()) {
            work.sample(self.worked);
        }
        if let Some(overload) = state.overload.filter(|overload| overload.max_backlog.is_some()) {
            let is_refusing = overload.last_refusal.is_some_and(|at| at.elapsed() < overload.period / 4);
            let is_done = |work: &Work| work.running == 0 || work.cost().is_zero();
            if !is_refusing && state.competing(magnitude(overload.period)).all(is_done) {
                // It was a burst, and the next one may fit.
                executor.set(state, Some(Overload { max_backlog: None, ..overload }));
            }
        }
        // A miss counts after 3/4 of the timeout, and if handlers were `BUSY`. So most calls need not read the clock.
        if state.worked == self.begun.worked || state.worked - self.begun.worked < self.timeout / 4 {
            return;
        }
        let now = Instant::now();
        // A caller that times out cancels its call, a little before the deadline on this side.
        if self.age(now) < if self.is_finished { self.timeout } else { self.timeout - self.timeout / 4 } {
            return;
        }
        let threads = state.busy_threads(self.begun, now);
        if threads >= BUSY * executor.threads {
            // With `block_in_place`, more handlers work at a time than the runtime has workers.
            let threads = threads.max(executor.threads);
            let waiting = state.backlog(self.class).div_f64(threads);
            let proved = Overload::after_miss(state.mark(now), self.timeout, waiting, threads);
            executor.missed(state, proved.map(|overload| Overload { max_backlog: Some(Duration::MAX), ..overload }));
        }
    }
}

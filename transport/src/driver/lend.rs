//! A dispatcher that lends its loop while its thread sleeps, and what a caller may do with that loop.
//!
//! A caller runs the transports and the [portable](crate::Portable) protocols. Tasks, commands and all other protocols stay with
//! the thread. `queue/handover.rs` decides who has the loop, and `borrow.rs` when a caller asks for it.
//!
//! A loop may also have a *host*: a task of tokio that waits for its input in the thread's place (`host.rs`).

use std::{
    cell::RefCell,
    io,
    ops::ControlFlow::{self, Break, Continue},
    rc::Rc,
    sync::{
        Arc, Weak,
        atomic::{AtomicBool, AtomicU32, Ordering::Relaxed},
    },
    task::Waker,
    time::{Duration, Instant},
};

use atomic_waker::AtomicWaker;

use crate::{
    WaitPolicy,
    driver::{
        burst::Burst,
        core::Core,
        sleep::Asleep,
        tasks::Tasks,
        waits::{Next, Waits},
        wakes::DeferredWakes,
        yielding::{LoneYield, defer},
    },
    event::{
        poller::Key,
        standby::{Standby, WakeReason},
    },
    queue::handover::{self, Completed, Handover, Loop, Outcome},
    shared::{
        dispatcher,
        tasks::{self, ReadyTasks, with_ready},
    },
    turn::{TurnBudget, with_budget},
};

/// The thread takes its loop back between one and two of these after the last caller has run it.
const LEASE: Duration = Duration::from_millis(1);

/// How long a caller that has work goes on before the other tasks of its thread get their turn.
pub(super) const TIME_SLICE: Duration = Duration::from_micros(25);

/// How many more turns a caller runs for work that is left when it has its answer.
const LAST_TURNS: usize = 4;

/// How many batches of frames the protocols read after one turn.
const READS_PER_TURN: usize = 8;

/// How many turns a host runs before the other tasks of its thread get theirs. One reads, one sends, and one finds nothing.
const HOST_TURNS: usize = 3;

/// How many frames callers send during one sleep of the thread. The next one wakes it, so that the rest of a series leaves in batches.
const SENDS_PER_SLEEP: u32 = 4;

/// The part of a lending dispatcher that any thread may use.
pub(crate) struct Signals {
    dispatcher: Weak<dispatcher::Shared>,
    /// A caller has asked for the loop, so the thread does not spin with it.
    pub(super) is_wanted: AtomicBool,
    /// How many of the next calls do not ask.
    pub(super) pause: AtomicU32,
    /// A host that has not got the loop. The thread wakes it before it sleeps.
    pub(super) waiting_host: AtomicWaker,
    pub(super) host_has_left: AtomicBool,
    /// A host sends what other tasks leave in the writers.
    pub(super) is_hosted: AtomicBool,
    pub(super) wakes: Arc<DeferredWakes>,
    lone_yield: LoneYield,
}

impl handover::Signals for Signals {
    fn recall(&self) {
        self.dispatcher.upgrade().inspect(|dispatcher| dispatcher.wake_thread());
    }

    fn defer(&self, waker: &Waker) {
        defer(waker);
    }

    fn defer_alone(&self, waker: Waker) {
        self.lone_yield.defer(waker);
    }
}

/// The thread's side.
pub(crate) struct Lender {
    handover: Arc<Handover<Box<Lent>>>,
    standby: Arc<Standby>,
    /// `None` while the thread sleeps.
    lent: Option<Box<Lent>>,
}

impl Lender {
    pub(super) fn new(core: &Rc<RefCell<Core>>) -> io::Result<Self> {
        let io = &core.borrow().io;
        let standby = Arc::new(Standby::new(&io.poller, &io.shared.waker)?);
        let handover: Arc<Handover<Box<Lent>>> = Handover::new(Signals {
            dispatcher: Arc::downgrade(&io.shared),
            is_wanted: AtomicBool::new(false),
            pause: AtomicU32::new(0),
            waiting_host: AtomicWaker::new(),
            host_has_left: AtomicBool::new(false),
            is_hosted: AtomicBool::new(false),
            wakes: Arc::default(),
            lone_yield: LoneYield::new(io.now),
        });
        _ = io.shared.lender.set(Box::new(handover.clone()));
        let lent = Lent {
            core: core.clone(),
            shared: io.shared.clone(),
            standby: standby.clone(),
            ready: ReadyTasks::NONE,
            waits: Waits::default(),
            burst: Burst::default(),
            wakes: handover.signals().wakes.clone(),
            renew_at: io.now,
            is_watched: true,
            was_borrowed: false,
            host: None,
            is_recalled: false,
            sends_left: 0,
        };
        Ok(Self { handover, standby, lent: Some(Box::new(lent)) })
    }

    pub(super) fn is_wanted(&self) -> bool {
        self.handover.signals().is_wanted.load(Relaxed)
    }

    /// Does what [`Core::sleep`] does, and lets callers use the loop meanwhile.
    pub(super) fn sleep(&mut self, core: &RefCell<Core>, woken: &dyn Fn() -> bool) {
        let Some(asleep) = core.borrow_mut().fall_asleep(woken) else { return };
        let mut lent = self.lent.take().expect("the thread has the loop while it is awake");
        lent.host.take_if(|_| self.handover.signals().host_has_left.load(Relaxed));
        self.handover.signals().is_hosted.store(lent.host.is_some(), Relaxed);
        lent.is_recalled = false;
        lent.sends_left = SENDS_PER_SLEEP;
        lent.watch(true);
        self.handover.lend(lent);
        self.handover.signals().waiting_host.wake();
        let woken = self.standby.sleep(asleep.timeout);
        let (lent, has_no_leader) = self.handover.take_back().expect("callers leave the loop in its place");
        let (lent, signals) = (self.lent.insert(lent), self.handover.signals());
        if woken == WakeReason::Timer {
            signals.is_wanted.store(false, Relaxed);
            if let Some(pause) = has_no_leader.then(|| lent.waits.stalled(2 * LEASE)).flatten() {
                signals.pause.store(pause, Relaxed);
            }
        }
        with_ready(|ready| ready.arrived.append(&mut lent.ready.arrived));
        // The detector judges only a sleep that nobody has interrupted. After a caller, the lease leads to such a sleep.
        let was_borrowed = std::mem::take(&mut lent.was_borrowed);
        if was_borrowed {
            lent.burst.end();
            lent.wakes.flush();
        }
        core.borrow_mut().wake_up_elsewhere(&asleep, woken == WakeReason::Timeout && !was_borrowed);
    }
}

/// A loop whose thread sleeps.
pub(crate) struct Lent {
    core: Rc<RefCell<Core>>,
    shared: Arc<dispatcher::Shared>,
    standby: Arc<Standby>,
    /// The portable protocols that have frames. It never has tasks.
    ready: ReadyTasks,
    waits: Waits,
    burst: Burst,
    wakes: Arc<DeferredWakes>,
    /// One [`LEASE`] before the timer fires.
    renew_at: Instant,
    /// The poller's edges wake the thread.
    is_watched: bool,
    was_borrowed: bool,
    host: Option<Waker>,
    /// The host has found work for the thread.
    is_recalled: bool,
    /// See [`SENDS_PER_SLEEP`].
    sends_left: u32,
}

// SAFETY: other threads reach this value only between `lend` and `take_back` in `Lender::sleep`, one at a time under the
// handover's lock. In between, the dispatcher's thread runs nothing but `Standby::sleep`, so every `Rc` and `RefCell` of the loop
// has one user at a time, and the lock orders these uses. The UCX workers of a lending dispatcher are in the serialized mode.
// The application's values that are not `Send` are in tasks and in protocols. A caller cannot reach the tasks. It calls only
// protocols that are `Portable`, and so `Send` (`Inbox::wake`). It drops none, because a protocol's task does that.
unsafe impl Send for Lent {}

/// What a caller expects of the loop.
#[derive(Clone, Copy)]
pub(super) struct Expected<'a> {
    pub(super) now: Instant,
    /// The caller's connection, unless other callers wait too.
    pub(super) only: Option<Key>,
    pub(super) is_pending: &'a dyn Fn() -> bool,
}

impl Lent {
    fn watch(&mut self, is_on: bool) {
        let is_on = is_on && self.host.is_none();
        if std::mem::replace(&mut self.is_watched, is_on) != is_on {
            self.standby.watch(&self.core.borrow().io.poller, is_on);
        }
    }

    /// Sets the timer at most once in each [`LEASE`].
    #[inline]
    fn renew(&mut self, now: Instant) {
        if self.renew_at <= now {
            self.renew_at = now + LEASE;
            self.standby.wake_after(2 * LEASE);
            // They must not wait for a lease that other callers keep renewing.
            self.wakes.flush();
        }
    }

    /// Lets `act` write to a wire. `has_leader` says that a caller will run the loop soon, and so send what is left.
    #[inline(always)]
    pub(super) fn send<R>(&mut self, has_leader: bool, act: impl FnOnce(&mut Core, bool) -> R) -> R {
        let core = &mut *self.core.borrow_mut();
        let result = act(core, has_leader || self.host.is_some());
        if let Some(host) = &self.host {
            defer(host);
        } else if !has_leader && core.has_queued_work() {
            self.shared.nudge();
        }
        result
    }

    /// Lets `act` write to a wire of an armed loop, whose thread sleeps on unless something is left to do.
    ///
    /// A UCX worker needs arming again only after it has signalled an event. But an operation that has not ended may need progress
    /// that no event asks for.
    pub(super) fn send_armed(&mut self, act: impl FnOnce(&mut Core) -> bool) -> bool {
        let Some(left) = self.sends_left.checked_sub(1) else { return false };
        self.sends_left = left;

        let core = &mut *self.core.borrow_mut();
        let next_timer = core.io.timers.next();
        let is_taken = act(core);

        let needs_progress = core.io.engines().any(|engine| !engine.ops.is_empty() || engine.worker.has_events());
        if needs_progress || core.has_queued_work() || core.io.timers.next() != next_timer {
            self.shared.nudge();
        }
        is_taken
    }

    /// Runs the loop for its host, which is woken if it has to do so again before the next input. Returns false if it is the
    /// thread's turn.
    pub(super) fn run_for_host(&mut self, handover: &Handover<Box<Self>>, host: &Waker) -> bool {
        if self.is_recalled {
            return false;
        }
        if self.host.is_none() {
            self.host = Some(host.clone());
            handover.signals().is_hosted.store(true, Relaxed);
        }
        self.renew(Instant::now());
        let Self { core, shared, ready, .. } = self;
        let marked = Marked::new(shared, ready);
        core.borrow_mut().wake_up_elsewhere(&Asleep { timeout: Duration::ZERO, by_timer: true }, false);
        let is_idle = (0..HOST_TURNS).take_while(|_| !handover.is_reclaimed()).any(|_| {
            with_budget(TurnBudget::begin);
            let worked = turn(core, shared) != Progress::Idle;
            shared.load.get().map(|meter| meter.end_turn(worked, core.borrow().io.now, Instant::now()));
            !worked
        });
        drop(marked);
        if is_idle && self.arm() {
            return true;
        }
        self.is_recalled = needs_thread(&self.shared) || handover.is_reclaimed();
        if self.is_recalled {
            self.shared.wake_thread()
        } else {
            defer(host)
        }
        !self.is_recalled
    }

    /// Arms the sources of input. Returns false if there is work.
    fn arm(&mut self) -> bool {
        // The thread's timeout does not know the timers that were set meanwhile.
        self.renew(Instant::now());
        let woken = || !self.ready.is_empty() || self.shared.is_stopped();
        let mut core = self.core.borrow_mut();
        core.io.set_sleeps_at_once(true);
        core.fall_asleep(&woken).is_some()
    }

    /// Runs the loop until a caller has an answer, or spinning is over.
    #[inline]
    pub(super) fn run(&mut self, handover: &Handover<Box<Self>>, expected: Expected<'_>) -> Outcome {
        let WaitPolicy::Adaptive { spin: budget } = self.shared.wait_policy() else { return Outcome::NeedsThread };
        self.renew(expected.now);
        self.shared.wake.wake_up();
        let Self { core, shared, ready, waits, .. } = self;
        let _marked = Marked::new(shared, ready);
        let has_sent = {
            let core = &mut *core.borrow_mut();
            core.io.now = expected.now;
            core.expect_input(expected.only);
            !core.io.staged.is_empty()
        };

        let mut is_pending = (expected.is_pending)();
        let is_shared = expected.only.is_none();
        let outcome = loop {
            let progress = turn(core, shared);
            if is_pending && progress == Progress::Read {
                is_pending = (expected.is_pending)();
            }
            if needs_thread(shared) || handover.is_reclaimed() {
                break Outcome::NeedsThread;
            }
            if progress != Progress::Idle && waits.found_work() {
                shared.counters.spin_hits.add(1);
            }

            let step = match progress {
                _ if !is_pending => Break(Outcome::Done),
                // The input was for other callers, which should run now.
                Progress::Read => Break(Outcome::Yield),
                // The leaders of other dispatchers may have requests to send, or answers to read.
                _ if has_sent && is_shared => Break(Outcome::Yield),
                Progress::Transferred => after_transfer(&mut core.borrow_mut(), expected.now),
                Progress::Idle => after_idle_turn(&mut core.borrow_mut(), waits, handover.signals(), budget, is_shared),
            };
            if let Break(outcome) = step {
                break outcome;
            }
        };

        if outcome == Outcome::Done {
            waits.reset();
            for _ in (0..LAST_TURNS).take_while(|_| core.borrow().has_queued_work()) {
                turn(core, shared);
            }
        }
        outcome
    }
}

/// What a turn of a borrowed loop has done.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Progress {
    Idle,
    /// The transports had work, but no frame is complete.
    Transferred,
    /// A protocol has read frames.
    Read,
}

/// Goes on until the time slice that `began` then is over.
#[inline]
fn after_transfer(core: &mut Core, began: Instant) -> ControlFlow<Outcome> {
    core.io.now = Instant::now();
    if core.io.now > began + TIME_SLICE { Break(Outcome::Yield) } else { Continue(()) }
}

/// Spins for at most `budget`. If other callers wait too, the other tasks of this thread run between two turns.
#[inline]
fn after_idle_turn(
    core: &mut Core,
    waits: &mut Waits,
    signals: &Signals,
    budget: Duration,
    is_shared: bool,
) -> ControlFlow<Outcome> {
    let now = Instant::now();
    core.io.now = now;

    let pause = match waits.idle(now, budget, is_shared || core.io.peer_needs_core, || core.io.take_new_rdma_bytes()) {
        Next::Spin => None,
        Next::YieldCore => {
            std::thread::yield_now();
            waits.yielded(now.elapsed())
        }
        Next::GiveBack(pause) => Some(pause),
    };
    if let Some(pause) = pause {
        signals.pause.store(pause, Relaxed);
        return Break(Outcome::Idle);
    }

    if is_shared { Break(Outcome::Yield) } else { Continue(()) }
}

/// Runs one turn without tasks.
#[inline]
fn turn(core: &RefCell<Core>, shared: &dispatcher::Shared) -> Progress {
    let worked = core.borrow_mut().turn();
    let has_read = (0..READS_PER_TURN).take_while(|_| Tasks::read_next(shared)).count() > 0;
    shared.counters.turns.add(1);
    shared.counters.turns_with_work.add(u64::from(worked | has_read));

    match (worked, has_read) {
        (_, true) => Progress::Read,
        (true, false) => Progress::Transferred,
        (false, false) => Progress::Idle,
    }
}

#[inline]
fn needs_thread(shared: &dispatcher::Shared) -> bool {
    !shared.commands.is_empty() || !shared.woken_tasks.is_empty() || shared.is_stopped()
}

impl Loop for Box<Lent> {
    type Signals = Signals;

    fn borrow(&mut self) {
        self.was_borrowed = true;
        self.waits.reset();
        self.renew(Instant::now());
        self.watch(false);
    }

    fn give_back(&mut self) -> bool {
        self.shared.wake.wake_up();
        let is_armed = self.arm();
        if is_armed {
            self.watch(true);
        }
        is_armed
    }

    #[inline]
    fn rest(&mut self, follows: bool) -> bool {
        if follows {
            // The loop counts as awake until the next leader is done, so that a frame in a queue does not wake the thread.
            return !needs_thread(&self.shared);
        }
        self.shared.wake.begin_arming();
        let is_finished = self.ready.is_empty() && !self.core.borrow().has_queued_work();
        is_finished && !needs_thread(&self.shared) && self.shared.wake.commit_sleep()
    }

    #[inline]
    fn has_other_users(&self) -> bool {
        let core = self.core.borrow();
        core.conns.len() > self.shared.quiet_connections.load(Relaxed) || core.listeners.len() > 0
    }

    fn is_burst(&mut self, call: Completed) -> bool {
        let core = self.core.borrow();
        let WaitPolicy::Adaptive { spin } = self.shared.wait_policy() else { return false };

        // The caller may work for as long as it may wait.
        core.listeners.len() == 0 && self.burst.note(core.io.now, spin.min(LEASE) * 2, call)
    }
}

/// Marks this thread as the one that runs a borrowed loop, and gives it the loop's list of protocols.
struct Marked<'a>(&'a mut ReadyTasks);

impl<'a> Marked<'a> {
    #[inline]
    fn new(shared: &dispatcher::Shared, own: &'a mut ReadyTasks) -> Self {
        tasks::set_current(tasks::borrowed(shared.id));
        with_ready(|ready| std::mem::swap(&mut ready.arrived, &mut own.arrived));
        Self(own)
    }
}

impl Drop for Marked<'_> {
    #[inline]
    fn drop(&mut self) {
        with_ready(|ready| std::mem::swap(&mut ready.arrived, &mut self.0.arrived));
        tasks::set_current(0);
    }
}

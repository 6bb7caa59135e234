//! The state that a dispatcher shares with its handles.

use std::{
    any::Any,
    cell::Cell,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, AtomicU8, AtomicU64, AtomicUsize, Ordering},
    },
    thread::JoinHandle,
    time::{Duration, Instant},
};

use atomic_waker::AtomicWaker;
use crossbeam_queue::SegQueue;

use crate::{
    Error, ErrorKind, Pool,
    config::{DispatcherConfig, WaitPolicy},
    event::poller::{Key, Waker},
    lock::Mutex,
    queue::{Announce, Process, RingSender, WakeState},
    shared::{command::Command, connection::pack, farewell::Farewell, load::Load, placed::Staying, without_ucx},
    stats::DispatcherCounters,
};

/// The state that a dispatcher shares with its handles.
///
/// Every caller reads the first fields. The order keeps them out of the cache lines that each turn changes.
#[repr(C)]
pub(crate) struct Shared {
    pub(crate) id: u64,
    /// The driver's state for lending the loop to callers, if it does that.
    pub(crate) lender: OnceLock<Box<dyn Any + Send + Sync>>,
    process: Process,
    pub(crate) wait: AtomicU64,
    stopped: AtomicBool,
    pub(crate) config: DispatcherConfig,
    pub(crate) wake: WakeState,
    pub(crate) waker: Waker,
    /// How many threads hold a [`Waking`].
    waking: AtomicUsize,
    /// How many connections get only input that a caller waits for.
    pub(crate) quiet_connections: AtomicUsize,
    pub(crate) commands: SegQueue<Command>,
    pub(crate) woken_tasks: SegQueue<Woken>,
    ring: RingSender<u64>,
    pub(crate) pool: Pool,
    pub(crate) counters: DispatcherCounters,
    pub(crate) load: Load,
    pub(crate) staying: Staying,
    pub(crate) farewell: Farewell,
    pub(crate) thread: Mutex<Option<JoinHandle<()>>>,
}

/// Tells the detector of lost wake-ups that this thread has yet to wake the dispatcher, however long it waits for a CPU.
pub(crate) struct Waking<'a>(&'a AtomicUsize);

impl Drop for Waking<'_> {
    #[inline]
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::SeqCst);
    }
}

pub(crate) struct TaskWaker {
    pub(crate) key: Key,
    /// The task is in [`ReadyTasks`]. Only the dispatcher's thread uses this flag.
    pub(crate) is_listed: AtomicBool,
    /// The task is in the queue that other threads fill.
    pub(crate) queued: Announce,
    pub(crate) dispatcher: Arc<Shared>,
}

/// A task that must be polled.
pub(crate) struct Woken(pub(crate) Arc<TaskWaker>);

thread_local! {
    /// The id of the dispatcher that runs on this thread, or 0. It allows a quick check.
    static CURRENT_ID: Cell<u64> = const { Cell::new(0) };
}

/// Whether dispatcher `id` runs on this thread.
#[inline]
pub(crate) fn is_current(id: u64) -> bool {
    CURRENT_ID.get() == id
}

/// Marks dispatcher `id` as running on this thread, or none for 0.
pub(crate) fn set_current(id: u64) {
    CURRENT_ID.set(id);
}

/// Source of ids, which identify the dispatchers of this process.
static NEXT_ID: AtomicU64 = AtomicU64::new(1);

const BUSY: u64 = u64::MAX;

const EVENT: u64 = 0;

pub(crate) fn encode(policy: WaitPolicy) -> u64 {
    match policy {
        WaitPolicy::Busy => BUSY,
        WaitPolicy::Event => EVENT,
        WaitPolicy::Adaptive { spin } => (spin.as_nanos() as u64).clamp(1, 4_000_000_000),
    }
}

impl Shared {
    pub(crate) fn new(config: DispatcherConfig, pool: Option<Pool>, waker: Waker, ring: RingSender<u64>) -> Arc<Self> {
        without_ucx::note_dispatcher(&config);
        Arc::new(Self {
            id: NEXT_ID.fetch_add(1, Ordering::Relaxed),
            wake: WakeState::new(),
            waker,
            waking: AtomicUsize::new(0),
            lender: OnceLock::new(),
            quiet_connections: AtomicUsize::new(0),
            commands: SegQueue::new(),
            woken_tasks: SegQueue::new(),
            ring,
            wait: AtomicU64::new(encode(config.wait)),
            pool: pool.unwrap_or_else(|| Pool::new(&config.pool)),
            counters: DispatcherCounters::default(),
            load: Load::new(),
            staying: Staying::default(),
            stopped: AtomicBool::new(false),
            process: Process::this(),
            farewell: Farewell::new(),
            thread: Mutex::new(None),
            config,
        })
    }

    /// Puts a connection on the ready ring.
    #[inline]
    pub(crate) fn ready(&self, key: Key) {
        let _waking = self.begin_waking();
        self.ring.push(pack(key));
        self.nudge();
    }

    /// Why the dispatcher executes no commands. `None` if it runs.
    pub(crate) fn gone(&self) -> Option<Error> {
        let text = if self.is_stopped() {
            "the dispatcher has stopped"
        } else if self.is_left_behind() {
            "this process was forked from the one that runs the dispatcher: start another dispatcher here"
        } else {
            return None;
        };
        Some(Error::new(ErrorKind::Stopped, text))
    }

    /// Whether the dispatcher's thread runs in the process that this one was forked from.
    #[inline]
    pub(crate) fn is_left_behind(&self) -> bool {
        !self.process.is_this() && !is_current(self.id)
    }

    /// Sends a command to the dispatcher. Drops it if the dispatcher has stopped.
    pub(crate) fn command(&self, command: Command) {
        let _waking = self.begin_waking();
        self.commands.push(command);
        if let Some(error) = self.gone() {
            // The thread may have ended without seeing the command. Commands that are dropped here report an error.
            while let Some(command) = self.commands.pop() {
                command.reject(&error);
            }
        } else {
            self.nudge();
        }
    }

    /// Drops the tasks that were woken after the dispatcher's end. They hold references to this value, which contains
    /// them.
    pub(crate) fn forget_woken(&self) {
        while self.woken_tasks.pop().is_some() {}
    }

    /// Hold the result from before a push until after its nudge. It is `None` while the dispatcher runs, so that the producers of a
    /// busy one share no further write.
    #[inline]
    #[must_use]
    pub(crate) fn begin_waking(&self) -> Option<Waking<'_>> {
        (!self.wake.is_running()).then(|| self.count_waking())
    }

    fn count_waking(&self) -> Waking<'_> {
        self.waking.fetch_add(1, Ordering::SeqCst);
        Waking(&self.waking)
    }

    pub(crate) fn is_being_woken(&self) -> bool {
        self.waking.load(Ordering::SeqCst) > 0
    }

    /// Wakes the dispatcher if it sleeps. Call it after putting work where the dispatcher looks for it.
    #[inline]
    pub(crate) fn nudge(&self) {
        if self.wake.notify() {
            self.wake_thread();
        }
    }

    /// Ends the thread's current or next sleep.
    pub(crate) fn wake_thread(&self) {
        let _waking = self.count_waking();
        if let Err(error) = self.waker.wake() {
            log!(error, dispatcher = self.id, %error, "cannot wake the dispatcher");
        }
    }

    #[inline]
    pub(crate) fn wait_policy(&self) -> WaitPolicy {
        match self.wait.load(Ordering::Relaxed) {
            BUSY => WaitPolicy::Busy,
            EVENT => WaitPolicy::Event,
            nanos => WaitPolicy::Adaptive { spin: Duration::from_nanos(nanos) },
        }
    }

    pub(crate) fn is_stopped(&self) -> bool {
        self.stopped.load(Ordering::SeqCst)
    }

    pub(crate) fn stop(&self) {
        self.stopped.store(true, Ordering::SeqCst);
        self.nudge();
    }
}

/// How a set of dispatchers distributes new connections. A connection stays where it was placed.
///
/// An `auto://` client opens up to two TCP connections before its fastest one. These do not count. A listener's first dispatcher
/// accepts its connections, and keeps a new one if it has no other.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
#[non_exhaustive]
pub enum Placement {
    /// Each dispatcher in turn. A listener passes over those that have more of its connections than others.
    #[default]
    RoundRobin,
    /// The dispatcher with the fewest connections of any kind.
    LeastLoaded,
}

impl Placement {
    /// Chooses a dispatcher, and returns its index. Prefers one that has not stopped. A listener gives its `own` connections on
    /// each of them.
    pub(crate) fn choose<T: AsRef<Shared>>(self, from: &[T], own: &[Staying], turn: &AtomicUsize) -> usize {
        let first = turn.fetch_add(1, Ordering::Relaxed);
        let load = |index: &usize| {
            let dispatcher = from[*index].as_ref();
            let connections = match self {
                Self::RoundRobin => own.get(*index).map_or(0, Staying::get),
                Self::LeastLoaded => dispatcher.staying.get(),
            };
            (dispatcher.is_stopped(), connections)
        };
        (0..from.len()).map(|i| first.wrapping_add(i) % from.len()).min_by_key(load).expect("a set is never empty")
    }
}

/// The state that a [`crate::Sleep`] shares with the dispatcher's timer.
pub(crate) struct SleepState {
    pub(crate) at: Instant,
    pub(crate) stage: AtomicU8,
    /// The timer's number, or 0 if there is none. Only the thread that has the loop uses it.
    pub(crate) number: AtomicU64,
    pub(crate) waker: AtomicWaker,
}

/// The request for a timer is on its way to the dispatcher.
const ASKED: u8 = 0;

/// The dispatcher has set the timer.
pub(crate) const ARMED: u8 = 1;

const FIRED: u8 = 2;

pub(crate) const DROPPED: u8 = 3;

impl SleepState {
    pub(crate) fn new(at: Instant) -> Arc<Self> {
        Arc::new(Self { at, stage: AtomicU8::new(ASKED), number: AtomicU64::new(0), waker: AtomicWaker::new() })
    }

    /// Returns `false` if nobody waits for the timer any more.
    pub(crate) fn try_arm(&self) -> bool {
        self.stage.compare_exchange(ASKED, ARMED, Ordering::AcqRel, Ordering::Acquire).is_ok()
    }

    /// Wakes the sleeper, because its time has come.
    pub(crate) fn fire(&self) {
        self.stage.store(FIRED, Ordering::Release);
        self.waker.wake();
    }

    pub(crate) fn is_fired(&self) -> bool {
        self.stage.load(Ordering::Acquire) == FIRED
    }
}

//! A subchannel is a place for one connection to a server. It opens the connection when a call needs one, opens it again
//! after a loss, and keeps trying while the server cannot be reached.

mod connect;

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, MutexGuard};
use std::task::{Context, Waker};
use std::time::{Duration, Instant};

use rustc_hash::FxHashMap;
use ucrpc_transport::{Observer, lock::Mutex};

use super::choice::Outcome;
use super::endpoint::Endpoint;
use super::events::Membership;
use super::health::{Health, ServerState};
use super::wait_queue::WaitQueue;
use crate::client::connection::Conn;
use crate::{Code, Status};

pub(crate) const GONE: &str =
    "the channel's dispatcher has ended, or belongs to the process that this one was forked from";

/// What a subchannel needs from its channel.
pub(crate) trait Connector {
    /// Starts the task that opens the subchannel's connection.
    fn connect(&self, subchannel: &Arc<Subchannel>, for_stream: bool);

    /// Whether calls wait for a server that cannot be reached.
    fn waits_for_ready(&self) -> bool;

    /// The most streams on one connection.
    fn max_streams(&self) -> usize;
}

enum Phase {
    Idle,
    Connecting,
    Open(Arc<Conn>),
    /// The server cannot be reached. The subchannel's task keeps trying.
    Down(Status),
    Closed,
}

/// Calls that wait for the connection to open, each with its place in their order. The key identifies a waker, so that a call
/// which looks again is found quickly among 100,000 others.
#[derive(Default)]
struct Waiters(FxHashMap<(usize, usize), (usize, Waker)>);

impl Waiters {
    fn add(&mut self, waker: &Waker) {
        let (identity, place) = ((waker.data().addr(), std::ptr::from_ref(waker.vtable()).addr()), self.0.len());
        self.0.entry(identity).or_insert_with(|| (place, waker.clone()));
    }

    fn wake(self) {
        let mut all: Vec<_> = self.0.into_values().collect();
        all.sort_unstable_by_key(|(place, _)| *place);
        all.into_iter().for_each(|(_, waker)| waker.wake());
    }
}

struct State {
    phase: Phase,
    since: Instant,
    /// Why the last connection ended, until there is a new one.
    loss: Option<Status>,
    /// A faster connection will replace the open one.
    is_temporary: bool,
    /// The task skips its pause, because a stream waits for the faster connection or a cluster has no other server.
    connect_now: bool,
    /// One call has the connection to itself.
    taken: bool,
    waiters: Waiters,
    /// Wakes the subchannel's task while it waits before the next attempt.
    task: Option<Waker>,
    /// The connection that is being opened.
    opening: Option<Observer>,
}

impl State {
    fn enter(&mut self, phase: Phase) -> Phase {
        if std::mem::discriminant(&phase) != std::mem::discriminant(&self.phase) {
            self.since = Instant::now();
        }
        if matches!(phase, Phase::Open(_) | Phase::Closed) {
            self.loss = None;
        }
        std::mem::replace(&mut self.phase, phase)
    }

    fn has(&self, conn: &Arc<Conn>) -> bool {
        matches!(&self.phase, Phase::Open(current) if Arc::ptr_eq(current, conn))
    }

    /// The connection, if it is good for another call, or even for a stream. Nothing else decides that.
    #[inline]
    fn usable(&self, for_stream: bool) -> Option<&Arc<Conn>> {
        match &self.phase {
            Phase::Open(conn) if conn.takes_calls() && !(for_stream && self.is_temporary) => Some(conn),
            _ => None,
        }
    }
}

pub(crate) struct Subchannel {
    pub(crate) endpoint: Endpoint,
    /// Its place among the server's subchannels.
    pub(crate) number: u32,
    state: Mutex<State>,
    /// Calls that wait for a connection to themselves. `None` where calls share connections.
    wait_queue: Option<Arc<WaitQueue>>,
    pub(crate) health: Health,
    pub(crate) membership: Option<Membership>,
    /// In a cluster, it has carried a stream.
    pub(crate) has_streamed: AtomicBool,
}

/// A subchannel at one moment.
pub(crate) struct SubchannelSnapshot {
    pub(crate) state: ServerState,
    pub(crate) since: Instant,
    pub(crate) conn: Option<Arc<Conn>>,
    /// Why there is no connection.
    pub(crate) cause: Option<Status>,
    pub(crate) is_closed: bool,
    /// It is down, and has been told to [try again](Subchannel::retry_now).
    pub(crate) is_retrying: bool,
}

/// What a subchannel has for a call right now.
pub(crate) enum Found {
    Open(Picked),
    /// Another call has the connection to itself.
    Taken,
    /// The connection is being opened. The subchannel wakes the call when that changes.
    Opening,
    /// The server cannot be reached.
    Down(Status),
}

impl Subchannel {
    pub(crate) fn new(
        endpoint: Endpoint,
        number: u32,
        wait_queue: Option<Arc<WaitQueue>>,
        membership: Option<Membership>,
    ) -> Arc<Self> {
        let state = State {
            phase: Phase::Idle,
            since: Instant::now(),
            loss: None,
            is_temporary: false,
            connect_now: false,
            taken: false,
            waiters: Waiters::default(),
            task: None,
            opening: None,
        };
        let (health, has_streamed) = Default::default();
        Arc::new(Self { endpoint, number, membership, state: Mutex::new(state), wait_queue, health, has_streamed })
    }

    #[inline]
    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    /// What the connection that is being opened waits for.
    pub(crate) fn opening_step(&self) -> Option<String> {
        let step = self.lock().opening.as_ref()?.opening_step()?;
        Some(format!("{step} ({})", self.endpoint.address))
    }

    /// The open connection, if there is one. It may be taken.
    pub(crate) fn open(&self) -> Option<Arc<Conn>> {
        self.lock().usable(false).cloned()
    }

    /// The open connection for one more attempt, unless another call has it to itself. With `for_stream`, it is one that
    /// no faster one will replace.
    #[inline]
    pub(crate) fn pick(&self, for_stream: bool) -> Option<Picked> {
        self.take(&mut self.lock(), for_stream)
    }

    #[inline]
    fn take(&self, state: &mut State, for_stream: bool) -> Option<Picked> {
        if state.taken {
            return None;
        }
        let picked = Picked::new(state.usable(for_stream)?, self.number);
        state.taken = self.wait_queue.is_some();
        Some(picked)
    }

    /// An attempt is done with the connection.
    #[inline]
    pub(crate) fn put_back(&self) {
        if let Some(wait_queue) = &self.wait_queue {
            self.pass_on(wait_queue);
        }
    }

    #[inline(never)]
    fn pass_on(&self, wait_queue: &WaitQueue) {
        self.lock().taken = false;
        wait_queue.wake_first();
    }

    pub(crate) fn snapshot(&self) -> SubchannelSnapshot {
        let subchannel = self.lock();
        let (conn, is_closed) = (subchannel.usable(false).cloned(), matches!(subchannel.phase, Phase::Closed));
        let (state, cause) = match &subchannel.phase {
            Phase::Idle => (ServerState::Idle, subchannel.loss.clone()),
            Phase::Connecting => (ServerState::Connecting, subchannel.loss.clone()),
            Phase::Open(_) if conn.is_some() => (ServerState::Open, None),
            Phase::Open(_) | Phase::Closed => (ServerState::Leaving, None),
            Phase::Down(status) => (ServerState::Down, Some(status.clone())),
        };
        let is_retrying = state == ServerState::Down && subchannel.connect_now;
        SubchannelSnapshot { state, since: subchannel.since, conn, cause, is_closed, is_retrying }
    }

    pub(crate) fn is_taken(&self) -> bool {
        self.lock().taken
    }

    pub(crate) fn is_sparing(&self) -> bool {
        self.membership.as_ref().is_some_and(|of| of.events.is_sparing.load(Ordering::Relaxed))
    }

    pub(crate) fn notify_discovery(&self) {
        self.membership.iter().for_each(|membership| membership.events.notify_change());
    }

    /// Starts to connect, unless that is in progress or has just failed. Wakes nobody at the end.
    pub(crate) fn warm_up(self: &Arc<Self>, inner: &dyn Connector, for_stream: bool) {
        {
            let mut state = self.lock();
            match &state.phase {
                Phase::Open(_) if state.usable(false).is_some() => return,
                Phase::Idle | Phase::Open(_) => drop(state.enter(Phase::Connecting)),
                Phase::Connecting | Phase::Down(_) | Phase::Closed => return,
            }
        }
        inner.connect(self, for_stream);
    }

    pub(crate) fn is_down(&self) -> bool {
        matches!(self.lock().phase, Phase::Down(_) | Phase::Closed)
    }

    /// The connection for one more attempt, or why there is none. Connects if nobody does.
    pub(crate) fn find(self: &Arc<Self>, inner: &dyn Connector, for_stream: bool, cx: &Context<'_>) -> Found {
        let (start, upgrader) = {
            let mut state = self.lock();
            if state.taken {
                return Found::Taken;
            }
            if let Some(picked) = self.take(&mut state, for_stream) {
                return Found::Open(picked);
            }
            let start = match &state.phase {
                Phase::Down(status) if !inner.waits_for_ready() => return Found::Down(status.clone()),
                Phase::Closed => return Found::Down(Status::new(Code::ECLOSE, GONE)),
                Phase::Open(_) if state.usable(false).is_some() => {
                    state.connect_now = true;
                    false
                }
                Phase::Idle | Phase::Open(_) => true,
                Phase::Connecting | Phase::Down(_) => false,
            };
            if start {
                state.enter(Phase::Connecting);
            }
            state.waiters.add(cx.waker());
            (start, if state.connect_now { state.task.take() } else { None })
        };
        if start {
            inner.connect(self, for_stream);
        }
        upgrader.into_iter().for_each(Waker::wake);
        Found::Opening
    }

    fn set(&self, phase: Phase) {
        self.replace(self.lock(), None, phase, false);
    }

    /// Changes the phase, unless the subchannel is closed, or expected to have a connection that it no longer has. `is_temporary` says that a
    /// faster connection follows. Returns whether the phase was changed.
    fn replace(
        &self,
        mut state: MutexGuard<'_, State>,
        expected: Option<&Arc<Conn>>,
        phase: Phase,
        is_temporary: bool,
    ) -> bool {
        if matches!(state.phase, Phase::Closed) || expected.is_some_and(|conn| !state.has(conn)) {
            drop(state);
            return false;
        }
        state.is_temporary = is_temporary;
        let is_same = !std::mem::take(&mut state.connect_now)
            && matches!((&state.phase, &phase), (Phase::Down(old), Phase::Down(new)) if old == new);
        let (before, waiters, task) = (state.enter(phase), std::mem::take(&mut state.waiters), state.task.take());
        drop(state);
        if let Phase::Open(conn) = before {
            conn.retire();
        }
        if !is_same {
            self.notify_discovery();
        }
        waiters.wake();
        task.into_iter().for_each(Waker::wake);
        true
    }

    /// No faster connection can be opened at the moment, so streams take the open one.
    fn settle_for(&self, conn: &Arc<Conn>) -> bool {
        let waiters = {
            let mut state = self.lock();
            if !state.has(conn) {
                return false;
            }
            (state.is_temporary, state.connect_now) = (false, false);
            std::mem::take(&mut state.waiters)
        };
        waiters.wake();
        true
    }

    /// The channel is gone, or its list has dropped the server.
    pub(crate) fn close(&self) {
        self.set(Phase::Closed);
    }

    /// Ends the pause before the next attempt to connect, if the server could not be reached. Returns whether that is so.
    pub(crate) fn retry_now(&self) -> bool {
        let mut state = self.lock();
        let is_down = matches!(state.phase, Phase::Down(_));
        state.connect_now |= is_down;
        drop(state);
        self.wake_task();
        is_down
    }

    pub(crate) fn wake_task(&self) {
        let task = self.lock().task.take();
        task.into_iter().for_each(Waker::wake);
    }

    /// A connection has ended. The next call that needs one connects again.
    pub(crate) fn lost(&self, conn: &Arc<Conn>, why: Status) {
        if self.is_sparing() && !self.has_streamed.load(Ordering::Relaxed) {
            // Otherwise the socket stays until the server closes its side, which only the last data of a stream needs.
            conn.sender.abort();
        }
        // A call may have noticed that before, and started another task.
        if self.replace(self.lock(), Some(conn), Phase::Idle, false) {
            self.lock().loss = Some(why);
        }
    }
}

/// A connection that was picked for an attempt. Dropping it returns the connection.
pub(crate) struct Picked {
    pub(crate) conn: Arc<Conn>,
    /// What a call's search remembers of it.
    pub(crate) tried: u32,
    /// In a cluster, until the outcome is reported: whether this is the server's attempt that is timed.
    pub(crate) is_timed: Option<bool>,
    /// On a ring, some bits of the call's key, and never 0.
    pub(crate) key: u16,
    /// The caller has chosen the server, and may just be asking whether it has a method.
    pub(crate) is_addressed: bool,
}

impl Picked {
    #[inline]
    pub(crate) fn new(conn: &Arc<Conn>, tried: u32) -> Self {
        Self { conn: conn.clone(), tried, is_timed: None, key: 0, is_addressed: false }
    }

    /// Tells the server's records how the attempt ended, and how long it took.
    #[inline]
    pub(crate) fn report(&mut self, outcome: Outcome, took: Duration) {
        let (subchannel, nanos) = (&*self.conn.subchannel, took.as_nanos() as u64);
        subchannel.health.note(outcome, nanos);
        if let (Some(is_timed), Some(membership)) = (self.is_timed.take(), &subchannel.membership) {
            let outcome =
                if outcome == Outcome::Unavailable && self.is_addressed { Outcome::Rejected } else { outcome };
            membership.load.end(is_timed, outcome, nanos, self.key);
        }
    }

    #[cold]
    fn report_cancelled(&mut self) {
        self.report(Outcome::Cancelled, Duration::ZERO);
    }
}

impl Drop for Picked {
    #[inline]
    fn drop(&mut self) {
        if self.is_timed.is_some() {
            self.report_cancelled();
        }
        self.conn.subchannel.put_back();
    }
}

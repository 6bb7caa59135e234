//! A lane is a place for one connection to a server. It opens the connection when a call needs one, opens it again
//! after a loss, and keeps trying while the server cannot be reached.
//!
//! On `auto://`, the first connection opens over TCP, so that the first calls need not wait for shared memory or UCX. If
//! something faster is possible, another connection replaces it a moment later. Streams wait for that one, because they
//! may stay for long. A connection that is on TCP because a resource was missing is replaced in the same way, as soon as there
//! is enough. So is one whose RDMA did not work.

use std::sync::{Arc, MutexGuard, Weak};
use std::task::{Context, Poll, Waker, ready};
use std::time::{Duration, Instant};

use rustc_hash::FxHashMap;
use ucrpc_transport::{Address, Connection, Dispatcher, ErrorKind, FallbackReason, Observer, lock::Mutex};

use super::ChannelInner;
use super::connection::{Conn, Reader};
use super::health::{Health, ServerState};
use super::news::Membership;
use super::pick::{Line, Picked};
use super::plain;
use super::receive_buffers::ReceiveBuffers;
use super::retry::Backoff;
use crate::alarm::Alarm;
use crate::cluster::Endpoint;
use crate::{Code, Status};

pub(super) const GONE: &str =
    "the channel's dispatcher has ended, or belongs to the process that this one was forked from";

/// How long the first connection has the dispatcher to itself, besides waiting for its first answer. A process that makes a
/// call or two and ends needs nothing faster.
const HEAD_START: Duration = Duration::from_millis(10);

/// The pauses between attempts to open a faster connection, if a resource is missing.
const MISSING: Backoff = Backoff { first: Duration::from_secs(1), max: Duration::from_secs(300), jitter: 0.5 };

/// The same if both sides have RDMA, and it did not work.
const BROKEN: Backoff = Backoff { first: Duration::from_secs(30), max: Duration::from_secs(600), jitter: 0.2 };

enum LanePhase {
    Idle,
    Connecting,
    Open(Arc<Conn>),
    /// The server cannot be reached. The lane's task keeps trying.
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

struct LaneState {
    phase: LanePhase,
    since: Instant,
    /// Why the last connection ended, until there is a new one.
    loss: Option<Status>,
    /// A faster connection will replace the open one.
    is_temporary: bool,
    /// A stream waits for the faster connection.
    upgrade_now: bool,
    /// One call has the connection to itself.
    taken: bool,
    waiters: Waiters,
    /// Wakes the lane's task while it waits before the next attempt.
    task: Option<Waker>,
    /// The connection that is being opened.
    opening: Option<Observer>,
}

impl LaneState {
    fn enter(&mut self, phase: LanePhase) -> LanePhase {
        if std::mem::discriminant(&phase) != std::mem::discriminant(&self.phase) {
            self.since = Instant::now();
        }
        if matches!(phase, LanePhase::Open(_) | LanePhase::Closed) {
            self.loss = None;
        }
        std::mem::replace(&mut self.phase, phase)
    }

    fn has(&self, conn: &Arc<Conn>) -> bool {
        matches!(&self.phase, LanePhase::Open(current) if Arc::ptr_eq(current, conn))
    }

    /// The connection, if it is good for another call, or even for a stream. Nothing else decides that.
    #[inline]
    fn usable(&self, for_stream: bool) -> Option<&Arc<Conn>> {
        match &self.phase {
            LanePhase::Open(conn) if conn.takes_calls() && !(for_stream && self.is_temporary) => Some(conn),
            _ => None,
        }
    }
}

pub(super) struct Lane {
    pub(super) endpoint: Endpoint,
    /// Its place among the server's lanes.
    pub(super) number: u32,
    state: Mutex<LaneState>,
    /// Calls that wait for a connection to themselves. `None` where calls share connections.
    line: Option<Arc<Line>>,
    pub(super) health: Health,
    pub(super) membership: Option<Membership>,
}

/// A lane at one moment.
pub(super) struct Look {
    pub(super) state: ServerState,
    pub(super) since: Instant,
    pub(super) conn: Option<Arc<Conn>>,
    /// Why there is no connection.
    pub(super) cause: Option<Status>,
    pub(super) is_closed: bool,
}

/// What a lane has for a call right now.
pub(super) enum Found {
    Open(Picked),
    /// Another call has the connection to itself.
    Taken,
    /// The connection is being opened. The lane wakes the call when there is news.
    Opening,
    /// The server cannot be reached.
    Down(Status),
}

impl Lane {
    pub(super) fn new(
        endpoint: Endpoint,
        number: u32,
        line: Option<Arc<Line>>,
        membership: Option<Membership>,
    ) -> Arc<Self> {
        let state = LaneState {
            phase: LanePhase::Idle,
            since: Instant::now(),
            loss: None,
            is_temporary: false,
            upgrade_now: false,
            taken: false,
            waiters: Waiters::default(),
            task: None,
            opening: None,
        };
        Arc::new(Self { endpoint, number, membership, state: Mutex::new(state), line, health: Health::default() })
    }

    #[inline(always)]
    fn lock(&self) -> MutexGuard<'_, LaneState> {
        self.state.lock()
    }

    /// What the connection that is being opened waits for.
    pub(super) fn opening_step(&self) -> Option<String> {
        let step = self.lock().opening.as_ref()?.opening_step()?;
        Some(format!("{step} ({})", self.endpoint.address))
    }

    /// The open connection, if there is one. It may be taken.
    pub(super) fn open(&self) -> Option<Arc<Conn>> {
        self.lock().usable(false).cloned()
    }

    /// The open connection for one more attempt, unless another call has it to itself. With `for_stream`, it is one that
    /// no faster one will replace.
    #[inline(always)]
    pub(super) fn pick(&self, for_stream: bool) -> Option<Picked> {
        self.take(&mut self.lock(), for_stream)
    }

    #[inline(always)]
    fn take(&self, state: &mut LaneState, for_stream: bool) -> Option<Picked> {
        if state.taken {
            return None;
        }
        let picked = Picked { conn: state.usable(for_stream)?.clone(), tried: self.number, is_timed: None };
        state.taken = self.line.is_some();
        Some(picked)
    }

    /// An attempt is done with the connection.
    #[inline]
    pub(super) fn put_back(&self) {
        if let Some(line) = &self.line {
            self.pass_on(line);
        }
    }

    #[inline(never)]
    fn pass_on(&self, line: &Line) {
        self.lock().taken = false;
        line.call_next();
    }

    pub(super) fn look(&self) -> Look {
        let lane = self.lock();
        let (conn, is_closed) = (lane.usable(false).cloned(), matches!(lane.phase, LanePhase::Closed));
        let (state, cause) = match &lane.phase {
            LanePhase::Idle => (ServerState::Idle, lane.loss.clone()),
            LanePhase::Connecting => (ServerState::Connecting, lane.loss.clone()),
            LanePhase::Open(_) if conn.is_some() => (ServerState::Open, None),
            LanePhase::Open(_) | LanePhase::Closed => (ServerState::Leaving, None),
            LanePhase::Down(status) => (ServerState::Down, Some(status.clone())),
        };
        Look { state, since: lane.since, conn, cause, is_closed }
    }

    pub(super) fn is_taken(&self) -> bool {
        self.lock().taken
    }

    pub(super) fn tell_cluster(&self) {
        self.membership.iter().for_each(|membership| membership.news.tell_change());
    }

    /// Starts to connect, unless that is under way or has just failed. Wakes nobody at the end.
    pub(super) fn warm_up(self: &Arc<Self>, inner: &Arc<ChannelInner>, for_stream: bool) {
        {
            let mut state = self.lock();
            match &state.phase {
                LanePhase::Open(_) if state.usable(false).is_some() => return,
                LanePhase::Idle | LanePhase::Open(_) => drop(state.enter(LanePhase::Connecting)),
                LanePhase::Connecting | LanePhase::Down(_) | LanePhase::Closed => return,
            }
        }
        self.connect(inner, for_stream);
    }

    pub(super) fn is_down(&self) -> bool {
        matches!(self.lock().phase, LanePhase::Down(_) | LanePhase::Closed)
    }

    /// The connection for one more attempt, or why there is none. Connects if nobody does.
    pub(super) fn find(self: &Arc<Self>, inner: &Arc<ChannelInner>, for_stream: bool, cx: &Context<'_>) -> Found {
        let (start, upgrader) = {
            let mut state = self.lock();
            if state.taken {
                return Found::Taken;
            }
            if let Some(picked) = self.take(&mut state, for_stream) {
                return Found::Open(picked);
            }
            let start = match &state.phase {
                LanePhase::Down(status) if !inner.wait_for_ready => return Found::Down(status.clone()),
                LanePhase::Closed => return Found::Down(Status::new(Code::ECLOSE, GONE)),
                LanePhase::Open(_) if state.usable(false).is_some() => {
                    state.upgrade_now = true;
                    false
                }
                LanePhase::Idle | LanePhase::Open(_) => true,
                LanePhase::Connecting | LanePhase::Down(_) => false,
            };
            if start {
                state.enter(LanePhase::Connecting);
            }
            state.waiters.add(cx.waker());
            (start, if state.upgrade_now { state.task.take() } else { None })
        };
        if start {
            self.connect(inner, for_stream);
        }
        upgrader.into_iter().for_each(Waker::wake);
        Found::Opening
    }

    fn connect(self: &Arc<Self>, inner: &Arc<ChannelInner>, for_stream: bool) {
        let (config, receive_buffers) = inner.new_config(self, !for_stream);
        let connection = inner.place.connect(&self.endpoint.address, config).into_connection();
        let dispatcher = connection.dispatcher();
        let task = Task { lane: self.clone(), inner: Arc::downgrade(inner), over: false };
        dispatcher.spawn_task(move || task.run(connection, receive_buffers));
        self.tell_cluster();
    }

    fn set(&self, phase: LanePhase) {
        self.replace(self.lock(), None, phase, false);
    }

    /// Lets calls use a new connection, as [`Self::replace`] does. If it is the first, the calls that have waited for it are
    /// sent before any other call can find it.
    fn publish(&self, inner: &ChannelInner, before: Option<&Arc<Conn>>, conn: &Arc<Conn>, is_temporary: bool) -> bool {
        // `set_credentials` does not see the connection yet.
        let credentials = inner.credentials.get();
        let is_stale = || inner.credentials.get() != credentials;
        let picked = || Picked { conn: conn.clone(), tried: self.number, is_timed: None };
        let state = loop {
            // In a cluster, the keeper chooses their servers.
            if before.is_some() || self.membership.is_some() {
                break self.lock();
            }
            let added = inner.unsent.added();
            inner.unsent.send(&|for_stream, _| (!((is_temporary && for_stream) || is_stale())).then(picked));
            // A call that is added later looks at this lane again.
            let state = self.lock();
            if inner.unsent.added() == added {
                break state;
            }
        };
        if is_stale() {
            conn.retire();
        }
        let is_published = self.replace(state, before, LanePhase::Open(conn.clone()), is_temporary);
        if !is_published {
            conn.retire();
        }
        is_published
    }

    /// Changes the phase, unless the lane is closed, or expected to have a connection that it no longer has. `is_temporary` says that a
    /// faster connection follows. Returns whether the phase was changed.
    fn replace(
        &self,
        mut state: MutexGuard<'_, LaneState>,
        expected: Option<&Arc<Conn>>,
        phase: LanePhase,
        is_temporary: bool,
    ) -> bool {
        if matches!(state.phase, LanePhase::Closed) || expected.is_some_and(|conn| !state.has(conn)) {
            drop(state);
            return false;
        }
        (state.is_temporary, state.upgrade_now) = (is_temporary, false);
        let is_same = matches!((&state.phase, &phase), (LanePhase::Down(old), LanePhase::Down(new)) if old == new);
        let (before, waiters, task) = (state.enter(phase), std::mem::take(&mut state.waiters), state.task.take());
        drop(state);
        if let LanePhase::Open(conn) = before {
            conn.retire();
        }
        if !is_same {
            self.tell_cluster();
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
            (state.is_temporary, state.upgrade_now) = (false, false);
            std::mem::take(&mut state.waiters)
        };
        waiters.wake();
        true
    }

    /// The channel is gone, or its list has dropped the server.
    pub(super) fn close(&self) {
        self.set(LanePhase::Closed);
    }

    pub(super) fn wake_task(&self) {
        let task = self.lock().task.take();
        task.into_iter().for_each(Waker::wake);
    }

    /// A connection has ended. The next call that needs one connects again.
    pub(super) fn lost(&self, conn: &Arc<Conn>, why: Status) {
        // A call may have noticed that before, and started another task.
        if self.replace(self.lock(), Some(conn), LanePhase::Idle, false) {
            self.lock().loss = Some(why);
        }
    }
}

/// Opens a lane's connection, and the faster one that replaces it. Runs on the connection's dispatcher.
struct Task {
    lane: Arc<Lane>,
    inner: Weak<ChannelInner>,
    over: bool,
}

impl Task {
    async fn run(mut self, mut connection: Connection, mut receive_buffers: Arc<ReceiveBuffers>) {
        let dispatcher = connection.dispatcher();
        let (mut failures, mut was_broken) = (0, false);
        // The connection over TCP that a faster one will replace.
        let mut temporary = None;
        loop {
            self.lane.lock().opening = Some(connection.sender().observer());
            let opened = self.opened(&mut connection, &mut receive_buffers, temporary.is_none()).await;
            self.lane.lock().opening = None;
            let Some(inner) = self.inner.upgrade() else { break };
            inner.count_connect(opened.is_ok());
            let is_broken = connection.fallback_reason().is_some_and(may_mend);
            let at = match opened {
                // The new connection is no faster than the open one.
                Ok(faster_possible) if temporary.is_some() && (faster_possible || is_broken && was_broken) => {
                    failures += 1;
                    if !temporary.as_ref().is_some_and(|conn| self.lane.settle_for(conn)) {
                        break;
                    }
                    drop((inner, connection));
                    Instant::now() + if is_broken { BROKEN } else { MISSING }.delay(failures)
                }
                Ok(faster_possible) => {
                    let conn = inner.new_conn(&self.lane, &connection, receive_buffers);
                    Reader::spawn(conn.clone(), connection);
                    if !self.lane.publish(&inner, temporary.as_ref(), &conn, faster_possible) {
                        break;
                    }
                    drop(inner);
                    self.send_streams();
                    temporary = Some(conn);
                    if !faster_possible && !is_broken {
                        break;
                    }
                    (failures, was_broken) = (u32::from(is_broken), is_broken);
                    Instant::now() + if is_broken { BROKEN.delay(failures) } else { HEAD_START }
                }
                Err(status) => {
                    failures += 1;
                    match &temporary {
                        Some(conn) if !self.lane.settle_for(conn) => break,
                        Some(_) => {}
                        None => self.lane.set(LanePhase::Down(status)),
                    }
                    let delay = inner.backoff.delay(failures);
                    drop((inner, connection));
                    Instant::now() + delay
                }
            };
            self.send_streams();
            if !self.pause(&dispatcher, at, temporary.as_ref()).await {
                break;
            }
            let Some(inner) = self.inner.upgrade() else { break };
            let config = inner.new_config(&self.lane, temporary.is_none());
            receive_buffers = config.1;
            connection = dispatcher.connect(&self.lane.endpoint.address, config.0).into_connection();
        }
        self.over = true;
    }

    /// Sends the calls that have waited for a connection that stays, if the lane now has one.
    fn send_streams(&self) {
        if let Some(inner) = self.inner.upgrade().filter(|_| self.lane.membership.is_none()) {
            inner.unsent.send(&|for_stream, _| self.lane.pick(for_stream));
        }
    }

    /// Waits until the connection is open, and returns whether a faster one is possible. With `any`, a server that does not
    /// answer ucrpc's handshake gets another connection without it.
    async fn opened(
        &self,
        connection: &mut Connection,
        receive_buffers: &mut Arc<ReceiveBuffers>,
        any: bool,
    ) -> Result<bool, Status> {
        // One that has ended already is no use for calls.
        let opened = connection.opened().await.and_then(|()| connection.error().cloned().map_or(Ok(()), Err));
        let Err(error) = opened else { return Ok(connection.info().is_some_and(|info| info.faster_possible)) };
        let inner = self.inner.upgrade().filter(|_| any && error.kind() == ErrorKind::Reset);
        if let (Some(inner), Address::Auto(at)) = (inner, &self.lane.endpoint.address) {
            let (config, plain_receive_buffers) = inner.new_config(&self.lane, false);
            let (credentials, limits) = (inner.credentials.get(), inner.limits);
            drop(inner);
            let mut plain = connection.dispatcher().connect(Address::Tcp(at.clone()), config).into_connection();
            if let Some(is_ucrpc) = plain::ask(&mut plain, credentials.as_deref(), &limits).await {
                // `set_credentials` does not see this connection yet.
                if self.inner.upgrade().is_some_and(|inner| inner.credentials.get() != credentials) {
                    return Err(error.into());
                }
                (*connection, *receive_buffers) = (plain, plain_receive_buffers);
                return is_ucrpc;
            }
        }
        Err(error.into())
    }

    /// Waits until `at` and the first answer on `temporary`, or until a stream needs a faster connection. False if the channel or
    /// that connection is gone.
    async fn pause(&self, dispatcher: &Dispatcher, at: Instant, temporary: Option<&Arc<Conn>>) -> bool {
        let mut alarm = Alarm::default();
        std::future::poll_fn(|cx| {
            {
                let mut state = self.lane.lock();
                if matches!(state.phase, LanePhase::Closed) || temporary.is_some_and(|conn| !state.has(conn)) {
                    return Poll::Ready(false);
                }
                if state.upgrade_now {
                    return Poll::Ready(true);
                }
                state.task = Some(cx.waker().clone());
            }
            ready!(alarm.poll(dispatcher, Some(at), cx));
            // UCX holds up the dispatcher while it starts.
            let is_first = |conn: &Arc<Conn>| !conn.is_settled() && conn.calls().waiting() > 0;
            if temporary.is_some_and(is_first) { Poll::Pending } else { Poll::Ready(true) }
        })
        .await
    }
}

impl Drop for Task {
    fn drop(&mut self) {
        // If a caller's waker panicked, the next call notices that the connection has ended, and connects again.
        if !self.over && !std::thread::panicking() {
            // The dispatcher has ended.
            self.lane.set(LanePhase::Closed);
        }
    }
}

/// Whether RDMA may work later without a restart of either side.
fn may_mend(reason: &FallbackReason) -> bool {
    matches!(reason, FallbackReason::Unreachable(_) | FallbackReason::ProofTimedOut(_) | FallbackReason::Failed(_))
}

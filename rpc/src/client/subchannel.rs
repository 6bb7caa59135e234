//! A subchannel is a place for one connection to a server. It connects when a call or a cluster asks for that, and keeps trying
//! while the server cannot be reached. Its states are gRPC's:
//!
//! | from | to | when |
//! |---|---|---|
//! | idle | connecting | somebody asks for a connection |
//! | connecting, transient failure | ready | the connection has opened |
//! | connecting, transient failure | transient failure | an attempt to connect has failed |
//! | transient failure | idle | the backoff is over, in a cluster that dials only on demand |
//! | ready | ready | a faster connection has replaced the open one, or cannot be opened |
//! | ready | connecting | the connection takes no more calls, and somebody asks for one |
//! | ready | idle | the connection has ended, or waits through an outage for its streams |
//! | any | shutdown | the channel or its dispatcher is gone, or the list has dropped the server |

mod connect;
mod current;
mod reconnect;
mod takeover;
#[cfg(test)]
mod tests;

use std::ops::RangeInclusive;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, MutexGuard};
use std::task::Waker;
use std::time::{Duration, Instant};

use crossbeam_utils::CachePadded;
use ucrpc_transport::__private::{Retry, gate::Change, route};
use ucrpc_transport::{__private::Mutex, Address, Dispatcher, Observer, Transport};

use self::reconnect::Reconnect;
use super::balance::choice::Outcome;
use super::balance::endpoint::Endpoint;
use super::balance::events::Membership;
use super::balance::health::{Health, ServerState};
use super::pool::{Pool, Readiness};
use super::wait_queue::WaitQueue;
use crate::client::connection::Conn;
use crate::client::retry::Backoff;
use crate::side::SidePause;
use crate::{Code, Status};

pub(crate) const GONE: &str =
    "the channel's dispatcher has ended, or belongs to the process that this one was forked from";

/// What a subchannel needs from its channel.
pub(crate) trait Connector {
    /// Starts the task that opens the subchannel's connection.
    fn spawn_dialler(&self, subchannel: &Arc<Subchannel>, for_stream: bool);

    /// Whether calls wait for a server that cannot be reached.
    fn waits_for_ready(&self) -> bool;

    /// The most streams on one connection.
    fn max_streams(&self) -> usize;
}

/// What a connection needs from its channel when it leaves calls waiting.
pub(crate) trait Redial: Send + Sync {
    fn redial(self: Arc<Self>, subchannel: &Arc<Subchannel>);

    /// The pause after a connection that has carried no call.
    fn pause(&self) -> std::time::Duration;
}

// With a tag of its own, each call finds `Ready` by comparing one byte.
#[repr(u8)]
enum State {
    /// With the reason why the last connection has ended or could not be opened.
    Idle(Option<Status>),
    /// With the same reason.
    Connecting(Option<Status>),
    /// The connection may stop taking calls at any time. The subchannel is told only when it has ended.
    Ready(Arc<Conn>, Upgrade),
    /// The dialler keeps trying. `retried` says when it was told to [skip its backoff](Subchannel::retry_now).
    TransientFailure {
        cause: Status,
        retried: Option<Instant>,
    },
    Shutdown,
}

/// The state of the upgrade to a faster connection. A stream can be long-lived and cannot change its transport, so a new one waits
/// up to half of its timeout for the upgrade.
#[derive(Clone, Copy, PartialEq)]
enum Upgrade {
    None,
    Planned,
    /// A stream waits, so the dialler skips its pause.
    Urgent,
}

impl State {
    /// The connection, if it is good for another call, or even for a stream. Nothing else decides that.
    #[inline]
    fn usable(&self, for_stream: bool) -> Option<&Arc<Conn>> {
        match self {
            Self::Ready(conn, upgrade) if conn.takes_calls() && (!for_stream || *upgrade == Upgrade::None) => {
                Some(conn)
            }
            _ => None,
        }
    }

    fn has(&self, conn: &Arc<Conn>) -> bool {
        matches!(self, Self::Ready(current, _) if Arc::ptr_eq(current, conn))
    }

    /// Returns true if a cluster would learn nothing from a change to `next`.
    fn is_like(&self, next: &Self) -> bool {
        match (self, next) {
            (_, Self::Ready(conn, _)) => self.has(conn),
            (Self::TransientFailure { cause, retried: None }, Self::TransientFailure { cause: next, .. }) => {
                cause == next
            }
            _ => false,
        }
    }
}

/// What a subchannel's lock guards.
struct Core {
    state: State,
    since: Instant,
    reconnect: Reconnect,
    retry: Retry,
    /// The transport of the last connection that has broken, for the log.
    broken: Option<Transport>,
    /// The dispatcher of a healthy connection over UCX that the channel has left. Its worker is ready for the next connection.
    left_on: Option<Dispatcher>,
    /// In a pool, a call has the subchannel to itself. That lasts until its attempt ends, whatever happens to the connection.
    is_taken: bool,
    /// The part of the channel's queue that has all calls which wait for the next change of the state.
    waiters: Option<RangeInclusive<u64>>,
    /// A waiting call has used half of its timeout.
    has_late_call: bool,
    /// Wakes the dialler while it waits before its next attempt.
    dialler: Option<Waker>,
    /// The connection that the dialler is opening.
    opening: Option<Observer>,
    /// Only on a channel with one connection. Its table's lock comes after this one.
    current: Option<Arc<Conn>>,
    /// During an upgrade, the streams with lower numbers in the channel's queue do not wait for it.
    first_waiting_stream: u64,
    /// A call has needed other credentials than the last connection had, so the dialler must not choose those of the next one.
    has_foreign_call: bool,
}

impl Core {
    /// The subchannel's entry in its pool. `None` while a call has it.
    fn readiness(&self) -> Option<Readiness> {
        (!self.is_taken).then_some(match self.state {
            State::Ready(..) => Readiness::Open,
            State::Connecting(_) => Readiness::Opening,
            State::Idle(_) => Readiness::Idle,
            State::TransientFailure { .. } | State::Shutdown => Readiness::Down,
        })
    }
}

pub(crate) struct Subchannel {
    pub(crate) endpoint: Endpoint,
    /// The address as text, for statistics and errors.
    pub(crate) name: Arc<str>,
    /// Its place among the server's subchannels.
    pub(crate) number: u32,
    core: CachePadded<Mutex<Core>>,
    pub(crate) queue: Arc<WaitQueue<Picked>>,
    /// Set if each call needs a connection to itself.
    pool: Option<Arc<Pool>>,
    pub(crate) health: CachePadded<Health>,
    pub(crate) membership: Option<Membership>,
    /// In a cluster, it has carried a stream.
    pub(crate) has_streamed: AtomicBool,
    pub(in crate::client) side_pause: SidePause,
    /// It belongs to a [detour](super::detour), and takes none of the channel's other calls.
    is_detour: bool,
}

/// A subchannel at one moment.
pub(crate) struct SubchannelSnapshot {
    pub(crate) state: ServerState,
    pub(crate) since: Instant,
    pub(crate) conn: Option<Arc<Conn>>,
    /// Why there is no connection.
    pub(crate) cause: Option<Status>,
    /// When a connection was asked for, if no attempt to connect has ended since.
    pub(crate) requested: Option<Instant>,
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
    pub(super) fn new(
        endpoint: Endpoint,
        number: u32,
        queue: &Arc<WaitQueue<Picked>>,
        pool: Option<Arc<Pool>>,
        membership: Option<Membership>,
    ) -> Arc<Self> {
        let core = Core {
            state: State::Idle(None),
            since: Instant::now(),
            reconnect: Reconnect::default(),
            retry: Retry::default(),
            broken: None,
            left_on: None,
            is_taken: false,
            waiters: None,
            has_late_call: false,
            dialler: None,
            opening: None,
            current: None,
            first_waiting_stream: 0,
            has_foreign_call: false,
        };
        Arc::new(Self {
            name: endpoint.address.to_string().into(),
            endpoint,
            number,
            core: Mutex::new(core).into(),
            queue: queue.clone(),
            pool,
            health: CachePadded::default(),
            membership,
            has_streamed: AtomicBool::new(false),
            side_pause: SidePause::default(),
            is_detour: false,
        })
    }

    /// Another subchannel to the same server, which neither a pool nor a cluster knows.
    pub(super) fn detour(&self, number: u32) -> Arc<Self> {
        let mut detour = Self::new(self.endpoint.clone(), number, &self.queue, None, None);
        Arc::get_mut(&mut detour).expect("nobody else has it yet").is_detour = true;
        detour
    }

    #[inline]
    fn lock(&self) -> MutexGuard<'_, Core> {
        self.core.lock()
    }

    /// Applies a `change` of the state or of `is_taken`, and tells the pool.
    fn update<T>(&self, core: &mut Core, change: impl FnOnce(&mut Core) -> T) -> T {
        let before = core.readiness();
        let result = change(core);
        self.pool.iter().for_each(|pool| pool.update(self.number, before, core.readiness()));
        result
    }

    /// Makes every transition, and tells those that wait for it. None leads out of `Shutdown`.
    fn enter(&self, mut core: MutexGuard<'_, Core>, next: State) {
        if matches!(core.state, State::Shutdown) {
            return;
        }
        if std::mem::discriminant(&next) != std::mem::discriminant(&core.state) {
            core.since = Instant::now();
        }
        core.has_late_call = false;
        let should_log = !core.state.is_like(&next);
        let waiters = core.waiters.take_if(|_| !matches!(next, State::Connecting(..)));
        let before = self.update(&mut core, |core| std::mem::replace(&mut core.state, next));
        if let (State::Ready(conn, _), true) = (&before, should_log) {
            // Before anybody sees the new state, because calls that remember this connection do not take the lock.
            conn.retired.store(true, Ordering::Release);
        }
        let is_down = matches!(core.state, State::TransientFailure { .. } | State::Shutdown);
        let is_ready = matches!(core.state, State::Ready(..));
        let current = core.promote_spare();
        drop(core);
        current.inspect(|conn| conn.streams.wake_task());
        if should_log {
            if let State::Ready(conn, _) = before {
                conn.retire();
            }
            self.notify_discovery();
        }
        waiters.into_iter().for_each(|numbers| self.queue.wake(numbers));
        if is_ready && self.pool.is_some() {
            // The call whose turn it is may have asked another subchannel.
            self.queue.wake_next();
        }
        if is_down && self.membership.is_none() && !self.queue.is_empty() {
            // Calls that have waited for the last connection to take them have not asked for this news.
            self.queue.wake(..);
        }
        self.wake_task();
    }

    /// What the connection that is being opened waits for.
    pub(crate) fn opening_step(&self) -> Option<String> {
        let step = self.lock().opening.as_ref()?.opening_step()?;
        Some(format!("{step} ({})", self.endpoint.address))
    }

    /// The open connection, if there is one. It may be taken.
    pub(crate) fn open(&self) -> Option<Arc<Conn>> {
        self.lock().state.usable(false).cloned()
    }

    /// The open connection for one more attempt, unless another call has it to itself. With `for_stream`, it is one that
    /// no faster one will replace.
    #[inline]
    pub(crate) fn pick(&self, for_stream: bool) -> Option<Picked> {
        self.take(&mut self.lock(), for_stream)
    }

    #[inline]
    fn take(&self, core: &mut Core, for_stream: bool) -> Option<Picked> {
        if core.is_taken {
            return None;
        }
        // A call of a pool does not wait in the queue that a spare's reader will send.
        let is_spare = |conn: &Arc<Conn>| self.pool.is_some() && conn.is_only && !conn.calls().gate.is_open();
        let picked = Picked::new(core.state.usable(for_stream).filter(|conn| !is_spare(conn))?.clone(), self.number);
        if self.pool.is_some() {
            self.update(core, |core| core.is_taken = true);
        }
        Some(picked)
    }

    /// An attempt is done with a pooled connection.
    #[inline(never)]
    fn put_back(&self) {
        self.update(&mut self.lock(), |core| core.is_taken = false);
        self.queue.wake_next();
    }

    pub(crate) fn snapshot(&self) -> SubchannelSnapshot {
        let core = self.lock();
        let conn = core.state.usable(false).cloned();
        let (state, cause, requested) = match &core.state {
            State::Idle(cause) => (ServerState::Idle, cause.clone(), None),
            State::Connecting(cause) => (ServerState::Connecting, cause.clone(), Some(core.since)),
            State::Ready(..) if conn.is_some() => (ServerState::Open, None, None),
            State::Ready(..) | State::Shutdown => (ServerState::Leaving, None, None),
            State::TransientFailure { cause, retried } => (ServerState::Down, Some(cause.clone()), *retried),
        };
        SubchannelSnapshot { state, since: core.since, conn, cause, requested }
    }

    pub(crate) fn is_down(&self) -> bool {
        matches!(self.lock().state, State::TransientFailure { .. } | State::Shutdown)
    }

    pub(crate) fn is_sparing(&self) -> bool {
        self.membership.as_ref().is_some_and(|of| of.events.is_sparing.load(Ordering::Relaxed))
    }

    pub(crate) fn notify_discovery(&self) {
        self.membership.iter().for_each(|membership| membership.events.notify_change());
    }

    /// Returns true if the last connection has ended so recently that only a call which needs this server should open another.
    /// `has_other` says that another server is open.
    pub(crate) fn is_backing_off(&self, backoff: &Backoff, has_other: bool, now: Instant) -> bool {
        let mut core = self.lock();
        let closed = match &core.state {
            State::Ready(conn, _) if !conn.takes_calls() => Some(now),
            State::Idle(Some(cause)) if cause.code() == Code::ECLOSE => Some(core.since),
            State::Shutdown => return true,
            _ => None,
        };
        core.reconnect.closed = core.reconnect.closed.or(closed);
        core.reconnect.is_backing_off(backoff, has_other, now)
    }

    /// Starts to connect, unless a connection takes calls or the dialler is at work.
    pub(crate) fn connect(self: &Arc<Self>, inner: &dyn Connector, for_stream: bool) {
        let core = self.lock();
        let cause = match &core.state {
            State::Idle(cause) => cause.clone(),
            State::Ready(conn, _) if !conn.takes_calls() => None,
            _ => return,
        };
        self.enter(core, State::Connecting(cause));
        inner.spawn_dialler(self, for_stream);
    }

    /// The connection for one more attempt, or why there is none. Connects if nobody does. `waiter` is the call's number in the
    /// channel's queue.
    pub(crate) fn find(self: &Arc<Self>, inner: &dyn Connector, for_stream: bool, waiter: u64) -> Found {
        let mut core = self.lock();
        if core.is_taken {
            return Found::Taken;
        }
        if let Some(picked) = self.take(&mut core, for_stream) {
            return Found::Open(picked);
        }
        match &mut core.state {
            State::TransientFailure { cause, .. } if !inner.waits_for_ready() => return Found::Down(cause.clone()),
            State::Shutdown => return Found::Down(Status::new(Code::ECLOSE, GONE)),
            State::Ready(_, upgrade @ Upgrade::Planned) => *upgrade = Upgrade::Urgent,
            _ => {}
        }
        let (first, last) = core.waiters.take().map_or((waiter, waiter), RangeInclusive::into_inner);
        core.waiters = Some(first.min(waiter)..=last.max(waiter));
        drop(core);
        self.connect(inner, for_stream);
        if for_stream {
            self.wake_task();
        }
        Found::Opening
    }

    /// Asks the dialler for a connection over TCP, if it has left that out.
    pub(crate) fn note_late_call(&self) {
        let had_one = std::mem::replace(&mut self.lock().has_late_call, true);
        if !had_one {
            self.wake_task();
        }
    }

    /// Ends the backoff, if the server could not be reached. Returns whether that is so.
    pub(crate) fn retry_now(&self) -> bool {
        match &mut self.lock().state {
            State::TransientFailure { retried, .. } => *retried = Some(Instant::now()),
            _ => return false,
        }
        self.wake_task();
        true
    }

    /// Lets the dialler check whether its pause is over.
    pub(crate) fn wake_task(&self) {
        let dialler = self.lock().dialler.take();
        dialler.into_iter().for_each(Waker::wake);
    }

    /// Closes the connection after its last call. The server has not left, so no backoff follows.
    pub(crate) fn disconnect(&self) {
        self.lock().reconnect = Reconnect::default();
        self.open().inspect(|conn| conn.retire());
    }

    /// The channel or its dispatcher is gone, or its list has dropped the server.
    pub(crate) fn shut_down(&self) {
        self.enter(self.lock(), State::Shutdown);
        self.current().inspect(|conn| conn.dismiss(Change::End));
    }

    /// A connection has ended. The next call that needs one connects again.
    pub(crate) fn lost(&self, conn: &Arc<Conn>, why: Status) {
        if self.is_sparing() && !self.has_streamed.load(Ordering::Relaxed) {
            // Otherwise the socket stays until the server closes its side, which only the last data of a stream needs.
            conn.sender.abort();
        }
        if !matches!(why.code(), Code::ECLOSE | Code::EEOF) {
            self.note_break(conn);
        }
        self.forget(conn, why);
    }

    /// A connection takes no more calls.
    pub(crate) fn forget(&self, conn: &Arc<Conn>, why: Status) {
        let core = self.lock();
        // A call may have noticed that before, and started another dialler.
        if core.state.has(conn) {
            self.enter(core, State::Idle(Some(why)));
        }
    }

    /// A connection has ended although neither side wanted that.
    pub(crate) fn note_break(&self, conn: &Conn) {
        let (Address::Auto(_), Some(info)) = (&self.endpoint.address, conn.sender.info()) else { return };
        let mut core = self.lock();
        core.retry.note_break(route(info), Instant::now());
        core.broken = route(info).is_rdma.then(|| info.transport.clone());
    }

    /// The channel leaves a connection because of new credentials or a GoAway. If that is over UCX, the next one is dialled on the same
    /// dispatcher and without a detour over TCP, unless a long list limits such handshakes.
    pub(crate) fn note_leaving(&self, conn: &Conn) {
        let is_over_ucx = conn.sender.info().is_some_and(|info| matches!(info.transport, Transport::Ucx(_)));
        let mut core = self.lock();
        if is_over_ucx && !self.is_sparing() && matches!(&core.state, State::Ready(it, _) if std::ptr::eq(&**it, conn))
        {
            core.left_on = Some(conn.dispatcher.clone());
        }
    }

    /// A call could not take the connection because of its credentials.
    pub(crate) fn note_foreign_call(&self) {
        self.lock().has_foreign_call = true;
    }

    /// What the next handshake should know of earlier connections.
    pub(crate) fn retry(&self) -> Retry {
        self.lock().retry.clone()
    }
}

/// A connection that was picked for an attempt. Dropping it returns the connection.
pub(crate) struct Picked {
    pub(crate) conn: Arc<Conn>,
    /// What a call's search remembers of it.
    pub(crate) tried: u32,
    /// In a cluster, until the outcome is reported: whether this is the server's attempt that is timed.
    pub(crate) is_timed: Option<bool>,
    /// Its latency counts for the [`Health`] of the subchannel.
    pub(crate) is_sample: bool,
    /// On a ring, some bits of the call's key, and never 0.
    pub(crate) key: u16,
    /// The caller has chosen the server, and may just be asking whether it has a method.
    pub(crate) is_addressed: bool,
}

impl Picked {
    #[inline]
    pub(crate) fn new(conn: Arc<Conn>, tried: u32) -> Self {
        Self { conn, tried, is_timed: None, is_sample: true, key: 0, is_addressed: false }
    }

    /// Tells the server's records how the attempt ended, and how long it took.
    #[inline(always)]
    pub(crate) fn report(&mut self, outcome: Outcome, took: impl Fn() -> Duration) {
        let (subchannel, nanos) = (&*self.conn.subchannel, || took().as_nanos() as u64);
        subchannel.health.note(outcome, self.is_sample.then(nanos));
        if let (Some(is_timed), Some(membership)) = (self.is_timed.take(), &subchannel.membership) {
            let outcome = if self.is_addressed { outcome.of_chosen_server() } else { outcome };
            membership.load.end(is_timed, outcome, nanos(), self.key);
        }
    }

    #[cold]
    fn report_cancelled(&mut self) {
        self.report(Outcome::Cancelled, || Duration::ZERO);
    }
}

impl Drop for Picked {
    #[inline]
    fn drop(&mut self) {
        if self.is_timed.is_some() {
            self.report_cancelled();
        }
        if self.conn.subchannel.pool.is_some() {
            self.conn.subchannel.put_back();
        }
    }
}

//! The dialler: the task that opens the connection of a subchannel, and backs off while the server cannot be reached.
//!
//! On `auto://`, the first connection opens over TCP, so that the first calls need not wait for shared memory or UCX. If
//! something faster is possible, another connection replaces it a moment later. Streams wait for that one, because they
//! may stay for long. A connection that is on TCP because a resource was missing is replaced in the same way, as soon as there
//! is enough. So is one whose RDMA did not work, or has not got the best path. The transport's `Retry` decides when.
//!
//! While a byte stream keeps a channel on its connection, the dialler holds the faster one as a spare.
//!
//! If a stream is the first to ask, the faster connection is dialled at once, and the one over TCP only if a call runs short of time.
//! The same holds for the successor of a healthy connection over UCX.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::{Arc, MutexGuard, Weak};
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use ucrpc_transport::__private::{Route, requires_rdma, route};
use ucrpc_transport::{Address, Connection, Dispatcher, ErrorKind, FallbackReason};

use super::{Connector, Core, Redial, State, Subchannel, Upgrade};
use crate::alarm::Alarm;
use crate::client::connection::Conn;
use crate::client::credentials::Credentials;
use crate::client::inner::ChannelInner;
use crate::client::plain;
use crate::client::reader::Reader;
use crate::client::receive_buffers::ReceiveBuffers;
use crate::{Code, Status};

/// How long the first connection has the dispatcher to itself. A process that makes a call or two and ends needs nothing faster.
const HEAD_START: Duration = Duration::from_millis(10);

/// The same in a long list, where many connections close after one call.
const LONG_HEAD_START: Duration = Duration::from_secs(1);

/// In a long list, a failure to connect counts as so many, because it is the only attempt. The default pause is then 2 s.
const ONLY_FAILURE: u32 = 8;

impl Connector for Arc<ChannelInner> {
    fn spawn_dialler(&self, subchannel: &Arc<Subchannel>, for_stream: bool) {
        let now = Instant::now();
        let mut core = subchannel.lock();
        core.reconnect.note_dial(&self.backoff, now);
        core.retry.adopt(Route::default());
        let left_on = core.left_on.take();
        let tcp_first = !(for_stream || self.expects_streams || left_on.is_some()) || core.retry.may_avoid(now);
        drop(core);

        let (config, buffers) = self.new_config(subchannel, tcp_first);
        let address = &subchannel.endpoint.address;
        let connecting = match left_on {
            Some(dispatcher) => dispatcher.connect(address, config),
            None => self.place.connect(address, config),
        };
        self.start_dialler(subchannel, Dial::new(connecting.into_connection(), buffers), tcp_first);
    }

    fn waits_for_ready(&self) -> bool {
        self.wait_for_ready
    }

    fn max_streams(&self) -> usize {
        self.max_streams
    }
}

impl Redial for ChannelInner {
    fn redial(self: Arc<Self>, subchannel: &Arc<Subchannel>) {
        subchannel.connect(&self, false);
    }

    fn pause(&self) -> Duration {
        self.backoff.delay(1)
    }
}

impl ChannelInner {
    /// Starts the dialler of a subchannel that is connecting, with its `first` attempt.
    pub(super) fn start_dialler(self: &Arc<Self>, subchannel: &Arc<Subchannel>, first: Dial, tcp_first: bool) {
        let dispatcher = first.connection.dispatcher();
        let dialler = Dialler {
            subchannel: subchannel.clone(),
            inner: Arc::downgrade(self),
            dispatcher: dispatcher.clone(),
            current: None,
            faster: None,
            spare: None,
            is_done: false,
        };
        dispatcher.spawn_task(move || dialler.run(first, tcp_first));
    }
}

/// A connection that calls do not use yet.
pub(super) struct Dial {
    connection: Connection,
    buffers: Arc<ReceiveBuffers>,
    /// Set if the dialler has sent a request.
    credentials: Option<Credentials>,
}

impl Dial {
    pub(super) fn new(connection: Connection, buffers: Arc<ReceiveBuffers>) -> Self {
        Self { connection, buffers, credentials: None }
    }
}

/// One that has opened.
struct Opened {
    dial: Dial,
    route: Route,
}

impl Opened {
    /// Returns true if its handshake has found a fault of the network that the reason of `old` does not name.
    fn has_other_cause_than(&self, old: &Conn) -> bool {
        let reason = self.dial.connection.fallback_reason();
        matches!(reason, Some(FallbackReason::Unreachable(_)))
            && reason != old.sender.info().and_then(|info| info.fallback_reason.as_ref())
    }
}

/// Runs on the dispatcher of its first connection. Its methods return `None` when it has nothing left to do.
struct Dialler {
    subchannel: Arc<Subchannel>,
    inner: Weak<ChannelInner>,
    dispatcher: Dispatcher,
    /// The connection that it has given to the subchannel, and tries to replace with a faster one.
    current: Option<Arc<Conn>>,
    /// An attempt to open that faster one, which began before the current one.
    faster: Option<Dial>,
    /// The faster connection, while it waits for the current one to give way.
    spare: Option<Arc<Conn>>,
    is_done: bool,
}

impl Dialler {
    async fn run(mut self, mut first: Dial, tcp_first: bool) {
        if !tcp_first && matches!(self.subchannel.endpoint.address, Address::Auto(_)) {
            let over_tcp = self.race_with_tcp(&first).await;
            self.faster = over_tcp.map(|over_tcp| std::mem::replace(&mut first, over_tcp));
        }

        let mut next = self.connect(first).await.and_then(|opened| self.start_reader(opened));
        while let Some((conn, route)) = next {
            next = self.publish_and_upgrade(conn, route).await;
        }
        self.is_done = true;
    }

    /// Waits for the result of `faster`. If a call becomes late meanwhile, this also dials TCP, and returns that if it opens first.
    async fn race_with_tcp(&self, faster: &Dial) -> Option<Dial> {
        self.subchannel.lock().opening = Some(faster.connection.sender().observer());
        let mut has_result = pin!(faster.connection.opened());
        let mut over_tcp = pin!(async {
            self.wait(|_| if self.subchannel.lock().has_late_call { Poll::Ready(()) } else { Poll::Pending }).await?;
            let dial = self.dial(&self.subchannel.endpoint.address, true)?;
            dial.connection.opened().await.ok()?;
            dial.connection.error().is_none().then_some(dial)
        });

        poll_fn(|cx| match has_result.as_mut().poll(cx) {
            Poll::Ready(_) => Poll::Ready(None),
            Poll::Pending => over_tcp.as_mut().poll(cx),
        })
        .await
    }

    /// Dials until a connection opens.
    async fn connect(&self, mut dial: Dial) -> Option<Opened> {
        let began = Instant::now();
        let mut failures = 0;
        loop {
            let cause = match self.open(dial).await {
                Ok(opened) => return Some(opened),
                Err(cause) => cause,
            };
            if cause.code() == Code::ECONNREFUSED {
                self.lock()?.retry.note_refusal();
            }
            failures += 1;
            if !self.is_outage(&cause, began) {
                self.subchannel.enter(self.lock()?, State::TransientFailure { cause: cause.clone(), retried: None });
            }
            self.pause(self.backoff(failures)?).await?;
            if self.subchannel.is_sparing() {
                self.subchannel.enter(self.lock()?, State::Idle(Some(cause)));
                return None;
            }
            if self.is_urgent() {
                failures = 0;
            }
            dial = self.dial(&self.subchannel.endpoint.address, true)?;
        }
    }

    /// Returns true if calls go on waiting after this failure to connect. A cluster has other servers for them.
    fn is_outage(&self, cause: &Status, began: Instant) -> bool {
        let timeout = self.inner.upgrade().and_then(|inner| inner.outage_timeout);
        let is_unreachable = matches!(cause.code(), Code::ETIMEDOUT | Code::EHOSTUNREACH | Code::ENETUNREACH);
        is_unreachable && self.subchannel.membership.is_none() && timeout.is_some_and(|time| began.elapsed() < time)
    }

    fn start_reader(&self, Opened { dial, route }: Opened) -> Option<(Arc<Conn>, Route)> {
        let conn = self.inner.upgrade()?.new_conn(&self.subchannel, &dial.connection, dial.buffers, route.is_interim);
        dial.credentials.inspect(|credentials| _ = conn.calls().adopt(credentials));
        Reader::spawn(conn.clone(), dial.connection);
        Some((conn, route))
    }

    /// Lets calls use a connection. If it is not the fastest possible, this dials until a faster one can replace it.
    async fn publish_and_upgrade(&mut self, conn: Arc<Conn>, route: Route) -> Option<(Arc<Conn>, Route)> {
        self.publish(&conn, if route.is_interim { Upgrade::Planned } else { Upgrade::None })?;

        let mut failures = 0;
        let mut delay = self.first_pause(route)?;
        loop {
            self.pause(delay).await?;
            delay = match self.avoidance(route) {
                Some(pause) => pause,
                None => match self.open_faster(&conn).await? {
                    Ok(new) if !self.lock()?.retry.prefers(new.route, new.has_other_cause_than(&conn)) => {
                        self.pause_after(new.route)?
                    }
                    Ok(new) => {
                        let (spare, new_route) = self.start_reader(new)?;
                        if self.wait_for_gap(&conn, &spare).await? {
                            self.log_move(route, new_route, &spare);
                            return Some((spare, new_route));
                        }
                        failures += 1;
                        self.backoff(failures)?
                    }
                    Err(_) => {
                        failures += 1;
                        self.backoff(failures)?
                    }
                },
            };
            // Streams wait for one attempt only.
            self.publish(&conn, Upgrade::None)?;
        }
    }

    /// Waits until no byte stream keeps the channel on `conn`. Returns false if the `spare` closes first.
    async fn wait_for_gap(&mut self, conn: &Arc<Conn>, spare: &Arc<Conn>) -> Option<bool> {
        self.spare = Some(spare.clone());
        let poll = |_: &mut Context<'_>| match spare.takes_calls() {
            is_open if conn.offer_spare(is_open) => Poll::Ready(true),
            true => Poll::Pending,
            false => Poll::Ready(false),
        };
        let moves = conn.offer_spare(true) || {
            // New streams must not wait for the end of those that are open.
            self.publish(conn, Upgrade::None)?;
            self.wait(poll).await?
        };
        self.spare = None;
        Some(moves)
    }

    /// Says that a channel has got the RDMA path that an `earlier` handshake has missed.
    fn log_move(&self, earlier: Route, new: Route, conn: &Conn) {
        if let Some(info) = conn.sender.info().filter(|_| new.is_rdma && !earlier.has_yet_to_try()) {
            let address = &self.subchannel.endpoint.address;
            log!(info, %address, transport = %info.transport, "calls move to a faster connection");
        }
    }

    /// The pause before the first attempt to replace a new connection.
    fn first_pause(&self, route: Route) -> Option<Duration> {
        self.lock()?.retry.adopt(route);
        if route.has_yet_to_try() {
            return Some(if self.subchannel.is_sparing() { LONG_HEAD_START } else { HEAD_START });
        }
        self.pause_after(route)
    }

    fn pause_after(&self, last: Route) -> Option<Duration> {
        self.lock()?.retry.pause_after(last, fastrand::u32(..))
    }

    /// For how much longer the channel avoids RDMA. Only a new connection shows that the server has outlived the last break.
    fn avoidance(&self, route: Route) -> Option<Duration> {
        let pause = self.lock()?.retry.avoidance(route, Instant::now())?;
        let broken = self.lock()?.broken.take();
        if let Some(transport) = broken {
            log!(
                warn, address = %self.subchannel.endpoint.address, %transport, ?pause,
                "connections over rdma keep breaking, so calls use tcp for a while: check the mtu and the switches of these ports"
            );
        }
        Some(pause)
    }

    /// Makes one attempt to replace `conn`. A long list allows only a few of them at once.
    async fn open_faster(&mut self, conn: &Conn) -> Option<Result<Opened, Status>> {
        if let Some(dial) = self.faster.take() {
            return Some(self.open(dial).await);
        }

        let _permit = match self.subchannel.membership.as_ref().filter(|_| self.subchannel.is_sparing()) {
            Some(cluster) => {
                let mut permit = pin!(cluster.events.upgrades.0.acquire());
                Some(self.wait(|cx| permit.as_mut().poll(cx)).await.filter(|_| conn.takes_calls())?)
            }
            None => None,
        };
        Some(self.open(self.dial(&self.subchannel.endpoint.address, false)?).await)
    }

    fn dial(&self, address: &Address, tcp_first: bool) -> Option<Dial> {
        let (config, buffers) = self.inner.upgrade()?.new_config(&self.subchannel, tcp_first);
        Some(Dial::new(self.dispatcher.connect(address, config).into_connection(), buffers))
    }

    /// Waits for the result of an attempt to connect, and counts it.
    async fn open(&self, mut dial: Dial) -> Result<Opened, Status> {
        self.subchannel.lock().opening = Some(dial.connection.sender().observer());
        // One that has ended already is no use for calls.
        let faster_possible = match dial.connection.opened().await.err().or_else(|| dial.connection.error().cloned()) {
            None => Ok(dial.connection.info().is_some_and(|info| info.faster_possible)),
            Some(error) if error.kind() == ErrorKind::Reset && self.current.is_none() => {
                self.open_plain(&mut dial).await.unwrap_or_else(|| Err(error.into()))
            }
            Some(error) => Err(error.into()),
        };
        self.subchannel.lock().opening = None;
        self.inner.upgrade().inspect(|inner| inner.count_connect(faster_possible.is_ok()));

        let mut route = dial.connection.info().map(route).unwrap_or_default();
        route.is_interim = faster_possible?;
        Ok(Opened { dial, route })
    }

    /// On `auto://`, replaces `dial` with a connection without ucrpc's handshake. Returns whether a faster one is possible, or `None`
    /// if that has not helped.
    async fn open_plain(&self, dial: &mut Dial) -> Option<Result<bool, Status>> {
        let Address::Auto(at) = &self.subchannel.endpoint.address else { return None };
        let inner = self.inner.upgrade().filter(|inner| !requires_rdma(&inner.connection));
        let limits = inner.map(|inner| inner.limits)?;
        let mut plain = self.dial(&Address::Tcp(at.clone()), false)?;
        plain.connection.opened().await.ok()?;
        let credentials = self.inner.upgrade()?.credentials.get();
        let token = match self.inner.upgrade()?.token_for(&credentials, &plain.connection.sender()) {
            Ok(token) => token,
            Err(status) => return Some(Err(status)),
        };
        let is_ucrpc = plain::ask(&mut plain.connection, token, &limits).await?;
        plain.credentials = Some(credentials);

        let has_foreign_call = std::mem::take(&mut self.subchannel.lock().has_foreign_call);
        if is_ucrpc.is_ok() && (has_foreign_call || self.subchannel.is_detour) {
            plain = self.dial(&Address::Tcp(at.clone()), false)?;
            plain.connection.opened().await.ok()?;
        }
        *dial = plain;
        Some(is_ucrpc)
    }

    /// Makes the subchannel ready with `conn`. The calls that have waited are sent by its reader if the channel has one connection,
    /// by the discovery task in a cluster, which chooses their servers, and otherwise here.
    fn publish(&mut self, conn: &Arc<Conn>, upgrade: Upgrade) -> Option<()> {
        let subchannel = &self.subchannel;
        let Some(mut core) = self.lock() else {
            conn.retire();
            return None;
        };
        // If a stream was the first to wait, the calls behind it must not overtake it.
        core.first_waiting_stream = if self.faster.is_some() { subchannel.queue.next_number() } else { 0 };
        core.reconnect.closed = None;
        subchannel.enter(core, State::Ready(conn.clone(), upgrade));
        if conn.is_only && !conn.takes_calls() {
            subchannel.dial_for_queue(conn);
        } else if subchannel.membership.is_none() && !conn.is_only {
            // The calls of a detour pick its connection themselves.
            let pick = |for_stream| subchannel.pick(for_stream && self.faster.is_none());
            subchannel.queue.send(&|for_stream, _| (!subchannel.is_detour).then(|| pick(for_stream))?);
        }
        self.current = Some(conn.clone());
        Some(())
    }

    /// Locks the subchannel, unless it has shut down or has lost the current connection.
    fn lock(&self) -> Option<MutexGuard<'_, Core>> {
        Some(self.subchannel.lock()).filter(|core| match &self.current {
            Some(conn) => core.state.has(conn),
            None => !matches!(core.state, State::Shutdown),
        })
    }

    /// Returns true if somebody waits for the next attempt to connect.
    fn is_urgent(&self) -> bool {
        let core = self.subchannel.lock();
        matches!(core.state, State::Ready(_, Upgrade::Urgent) | State::TransientFailure { retried: Some(_), .. })
    }

    /// The pause after so many failures in a row.
    fn backoff(&self, failures: u32) -> Option<Duration> {
        let least = if self.subchannel.is_sparing() { ONLY_FAILURE } else { 0 };
        Some(self.inner.upgrade()?.backoff.delay(failures.max(least)))
    }

    /// Waits for `delay`, unless the next attempt is urgent.
    async fn pause(&self, delay: Duration) -> Option<()> {
        let until = Instant::now() + delay;
        let mut alarm = Alarm::default();
        self.wait(|cx| if self.is_urgent() { Poll::Ready(()) } else { alarm.poll(&self.dispatcher, Some(until), cx) })
            .await
    }

    /// Waits until `poll` is ready. It gives up as soon as [`Self::lock`] fails, because a connection that has ended keeps its
    /// descriptor for as long as the dialler holds it.
    async fn wait<T>(&self, mut poll: impl FnMut(&mut Context<'_>) -> Poll<T>) -> Option<T> {
        poll_fn(|cx| {
            let Some(mut core) = self.lock() else { return Poll::Ready(None) };
            core.dialler = Some(cx.waker().clone());
            drop(core);
            poll(cx).map(Some)
        })
        .await
    }
}

impl Drop for Dialler {
    fn drop(&mut self) {
        self.spare.iter().for_each(|spare| spare.retire());
        // If a caller's waker panicked, the next call notices that the connection has ended, and connects again.
        if !self.is_done && !std::thread::panicking() {
            // The dispatcher has ended.
            self.subchannel.shut_down();
        }
    }
}

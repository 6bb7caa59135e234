//! The task that opens the connection of a subchannel.
//!
//! On `auto://`, the first connection opens over TCP, so that the first calls need not wait for shared memory or UCX. If
//! something faster is possible, another connection replaces it a moment later. Streams wait for that one, because they
//! may stay for long. A connection that is on TCP because a resource was missing is replaced in the same way, as soon as there
//! is enough. So is one whose RDMA did not work.

use std::pin::pin;
use std::sync::{Arc, Weak};
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

use tokio::sync::OwnedSemaphorePermit;
use ucrpc_transport::{Address, Connection, Dispatcher, ErrorKind, FallbackReason};

use super::{Connector, Phase, Picked, Subchannel};
use crate::Status;
use crate::alarm::Alarm;
use crate::client::connection::Conn;
use crate::client::inner::ChannelInner;
use crate::client::plain;
use crate::client::reader::Reader;
use crate::client::receive_buffers::ReceiveBuffers;
use crate::client::retry::Backoff;

/// How long the first connection has the dispatcher to itself, besides waiting for its first answer. A process that makes a
/// call or two and ends needs nothing faster.
const HEAD_START: Duration = Duration::from_millis(10);

/// The same in a long list, where many connections close after one call.
const LONG_HEAD_START: Duration = Duration::from_secs(1);

/// In a long list, a failure to connect counts as so many, because it is the only attempt. The default pause is then 2 s.
const ONLY_FAILURE: u32 = 8;

/// The pauses between attempts to open a faster connection, if a resource is missing.
const MISSING: Backoff = Backoff { first: Duration::from_secs(1), max: Duration::from_secs(300), jitter: 0.5 };

/// The same if both sides have RDMA, and it did not work.
const BROKEN: Backoff = Backoff { first: Duration::from_secs(30), max: Duration::from_secs(600), jitter: 0.2 };

/// The same while an RDMA port is down. Such an attempt fails without a wait, so the pause does not grow.
const PORT_DOWN: Backoff = Backoff { first: Duration::from_secs(20), max: Duration::from_secs(20), jitter: 0.2 };

impl Connector for Arc<ChannelInner> {
    fn connect(&self, subchannel: &Arc<Subchannel>, for_stream: bool) {
        let (config, receive_buffers) = self.new_config(subchannel, !for_stream);
        let connection = self.place.connect(&subchannel.endpoint.address, config).into_connection();
        let dispatcher = connection.dispatcher();
        let task = Task { subchannel: subchannel.clone(), inner: Self::downgrade(self), upgrade: None, over: false };
        dispatcher.spawn_task(move || task.run(connection, receive_buffers));
        subchannel.notify_discovery();
    }

    fn waits_for_ready(&self) -> bool {
        self.wait_for_ready
    }

    fn max_streams(&self) -> usize {
        self.max_streams
    }
}

impl Subchannel {
    /// Returns false if the channel or the `temporary` connection is gone. The next change wakes the task.
    fn goes_on(&self, temporary: Option<&Arc<Conn>>, cx: &Context<'_>) -> bool {
        let mut state = self.lock();
        let goes_on = !matches!(state.phase, Phase::Closed) && temporary.is_none_or(|conn| state.has(conn));
        if goes_on {
            state.task = Some(cx.waker().clone());
        }
        goes_on
    }

    /// Lets calls use a new connection, as [`Self::replace`] does. If it is the first, the calls that have waited for it are
    /// sent before any other call can find it.
    fn publish(&self, inner: &ChannelInner, before: Option<&Arc<Conn>>, conn: &Arc<Conn>, is_temporary: bool) -> bool {
        // `set_credentials` does not see the connection yet.
        let credentials = inner.credentials();
        let is_stale = || inner.credentials() != credentials;
        let picked = || Picked::new(conn, self.number);
        let state = loop {
            // In a cluster, the discovery task chooses their servers.
            if before.is_some() || self.membership.is_some() {
                break self.lock();
            }
            let added = inner.unsent.added();
            inner.unsent.send(&|for_stream, _| (!((is_temporary && for_stream) || is_stale())).then(picked));
            // A call that is added later looks at this subchannel again.
            let state = self.lock();
            if inner.unsent.added() == added {
                break state;
            }
        };
        if is_stale() {
            conn.retire();
        }
        let is_published = self.replace(state, before, Phase::Open(conn.clone()), is_temporary);
        if !is_published {
            conn.retire();
        }
        is_published
    }
}

/// Opens a subchannel's connection, and the faster one that replaces it. Runs on the connection's dispatcher.
struct Task {
    subchannel: Arc<Subchannel>,
    inner: Weak<ChannelInner>,
    upgrade: Option<OwnedSemaphorePermit>,
    over: bool,
}

impl Task {
    async fn run(mut self, mut connection: Connection, mut receive_buffers: Arc<ReceiveBuffers>) {
        let dispatcher = connection.dispatcher();
        let (mut failures, mut was_broken) = (0, false);
        // The connection over TCP that a faster one will replace.
        let mut temporary = None;
        loop {
            self.subchannel.lock().opening = Some(connection.sender().observer());
            let opened = self.opened(&mut connection, &mut receive_buffers, temporary.is_none()).await;
            (self.subchannel.lock().opening, self.upgrade) = (None, None);
            let Some(inner) = self.inner.upgrade() else { break };
            inner.count_connect(opened.is_ok());
            let is_broken = connection.fallback_reason().is_some_and(may_mend);
            let broken = if connection.fallback_reason().is_some_and(is_port_down) { PORT_DOWN } else { BROKEN };
            let at = match opened {
                // The new connection is no faster than the open one.
                Ok(faster_possible) if temporary.is_some() && (faster_possible || is_broken && was_broken) => {
                    failures += 1;
                    if !temporary.as_ref().is_some_and(|conn| self.subchannel.settle_for(conn)) {
                        break;
                    }
                    drop((inner, connection));
                    Instant::now() + if is_broken { broken } else { MISSING }.delay(failures)
                }
                Ok(faster_possible) => {
                    let conn = inner.new_conn(&self.subchannel, &connection, receive_buffers);
                    Reader::spawn(conn.clone(), connection);
                    if !self.subchannel.publish(&inner, temporary.as_ref(), &conn, faster_possible) {
                        break;
                    }
                    drop(inner);
                    self.send_streams();
                    temporary = Some(conn);
                    if !faster_possible && !is_broken {
                        break;
                    }
                    (failures, was_broken) = (u32::from(is_broken), is_broken);
                    let head_start = if self.subchannel.is_sparing() { LONG_HEAD_START } else { HEAD_START };
                    Instant::now() + if is_broken { broken.delay(failures) } else { head_start }
                }
                Err(status) => {
                    failures += 1;
                    match &temporary {
                        Some(conn) if !self.subchannel.settle_for(conn) => break,
                        Some(_) => {}
                        None => self.subchannel.set(Phase::Down(status)),
                    }
                    let delay = inner.backoff.delay(if self.subchannel.is_sparing() {
                        failures.max(ONLY_FAILURE)
                    } else {
                        failures
                    });
                    drop((inner, connection));
                    Instant::now() + delay
                }
            };
            self.send_streams();
            if !self.next_turn(&dispatcher, at, temporary.as_ref()).await {
                break;
            }
            if temporary.is_none() && self.subchannel.lock().connect_now {
                failures = 0;
            }
            let Some(inner) = self.inner.upgrade() else { break };
            let config = inner.new_config(&self.subchannel, temporary.is_none());
            receive_buffers = config.1;
            connection = dispatcher.connect(&self.subchannel.endpoint.address, config.0).into_connection();
        }
        self.over = true;
    }

    /// Waits for the next attempt to connect. False if there is none: a sparing cluster dials a server that is down itself.
    async fn next_turn(&mut self, dispatcher: &Dispatcher, at: Instant, temporary: Option<&Arc<Conn>>) -> bool {
        let goes_on = self.pause(dispatcher, at, temporary).await;
        let Some(cluster) = self.subchannel.membership.as_ref().filter(|_| goes_on && self.subchannel.is_sparing())
        else {
            return goes_on;
        };
        if let Some(conn) = temporary {
            let mut permit = pin!(cluster.events.upgrades.0.clone().acquire_owned());
            let permit = std::future::poll_fn(|cx| {
                // A connection that has ended keeps its descriptor for as long as this task holds it.
                if self.subchannel.goes_on(Some(conn), cx) {
                    permit.as_mut().poll(cx).map(Result::ok)
                } else {
                    None.into()
                }
            });
            self.upgrade = permit.await;
            return self.upgrade.is_some() && conn.takes_calls();
        }
        let mut state = self.subchannel.lock();
        if let Phase::Down(status) = &state.phase {
            state.loss = Some(status.clone());
        }
        self.subchannel.replace(state, None, Phase::Idle, false);
        false
    }

    /// Sends the calls that have waited for a connection that stays, if the subchannel now has one.
    fn send_streams(&self) {
        if let Some(inner) = self.inner.upgrade().filter(|_| self.subchannel.membership.is_none()) {
            inner.unsent.send(&|for_stream, _| self.subchannel.pick(for_stream));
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
        if let (Some(inner), Address::Auto(at)) = (inner, &self.subchannel.endpoint.address) {
            let (config, plain_receive_buffers) = inner.new_config(&self.subchannel, false);
            let (credentials, limits) = (inner.credentials(), inner.limits);
            drop(inner);
            let mut plain = connection.dispatcher().connect(Address::Tcp(at.clone()), config).into_connection();
            if let Some(is_ucrpc) = plain::ask(&mut plain, credentials.as_deref(), &limits).await {
                // `set_credentials` does not see this connection yet.
                if self.inner.upgrade().is_some_and(|inner| inner.credentials() != credentials) {
                    return Err(error.into());
                }
                (*connection, *receive_buffers) = (plain, plain_receive_buffers);
                return is_ucrpc;
            }
        }
        Err(error.into())
    }

    /// Waits until `at` and the first answer on `temporary`, or until a connection is needed now. False if the channel or
    /// that connection is gone.
    async fn pause(&self, dispatcher: &Dispatcher, at: Instant, temporary: Option<&Arc<Conn>>) -> bool {
        let mut alarm = Alarm::default();
        std::future::poll_fn(|cx| {
            let goes_on = self.subchannel.goes_on(temporary, cx);
            if !goes_on || self.subchannel.lock().connect_now {
                return Poll::Ready(goes_on);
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
            self.subchannel.set(Phase::Closed);
        }
    }
}

/// Whether RDMA may work later without a restart of either side.
fn may_mend(reason: &FallbackReason) -> bool {
    matches!(reason, FallbackReason::Unreachable(_) | FallbackReason::ProofTimedOut(_) | FallbackReason::Failed(_))
}

/// Returns true if either side has no RDMA port that is up. The handshake has no code for that, but every release words it alike.
fn is_port_down(reason: &FallbackReason) -> bool {
    matches!(reason, FallbackReason::Unreachable(text) if text.starts_with("the rdma port "))
}

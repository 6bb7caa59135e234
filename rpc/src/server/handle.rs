//! The handle of a running server, and the tasks that accept its connections.

use std::net::TcpStream;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::Poll;
use std::time::{Duration, Instant};

use ucrpc_transport::{
    __private::{Mutex, adopt},
    Address, ConnectionInfo, Dispatcher, Error, ErrorKind, Listener,
};

use super::execution::watchdog;
use super::execution::workers::Workers;
use super::metrics::monitor::Monitor;
use super::metrics::stats::ServerStats;
use super::protocol::{self, Protocols};
use super::prpc;
use super::shared::ServerInner;
use crate::alarm::until;
use crate::call::shutdown::{ServerPhase, Ticket};
use crate::place::Place;

/// How often a graceful stop looks at workers that are still busy.
const CHECK_WORKERS: Duration = Duration::from_millis(2);

/// A listener that both its task and the server can close.
type Listening = Mutex<Option<Listener>>;

/// A running server. Dropping it stops it immediately, without a grace period, and its addresses can be bound again at once
/// (those of `ucx+cm://` a moment later). To know that its services are dropped with it, call [`Self::shutdown`] first.
///
/// If its tokio runtime shuts down next, as when `main` returns, that waits up to a second for handlers that are being polled.
///
/// # Examples
///
/// [`ServerBuilder`](super::ServerBuilder) shows the service `Hello`.
///
/// ```
/// # mod api { include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/docs/api.rs")); }
/// # use api::*;
/// # use std::time::Duration;
/// # use ucrpc_rpc::Server;
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// let server = Server::builder().service(GreeterServer::new(Hello)).listen("auto://127.0.0.1:0").start()?;
/// let client = GreeterClient::connect(server.address()).await?;
/// client.greet(HelloRequest::default()).await?;
/// assert_eq!(server.stats().started, 1);
///
/// // Running calls get 10 s to end, and later ones fail.
/// server.shutdown(Duration::from_secs(10)).await;
/// assert!(client.greet(HelloRequest::default()).await.is_err());
/// # Ok(()) }
/// ```
#[must_use = "dropping a server stops it"]
pub struct Server {
    pub(super) inner: Arc<ServerInner>,
    addresses: Vec<Address>,
    place: Place,
    listeners: Vec<Arc<Listening>>,
    /// The index of the listener for sockets that the application has accepted.
    adopting: Option<usize>,
    /// Each monitor that the application has holds a clone.
    lent: Arc<()>,
}

impl Server {
    /// Begins to serve the connections of `listeners`.
    pub(super) fn accept_on(
        listeners: Vec<Listener>,
        adopting: Option<usize>,
        protocols: &Protocols,
        inner: Arc<ServerInner>,
        place: Place,
    ) -> Self {
        let addresses = listeners.iter().map(|listener| listener.local_address().clone()).collect();
        let listeners = listeners.into_iter().map(|listener| Arc::new(Mutex::new(Some(listener)))).collect();
        let server = Self { inner, addresses, place, listeners, adopting, lent: Arc::default() };
        for listener in &server.listeners {
            let (ticket, monitor, listener) = (server.inner.life.enroll(), server.own_monitor(), listener.clone());
            let protocols = protocols.clone();
            server.place.home().spawn_task(move || accept(monitor, protocols, ticket, listener));
        }
        server
    }

    /// See [`crate::tunnel::adopt`].
    pub(crate) fn adopt(&self, socket: TcpStream) -> Result<(), Error> {
        let index = self.adopting.ok_or_else(|| Error::new(ErrorKind::Invalid, "the server adopts no sockets"))?;
        match &*self.listeners[index].lock() {
            Some(listener) => adopt(listener, socket),
            None => Err(Error::new(ErrorKind::Closed, "the server has stopped")),
        }
    }

    pub(crate) fn timers(&self) -> Dispatcher {
        self.place.home().clone()
    }

    /// The addresses that clients can use, in the order of [`listen`](super::ServerBuilder::listen) and
    /// [`listen_on`](super::ServerBuilder::listen_on). Port 0 is replaced by the port that the system chose.
    pub fn addresses(&self) -> &[Address] {
        &self.addresses
    }

    /// The first address.
    pub fn address(&self) -> &Address {
        &self.addresses[0]
    }

    /// The server's counters.
    pub fn stats(&self) -> ServerStats {
        self.inner.stats()
    }

    /// Describes each open connection: its transport, and the reason if that is TCP.
    pub fn connection_infos(&self) -> Vec<ConnectionInfo> {
        self.inner.life.observers().iter().filter_map(|connection| connection.info().cloned()).collect()
    }

    /// A view for metrics, which does not keep the server running.
    pub fn monitor(&self) -> Monitor {
        Monitor { _lent: Some(self.lent.clone()), ..self.own_monitor() }
    }

    /// A monitor for a task that ends with the server.
    pub(super) fn own_monitor(&self) -> Monitor {
        Monitor { server: self.inner.clone(), place: self.place.clone(), _lent: None, connection: None }
    }

    /// Says to health checks whether clients should use this server. It serves all calls either way. Before a
    /// [`shutdown`](Self::shutdown), set it to `false` and wait until load balancers have noticed.
    pub fn set_ready(&self, ready: bool) {
        self.inner.ready.store(ready, Ordering::Relaxed);
        self.inner.life.readiness.notify_waiters();
    }

    /// Stops gracefully. The server accepts no more connections, tells ucrpc's clients to go elsewhere, and serves the calls that
    /// they have sent before they knew. The new calls of other clients get [`ELOGOFF`](crate::Code::ELOGOFF).
    ///
    /// Running calls and open streams may end within `grace`. After that
    /// the server drops them, and their callers get [`ELOGOFF`](crate::Code::ELOGOFF). The future is ready when all
    /// connections are closed and all handlers are gone. Dropping the server then drops its services, unless the
    /// application has a [`Monitor`], or a handler blocks its thread for more than a second.
    ///
    /// A [concurrent](super::ServerBuilder::concurrent) server also gives `grace` to handlers that compute or block after their callers
    /// have gone. One that is stuck, on a worker or on a dispatcher, delays the end by up to 2 s more, and causes a warning.
    ///
    /// With [`Duration::MAX`], calls and streams have all the time that they need.
    ///
    /// A paused client without a running call delays this by up to 3 s with the default keepalive. If responses still
    /// wait for it, it has the grace period to take them, and then the connection's `linger` time. When such a client
    /// resumes, it may send a call before it notices the closed connection. That call can fail with `EEOF` unless it is
    /// repeatable, because the client cannot tell that it did not run.
    ///
    /// # Cancel safety
    ///
    /// Once it was polled, the server sends its clients away. If the future is dropped, running calls are not stopped.
    pub async fn shutdown(&self, grace: Duration) {
        // The listeners go first, so that a client which is sent away does not connect to this server again.
        for listening in &self.listeners {
            listening.lock().iter().for_each(Listener::drain);
        }
        self.inner.life.advance(ServerPhase::Draining);
        let deadline = Instant::now().checked_add(grace);

        let mut stopping = pin!(self.stop_at(deadline));
        let mut stuck = pin!(self.stuck_after(deadline));
        std::future::poll_fn(|cx| match stopping.as_mut().poll(cx) {
            Poll::Ready(()) => Poll::Ready(()),
            Poll::Pending => stuck.as_mut().poll(cx),
        })
        .await;
    }

    async fn stop_at(&self, deadline: Option<Instant>) {
        until(self.place.home(), deadline, pin!(self.drained())).await;
        self.inner.life.advance(ServerPhase::Stopped);
        self.stopped().await;
        if !self.released().await && self.jobs() > 0 {
            log!(
                warn,
                handlers = self.jobs(),
                "the server has stopped, but handlers still run on its workers: raise `grace`"
            );
        }
    }

    /// Waits until the connections have closed, and the workers have ended their polls and dropped their handlers.
    async fn drained(&self) {
        self.stopped().await;
        while self.jobs() > 0 {
            let due = Instant::now() + CHECK_WORKERS;
            self.place.home().sleep_until(due).await;
            // The timers of a dispatcher that stops do not wait any more.
            if Instant::now() < due {
                return;
            }
        }
    }

    fn jobs(&self) -> usize {
        let usage = self.inner.handlers.workers().map(Workers::usage).unwrap_or_default();
        usage.busy + usage.queued
    }

    /// Ready if a handler holds a dispatcher after the deadline. That dispatcher closes no connection, and may have the server's timers.
    /// A server without workers waits for it, because its handlers have no other place to block.
    async fn stuck_after(&self, deadline: Option<Instant>) {
        if let Some(mut looks) = self.inner.handlers.workers().and_then(|_| watchdog::looks()) {
            let mut was_over = false;
            while looks.changed().await.is_ok() {
                // The other dispatchers have had the time between two looks to answer their calls.
                if was_over && *looks.borrow() {
                    return log!(warn, "the server stops without waiting for a handler that is stuck on a dispatcher");
                }

                was_over = deadline.is_some_and(|deadline| deadline <= Instant::now());
                if was_over {
                    self.inner.life.advance(ServerPhase::Stopped);
                }
            }
        }
        std::future::pending().await
    }

    /// Waits until only the application refers to the server's state. Tasks on several threads drop their references just
    /// after the last connection has closed. Nothing announces that, and a handler that blocks may never do it. So this
    /// looks at growing intervals, and returns false after 1.6 s.
    async fn released(&self) -> bool {
        for pause in (0..14).map(|doublings| Duration::from_micros(100 << doublings)) {
            if Arc::strong_count(&self.inner) <= Arc::strong_count(&self.lent) {
                return true;
            }
            self.place.home().sleep_until(Instant::now() + pause).await;
        }
        false
    }

    /// Waits until the server has stopped.
    pub async fn stopped(&self) {
        self.inner.life.ended().await;
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.inner.life.advance(ServerPhase::Stopped);
        self.listeners.iter().for_each(|listener| close(listener));
        super::execution::exit::hold_runtime(&self.inner);
    }
}

debug!(Server, |this| addresses: this.addresses, stats: this.stats());

/// Frees the listener's address. It keeps the lock meanwhile, so that a second caller also returns only when that is done.
fn close(listener: &Listening) {
    *listener.lock() = None;
}

/// Accepts connections until the listener ends or the server has stopped. Runs on the listener's dispatcher.
///
/// A server that drains still serves the clients that have connected, so that their requests get an answer.
async fn accept(monitor: Monitor, protocols: Protocols, mut ticket: Ticket, listening: Arc<Listening>) {
    let server = &monitor.server;
    std::future::poll_fn(|cx| {
        ticket.note(cx);
        loop {
            let (mut listener, phase) = (listening.lock(), server.life.phase());
            let Some(listener) = listener.as_mut().filter(|_| phase < ServerPhase::Stopped) else {
                return Poll::Ready(());
            };
            match listener.poll_accept(cx) {
                Poll::Pending => return Poll::Pending,
                Poll::Ready(Err(error)) if phase == ServerPhase::Draining || error.kind() == ErrorKind::Closed => {
                    return Poll::Ready(());
                }
                Poll::Ready(Err(error)) => {
                    log!(error, %error, address = %listener.local_address(), "the listener ended");
                    return Poll::Ready(());
                }
                Poll::Ready(Ok(connection)) => {
                    let on = connection.dispatcher();
                    if let Some(tokens) = server.tokens.clone().filter(|tokens| tokens.expects_token(&connection)) {
                        on.clone().spawn_task(move || tokens.admit(connection, on));
                        continue;
                    }
                    let (ticket, server) = (server.life.enroll(), server.clone());
                    let framing = connection.info().and_then(|info| info.framing);
                    match protocols.iter().find(|(name, _)| Some(*name) == framing) {
                        None => on.spawn_task(move || prpc::serve(server, ticket, connection)),
                        Some((_, other)) => {
                            let (other, monitor) = (other.clone(), monitor.clone());
                            on.spawn_task(move || protocol::serve(other, ticket, connection, monitor));
                        }
                    }
                }
            }
        }
    })
    .await;
    // A shutdown waits for the ticket, and the protocols are the application's values.
    drop(protocols);
    close(&listening);
}

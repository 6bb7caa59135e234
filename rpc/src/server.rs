//! The server: services on addresses.

mod activity;
mod builder;
mod calls;
mod dispatch;
mod histogram;
mod identify;
mod latency;
mod limits;
mod monitor;
mod notices;
mod observe;
mod on_tokio;
mod runtime;
mod shared;
mod shutdown;
mod stats;
mod traced;

use std::fmt;
use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::Poll;
use std::time::{Duration, Instant};

use ucrpc_transport::{Address, ConnectionInfo};

pub use self::activity::{Activity, ClientActivity};
pub use self::builder::{ServeError, ServerBuilder};
pub use self::calls::{Calls, HeldBytes, NewCall};
pub(crate) use self::dispatch::{Admitted, KnownMethod, Method, Running, Started};
pub use self::histogram::Histogram;
pub(crate) use self::identify::Identifying;
pub use self::latency::{ErrorCounts, MethodLatency};
pub use self::monitor::Monitor;
pub(crate) use self::notices::busy_since;
pub(crate) use self::shared::ServerInner;
pub use self::shutdown::Stopping;
pub(crate) use self::shutdown::{Life, ServerPhase, Ticket};
pub use self::stats::ServerStats;
pub(crate) use self::stats::count;
use crate::place::Place;
use crate::protocol::{self, prpc};

/// A running server. Dropping it stops it immediately, without a grace period.
#[must_use = "dropping a server stops it"]
pub struct Server {
    inner: Arc<ServerInner>,
    addresses: Vec<Address>,
    place: Place,
}

impl Server {
    /// A server without services or addresses.
    pub fn builder() -> ServerBuilder {
        ServerBuilder::new()
    }

    /// The addresses that clients can use, in the order of [`ServerBuilder::listen`]. Port 0 is replaced by the port
    /// that the system chose.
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

    /// Describes each open connection: its transport, and why it does not use UCX.
    pub fn connection_infos(&self) -> Vec<ConnectionInfo> {
        self.inner.life.observers().iter().filter_map(|connection| connection.info().cloned()).collect()
    }

    /// A view for metrics, which does not keep the server running.
    pub fn monitor(&self) -> Monitor {
        Monitor { server: self.inner.clone(), place: self.place.clone() }
    }

    /// Says to health checks whether clients should use this server. It serves all calls either way. Before a
    /// [`shutdown`](Self::shutdown), set it to `false` and wait until load balancers have noticed.
    pub fn set_ready(&self, ready: bool) {
        self.inner.ready.store(ready, Ordering::Relaxed);
        self.inner.life.readiness.notify_waiters();
    }

    /// Stops gracefully. The server accepts no more connections, tells ucrpc's clients to go elsewhere, and refuses new
    /// calls with [`ELOGOFF`](crate::Code::ELOGOFF). Running calls and open streams may end within `grace`. After that
    /// the server drops them, and their callers get [`ELOGOFF`](crate::Code::ELOGOFF). The future is ready when all
    /// connections are closed.
    ///
    /// # Cancel safety
    ///
    /// Once it was polled, the server takes no new calls. If the future is dropped, running calls are not stopped.
    pub async fn shutdown(&self, grace: Duration) {
        self.inner.life.advance(ServerPhase::Draining);
        let mut timer = std::pin::pin!(self.place.home().sleep_until(Instant::now() + grace));
        let mut stopping = false;
        poll_fn(|cx| {
            if !stopping && timer.as_mut().poll(cx).is_ready() {
                stopping = true;
                self.inner.life.advance(ServerPhase::Stopped);
            }
            self.inner.life.poll_empty(cx)
        })
        .await;
        self.inner.life.advance(ServerPhase::Stopped);
    }

    /// Waits until the server has stopped.
    pub async fn stopped(&self) {
        poll_fn(|cx| self.inner.life.poll_empty(cx)).await;
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.inner.life.advance(ServerPhase::Stopped);
    }
}

impl fmt::Debug for Server {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Server").field("addresses", &self.addresses).field("stats", &self.stats()).finish()
    }
}

/// Accepts connections until the server stops or the listener ends. Runs on the listener's dispatcher.
async fn accept(monitor: Monitor, mut ticket: Ticket, mut listener: ucrpc_transport::Listener) {
    let server = &monitor.server;
    std::future::poll_fn(|cx| {
        ticket.note(cx);
        loop {
            if server.life.phase() != ServerPhase::Running {
                return Poll::Ready(());
            }
            match listener.poll_accept(cx) {
                Poll::Pending => return Poll::Pending,
                Poll::Ready(Err(error)) => {
                    log!(error, %error, address = %listener.local_address(), "the listener ended");
                    return Poll::Ready(());
                }
                Poll::Ready(Ok(connection)) => {
                    let (ticket, server, place) = (server.life.enroll(), server.clone(), connection.dispatcher());
                    let framing = connection.info().and_then(|info| info.framing);
                    match server.protocols.iter().find(|(name, _)| Some(*name) == framing) {
                        None => place.spawn_task(move || prpc::serve(server, ticket, connection)),
                        Some((_, other)) => {
                            let (other, monitor) = (other.clone(), monitor.clone());
                            place.spawn_task(move || protocol::serve(other, ticket, connection, monitor));
                        }
                    }
                }
            }
        }
    })
    .await;
}

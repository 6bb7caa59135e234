//! What a server does, for monitoring.

use std::sync::{Arc, OnceLock};
use std::time::Instant;

use ucrpc_transport::{Dispatcher, Observer, Tls, TlsStats};

use super::activity::{Activity, STEP};
use super::latency::MethodLatency;
use super::stats::ServerStats;
use crate::alarm::until;
use crate::call::shutdown::{Life, ServerPhase, Stopping};
use crate::place::Place;
use crate::server::shared::ServerInner;
use crate::{Service, Status};

/// A view of a running server, for metrics and other protocols on its ports. It does not keep the server running,
/// but its services are not dropped before it.
#[derive(Clone)]
pub struct Monitor {
    pub(crate) server: Arc<ServerInner>,
    pub(in crate::server) place: Place,
    /// Counts the monitors that the application has. `None` for those of the server's own tasks.
    pub(in crate::server) _lent: Option<Arc<()>>,
    /// The connection that a protocol serves with this monitor, if that has a maximum age or a client certificate.
    pub(in crate::server) connection: Option<Arc<Stay>>,
}

/// The state of one connection that may have to end before its server.
#[derive(Default)]
pub(in crate::server) struct Stay {
    pub(in crate::server) life: Arc<Life>,
    /// Set when the client's certificate is no longer trusted.
    pub(in crate::server) refusal: OnceLock<Status>,
}

impl Monitor {
    /// Whether clients should use this server: it is not stopping, and [`Server::set_ready`](crate::server::Server::set_ready)
    /// does not say otherwise.
    pub fn is_ready(&self) -> bool {
        self.server.life.phase() == ServerPhase::Running && self.server.ready.load(std::sync::atomic::Ordering::Relaxed)
    }

    /// Waits until [`Self::is_ready`] says `ready`.
    pub async fn ready_becomes(&self, ready: bool) {
        loop {
            // From here on, no change is missed.
            let changed = self.server.life.readiness.notified();
            if self.is_ready() == ready {
                return;
            }
            changed.await;
        }
    }

    /// The services, in no order, and without the fallback.
    pub fn services(&self) -> impl Iterator<Item = &dyn Service> {
        self.server.registry.services().map(|service| &**service)
    }

    /// The dispatcher for work that can wait, such as pages. It gives way to those that serve calls.
    ///
    /// # Errors
    ///
    /// If its thread cannot be started.
    pub fn background(&self) -> ucrpc_transport::Result<Dispatcher> {
        Place::background()
    }

    /// The server's counters.
    pub fn stats(&self) -> ServerStats {
        self.server.stats()
    }

    /// How the TLS handshakes went, and when the certificate expires. `None` without TLS. This may read the certificate's files.
    pub fn tls(&self) -> Option<TlsStats> {
        self.server.tls.as_ref().map(Tls::stats)
    }

    /// The open connections, of all protocols.
    pub fn connections(&self) -> Vec<Observer> {
        self.server.life.observers()
    }

    /// How many clients got TCP although they had asked for something faster, by
    /// [reason](ucrpc_transport::FallbackReason::name).
    pub fn fallbacks(&self) -> Vec<(&'static str, u64)> {
        self.server.life.fallbacks()
    }

    /// The bytes that the server has received and sent since its start, by [transport](ucrpc_transport::Transport::label).
    pub fn traffic(&self) -> impl Iterator<Item = (&'static str, (u64, u64))> + use<> {
        self.server.life.traffic().into_iter()
    }

    /// The latencies of each method. Empty without [`measure_latency`](crate::server::ServerBuilder::measure_latency).
    pub fn latencies(&self) -> Vec<MethodLatency> {
        self.server.latencies.as_ref().map(|latencies| latencies.snapshot()).unwrap_or_default()
    }

    /// The dispatchers that the server uses, for their counters. A [concurrent](crate::server::ServerBuilder::concurrent) server may add
    /// some at the end later.
    pub fn dispatchers(&self) -> &[Dispatcher] {
        self.server.spread.as_ref().map_or(self.place.all(), |spread| spread.all())
    }

    /// A future that is ready when the server begins to stop.
    ///
    /// With a [maximum age](crate::server::ServerBuilder::max_connection_age), the monitor that a protocol gets with a connection also makes
    /// it ready when that connection has reached the age, or has ended. So does a client certificate that is no longer trusted.
    pub fn stopping(&self) -> Stopping {
        Stopping::new(Some(self.connection.as_ref().map_or(&self.server.life, |own| &own.life)))
    }

    /// What the server has done since its start.
    pub fn activity(&self) -> Activity {
        self.server.history.total(self.dispatchers(), &self.server.life, self.server.latencies.as_ref())
    }

    /// What the server has done in the last 10 to 12 s. It is all since the start if the server is younger, or if it neither
    /// measures latency nor has pages.
    pub fn recent_activity(&self) -> Activity {
        self.server.history.recent(self.activity())
    }

    /// See [`crate::__private::workers_respond`].
    pub(crate) async fn workers_respond(&self) {
        if let Some(workers) = self.server.handlers.workers() {
            workers.responds(self.place.home()).await;
        }
    }

    /// Copies the counters until the server begins to stop.
    pub(in crate::server) async fn keep_history(self, on: Dispatcher) {
        let mut stopping = self.stopping();
        loop {
            let due = Instant::now() + STEP;
            // The timers of a dispatcher that stops do not wait any more.
            if until(&on, Some(due), &mut stopping).await.is_some() || Instant::now() < due {
                return;
            }
            self.server.history.add(self.activity());
        }
    }
}

debug!(Monitor, |this| stats: this.stats());

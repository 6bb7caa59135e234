//! The state of a server that its connections and calls share.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use bytes::Bytes;
use rustc_hash::FxHashSet;
use tokio::sync::Semaphore;
use ucrpc_transport::Tls;

use super::admission::limits::Admission;
use super::admission::overload::OVERLOADED;
use super::age::{MaxAge, Rechecks};
use super::execution::dispatchers::Spread;
use super::execution::handlers::Handlers;
use super::execution::notices::Notices;
use super::execution::workers::Workers;
use super::method_id::MethodTable;
use super::metrics::activity::History;
use super::metrics::latency::Latencies;
use super::metrics::stats::{Counters, ServerStats, count};
use crate::Status;
use crate::call::shutdown::Life;
use crate::call::{Identity, Peer};
use crate::codec::MAX_MESSAGE_SIZE;
use crate::layer::ServerInterceptor;
use crate::service::{MethodId, Registry};
use crate::shard::ShardedCounter;
use crate::side::Tokens;
use crate::streaming::StreamConfig;
use crate::tunnel::config::TunnelConfig;
use crate::wire::Limits;

pub(super) type Verdict = Pin<Box<dyn Future<Output = Result<Identity, Status>> + Send>>;

pub(super) type Authenticator = dyn Fn(Bytes, Peer) -> Verdict + Send + Sync;

pub(super) type Naming = dyn Fn(&Identity) -> Option<String> + Send + Sync;

/// The state that all connections of a server share.
#[derive(Default)]
pub(crate) struct ServerInner {
    pub(crate) registry: Registry,
    pub(super) methods: MethodTable,
    pub(crate) limits: Limits,
    pub(crate) max_message: usize,
    pub(crate) max_streams: usize,
    /// The limits of methods that are declared with `stream`.
    pub(crate) streaming: StreamConfig,
    /// Set if the server is that of tonic's tunnel.
    pub(crate) tunnel: Option<Arc<TunnelConfig>>,
    pub(crate) admission: Admission,
    /// Methods whose large attachments stay at the client until their handler asks for them.
    pub(super) on_demand: FxHashSet<(&'static str, MethodId)>,
    pub(crate) handlers: Handlers,
    /// The server is on a runtime, and waits as a caller does.
    pub(super) hosts_spin: bool,
    /// Limits how many large messages the workers decompress at a time. `None` without workers.
    pub(super) unpacking: Option<Arc<Semaphore>>,
    /// `None` if the server's dispatchers are fixed.
    pub(super) spread: Option<Arc<Spread>>,
    /// `None` if the server offers no side connections.
    pub(super) tokens: Option<Arc<Tokens>>,
    /// How long closing a connection may take.
    pub(super) linger: Duration,
    /// The program has set a keepalive, so no connection waits through an outage.
    pub(super) has_own_keepalive: bool,
    pub(super) max_age: MaxAge,
    pub(super) rechecks: Rechecks,
    pub(crate) interceptors: Vec<Arc<dyn ServerInterceptor>>,
    pub(crate) authenticator: Option<Arc<Authenticator>>,
    pub(super) same_identity: Option<Box<super::auth::compare::Comparison>>,
    pub(super) naming: Option<Box<Naming>>,
    /// Calls without a trace have their span at `info` too.
    pub(super) info_spans: bool,
    pub(super) history: History,
    pub(super) tls: Option<Tls>,
    /// Counts what is rare. `started` is the only counter that every call changes.
    pub(crate) counters: Counters,
    pub(super) started: ShardedCounter,
    /// `None` unless they are measured.
    pub(crate) latencies: Option<Latencies>,
    pub(super) ready: AtomicBool,
    pub(super) slow_handlers: Notices,
    pub(super) failed_handlers: Notices,
    pub(crate) life: Arc<Life>,
}

impl ServerInner {
    /// No services, and the default limits.
    pub(super) fn new() -> Self {
        Self {
            max_message: MAX_MESSAGE_SIZE,
            max_streams: crate::mux::MAX_STREAMS,
            ready: AtomicBool::new(true),
            ..Self::default()
        }
    }

    /// Counts a call that gets no handler.
    #[cold]
    pub(super) fn refusal(&self, status: Status) -> Status {
        if let Some(latencies) = &self.latencies {
            latencies.refused.record(super::metrics::latency::counted_code(&status));
        }
        status
    }

    /// Counts a call that is refused because of a limit or overload.
    #[cold]
    pub(super) fn refused(&self, status: Status) -> Status {
        count(&self.counters.limited);
        self.refusal(status)
    }

    /// Counts a call whose deadline has passed.
    #[cold]
    pub(super) fn expired(&self) -> Status {
        count(&self.counters.expired);
        Status::deadline_exceeded("the deadline passed before the handler ended")
    }

    /// Counts a handler that is dropped because it [cannot end in time](super::admission::overload::Booking::is_too_late).
    #[cold]
    pub(super) fn too_late(&self) -> Status {
        count(&self.counters.expired);
        Status::deadline_exceeded(format!("{OVERLOADED}: the handler could not have ended before the deadline"))
    }

    pub(crate) fn stats(&self) -> ServerStats {
        let pool = self.handlers.workers().map(Workers::usage).unwrap_or_default();
        let running = self.admission.running();
        ServerStats {
            started: self.started.sum(),
            running: running.calls,
            running_bytes: running.bytes,
            unread_bytes: self.admission.unread_bytes(),
            tasks: self.life.tasks(),
            workers: pool.threads as u64,
            busy_workers: pool.busy as u64,
            queued: pool.queued as u64 + self.admission.queued(),
            side_connections: self.tokens.as_deref().map_or(0, Tokens::open),
            refused_side_connections: self.tokens.as_deref().map_or(0, Tokens::refused),
            ..self.counters.snapshot()
        }
    }
}

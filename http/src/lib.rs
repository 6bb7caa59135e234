//! gRPC, JSON, health checks, Prometheus metrics and pages for operators, on the port of an ucrpc server.
//!
//! ```
//! use ucrpc_http::Http;
//! use ucrpc_rpc::Server;
//!
//! let server = Server::builder().protocol(Http::new()).listen("tcp://127.0.0.1:0").start()?;
//! # drop(server);
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
//!
//! | path | shows | to |
//! |---|---|---|
//! | `/health`, `/readyz` | `OK`, or 503 if clients should not use the server | everybody |
//! | `/livez` | `OK`, but not while handlers block a dispatcher or all workers | everybody |
//! | `/metrics` | all counters, for Prometheus | everybody |
//! | `/brpc_metrics` | the main ones under brpc's names | everybody |
//! | `/connections` | who the clients are, how much they send, over what, and why not over RDMA or shared memory | near clients |
//! | `/status` | how busy the server is, which methods take its time, and how calls fail | near clients |
//! | `/servers` | the servers of each [channel](Http::channel): state, latency, calls, near or not, and why | near clients |
//! | `/ucx` | the library for RDMA: its version, devices and settings | near clients |
//! | `/vars`, `/vars/<pattern>` | the metrics for people. `*` stands for any text, and `;` separates patterns | near clients |
//!
//! Browsers get the pages for near clients as HTML, and `curl` gets them as text: the request's `Accept` decides.
//!
//! A near client is on the same host: it came through a Unix socket, or from a loopback address without a proxy. `ssh -L`
//! and `kubectl port-forward` make others near.
//!
//! Load, latencies and errors need [`ServerBuilder::measure_latency`](ucrpc_rpc::server::ServerBuilder::measure_latency).
//! `docs/monitoring.md` in the repository explains them, and has a dashboard and alert rules.
//!
//! # Calls
//!
//! With the cargo features `grpc` and `json`, `Http::new().grpc(true).json(true)` lets programs in other languages and
//! `curl` call the server's services. `GrpcChannel` calls gRPC servers. `docs/grpc.md` and `docs/json.md` in the repository
//! are their manual.
//!
//! # Limits
//!
//! Slow or hostile clients must not disturb calls. A request's headers may have 16 KiB, and take 10 s. A client may take
//! 10 s to receive 64 KiB. [`Http::max_connections`] limits the connections. HTTP needs no tokio
//! runtime. All but gRPC runs on a dispatcher of its own, which gives way to those that serve calls.

#![cfg_attr(docsrs, feature(doc_cfg))]
#![forbid(unsafe_code)]

#[cfg(any(feature = "grpc", feature = "json"))]
mod call;
mod connections;
#[cfg(all(feature = "grpc", feature = "json"))]
#[doc(hidden)]
pub mod fuzz;
#[cfg(feature = "grpc")]
mod grpc;
mod http1;
#[cfg(feature = "grpc")]
mod http2;
mod io;
#[cfg(feature = "json")]
mod json;
mod metrics;
mod outcomes;
mod pages;
mod table;
mod units;
mod visit;

use std::{future::Future, pin::Pin, sync::Arc, time::Duration};

use ucrpc_rpc::{Protocol, server::Monitor};
use ucrpc_transport::{Connection, framing::Framer};

#[cfg(feature = "grpc")]
pub use self::grpc::{GrpcChannel, GrpcChannelBuilder, GrpcCode, GrpcTrailers};
use self::{
    connections::Connections,
    http1::Http1,
    metrics::Latest,
    visit::{Alive, Visit},
};

/// The longest headers of a request, bytes.
const HEADERS: usize = 16 << 10;

/// How long a client may take to receive its last answer when the server stops.
const LAST_ANSWER: Duration = Duration::from_secs(1);

/// HTTP for a server: see [`ServerBuilder::protocol`](ucrpc_rpc::server::ServerBuilder::protocol).
pub struct Http {
    connections: Arc<Connections>,
    latest: Arc<Latest>,
    alive: Arc<Alive>,
    max_connections: usize,
    has_pages: bool,
    channels: pages::Channels,
    #[cfg(feature = "grpc")]
    has_grpc: bool,
    #[cfg(feature = "grpc")]
    reflection: Option<Arc<grpc::Reflection>>,
    #[cfg(feature = "grpc")]
    http2: http2::Limits,
    #[cfg(feature = "json")]
    json: json::Json,
}

impl Default for Http {
    fn default() -> Self {
        Self {
            connections: Arc::default(),
            latest: Arc::default(),
            alive: Arc::default(),
            max_connections: 1024,
            has_pages: true,
            channels: Arc::default(),
            #[cfg(feature = "grpc")]
            has_grpc: false,
            #[cfg(feature = "grpc")]
            reflection: None,
            #[cfg(feature = "grpc")]
            http2: http2::Limits::default(),
            #[cfg(feature = "json")]
            json: json::Json::default(),
        }
    }
}

impl Http {
    /// Health, metrics and pages.
    pub fn new() -> Self {
        Self::default()
    }

    /// Limits the open HTTP/1 connections. Default: 1024. Each takes at most 150 KB, and usually 20 KB. Beyond the limit, a
    /// new connection closes the one that has been idle longest. If all have a call, a new call gets 503.
    #[must_use]
    pub fn max_connections(mut self, max: usize) -> Self {
        self.max_connections = max.max(1);
        self
    }

    /// Shows the servers of a channel on the page `/servers`, under this name. The channel stays open as long as the server.
    #[must_use]
    pub fn channel(mut self, name: impl Into<String>, channel: &ucrpc_rpc::Channel) -> Self {
        Arc::make_mut(&mut self.channels).push((name.into(), channel.clone()));
        self
    }

    /// Whether near clients get the pages. Default: yes. Set it to `false` if a reverse proxy on the same host makes the
    /// port public, because its clients look near.
    #[must_use]
    pub fn pages(mut self, pages: bool) -> Self {
        self.has_pages = pages;
        self
    }
}

#[cfg(feature = "grpc")]
impl Http {
    /// Whether gRPC's clients may call the services and `grpc.health.v1.Health`. Pages and JSON then work over HTTP/2,
    /// too. Default: no.
    #[must_use]
    pub fn grpc(mut self, grpc: bool) -> Self {
        self.has_grpc = grpc;
        self
    }

    /// Whether gRPC's clients may read the schemas of the services, as `grpcurl` does. They must pass the server's
    /// authenticator; interceptors do not see them. This needs [`Self::grpc`], and `descriptors(true)` in `build.rs`.
    /// Default: no.
    #[must_use]
    pub fn reflection(mut self, reflection: bool) -> Self {
        self.reflection = reflection.then(Arc::default);
        self
    }

    /// Limits the calls that one HTTP/2 connection has open at a time. Clients let further ones wait. Default: 256.
    #[must_use]
    pub fn max_concurrent_streams(mut self, max: u32) -> Self {
        self.http2.streams = Some(max);
        self
    }

    /// Limits how many bytes a client may send on an HTTP/2 stream before the server reads them. It is at least 16 KiB.
    /// Default: 1 MiB, or a 512th of the server's `max_running_bytes` if that is less.
    #[must_use]
    pub fn stream_window(mut self, bytes: u32) -> Self {
        self.http2.stream_window = Some(bytes);
        self
    }

    /// Limits the same for all streams of a connection together. When they reach it, the connection's other calls wait. It is
    /// at least 64 KiB. Default: 4 MiB, or four [stream windows](Self::stream_window) if that is more.
    #[must_use]
    pub fn connection_window(mut self, bytes: u32) -> Self {
        self.http2.connection_window = Some(bytes);
        self
    }
}

#[cfg(feature = "json")]
impl Http {
    /// Whether `POST /package.Service/Method` calls a method, with JSON or protobuf as the body. JSON needs
    /// `descriptors(true)` in `build.rs`. Default: no.
    #[must_use]
    pub fn json(mut self, json: bool) -> Self {
        self.json.is_on = json;
        self
    }

    /// Limits a request in JSON, in bytes. The message of its response may have 16 times as many. Default: 1 MiB.
    #[must_use]
    pub fn max_json(mut self, bytes: usize) -> Self {
        self.json.max = bytes;
        self
    }

    /// Lets the web pages of an origin, such as `https://ui.prod`, make calls with JSON. All others get 403. May be
    /// called several times.
    #[must_use]
    pub fn allow_origin(mut self, origin: impl AsRef<str>) -> Self {
        // As browsers write it.
        self.json.origins.push(origin.as_ref().trim_end_matches('/').to_ascii_lowercase());
        self
    }
}

impl std::fmt::Debug for Http {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self { max_connections, has_pages, .. } = self;
        f.debug_struct("Http").field("max_connections", max_connections).field("has_pages", has_pages).finish()
    }
}

impl Protocol for Http {
    fn framer(&self) -> Arc<dyn Framer> {
        Arc::new(Http1)
    }

    #[cfg(feature = "grpc")]
    fn framers(&self) -> Vec<Arc<dyn Framer>> {
        if self.has_grpc { vec![Arc::new(http2::Http2), self.framer()] } else { vec![self.framer()] }
    }

    fn serve(&self, connection: Connection, server: Monitor) -> Pin<Box<dyn Future<Output = ()>>> {
        let visit = Visit::new(self, &connection, server);
        #[cfg(feature = "grpc")]
        if connection.info().is_some_and(|info| info.framing == Some(http2::NAME)) {
            return Box::pin(http2::serve(connection, Arc::new(visit), self.http2));
        }
        let (all, most) = (self.connections.clone(), self.max_connections);
        Box::pin(async move { http1::serve(connection, &visit, &all, most).await })
    }
}

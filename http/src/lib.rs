//! gRPC, JSON, health checks, Prometheus metrics and pages for operators, on the port of an ucrpc server.
//!
//! ```
//! use ucrpc_http::Http;
//! use ucrpc_rpc::Server;
//!
//! let server = Server::builder().protocol(Http::new().pages(true)).listen("tcp://127.0.0.1:0").start()?;
//! # drop(server);
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
//!
//! | path | shows | to |
//! |---|---|---|
//! | `/health`, `/readyz` | `OK`, or 503 if clients should not use the server | everybody |
//! | `/livez` | `OK`, but not while handlers block a dispatcher or all workers | everybody |
//! | `/metrics` | all counters, and [the program's own](Http::metrics), for Prometheus | everybody |
//! | `/brpc_metrics` | the main ones under brpc's names | everybody |
//! | `/connections` | who the clients are, how much they send, over what, and why not over RDMA or shared memory | near clients |
//! | `/status` | how busy the server is, which methods take its time, and how calls fail | near clients |
//! | `/servers` | the servers of each [channel](Http::channel): state, latency, calls, near or not, and why | near clients |
//! | `/ucx` | the library for RDMA: its version, devices and settings | near clients |
//! | `/vars`, `/vars/<pattern>` | the metrics for people. `*` stands for any text, and `;` separates patterns | near clients |
//!
//! The pages for near clients need [`Http::pages`]. Browsers get them as HTML, and `curl` gets them as text: the request's `Accept` decides.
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
//! runtime. Pages and health checks run on a dispatcher of their own, which gives way to those that serve calls.
//!
//! # Trouble
//!
//! Each page begins with what needs attention. A browser shows those lines and their rows in red, and `curl` gets lines that
//! begin with `trouble:`. The tables for `curl` are meant for scripts: they have brpc's names, such as `latency_99`, and
//! latencies in microseconds.
//!
//! | page | trouble |
//! |---|---|
//! | `/status` | The server is not ready, a dispatcher is 90 % busy, or more than 5 % of the recent calls are refused. |
//! | `/status` | More calls wait for the workers of a concurrent server than it has workers. |
//! | `/status` | More than 5 % of a method's recent calls fail. Ordinary answers such as `ENOENT` and `ABORTED` count only if the method has had ten calls and no success. |
//! | `/status` | A changed certificate, key or CA file cannot be used, so the server keeps using the old one. |
//! | `/status` | A client is silent, and holds memory. |
//! | `/servers` | A server is down or paused, has failed three times in a row, is ejected, or has been connecting for 3 s. |
//! | `/servers` | The name service gives no usable list. |
//! | `/connections` | Data waits on a connection, and nothing has moved for a keepalive interval. |

#![cfg_attr(docsrs, feature(doc_cfg))]
#![forbid(unsafe_code)]

mod buffer;
#[cfg(any(feature = "grpc", feature = "json"))]
mod call;
mod config;
mod connections;
mod elsewhere;
#[cfg(all(feature = "grpc", feature = "json"))]
mod fuzz;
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

use std::{future::Future, pin::Pin, sync::Arc};

use ucrpc_rpc::{Protocol, server::Monitor};
use ucrpc_transport::{Connection, framing::Framer};

pub use self::config::Http;
use self::{http1::Http1, visit::Visit};
#[cfg(feature = "grpc")]
pub use {
    self::grpc::{GrpcCall, GrpcChannel, GrpcChannelBuilder, GrpcTrailers},
    ucrpc_rpc::GrpcCode,
};

impl Protocol for Http {
    fn framer(&self) -> Arc<dyn Framer> {
        Arc::new(Http1::Pages)
    }

    fn framers(&self) -> Vec<Arc<dyn Framer>> {
        let all: [Option<Arc<dyn Framer>>; _] = [
            #[cfg(feature = "grpc")]
            self.has_grpc.then(|| Arc::new(http2::Http2) as _),
            #[cfg(feature = "json")]
            self.json.is_on.then(|| Arc::new(Http1::Calls) as _),
            Some(self.framer()),
        ];
        all.into_iter().flatten().collect()
    }

    fn serve(&self, connection: Connection, server: Monitor) -> Pin<Box<dyn Future<Output = ()>>> {
        let visit = Arc::new(Visit::new(self, &connection, server));
        #[cfg(feature = "grpc")]
        if connection.info().is_some_and(|info| info.framing == Some(http2::NAME)) {
            return Box::pin(http2::serve(connection, visit, self.http2));
        }
        let (all, most) = (self.connections.clone(), self.max_connections);
        Box::pin(async move { http1::serve(connection, &visit, &all, most).await })
    }
}

/// What the fuzz targets need from this crate. It is not an API.
#[cfg(all(feature = "grpc", feature = "json"))]
#[doc(hidden)]
pub mod __private {
    pub use crate::fuzz::check;
}

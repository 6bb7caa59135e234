//! What `perf compare` asks of the `perf client` that it starts, and the answers.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::{Mode, Protocol, Wait, host::Facts};

/// One measurement, as it was asked for.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(crate) struct Load {
    pub(crate) mode: Mode,
    pub(crate) size: usize,
    pub(crate) depth: usize,
    pub(crate) time: Duration,
    pub(crate) warmup: Duration,
    /// Calls per second. Without it, each call follows the response to an earlier one.
    pub(crate) rate: Option<f64>,
    /// For frames without RPC: the protocol that both sides use instead of choosing by size.
    pub(crate) protocol: Option<Protocol>,
}

/// What `perf compare` asks for.
#[derive(Serialize, Deserialize)]
pub(crate) enum Order {
    /// The answer is a [`Description`].
    Describe,
    /// The answer is a [`Point`](super::Point). Both sides wait in this way while they measure, and sleep otherwise.
    Measure(Load, Wait),
    /// The answer is a `Result` with the address of the server's new `ucx_perftest`.
    StartPerftest,
}

/// What a client knows about its connection.
#[derive(Serialize, Deserialize)]
pub(crate) struct Description {
    pub(crate) transport: String,
    pub(crate) fallback_reason: Option<String>,
    /// The version of UCX, if the connection has loaded it.
    pub(crate) ucx: Option<String>,
    /// Facts about the client's host.
    pub(crate) client: Facts,
    /// Facts about the server's host, or why it does not take part in a comparison.
    pub(crate) server: Result<Facts, String>,
    pub(crate) server_has_perftest: bool,
}

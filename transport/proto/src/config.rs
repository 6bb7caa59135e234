//! The settings that the protocol reads.

use std::time::Duration;

/// How to detect a peer that has stopped answering. One that is only paused may stay: see `ConnectionConfig::pause_timeout`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Keepalive {
    /// Ping the peer after it has been silent for this long. Zero means never, and the peer is then assumed to be
    /// alive. Default: 600 ms.
    pub interval: Duration,
    /// Give the peer up after it has been silent for this long, at least twice the interval. Default: 2300 ms, so that
    /// the application learns of it within 3 s even if this side is busy.
    pub deadline: Duration,
}

impl Keepalive {
    /// Sets the field `interval`.
    #[must_use]
    pub fn interval(mut self, interval: Duration) -> Self {
        self.interval = interval;
        self
    }

    /// Sets the field `deadline`.
    #[must_use]
    pub fn deadline(mut self, deadline: Duration) -> Self {
        self.deadline = deadline;
        self
    }
}

impl Default for Keepalive {
    fn default() -> Self {
        Self { interval: Duration::from_millis(600), deadline: Duration::from_millis(2300) }
    }
}

/// A set of UCX transports.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
pub enum Lanes {
    /// RDMA only: InfiniBand and RoCE. UCX then opens no TCP port and no file, whatever a peer sends. `auto://` uses
    /// this set.
    #[default]
    Rdma,
    /// Everything that UCX supports, including its shared memory and TCP. `ucx://` uses this set, on networks that you
    /// trust.
    All,
}

//! The options that client and server have in common.

#[cfg(target_os = "linux")]
pub(crate) mod tunnel;

use std::time::Duration;

use crate::platform::Tls;

/// hyper's default limit for a list of headers.
pub(crate) const MAX_HEADERS: u32 = 16 << 10;

/// The end of the `user-agent` in the tunnel. tonic does not export its exact version.
pub(crate) const AGENT: &str = "tonic/0.14";

#[derive(Clone)]
pub(crate) struct Options {
    pub(crate) timeout: Option<Duration>,
    pub(crate) max_headers: u32,
    pub(crate) window: Option<u32>,
    pub(crate) connection_window: Option<u32>,
    pub(crate) is_adaptive: bool,
    pub(crate) max_unread: Option<u64>,
    pub(crate) pings_while_idle: bool,
    pub(crate) ping_interval: Option<Duration>,
    pub(crate) ping_timeout: Duration,
    pub(crate) tls: Option<Tls>,
    pub(crate) has_tonic_tls: bool,
    /// `None` follows `UCRPC_REQUIRE`.
    pub(crate) require_rdma: Option<bool>,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            timeout: None,
            max_headers: MAX_HEADERS,
            window: None,
            connection_window: None,
            is_adaptive: false,
            max_unread: None,
            pings_while_idle: false,
            ping_interval: None,
            ping_timeout: Duration::from_secs(20),
            tls: None,
            has_tonic_tls: false,
            require_rdma: None,
        }
    }
}

//! What the options mean for the tunnel.

use std::sync::Arc;
use std::time::Duration;

use http::{HeaderMap, HeaderName};
use tokio::runtime::Handle;
use ucrpc_rpc::__private::tunnel::{Pings, TunnelConfig, UnreadLimit};
use ucrpc_rpc::streaming::StreamConfig;
use ucrpc_transport::{ConnectionConfig, ConnectionInfo, Keepalive};

use super::Options;

/// tonic has no limit by default. This is as many as a connection has calls.
pub(crate) const MAX_STREAMS: usize = 1 << 20;

/// The largest window towards a peer without credit, whose one slow reader would otherwise use up its dispatcher's quota.
const MAX_WINDOW: u64 = 16 << 20;

/// How far hyper lets adaptive windows grow.
const ADAPTIVE_WINDOW: u32 = 16 << 20;

/// Programs write `Duration::MAX` for no limit, which cannot be added to an instant.
pub(crate) const LONGEST: Duration = Duration::from_secs(7 * 24 * 3600);

impl Options {
    /// Why this side must not use the tunnel.
    pub(crate) fn obstacle(&self) -> Option<&'static str> {
        if self.has_tonic_tls {
            return Some("tonic's TLS cannot guard the tunnel: replace `tls_config` with `tls`");
        }
        Self::switched_off()
    }

    /// Why no channel and no server of this process uses the tunnel.
    pub(crate) fn switched_off() -> Option<&'static str> {
        match std::env::var_os("UCRPC_TUNNEL").unwrap_or_default().to_str() {
            Some("" | "on") => None,
            Some("off") => Some("UCRPC_TUNNEL is off"),
            _ => Some("UCRPC_TUNNEL is neither `on` nor `off`"),
        }
    }

    /// Returns true if a channel's calls take neither gRPC nor a tunnel over TCP.
    pub(crate) fn requires_rdma(&self) -> bool {
        ucrpc_transport::__private::requires_rdma(&self.connection())
    }

    pub(crate) fn connection(&self) -> ConnectionConfig {
        let config = ConnectionConfig::default().require_rdma(self.require_rdma);
        let Some(interval) = self.ping_interval else { return config };

        let deadline = interval.saturating_add(self.ping_timeout).min(LONGEST);
        config.keepalive(Some(Keepalive { interval: interval.min(deadline / 2), deadline }))
    }

    /// The numbers are hyper's defaults.
    pub(crate) fn for_client(&self) -> TunnelConfig {
        self.tunnel(2 << 20, 5 << 20, self.pings_while_idle)
    }

    pub(crate) fn for_server(&self) -> TunnelConfig {
        self.tunnel(1 << 20, 1 << 20, true)
    }

    fn tunnel(&self, stream_window: u32, connection_window: u32, while_idle: bool) -> TunnelConfig {
        let least = if self.is_adaptive { ADAPTIVE_WINDOW } else { 1 };
        let timeout = self.ping_timeout.min(LONGEST);
        TunnelConfig {
            stream_window: self.window.unwrap_or(stream_window).max(least),
            connection_window: self.connection_window.unwrap_or(connection_window).max(least),
            unread: self.max_unread.map(UnreadLimit::new),
            pings: self.ping_interval.map(|interval| Pings { interval: interval.min(LONGEST), timeout, while_idle }),
            has_given_up: Arc::default(),
            runtime: Handle::current(),
        }
    }

    /// The window towards a peer without credit. One below ucrpc's default would limit what this side writes, whereas HTTP/2's limits
    /// what it reads.
    pub(crate) fn stream_window(&self) -> u64 {
        u64::from(self.window.unwrap_or(0)).clamp(StreamConfig::default().window, MAX_WINDOW)
    }

    /// Fails if a keepalive is set, and the connection has no pings because it began without ucrpc's handshake.
    pub(crate) fn check_pings(&self, connection: &ConnectionInfo) -> Result<(), ucrpc_rpc::Status> {
        if self.ping_interval.is_some() && connection.framing.is_some() {
            let text = "an HTTP/2 keepalive is set, and a client with UCRPC_TRANSPORT=tcp has no pings";
            return Err(ucrpc_rpc::Status::unavailable(text));
        }
        Ok(())
    }

    /// How long a request with these headers may wait for the head of its response.
    pub(crate) fn time_limit(&self, headers: &HeaderMap) -> Option<Duration> {
        static NAME: HeaderName = HeaderName::from_static("grpc-timeout");

        let asked = headers.get(&NAME).and_then(|value| parse_timeout(value.to_str().ok()?));
        asked.into_iter().chain(self.timeout).min()
    }
}

/// Reads up to eight digits and a unit. tonic ignores anything else.
fn parse_timeout(text: &str) -> Option<Duration> {
    let (digits, unit) = text.split_at_checked(text.len().checked_sub(1)?)?;
    if digits.len() > 8 {
        return None;
    }

    let unit = match unit {
        "n" => Duration::from_nanos(1),
        "u" => Duration::from_micros(1),
        "m" => Duration::from_millis(1),
        "S" => Duration::from_secs(1),
        "M" => Duration::from_secs(60),
        "H" => Duration::from_secs(3600),
        _ => return None,
    };
    unit.checked_mul(digits.parse().ok()?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_shorter_valid_timeout_counts() {
        let own = Duration::from_secs(7200);
        let options = Options { timeout: Some(own), ..Options::default() };
        let limit = |text: &str| {
            let header = (HeaderName::from_static("grpc-timeout"), text.as_bytes().try_into().unwrap());
            options.time_limit(&HeaderMap::from_iter([header])).unwrap()
        };

        assert_eq!(limit("99999999n"), Duration::from_nanos(99_999_999));
        assert_eq!(limit("5u"), Duration::from_micros(5));
        for hour in ["3600000m", "3600S", "60M", "1H"] {
            assert_eq!(limit(hour), own / 2);
        }
        for ignored in ["99999999H", "", "S", "1", "-1S", "1s", "100000000n", "1é"] {
            assert_eq!(limit(ignored), own, "{ignored}");
        }
    }
}

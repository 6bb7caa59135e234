//! The builder of a channel. tonic's hides its settings, so this one passes each on, and notes those that the tunnel needs.

mod connect;
#[cfg(not(target_os = "linux"))]
mod plain;
#[cfg(target_os = "linux")]
mod tunnelled;

use std::fmt;
use std::net::IpAddr;
use std::str::FromStr;
use std::time::Duration;

use bytes::Bytes;
use http::{HeaderValue, Uri};
#[cfg(feature = "_tls-any")]
use tonic::transport::ClientTlsConfig;
use tonic::transport::Error;

use super::channel::Limits;
use crate::error::transport_error;
use crate::options::{AGENT, Options};
use crate::platform::Tls;
use crate::{BoxError, BoxFuture};

/// Replaces [`tonic::transport::Endpoint`], whose documentation describes the methods.
///
/// An option holds for the tunnel and for gRPC, unless its method says otherwise. `unix:` addresses keep a channel on gRPC, and so does
/// `https://` without [`Self::tls`].
#[derive(Clone)]
pub struct Endpoint {
    grpc: tonic::transport::Endpoint,
    options: Options,
    limits: Limits,
    origin: Uri,
    agent: HeaderValue,
    local_address: Option<IpAddr>,
    is_unix: bool,
    has_executor: bool,
    tunnels_connector: bool,
}

impl Endpoint {
    fn wrap(grpc: tonic::transport::Endpoint, is_unix: bool) -> Self {
        Self {
            origin: grpc.uri().clone(),
            grpc,
            options: Options::default(),
            limits: Limits::default(),
            agent: HeaderValue::from_static(AGENT),
            local_address: None,
            is_unix,
            has_executor: false,
            tunnels_connector: false,
        }
    }

    /// Converts the argument of a generated client's `connect`.
    pub fn new<D>(destination: D) -> Result<Self, Error>
    where
        D: TryInto<Self>,
        D::Error: Into<BoxError>,
    {
        let mut this: Self = destination.try_into().map_err(transport_error)?;
        if this.options.tls.is_none() {
            // This gives `https://` tonic's default TLS.
            this.grpc = tonic::transport::Endpoint::new(this.grpc)?;
        }
        Ok(this)
    }

    /// Parses a URI, and panics if it is invalid.
    pub fn from_static(uri: &'static str) -> Self {
        Self::wrap(tonic::transport::Endpoint::from_static(uri), uri.starts_with("unix:"))
    }

    /// Parses a URI.
    pub fn from_shared(uri: impl Into<Bytes>) -> Result<Self, Error> {
        let uri = uri.into();
        let is_unix = uri.starts_with(b"unix:");
        Ok(Self::wrap(tonic::transport::Endpoint::from_shared(uri)?, is_unix))
    }

    /// Guards the tunnel and gRPC with ucrpc's TLS, whatever the URI's scheme. tonic has no such method.
    ///
    /// Nothing is ever sent without it. So the endpoint cannot connect if it also has `tls_config`, a `unix:` address or a
    /// connector, or if it is part of a balanced channel.
    #[must_use]
    pub fn tls(mut self, tls: Tls) -> Self {
        self.options.tls = Some(tls);
        self
    }

    /// Keeps all calls off TCP. They wait for a tunnel over RDMA or shared memory, and otherwise fail with `UNAVAILABLE` and the reason.
    /// tonic has no such method.
    ///
    /// Without it, the variable `UCRPC_REQUIRE=rdma` does the same, except for endpoints whose own settings rule the tunnel out.
    #[must_use]
    pub fn require_rdma(mut self, is_required: bool) -> Self {
        self.options.require_rdma = Some(is_required);
        self
    }

    /// Uses tonic's TLS, which keeps the channel on gRPC. [`Self::tls`] allows the tunnel.
    #[cfg(feature = "_tls-any")]
    pub fn tls_config(mut self, config: ClientTlsConfig) -> Result<Self, Error> {
        self.grpc = self.grpc.tls_config(config)?;
        self.options.has_tonic_tls = true;
        Ok(self)
    }

    /// As [`Self::tls_config`], with your own check of the server's certificate.
    #[cfg(feature = "_tls-any")]
    pub fn tls_config_with_verifier(
        mut self,
        config: ClientTlsConfig,
        verifier: std::sync::Arc<dyn rustls::client::danger::ServerCertVerifier>,
    ) -> Result<Self, Error> {
        self.grpc = self.grpc.tls_config_with_verifier(config, verifier)?;
        self.options.has_tonic_tls = true;
        Ok(self)
    }

    /// Sets the start of the `user-agent`. In the tunnel, that ends with `tonic/0.14`, without the third number.
    pub fn user_agent<T: TryInto<HeaderValue>>(mut self, agent: T) -> Result<Self, Error> {
        // Only tonic can make the error for an invalid one.
        let agent = agent.try_into().ok();
        let agent = agent.as_ref().map_or(&b"\n"[..], HeaderValue::as_bytes);
        self.grpc = self.grpc.user_agent(agent)?;
        self.agent = HeaderValue::try_from([agent, b" ", AGENT.as_bytes()].concat()).map_err(transport_error)?;
        Ok(self)
    }

    /// Sets the scheme and the authority that requests carry.
    #[must_use]
    pub fn origin(mut self, origin: Uri) -> Self {
        self.grpc = self.grpc.origin(origin.clone());
        self.origin = origin;
        self
    }

    /// Limits the time until the head of each response. A call waits for the tunnel to open for half of it, and then takes gRPC.
    #[must_use]
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.grpc = self.grpc.timeout(timeout);
        self.options.timeout = Some(timeout);
        self
    }

    /// Limits the calls that wait for their response, on both paths together.
    #[must_use]
    pub fn concurrency_limit(mut self, calls: usize) -> Self {
        self.limits.concurrency = Some(calls);
        self
    }

    /// Limits the calls in each period, on both paths together.
    #[must_use]
    pub fn rate_limit(mut self, calls: u64, period: Duration) -> Self {
        self.limits.rate = Some((calls, period));
        self
    }

    /// Sets the length of the channel's queue. Calls through the tunnel pass a queue only if there is a concurrency or rate limit.
    #[must_use]
    pub fn buffer_size(mut self, calls: impl Into<Option<usize>>) -> Self {
        self.limits.buffer_size = calls.into();
        self.grpc = self.grpc.buffer_size(self.limits.buffer_size);
        self
    }

    /// Sets what each stream may leave unread. The tunnel allows at least 2 MiB.
    #[must_use]
    pub fn initial_stream_window_size(mut self, bytes: impl Into<Option<u32>>) -> Self {
        self.options.window = bytes.into();
        self.grpc = self.grpc.initial_stream_window_size(self.options.window);
        self
    }

    /// Sets what all streams of a connection may leave unread. The tunnel allows more: see [`Self::max_unread_bytes`].
    #[must_use]
    pub fn initial_connection_window_size(mut self, bytes: impl Into<Option<u32>>) -> Self {
        let bytes = bytes.into();
        self.grpc = self.grpc.initial_connection_window_size(bytes);
        self.options.connection_window = bytes;
        self
    }

    /// Lets the windows grow to 16 MiB. In the tunnel, they have that size at once.
    #[must_use]
    pub fn http2_adaptive_window(mut self, enabled: bool) -> Self {
        self.grpc = self.grpc.http2_adaptive_window(enabled);
        self.options.is_adaptive = enabled;
        self
    }

    /// Limits what the tunnel's streams may leave unread on this channel, beyond the connection window. tonic has no such method.
    ///
    /// At the limit, writers wait, except those whose reader waits for them. Each connection may exceed it by 8 MiB that were under
    /// way, and each call by its first message. By default, all connections of one
    /// dispatcher share 1 GiB.
    #[must_use]
    pub fn max_unread_bytes(mut self, bytes: u64) -> Self {
        self.options.max_unread = Some(bytes);
        self
    }

    /// Lets a connector's channel take the tunnel, if its sockets are `TokioIo<tokio::net::TcpStream>`. tonic has no such method.
    ///
    /// Every TCP socket still comes from the connector. But calls leave that socket if shared memory or RDMA reaches the server, and
    /// then pass no proxy. A tunnel that had to open over TCP tries those only a few more times. Sockets of any other type keep
    /// the channel on gRPC.
    ///
    /// The connector dials more often than with tonic: for gRPC, for the tunnel, and again if that is slow to open.
    #[must_use]
    pub fn tunnel_with_connector(mut self, enabled: bool) -> Self {
        self.tunnels_connector = enabled;
        self
    }

    /// Also tests the server's runtime while there are no calls.
    #[must_use]
    pub fn keep_alive_while_idle(mut self, enabled: bool) -> Self {
        self.grpc = self.grpc.keep_alive_while_idle(enabled);
        self.options.pings_while_idle = enabled;
        self
    }

    /// Pings the server at this interval. A task of its runtime must answer.
    #[must_use]
    pub fn http2_keep_alive_interval(mut self, interval: Duration) -> Self {
        self.grpc = self.grpc.http2_keep_alive_interval(interval);
        self.options.ping_interval = Some(interval);
        self
    }

    /// Ends a connection whose ping has had no answer for so long.
    #[must_use]
    pub fn keep_alive_timeout(mut self, timeout: Duration) -> Self {
        self.grpc = self.grpc.keep_alive_timeout(timeout);
        self.options.ping_timeout = timeout;
        self
    }

    /// Limits the headers of a response, and its trailers. Default: 16 KiB.
    #[must_use]
    pub fn http2_max_header_list_size(mut self, bytes: u32) -> Self {
        self.grpc = self.grpc.http2_max_header_list_size(bytes);
        self.options.max_headers = bytes;
        self
    }

    /// Binds the channel's TCP sockets to this address. It does not choose an RDMA port.
    #[must_use]
    pub fn local_address(mut self, address: Option<IpAddr>) -> Self {
        self.grpc = self.grpc.local_address(address);
        self.local_address = address;
        self
    }

    /// Runs the channel's tasks on another executor, which keeps it on gRPC.
    #[must_use]
    pub fn executor<E>(mut self, executor: E) -> Self
    where
        E: hyper::rt::Executor<BoxFuture<()>> + Send + Sync + 'static,
    {
        self.grpc = self.grpc.executor(executor);
        self.has_executor = true;
        self
    }

    forward!("Limits the time to connect, for each of the two paths. The tunnel's default is 5 s.": connect_timeout(Duration));
    forward!("With `false`, the channel stays on gRPC, because the tunnel never delays its frames.": tcp_nodelay(bool));
    forward!("Sets this option of the channel's TCP sockets.":
        tcp_keepalive(Option<Duration>),
        tcp_keepalive_interval(Option<Duration>),
        tcp_keepalive_retries(Option<u32>),
    );
    forward!("Tunes HTTP/2, and so applies only to gRPC.":
        http2_header_table_size(u32),
        http2_max_concurrent_reset_streams(usize),
        http2_max_local_error_reset_streams(impl Into<Option<usize>>),
        http2_reset_stream_duration(Duration),
        max_frame_size(impl Into<Option<u32>>),
    );

    /// The server's URI.
    pub fn uri(&self) -> &Uri {
        self.grpc.uri()
    }

    /// The value of [`Self::tcp_nodelay`].
    pub fn get_tcp_nodelay(&self) -> bool {
        self.grpc.get_tcp_nodelay()
    }

    /// The value of [`Self::connect_timeout`].
    pub fn get_connect_timeout(&self) -> Option<Duration> {
        self.grpc.get_connect_timeout()
    }

    /// The value of [`Self::tcp_keepalive`].
    pub fn get_tcp_keepalive(&self) -> Option<Duration> {
        self.grpc.get_tcp_keepalive()
    }

    /// The value of [`Self::tcp_keepalive_interval`].
    pub fn get_tcp_keepalive_interval(&self) -> Option<Duration> {
        self.grpc.get_tcp_keepalive_interval()
    }

    /// The value of [`Self::tcp_keepalive_retries`].
    pub fn get_tcp_keepalive_retries(&self) -> Option<u32> {
        self.grpc.get_tcp_keepalive_retries()
    }
}

impl TryFrom<Bytes> for Endpoint {
    type Error = Error;

    fn try_from(uri: Bytes) -> Result<Self, Error> {
        Self::from_shared(uri)
    }
}

impl TryFrom<String> for Endpoint {
    type Error = Error;

    fn try_from(uri: String) -> Result<Self, Error> {
        Self::from_shared(uri)
    }
}

impl TryFrom<&'static str> for Endpoint {
    type Error = Error;

    fn try_from(uri: &'static str) -> Result<Self, Error> {
        Self::from_shared(uri)
    }
}

impl FromStr for Endpoint {
    type Err = Error;

    fn from_str(uri: &str) -> Result<Self, Error> {
        Self::from_shared(uri.to_owned())
    }
}

impl From<Uri> for Endpoint {
    fn from(uri: Uri) -> Self {
        Self::wrap(uri.into(), false)
    }
}

impl fmt::Debug for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.grpc.fmt(f)
    }
}

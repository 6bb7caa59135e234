//! The builder of a server. tonic's hides its settings, so this one passes each on, and notes those that the tunnel needs.

use std::fmt;
use std::future::Pending;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_core::Stream;
use http::{Request, Response};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpListener;
use tonic::body::Body;
use tonic::transport::Error;
use tonic::transport::server::{Connected, TcpIncoming};
use tower::layer::util::{Identity, Stack};
use tower::{Layer, Service};

use super::app::App;
use super::listener::{Drained, SharedListener};
use super::port;
use super::settings::Settings;
use crate::BoxError;
use crate::error::transport_error;
use crate::options::MAX_HEADERS;
use crate::platform::Tls;

/// Replaces [`tonic::transport::Server`], whose documentation describes the methods. It serves the tunnel and gRPC on one port.
///
/// An option holds for both, unless its method says otherwise.
#[derive(Clone)]
pub struct Server<L = Identity> {
    grpc: tonic::transport::Server,
    settings: Settings,
    sockets: SocketOptions,
    layers: L,
}

/// As in tonic, these apply only if the server binds its port itself.
#[derive(Clone, Copy, Default)]
struct SocketOptions {
    delays: bool,
    keepalive: Option<Duration>,
    keepalive_interval: Option<Duration>,
    keepalive_retries: Option<u32>,
}

impl Server {
    /// Configures a server.
    pub fn builder() -> Self {
        Self {
            grpc: tonic::transport::Server::builder(),
            settings: Settings::default(),
            sockets: SocketOptions::default(),
            layers: Identity::new(),
        }
    }
}

impl Default for Server {
    fn default() -> Self {
        Self::builder()
    }
}

impl<L> Server<L> {
    /// Guards the tunnel and gRPC with ucrpc's TLS. tonic has no such method.
    ///
    /// Handlers find the client's certificate in the [`Caller`](crate::tunnel::Caller), and `Request::peer_certs` returns `None`.
    /// Serving fails if there is also a `tls_config`, or if the incoming sockets are not tokio's `TcpStream`.
    #[must_use]
    pub fn tls(mut self, tls: Tls) -> Self {
        self.settings.options.tls = Some(tls);
        self
    }

    /// Uses tonic's TLS, with which the port has no tunnel. [`Self::tls`] allows one.
    #[cfg(feature = "_tls-any")]
    pub fn tls_config(mut self, config: tonic::transport::ServerTlsConfig) -> Result<Self, Error> {
        self.grpc = self.grpc.tls_config(config)?;
        self.settings.options.has_tonic_tls = true;
        Ok(self)
    }

    /// Adds a layer. It wraps the services once, so both paths share its state.
    pub fn layer<New>(self, layer: New) -> Server<Stack<New, L>> {
        Server {
            grpc: self.grpc,
            settings: self.settings,
            sockets: self.sockets,
            layers: Stack::new(layer, self.layers),
        }
    }

    /// Runs each call in the span that `trace` returns.
    #[must_use]
    pub fn trace_fn<F>(mut self, trace: F) -> Self
    where
        F: Fn(&Request<()>) -> tracing::Span + Send + Sync + 'static,
    {
        let trace = Arc::new(trace);
        self.settings.trace = Some(trace.clone());
        self.grpc = self.grpc.trace_fn(move |request| trace(request));
        self
    }

    /// Limits the time until the head of each response.
    #[must_use]
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.grpc = self.grpc.timeout(timeout);
        self.settings.options.timeout = Some(timeout);
        self
    }

    /// Limits the calls of a connection that have no response yet.
    #[must_use]
    pub fn concurrency_limit_per_connection(mut self, calls: usize) -> Self {
        self.grpc = self.grpc.concurrency_limit_per_connection(calls);
        self.settings.max_calls = Some(calls);
        self
    }

    /// Refuses the calls that would wait for that limit or for a layer.
    #[must_use]
    pub fn load_shed(mut self, shed: bool) -> Self {
        self.grpc = self.grpc.load_shed(shed);
        self.settings.sheds_load = shed;
        self
    }

    /// Limits the calls of a connection that have not ended. In the tunnel, further ones wait on the server. If all its
    /// running and waiting requests exceed 1 GiB, the next ones take gRPC.
    #[must_use]
    pub fn max_concurrent_streams(mut self, calls: impl Into<Option<u32>>) -> Self {
        let calls = calls.into();
        self.grpc = self.grpc.max_concurrent_streams(calls);
        self.settings.max_streams = calls;
        self
    }

    /// Sets what each stream may leave unread. The tunnel allows at least 2 MiB.
    #[must_use]
    pub fn initial_stream_window_size(mut self, bytes: impl Into<Option<u32>>) -> Self {
        let bytes = bytes.into();
        self.grpc = self.grpc.initial_stream_window_size(bytes);
        self.settings.options.window = bytes;
        self
    }

    /// Sets what all streams of a connection may leave unread. The tunnel allows more: see [`Self::max_unread_bytes`].
    #[must_use]
    pub fn initial_connection_window_size(mut self, bytes: impl Into<Option<u32>>) -> Self {
        let bytes = bytes.into();
        self.grpc = self.grpc.initial_connection_window_size(bytes);
        self.settings.options.connection_window = bytes;
        self
    }

    /// Lets the windows grow to 16 MiB. In the tunnel, they have that size at once.
    #[must_use]
    pub fn http2_adaptive_window(mut self, enabled: Option<bool>) -> Self {
        self.grpc = self.grpc.http2_adaptive_window(enabled);
        self.settings.options.is_adaptive = enabled == Some(true);
        self
    }

    /// Limits what the tunnel's streams may leave unread on this server, beyond the connection window. tonic has no such method.
    ///
    /// At the limit, writers wait, except those whose reader waits for them. Each connection may exceed it by 8 MiB that were under
    /// way, and each call by its first message. By default, all connections of one
    /// dispatcher share 1 GiB.
    #[must_use]
    pub fn max_unread_bytes(mut self, bytes: u64) -> Self {
        self.settings.options.max_unread = Some(bytes);
        self
    }

    /// Limits the headers of a request, and its trailers. Default: 16 KiB.
    #[must_use]
    pub fn http2_max_header_list_size(mut self, bytes: impl Into<Option<u32>>) -> Self {
        let bytes = bytes.into();
        self.grpc = self.grpc.http2_max_header_list_size(bytes);
        self.settings.options.max_headers = bytes.unwrap_or(MAX_HEADERS);
        self
    }

    /// Asks clients to connect again after this time. In the tunnel, it varies by up to 10%.
    #[must_use]
    pub fn max_connection_age(mut self, age: Duration) -> Self {
        self.grpc = self.grpc.max_connection_age(age);
        self.settings.max_age = Some(age);
        self
    }

    /// Closes a connection this long after its maximum age.
    #[must_use]
    pub fn max_connection_age_grace(mut self, grace: Duration) -> Self {
        self.grpc = self.grpc.max_connection_age_grace(grace);
        self.settings.max_age_grace = Some(grace);
        self
    }

    /// Pings each client at this interval. A task of its runtime must answer.
    #[must_use]
    pub fn http2_keepalive_interval(mut self, interval: Option<Duration>) -> Self {
        self.grpc = self.grpc.http2_keepalive_interval(interval);
        self.settings.options.ping_interval = interval;
        self
    }

    /// Ends a connection whose ping has had no answer for so long.
    #[must_use]
    pub fn http2_keepalive_timeout(mut self, timeout: Option<Duration>) -> Self {
        self.grpc = self.grpc.http2_keepalive_timeout(timeout);
        self.settings.options.ping_timeout = timeout.unwrap_or(self.settings.options.ping_timeout);
        self
    }

    /// With `false`, the port has no tunnel, because that never delays its frames.
    #[must_use]
    pub fn tcp_nodelay(mut self, enabled: bool) -> Self {
        self.sockets.delays = !enabled;
        self
    }

    /// Sets the idle time before TCP's first keepalive probe.
    #[must_use]
    pub fn tcp_keepalive(mut self, time: Option<Duration>) -> Self {
        self.sockets.keepalive = time;
        self
    }

    /// Sets the time between those probes.
    #[must_use]
    pub fn tcp_keepalive_interval(mut self, interval: Option<Duration>) -> Self {
        self.sockets.keepalive_interval = interval;
        self
    }

    /// Sets how many of those probes may fail.
    #[must_use]
    pub fn tcp_keepalive_retries(mut self, retries: Option<u32>) -> Self {
        self.sockets.keepalive_retries = retries;
        self
    }

    forward!("Also serves clients of HTTP/1.": accept_http1(bool));
    forward!("Tunes HTTP/2, and so applies only to gRPC.":
        http2_max_local_error_reset_streams(Option<usize>),
        http2_max_pending_accept_reset_streams(Option<usize>),
        max_frame_size(impl Into<Option<u32>>),
    );

    /// Serves any tower service on `address`.
    pub async fn serve<S, B>(mut self, address: SocketAddr, service: S) -> Result<(), Error>
    where
        L: Layer<S>,
        L::Service: Service<Request<Body>, Response = Response<B>> + Clone + Send + 'static,
        <L::Service as Service<Request<Body>>>::Future: Send,
        <L::Service as Service<Request<Body>>>::Error: Into<BoxError>,
        B: http_body::Body<Data = Bytes, Error: Into<BoxError>> + Send + 'static,
    {
        let incoming = self.bind(address)?;
        self.serve_with_incoming(service, incoming).await
    }

    /// As [`Self::serve`], until `signal` is ready. It then waits for the running calls, without a limit.
    pub async fn serve_with_shutdown<S, F, B>(mut self, address: SocketAddr, service: S, signal: F) -> Result<(), Error>
    where
        L: Layer<S>,
        L::Service: Service<Request<Body>, Response = Response<B>> + Clone + Send + 'static,
        <L::Service as Service<Request<Body>>>::Future: Send,
        <L::Service as Service<Request<Body>>>::Error: Into<BoxError>,
        B: http_body::Body<Data = Bytes, Error: Into<BoxError>> + Send + 'static,
        F: Future<Output = ()>,
    {
        let incoming = self.bind(address)?;
        self.serve_with_incoming_shutdown(service, incoming, signal).await
    }

    /// Serves the sockets of `incoming`. They get the tunnel only if their type is tokio's `TcpStream`, so no wrapper is bypassed.
    ///
    /// When `incoming` ends or the future is dropped, running calls go on, but the tunnel takes no new ones.
    pub async fn serve_with_incoming<S, I, Io, E, B>(self, service: S, incoming: I) -> Result<(), Error>
    where
        L: Layer<S>,
        L::Service: Service<Request<Body>, Response = Response<B>> + Clone + Send + 'static,
        <L::Service as Service<Request<Body>>>::Future: Send,
        <L::Service as Service<Request<Body>>>::Error: Into<BoxError>,
        B: http_body::Body<Data = Bytes, Error: Into<BoxError>> + Send + 'static,
        I: Stream<Item = Result<Io, E>>,
        Io: AsyncRead + AsyncWrite + Connected + Unpin + Send + 'static,
        E: Into<BoxError>,
    {
        let app = App::new(self.layers.layer(service));
        port::serve(self.grpc, self.settings, app, incoming, None::<Pending<()>>).await
    }

    /// As [`Self::serve_with_incoming`], until `signal` is ready. It then waits for the running calls, without a limit.
    pub async fn serve_with_incoming_shutdown<S, I, F, Io, E, B>(
        self,
        service: S,
        incoming: I,
        signal: F,
    ) -> Result<(), Error>
    where
        L: Layer<S>,
        L::Service: Service<Request<Body>, Response = Response<B>> + Clone + Send + 'static,
        <L::Service as Service<Request<Body>>>::Future: Send,
        <L::Service as Service<Request<Body>>>::Error: Into<BoxError>,
        B: http_body::Body<Data = Bytes, Error: Into<BoxError>> + Send + 'static,
        I: Stream<Item = Result<Io, E>>,
        Io: AsyncRead + AsyncWrite + Connected + Unpin + Send + 'static,
        E: Into<BoxError>,
        F: Future<Output = ()>,
    {
        let app = App::new(self.layers.layer(service));
        port::serve(self.grpc, self.settings, app, incoming, Some(signal)).await
    }

    /// Serves only the tunnel on `listener`, and leaves its other clients to `axum::serve` or to your loop around hyper. tonic has no
    /// such method.
    ///
    /// Pass the service with all its layers. This builder's options and layers apply only to the tunnel. Its clients pass nothing that
    /// you do with an accepted socket, so **do not share a port on which you add TLS or check addresses in that way**.
    ///
    /// As always with axum, gRPC requests have no `remote_addr`. To get `ConnectInfo` on both paths, serve `listener.tap_io(|_| ())` with
    /// `into_make_service_with_connect_info`.
    ///
    /// # Errors
    ///
    /// If the builder has `tls` or `tls_config`, which could not guard the other clients.
    ///
    /// # Panics
    ///
    /// Outside of a tokio runtime.
    pub fn share<S, B>(self, listener: TcpListener, service: S) -> Result<(SharedListener, Drained), Error>
    where
        L: Layer<S>,
        L::Service: Service<Request<Body>, Response = Response<B>> + Clone + Send + 'static,
        <L::Service as Service<Request<Body>>>::Future: Send,
        <L::Service as Service<Request<Body>>>::Error: Into<BoxError>,
        B: http_body::Body<Data = Bytes, Error: Into<BoxError>> + Send + 'static,
    {
        if self.settings.options.tls.is_some() || self.settings.options.has_tonic_tls {
            return Err(transport_error("TLS cannot guard a shared listener: pass the service to `serve`"));
        }
        Ok(SharedListener::new(listener, self.settings, App::new(self.layers.layer(service))))
    }

    fn bind(&mut self, address: SocketAddr) -> Result<TcpIncoming, Error> {
        self.settings.delays = self.sockets.delays;
        Ok(TcpIncoming::bind(address)
            .map_err(transport_error)?
            .with_nodelay(Some(!self.sockets.delays))
            .with_keepalive(self.sockets.keepalive)
            .with_keepalive_interval(self.sockets.keepalive_interval)
            .with_keepalive_retries(self.sockets.keepalive_retries))
    }
}

impl<L> fmt::Debug for Server<L> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.grpc.fmt(f)
    }
}

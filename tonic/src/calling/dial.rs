//! Opens ucrpc's connections to an endpoint: the tunnel, and those that carry gRPC with ucrpc's TLS.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use http::Uri;
use hyper_util::rt::TokioIo;
use socket2::{Domain, Socket, TcpKeepalive, Type};
use tonic::ConnectError;
use ucrpc_rpc::__private::tunnel::{announce, expect_streams, tunnel_channel};
use ucrpc_rpc::client::{ChannelBuilder, RetryPolicy};
use ucrpc_rpc::wire::MessageBuf;
use ucrpc_rpc::{Place, Status, client::RawCaller};
use ucrpc_transport::{Address, ConnectionConfig, Dispatcher};

use super::connector::Connector;
use super::exchange::raw_call;
use super::supply::Supply;
use crate::clock::within;
use crate::options::Options;
use crate::options::tunnel::{LONGEST, MAX_STREAMS};
use crate::secured::{Http, Secured};
use crate::wire::HELLO;
use crate::{BoxError, BoxFuture};

/// The time to connect, unless the endpoint has its own.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Clone)]
pub(super) struct Dialler {
    /// The host and the port.
    pub(super) server: String,
    uri: Uri,
    /// Makes all sockets, if it is set.
    connector: Option<Connector>,
    timeout: Duration,
    options: Options,
    local_address: Option<IpAddr>,
    keepalive: Option<TcpKeepalive>,
    /// A mistake in the endpoint's use of TLS, for which no connection may open.
    mistake: Option<&'static str>,
}

impl Dialler {
    pub(super) fn new(grpc: &tonic::transport::Endpoint, options: Options, local_address: Option<IpAddr>) -> Self {
        let uri = grpc.uri();
        let port = uri.port_u16().unwrap_or(if uri.scheme_str() == Some("https") { 443 } else { 80 });

        let mut keepalive = grpc.get_tcp_keepalive().map(|time| TcpKeepalive::new().with_time(time));
        if let Some(interval) = grpc.get_tcp_keepalive_interval() {
            keepalive = Some(keepalive.unwrap_or(TcpKeepalive::new()).with_interval(interval));
        }
        if let Some(retries) = grpc.get_tcp_keepalive_retries() {
            keepalive = Some(keepalive.unwrap_or(TcpKeepalive::new()).with_retries(retries));
        }

        Self {
            server: format!("{}:{port}", uri.host().unwrap_or_default()),
            uri: uri.clone(),
            connector: None,
            timeout: grpc.get_connect_timeout().unwrap_or(CONNECT_TIMEOUT).min(LONGEST),
            options,
            local_address,
            keepalive,
            mistake: None,
        }
    }

    pub(super) fn refusing(self, mistake: &'static str) -> Self {
        Self { mistake: Some(mistake), ..self }
    }

    pub(super) fn through(self, connector: Option<Connector>) -> Self {
        Self { connector, ..self }
    }

    /// Returns a channel whose server has answered through the tunnel, on the fastest transport.
    pub(super) async fn open_tunnel(&self) -> Result<ucrpc_rpc::Channel, Status> {
        // A stuck server accepts no connection. Calls would wait for one until the connect timeout, but only briefly for a new probe.
        let config = self.options.for_client();
        let is_final = config.has_given_up.clone();

        let supply = self.supply().await?;
        let builder = expect_streams(self.builder(supply.clone(), is_final.clone()));
        let channel = self.greet(tunnel_channel(builder, config)).await?;
        announce(&channel);
        supply.inspect(|supply| supply.allow_more());
        for connection in channel.connection_infos() {
            self.options.check_pings(&connection)?;
        }

        // `UCRPC_TRANSPORT=tcp` omits the handshake. On a second connection, a call could then be the first thing that an old server
        // sees, and nobody would know that it has not run.
        let is_plain = channel.health().iter().any(|server| matches!(server.address, Address::Tcp(_)));
        is_final.fetch_or(is_plain, Ordering::Relaxed);
        Ok(channel)
    }

    /// Returns true if the server has the tunnel. This asks over TCP, so it does not wait for RDMA.
    pub(super) async fn has_tunnel(&self) -> bool {
        let Ok(supply) = self.supply().await else { return false };
        self.greet(self.builder(supply, Arc::default())).await.is_ok()
    }

    async fn supply(&self) -> Result<Option<Arc<Supply>>, Status> {
        let Some(connector) = self.connector.clone() else { return Ok(None) };
        let timers = timers()?;
        match within(&timers, self.timeout, Supply::open(connector, self.uri.clone(), timers.clone())).await {
            Some(Ok(supply)) => Ok(Some(supply)),
            Some(Err(error)) => Err(Status::unavailable(format!("the connector has failed: {error}"))),
            None => Err(Status::unavailable("the connector takes too long")),
        }
    }

    fn builder(&self, supply: Option<Arc<Supply>>, is_final: Arc<AtomicBool>) -> ChannelBuilder {
        let server = supply.as_ref().map_or_else(|| self.server.clone(), |supply| supply.server.to_string());
        ucrpc_rpc::Channel::builder(format!("auto://{server}"))
            .transport(self.configure(self.options.connection(), supply, is_final))
            .timeout(None)
            .retry(RetryPolicy::default().max_attempts(1))
            .max_streams(MAX_STREAMS)
            .stream_window(self.options.stream_window())
    }

    async fn greet(&self, builder: ChannelBuilder) -> Result<ucrpc_rpc::Channel, Status> {
        let channel = builder.connect_lazy()?;
        let hello = channel.call(raw_call(HELLO, MessageBuf::with_capacity(0, 0)));
        let silent = || Status::unavailable("the server does not answer");
        within(&timers()?, self.timeout, hello).await.ok_or_else(silent)??;
        Ok(channel)
    }

    async fn open_secured(self) -> Result<TokioIo<Secured>, BoxError> {
        if let Some(mistake) = self.mistake {
            return Err(mistake.into());
        }

        let mut config = self.configure(ConnectionConfig::default().keepalive(None), None, Arc::default());
        config.framers = vec![Arc::new(Http)];
        let address: Address = format!("tcp://{}", self.server).parse()?;
        let connecting = Place::channels()?.any().connect(&address, config);
        Ok(TokioIo::new(Secured::new(connecting.await?).0))
    }

    /// Once `is_final` is set, no further connection opens.
    fn configure(
        &self,
        config: ConnectionConfig,
        supply: Option<Arc<Supply>>,
        is_final: Arc<AtomicBool>,
    ) -> ConnectionConfig {
        let this = self.clone();
        let sockets = Arc::new(move |server| {
            if is_final.load(Ordering::Relaxed) {
                return Err(io::Error::other("the server may have changed"));
            }
            supply.as_ref().map_or_else(|| this.socket(server), Supply::take)
        });

        let mut config = config.connect_timeout(self.timeout).tls(self.options.tls.clone());
        config.sockets = Some(sockets);
        config
    }

    fn socket(&self, server: SocketAddr) -> io::Result<OwnedFd> {
        let socket = Socket::new(Domain::for_address(server), Type::STREAM.nonblocking(), None)?;
        socket.set_tcp_nodelay(true)?;
        if let Some(keepalive) = &self.keepalive {
            socket.set_tcp_keepalive(keepalive)?;
        }
        if let Some(local) = self.local_address {
            socket.bind(&SocketAddr::new(local, 0).into())?;
        }
        Ok(socket.into())
    }
}

pub(super) fn timers() -> Result<Dispatcher, Status> {
    Ok(Place::channels()?.any().clone())
}

/// tonic's connector for an endpoint that has ucrpc's TLS.
impl tower::Service<Uri> for Dialler {
    type Response = TokioIo<Secured>;
    type Error = ConnectError;
    type Future = BoxFuture<Result<Self::Response, ConnectError>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), ConnectError>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, _: Uri) -> Self::Future {
        let opening = self.clone().open_secured();
        Box::pin(async { opening.await.map_err(ConnectError) })
    }
}

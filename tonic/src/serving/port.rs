//! Shares a source of accepted sockets between tonic's server and ucrpc's.

use std::any::{Any, TypeId};
use std::future::{pending, poll_fn};
use std::net::SocketAddr;
use std::pin::{Pin, pin};
use std::task::{Context, Poll};

use futures_core::Stream;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinHandle;
use tokio::{net::TcpStream, runtime::Handle};
use tonic::transport::{self as grpc, Error, server::Connected};
use tower::ServiceExt;
use ucrpc_rpc::__private::tunnel::{adopting, tunnel_server, wait_as_caller};
use ucrpc_rpc::server::ServerBuilder;
use ucrpc_transport::{ListenConfig, log};

use super::addresses::{Addresses, Leased};
use super::app::App;
use super::intake::Intake;
use super::settings::Settings;
use super::tls::{HandOver, add_addresses};
use super::tunnel::Tunnel;
use crate::error::transport_error;
use crate::offer::offer;
use crate::options::tunnel::MAX_STREAMS;
use crate::{BoxError, BoxFuture};

/// Serves until `incoming` ends or `signal` is ready. As tonic does, it waits for the running calls only if there is a signal.
pub(super) async fn serve<Io, E>(
    grpc: grpc::Server,
    settings: Settings,
    app: App,
    incoming: impl Stream<Item = Result<Io, E>>,
    signal: Option<impl Future<Output = ()>>,
) -> Result<(), Error>
where
    Io: AsyncRead + AsyncWrite + Connected + Unpin + Send + 'static,
    E: Into<BoxError>,
{
    let source = Source {
        is_tcp: TypeId::of::<Io>() == TypeId::of::<TcpStream>(),
        is_finite: incoming.size_hint().1.is_some(),
        is_graceful: signal.is_some(),
    };
    let Some((mut port, serving)) = Port::open(&grpc, settings, &app, source)? else {
        return match signal {
            Some(signal) => grpc.serve_with_incoming_shutdown(app, incoming, signal).await,
            None => grpc.serve_with_incoming(app, incoming).await,
        };
    };

    let accepting = async move {
        let signal = async {
            match signal {
                Some(signal) => signal.await,
                None => pending().await,
            }
        };
        tokio::select! {
            () = signal => {}
            () = port.accept_all(incoming) => {}
        }

        let stopping = port.close();
        if source.is_graceful {
            _ = stopping.await;
        }
    };
    tokio::join!(accepting, serving).1
}

#[derive(Clone, Copy)]
struct Source {
    is_tcp: bool,
    is_finite: bool,
    is_graceful: bool,
}

/// The future of tonic's server.
type Serving = BoxFuture<Result<(), Error>>;

/// Dropping it stops both servers. Running calls go on, as they do when tonic's future is dropped.
struct Port {
    intake: Intake,
    /// The task that owns ucrpc's server, and stops it gracefully.
    owner: JoinHandle<()>,
    /// For tonic.
    _open: oneshot::Sender<()>,
}

impl Port {
    /// Returns `None` if tonic should have the sockets to itself.
    fn open(
        grpc: &grpc::Server,
        settings: Settings,
        app: &App,
        source: Source,
    ) -> Result<Option<(Self, Serving)>, Error> {
        let tls = settings.options.tls.clone();
        if tls.is_some() && settings.options.has_tonic_tls {
            return Err(transport_error("the server has both `tls` and `tls_config`: remove one"));
        }
        if tls.is_some() && !source.is_tcp {
            return Err(transport_error("`tls` needs sockets of the type `tokio::net::TcpStream`: use `tls_config`"));
        }

        let mut builder = configure(&settings);
        let mut app = app.clone();
        let addresses = Addresses::default();
        if let Some(reason) = obstacle(&settings, source) {
            log!(info, "this server offers only gRPC ({reason})");
            if tls.is_none() {
                return Ok(None);
            }
        } else {
            builder = builder.service(tunnel(app.clone(), settings, &addresses));
            app = App::new(app.map_response(offer));
        }

        let (open, closed) = oneshot::channel();
        let (plain, serving) = if let Some(tls) = tls {
            let (sender, sockets) = mpsc::unbounded_channel();
            builder = builder.tls(tls).protocol(HandOver(sender, addresses.clone()));
            let app = App::new(app.map_request(add_addresses));
            (None, Sockets { sockets, closed }.serve(grpc.clone(), app, source))
        } else {
            let (sender, sockets) = mpsc::unbounded_channel();
            (Some(sender), Sockets { sockets, closed }.serve(grpc.clone(), app, source))
        };

        let has_tls = plain.is_none();
        match Intake::start(builder, plain, addresses) {
            Ok((intake, owner)) => Ok(Some((Self { intake, owner, _open: open }, serving))),
            Err(error) if has_tls => Err(transport_error(error)),
            Err(error) => {
                warn_of(&error);
                Ok(None)
            }
        }
    }

    /// Returns a task that ends when the tunnel's calls have ended, and its services are dropped.
    fn close(self) -> JoinHandle<()> {
        self.owner
    }

    async fn accept_all<Io: 'static, E: Into<BoxError>>(&mut self, incoming: impl Stream<Item = Result<Io, E>>) {
        let mut incoming = pin!(incoming);
        loop {
            match poll_fn(|cx| incoming.as_mut().poll_next(cx)).await {
                Some(Ok(socket)) => {
                    let socket: Box<dyn Any> = Box::new(socket);
                    self.intake.accept(*socket.downcast().expect("no port opens for other types"));
                }
                Some(Err(error)) => log!(debug, "cannot accept a connection: {}", error.into()),
                None => break,
            }
            tokio::task::consume_budget().await;
        }

        self.intake.finish().await;
    }
}

/// The tunnel on a port whose other clients go back to the application.
pub(super) struct Sorter {
    intake: Intake,
    others: mpsc::UnboundedReceiver<Leased<TcpStream>>,
}

impl Sorter {
    /// Also returns the task that ends with the tunnel's calls. `None` if there can be no tunnel.
    pub(super) fn start(settings: Settings, app: App) -> Option<(Self, JoinHandle<()>)> {
        if let Some(reason) = settings.options.obstacle() {
            log!(info, "this server offers only gRPC ({reason})");
            return None;
        }

        let addresses = Addresses::default();
        let builder = configure(&settings).service(tunnel(app, settings, &addresses));
        let (plain, others) = mpsc::unbounded_channel();
        let (intake, owner) = Intake::start(builder, Some(plain), addresses).inspect_err(warn_of).ok()?;
        Some((Self { intake, others }, owner))
    }

    pub(super) fn sort(&mut self, socket: TcpStream) {
        self.intake.accept(socket);
    }

    /// The next of the other clients. One that has reset its connection has no address, and is dropped.
    pub(super) async fn next(&mut self) -> Option<(TcpStream, SocketAddr)> {
        loop {
            let Leased { socket, lease } = self.others.recv().await?;
            if let Some(peer) = lease.info.remote_addr {
                return Some((socket, peer));
            }
        }
    }
}

fn tunnel(app: App, settings: Settings, addresses: &Addresses) -> Tunnel {
    Tunnel::with_settings(app, Settings { needs_socket: true, ..settings }, addresses.clone())
}

fn warn_of(error: &BoxError) {
    log!(warn, "this server offers only gRPC (cannot start the tunnel: {error})");
}

/// Why the server must offer only gRPC.
fn obstacle(settings: &Settings, source: Source) -> Option<&'static str> {
    if let Some(reason) = settings.options.obstacle() {
        Some(reason)
    } else if !source.is_tcp {
        Some("its sockets are not tokio's `TcpStream`, and the tunnel would bypass their wrapper")
    } else if source.is_finite {
        Some("it accepts a fixed number of connections")
    } else if settings.delays {
        Some("`tcp_nodelay` is off")
    } else {
        None
    }
}

fn configure(settings: &Settings) -> ServerBuilder {
    // The sockets have been accepted already, so they wait for their handshake rather than being closed.
    let listening = ListenConfig::default().backlog(1 << 20).connection(settings.options.connection());
    let mut builder = ucrpc_rpc::Server::builder()
        .on_runtime(Handle::current())
        .transport(listening)
        .max_streams(MAX_STREAMS)
        .stream_window(settings.options.stream_window());

    if let Some(age) = settings.max_age {
        builder = builder.max_connection_age(age);
    }
    if let Some(grace) = settings.max_age_grace {
        builder = builder.max_connection_age_grace(grace);
    }
    builder = tunnel_server(builder, settings.options.for_server());
    adopting(wait_as_caller(builder), "auto://0.0.0.0:0")
}

/// The sockets for tonic. They end when the port closes, and tonic then stops.
struct Sockets<Io> {
    sockets: mpsc::UnboundedReceiver<Io>,
    closed: oneshot::Receiver<()>,
}

impl<Io: AsyncRead + AsyncWrite + Connected + Unpin + Send + 'static> Sockets<Io> {
    fn serve(self, grpc: grpc::Server, app: App, source: Source) -> Serving {
        if source.is_graceful {
            Box::pin(grpc.serve_with_incoming_shutdown(app, self, pending()))
        } else {
            Box::pin(grpc.serve_with_incoming(app, self))
        }
    }
}

impl<Io> Stream for Sockets<Io> {
    type Item = Result<Io, !>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        match self.sockets.poll_recv(cx) {
            Poll::Ready(socket) => Poll::Ready(socket.map(Ok)),
            Poll::Pending => Pin::new(&mut self.closed).poll(cx).map(|_| None),
        }
    }
}

//! Shares a source of accepted sockets between tonic's server and ucrpc's.
//!
//! It peeks at the first bytes of each socket, so gRPC clients never pass through ucrpc. With ucrpc's TLS those bytes say nothing.
//! ucrpc then gets all sockets, and hands the gRPC clients back.

use std::any::{Any, TypeId};
use std::convert::Infallible;
use std::future::{pending, poll_fn};
use std::pin::{Pin, pin};
use std::sync::{Arc, Weak};
use std::task::{Context, Poll};
use std::time::Duration;

use futures_core::Stream;
use http::{HeaderValue, Response};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::{mpsc, oneshot};
use tokio::task::{JoinHandle, JoinSet};
use tokio::{net::TcpStream, runtime::Handle};
use tonic::body::Body;
use tonic::transport::{self as grpc, Error, server::Connected};
use tower::ServiceExt;
use ucrpc_rpc::__private::tunnel::{adopt, adopting, wait_as_caller};
use ucrpc_rpc::server::ServerBuilder;
use ucrpc_transport::{ListenConfig, log};

use super::app::App;
use super::settings::Settings;
use super::tls::{HandOver, add_addresses};
use super::tunnel::Tunnel;
use crate::error::transport_error;
use crate::options::MAX_STREAMS;
use crate::wire::OFFER;
use crate::{BoxError, BoxFuture};

/// The first bytes of ucrpc's handshake, and of a call without one. A client writes them at once.
const MAGICS: [&[u8]; 2] = [b"UCRP", b"PRPC"];

/// A client that is silent for so long goes to tonic, whose limits then apply to it.
const SILENCE: Duration = Duration::from_secs(2);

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
    server: Weak<ucrpc_rpc::Server>,
    /// The task that owns that server, and stops it gracefully.
    owner: JoinHandle<()>,
    /// Leads to tonic. `None` if ucrpc gets all sockets.
    plain: Option<mpsc::UnboundedSender<TcpStream>>,
    /// The sockets whose first bytes have not come yet.
    sorting: JoinSet<()>,
    /// For tonic and for the owner.
    _open: [oneshot::Sender<()>; 2],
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
        if let Some(reason) = obstacle(&settings, source) {
            log!(info, "this server offers only gRPC ({reason})");
            if tls.is_none() {
                return Ok(None);
            }
        } else {
            builder = builder.service(Tunnel::with_settings(app.clone(), Settings { needs_socket: true, ..settings }));
            app = App::new(app.map_response(offer));
        }

        let (open, closed) = oneshot::channel();
        let (plain, serving) = if let Some(tls) = tls {
            let (sender, sockets) = mpsc::unbounded_channel();
            builder = builder.tls(tls).protocol(HandOver(sender));
            let app = App::new(app.map_request(add_addresses));
            (None, Sockets { sockets, closed }.serve(grpc.clone(), app, source))
        } else {
            let (sender, sockets) = mpsc::unbounded_channel();
            (Some(sender), Sockets { sockets, closed }.serve(grpc.clone(), app, source))
        };

        let server = match builder.start() {
            Ok(server) => Arc::new(server),
            Err(error) if plain.is_none() => return Err(transport_error(error)),
            Err(error) => {
                log!(warn, "this server offers only gRPC (cannot start the tunnel: {error})");
                return Ok(None);
            }
        };

        let (running, stopped) = oneshot::channel();
        let port = Self {
            server: Arc::downgrade(&server),
            owner: tokio::spawn(async move {
                _ = stopped.await;
                server.shutdown(Duration::MAX).await;
            }),
            plain,
            sorting: JoinSet::new(),
            _open: [open, running],
        };
        Ok(Some((port, serving)))
    }

    /// Returns a task that ends when the tunnel's calls have ended, and its services are dropped.
    fn close(self) -> JoinHandle<()> {
        self.owner
    }

    async fn accept_all<Io: 'static, E: Into<BoxError>>(&mut self, incoming: impl Stream<Item = Result<Io, E>>) {
        let mut incoming = pin!(incoming);
        loop {
            match poll_fn(|cx| incoming.as_mut().poll_next(cx)).await {
                Some(Ok(socket)) => self.accept(Box::new(socket)),
                Some(Err(error)) => log!(debug, "cannot accept a connection: {}", error.into()),
                None => break,
            }
            tokio::task::consume_budget().await;
        }

        while self.sorting.join_next().await.is_some() {}
    }

    fn accept(&mut self, socket: Box<dyn Any>) {
        let socket = *socket.downcast::<TcpStream>().expect("no port opens for other types");
        let server = self.server.clone();
        let plain = self.plain.clone();

        while self.sorting.try_join_next().is_some() {}
        self.sorting.spawn(async move {
            match plain {
                Some(plain) if !is_ucrpc(&socket).await => _ = plain.send(socket),
                _ => {
                    let Some(server) = server.upgrade() else { return };
                    if let Err(error) = socket.into_std().and_then(|socket| Ok(adopt(&server, socket)?)) {
                        log!(debug, "cannot accept a connection: {error}");
                    }
                }
            }
        });
    }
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
    adopting(wait_as_caller(builder), "auto://0.0.0.0:0")
}

fn offer(mut response: Response<Body>) -> Response<Body> {
    _ = response.headers_mut().try_insert(&OFFER, HeaderValue::from_static("1"));
    response
}

async fn is_ucrpc(socket: &TcpStream) -> bool {
    let mut first = [0; 4];
    let peeked = tokio::time::timeout(SILENCE, socket.peek(&mut first)).await;
    matches!(peeked, Ok(Ok(len)) if MAGICS.contains(&&first[..len]))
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
    type Item = Result<Io, Infallible>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        match self.sockets.poll_recv(cx) {
            Poll::Ready(socket) => Poll::Ready(socket.map(Ok)),
            Poll::Pending => Pin::new(&mut self.closed).poll(cx).map(|_| None),
        }
    }
}

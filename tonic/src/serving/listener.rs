//! The tunnel on a port whose HTTP the application serves itself.

use std::net::SocketAddr;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::{fmt, io};

use http::Response;
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinHandle;
use tower::util::MapResponseLayer;

use super::app::App;
use super::port::Sorter;
use super::settings::Settings;
use crate::offer::offer;

/// Serves the tunnel's clients itself, and yields all other sockets: see [`Server::share`](crate::transport::Server::share).
///
/// With the feature `ucrpc-axum`, it is a listener for `axum::serve`, and the tunnel's requests have `ConnectInfo<SocketAddr>`. axum's
/// `into_make_service_with_connect_info` accepts it after `ListenerExt::tap_io`.
///
/// Dropping it closes the port, and stops the tunnel gracefully.
pub struct SharedListener {
    listener: TcpListener,
    /// `None` if there is no tunnel.
    sorter: Option<Sorter>,
}

type Offer<B> = fn(Response<B>) -> Response<B>;

impl SharedListener {
    pub(super) fn new(listener: TcpListener, settings: Settings, app: App) -> (Self, Drained) {
        #[cfg(feature = "ucrpc-axum")]
        let app = with_connect_info(app);
        let (sorter, owner) = Sorter::start(settings, app).unzip();
        (Self { listener, sorter }, Drained(owner))
    }

    /// Returns the next client that does not ask for the tunnel, as soon as it has sent something or has been silent for 2 s. The
    /// tunnel, too, gets new clients only during this call.
    ///
    /// # Errors
    ///
    /// As [`TcpListener::accept`].
    ///
    /// # Cancel safety
    ///
    /// Dropping the future loses no client.
    pub async fn accept(&mut self) -> io::Result<(TcpStream, SocketAddr)> {
        let Some(sorter) = &mut self.sorter else { return self.listener.accept().await };
        loop {
            tokio::select! {
                biased;
                Some(other) = sorter.next() => return Ok(other),
                accepted = self.listener.accept() => sorter.sort(accepted?.0),
            }
        }
    }

    /// As [`TcpListener::local_addr`].
    pub fn local_addr(&self) -> io::Result<SocketAddr> {
        self.listener.local_addr()
    }

    /// A layer for your HTTP server, whose header tells gRPC clients of the tunnel. Without it, a channel that has once found no
    /// tunnel at this address, for example before an upgrade, may stay on gRPC.
    pub fn offer_layer<B>(&self) -> MapResponseLayer<Offer<B>> {
        MapResponseLayer::new(if self.sorter.is_some() { offer } else { std::convert::identity })
    }
}

impl fmt::Debug for SharedListener {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("SharedListener").field(&self.listener).finish()
    }
}

/// Waits for the end of the tunnel's calls. Drop its [`SharedListener`] first, or else the tunnel goes on. Dropping this stops nothing.
#[derive(Debug)]
pub struct Drained(Option<JoinHandle<()>>);

impl Future for Drained {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        self.0.as_mut().map_or(Poll::Ready(()), |owner| Pin::new(owner).poll(cx).map(drop))
    }
}

#[cfg(feature = "ucrpc-axum")]
fn with_connect_info(app: App) -> App {
    use tonic::{body::Body, transport::server::TcpConnectInfo};
    use tower::ServiceExt;

    App::new(app.map_request(|mut request: http::Request<Body>| {
        if let Some(peer) = request.extensions().get().and_then(TcpConnectInfo::remote_addr) {
            request.extensions_mut().insert(axum::extract::ConnectInfo(peer));
        }
        request
    }))
}

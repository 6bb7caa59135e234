//! An NBD server for one disk, with the fixed newstyle handshake, structured replies and block status.
//!
//! The protocol is described in `doc/proto.md` of <https://github.com/NetworkBlockDevice/nbd>. The server has no TLS
//! and no authentication: whoever can connect can read and write the disk.

mod disk;
mod handshake;
mod limits;
mod orphans;
#[cfg(test)]
mod tests;
mod transmission;
mod wire;

use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::sync::Arc;
use std::time::Duration;

use futures_util::{Stream, StreamExt, stream};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

pub use disk::{Disk, Extent, MAX_PIECE};
use limits::{HANDSHAKE_TIME, MAX_CONNECTIONS, Shared};

/// An `accept` that failed for lack of file descriptors would fail again at once.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// The socket on which clients connect.
#[derive(Debug)]
pub enum Listener {
    /// A Unix socket. The caller removes its file.
    Unix(tokio::net::UnixListener),
    /// A TCP socket.
    Tcp(tokio::net::TcpListener),
}

/// Serves `disk` until `stop` is ready. It then reads no more requests, lets those under way finish and be answered,
/// and returns. A client that does not read its replies delays that by a few seconds at most.
///
/// # Errors
///
/// There are none at present. A failure of a client, of the disk or of `accept` is logged, and the server goes on.
///
/// # Cancel safety
///
/// Dropping the future closes all connections. Calls of the disk that have begun go on in tasks of their own.
pub async fn serve(listener: Listener, disk: Arc<impl Disk>, stop: impl Future<Output = ()>) -> io::Result<()> {
    match listener {
        Listener::Unix(listener) => {
            let incoming = stream::poll_fn(move |cx| listener.poll_accept(cx).map_ok(|(socket, _)| socket).map(Some));
            serve_sockets(incoming.map(with_duplicate), disk, stop).await;
        }
        Listener::Tcp(listener) => {
            let incoming = stream::poll_fn(move |cx| listener.poll_accept(cx).map(Some))
                .map(|accepted| accepted.and_then(|(socket, _)| socket.set_nodelay(true).map(|()| socket)));
            serve_sockets(incoming.map(with_duplicate), disk, stop).await;
        }
    }
    Ok(())
}

/// A socket, and a duplicate of its descriptor unless it is a pipe of the tests.
type Accepted<S> = (S, Option<OwnedFd>);

fn with_duplicate<S: AsFd>(socket: io::Result<S>) -> io::Result<Accepted<S>> {
    let socket = socket?;
    let duplicate = socket.as_fd().try_clone_to_owned()?;
    Ok((socket, Some(duplicate)))
}

async fn serve_sockets<S: AsyncRead + AsyncWrite + Send + Unpin + 'static>(
    mut incoming: impl Stream<Item = io::Result<Accepted<S>>> + Unpin,
    disk: Arc<impl Disk>,
    stop: impl Future<Output = ()>,
) {
    let shared = Arc::new(Shared::new());
    let mut connections = JoinSet::new();
    let accepting = async {
        let mut failing = false;
        while let Some(accepted) = incoming.next().await {
            let failed_before = std::mem::replace(&mut failing, accepted.is_err());
            match accepted {
                Ok(socket) if make_room(&mut connections).await => {
                    connections.spawn(connection(socket, disk.clone(), shared.clone()));
                }
                Ok(_) => tracing::warn!("refused an NBD client: close one of the {MAX_CONNECTIONS} open connections"),
                Err(error) => {
                    if !failed_before {
                        tracing::warn!("cannot accept an NBD client, and will keep trying: {error}");
                    }
                    sleep(ACCEPT_PAUSE).await;
                }
            }
        }
    };
    tokio::select! {
        biased;
        () = stop => {}
        () = accepting => {}
    }
    drop(incoming);
    shared.stop();
    while connections.join_next().await.is_some() {}
}

/// Returns whether one more connection fits. It waits long enough for a silent client to lose its place.
async fn make_room(connections: &mut JoinSet<()>) -> bool {
    while connections.try_join_next().is_some() {}
    connections.len() < MAX_CONNECTIONS || timeout(2 * HANDSHAKE_TIME, connections.join_next()).await.is_ok()
}

async fn connection(
    (mut socket, duplicate): Accepted<impl AsyncRead + AsyncWrite + Unpin>,
    disk: Arc<impl Disk>,
    shared: Arc<Shared>,
) {
    let export = wire::Export { name: disk.name(), size: disk.size() };
    let outcome = tokio::select! {
        () = shared.stopped() => return,
        outcome = timeout(HANDSHAKE_TIME, handshake::negotiate(&mut socket, export)) => outcome,
    };
    match outcome {
        Ok(Ok(Some(terms))) => transmission::run(socket, duplicate, terms, disk, shared).await,
        Ok(Ok(None)) => {}
        Ok(Err(error)) => transmission::log_end(&error),
        Err(_) => tracing::warn!("closing an NBD connection: the handshake took more than {HANDSHAKE_TIME:?}"),
    }
}

//! The listener.

use std::{
    future::poll_fn,
    io,
    net::SocketAddr,
    os::fd::{AsFd, AsRawFd, BorrowedFd, RawFd},
    pin::Pin,
    task::{Context, Poll, ready},
};

use futures_core::Stream;
use ucrpc_transport::{__private::Mutex, Address, Dispatcher, ListenConfig, Listener};

use crate::{TcpStream, ToSocketAddrs, config, dispatchers};

/// Accepts connections over RDMA and TCP, on one TCP port: tokio's [`TcpListener`](tokio::net::TcpListener).
///
/// It is also a [`Stream`] of connections, for [`serve_with_incoming`] of tonic.
///
/// [`serve_with_incoming`]: https://docs.rs/tonic/latest/tonic/transport/server/struct.Router.html#method.serve_with_incoming
#[derive(Debug)]
pub struct TcpListener {
    listener: Mutex<Listener>,
    /// Another descriptor of its socket.
    socket: std::net::TcpListener,
    address: SocketAddr,
    /// Held by the one `accept` whose waker is registered. The others wait here.
    turn: tokio::sync::Mutex<()>,
}

impl TcpListener {
    /// Listens on an address. Port 0 lets the system choose one.
    ///
    /// # Errors
    /// `InvalidInput` for a string that is not an address; the system's error if it can't be bound.
    pub async fn bind(address: impl ToSocketAddrs) -> io::Result<Self> {
        Self::bind_with(address, listen_config()).await
    }

    pub(crate) async fn bind_with(address: impl ToSocketAddrs, config: ListenConfig) -> io::Result<Self> {
        let mut failure = io::Error::new(io::ErrorKind::InvalidInput, "no address to listen on");
        for address in address.to_addresses()? {
            match resolve(address).await.and_then(|address| Self::listen(&address, config.clone())) {
                Ok(listener) => return Ok(listener),
                Err(error) => failure = error,
            }
        }
        Err(failure)
    }

    fn listen(address: &Address, config: ListenConfig) -> io::Result<Self> {
        Self::new(match Dispatcher::current() {
            Some(here) => here.listen(address, config)?,
            None => dispatchers()?.listen(address, config)?,
        })
    }

    /// Takes a socket that listens already, for example one from systemd or with options of its own.
    ///
    /// # Errors
    /// Of the system.
    pub fn from_std(listener: std::net::TcpListener) -> io::Result<Self> {
        Self::new(match Dispatcher::current() {
            Some(here) => here.listen_on(listener, listen_config())?,
            None => dispatchers()?.listen_on(listener, listen_config())?,
        })
    }

    fn new(listener: Listener) -> io::Result<Self> {
        let socket = listener.try_clone_socket()?;
        let address = socket.local_addr()?;
        Ok(Self { listener: Mutex::new(listener), socket, address, turn: tokio::sync::Mutex::new(()) })
    }

    /// Waits for the next connection, and returns it with the peer's address.
    ///
    /// # Errors
    /// If the listener has ended.
    ///
    /// # Cancel safety
    /// Dropping the future loses no connection.
    pub async fn accept(&self) -> io::Result<(TcpStream, SocketAddr)> {
        let _turn = self.turn.lock().await;
        poll_fn(|cx| self.poll_accept(cx)).await
    }

    /// Polls for the next connection. Only the waker of the latest call is woken.
    ///
    /// # Errors
    /// As [`accept`](Self::accept).
    pub fn poll_accept(&self, cx: &mut Context<'_>) -> Poll<io::Result<(TcpStream, SocketAddr)>> {
        let mut listener = self.listener.lock();
        loop {
            let connection = ready!(listener.poll_accept(cx))?;
            let stream = TcpStream::accepted(connection, self.address)?;
            // A connection without a peer has ended already.
            if let Ok(peer) = stream.peer_addr() {
                return Poll::Ready(Ok((stream, peer)));
            }
        }
    }

    /// The address it listens on, with the port that the system chose.
    ///
    /// # Errors
    /// None; tokio's method has them.
    pub fn local_addr(&self) -> io::Result<SocketAddr> {
        Ok(self.address)
    }

    /// The time to live of its packets over TCP.
    ///
    /// # Errors
    /// Of the system.
    pub fn ttl(&self) -> io::Result<u32> {
        self.socket.ttl()
    }

    /// Sets [`ttl`](Self::ttl).
    ///
    /// # Errors
    /// Of the system.
    pub fn set_ttl(&self, ttl: u32) -> io::Result<()> {
        self.socket.set_ttl(ttl)
    }

    /// The socket, as a type of the standard library. It stays in non-blocking mode. Clients that have connected and were not
    /// [accepted](Self::accept) yet lose their connections.
    ///
    /// # Errors
    /// None; tokio's method has them.
    pub fn into_std(self) -> io::Result<std::net::TcpListener> {
        Ok(self.socket)
    }
}

impl AsFd for TcpListener {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.socket.as_fd()
    }
}

impl AsRawFd for TcpListener {
    fn as_raw_fd(&self) -> RawFd {
        self.socket.as_raw_fd()
    }
}

fn listen_config() -> ListenConfig {
    ListenConfig::default().connection(config())
}

impl TryFrom<std::net::TcpListener> for TcpListener {
    type Error = io::Error;

    fn try_from(listener: std::net::TcpListener) -> io::Result<Self> {
        Self::from_std(listener)
    }
}

#[cfg(feature = "axum")]
impl axum::serve::Listener for TcpListener {
    type Io = TcpStream;
    type Addr = SocketAddr;

    async fn accept(&mut self) -> (TcpStream, SocketAddr) {
        match Self::accept(self).await {
            Ok(accepted) => accepted,
            // The listener has ended, and the trait has no errors.
            Err(_) => std::future::pending().await,
        }
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        Self::local_addr(self)
    }
}

/// Looks up a host name without blocking the runtime.
async fn resolve(address: Address) -> io::Result<Address> {
    match address.host_port() {
        Some(at) if at.literal().is_none() => {
            let found = tokio::net::lookup_host((at.host.as_str(), at.port)).await?.next();
            found.map(|at| address.with_socket_addr(at)).ok_or_else(|| io::ErrorKind::AddrNotAvailable.into())
        }
        _ => Ok(address),
    }
}

impl Stream for TcpListener {
    type Item = io::Result<TcpStream>;

    fn poll_next(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.poll_accept(cx).map_ok(|(stream, _)| stream).map(Some)
    }
}

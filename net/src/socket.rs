//! A socket whose options are set before it connects or listens.

mod redial;

use std::{
    io,
    net::SocketAddr,
    ops::Deref,
    os::fd::{AsFd, AsRawFd, BorrowedFd, IntoRawFd, RawFd},
    sync::Arc,
};

use socket2::Socket;
use ucrpc_transport::{__private::Mutex, Address};

use self::redial::Redial;
use crate::{
    TcpListener, TcpStream, config,
    dial::{bare, connect},
};

/// A socket that is not a stream or a listener yet: tokio's [`TcpSocket`](tokio::net::TcpSocket), whose methods set its options
/// and bind it. They hold for the TCP connection. Over RDMA, that only opens the stream and watches the peer.
///
/// ```
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// let socket = ucrpc_net::TcpSocket::new_v4()?;
/// socket.set_reuseport(true)?;
/// socket.bind("127.0.0.1:0".parse()?)?;
/// let listener = socket.listen(1024)?;
/// # drop(listener);
/// # Ok(())
/// # }
/// ```
#[derive(Debug)]
pub struct TcpSocket(tokio::net::TcpSocket);

impl TcpSocket {
    /// A socket for IPv4.
    ///
    /// # Errors
    /// Of the system.
    pub fn new_v4() -> io::Result<Self> {
        tokio::net::TcpSocket::new_v4().map(Self)
    }

    /// A socket for IPv6.
    ///
    /// # Errors
    /// Of the system.
    pub fn new_v6() -> io::Result<Self> {
        tokio::net::TcpSocket::new_v6().map(Self)
    }

    /// Takes a socket that is not connected, for example from `socket2`.
    pub fn from_std_stream(socket: std::net::TcpStream) -> Self {
        Self(tokio::net::TcpSocket::from_std_stream(socket))
    }

    /// Opens a connection, as [`TcpStream::connect`] does for an address without a scheme. The server may be any program.
    ///
    /// # Errors
    /// Why the connection failed.
    pub async fn connect(self, address: SocketAddr) -> io::Result<TcpStream> {
        self.dial(bare(Address::Auto(address.into()))).await
    }

    /// Opens a connection to a server that uses this crate, as [`TcpStream::connect`] does for `auto://`.
    ///
    /// Any other server gets the greeting, and then a second connection. That has the same options and local address. On
    /// macOS it has a new socket, which keeps only the options that tokio can set.
    ///
    /// # Errors
    /// Why the connection failed.
    pub async fn connect_auto(self, address: SocketAddr) -> io::Result<TcpStream> {
        self.dial(Address::Auto(address.into())).await
    }

    async fn dial(self, address: Address) -> io::Result<TcpStream> {
        let socket = Socket::from(self.as_fd().try_clone_to_owned()?);
        drop(self);
        let linger = socket.linger()?;
        let socket = Arc::new(Mutex::new(Redial::new(socket)?));
        // The connection keeps its configuration, which must not keep the socket open.
        let (own, mut config) = (Arc::downgrade(&socket), config());
        config.sockets = Some(Arc::new(move |_| {
            own.upgrade().ok_or(io::ErrorKind::ConnectionAborted)?.lock().unconnected().map(Into::into)
        }));
        let stream = TcpStream::new(connect(&address, config).await?)?;
        stream.set_linger(linger)?;
        Ok(stream)
    }

    /// Listens, with room for `backlog` clients that wait.
    ///
    /// # Errors
    /// Of the system.
    pub fn listen(self, backlog: u32) -> io::Result<TcpListener> {
        TcpListener::from_std(self.0.listen(backlog)?.into_std()?)
    }
}

impl Deref for TcpSocket {
    type Target = tokio::net::TcpSocket;

    fn deref(&self) -> &Self::Target {
        &self.0
    }
}

impl AsFd for TcpSocket {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.0.as_fd()
    }
}

impl AsRawFd for TcpSocket {
    fn as_raw_fd(&self) -> RawFd {
        self.0.as_raw_fd()
    }
}

impl IntoRawFd for TcpSocket {
    fn into_raw_fd(self) -> RawFd {
        self.0.into_raw_fd()
    }
}

//! The stream: a TCP socket or a connection over RDMA.

use std::{
    fmt,
    future::poll_fn,
    io::{self, IoSlice, IoSliceMut},
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr},
    os::fd::{AsFd, AsRawFd, BorrowedFd, RawFd},
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};

use bytes::{BufMut, Bytes};
use socket2::SockRef;
use tokio::io::{AsyncRead, AsyncWrite, Interest, ReadBuf, Ready};
use ucrpc_transport::__private::outage::PATIENCE;
use ucrpc_transport::{__private::os, Connection, ConnectionInfo, Keepalive, Transport};

use crate::{
    ToSocketAddrs, config,
    dial::{bare, connect},
    tcp::{OwnedReadHalf, OwnedWriteHalf, ReadHalf, WriteHalf},
    wire::{Frames, Kernel, Wire, either},
};

/// Outlasts a short outage, and many lost probes.
const PATIENT: Keepalive = Keepalive { interval: Duration::from_secs(2), deadline: PATIENCE };

/// A connection over RDMA or TCP: tokio's [`TcpStream`](tokio::net::TcpStream).
pub struct TcpStream {
    shared: Arc<Shared>,
    /// What [`split`](Self::split) lends.
    halves: Option<Box<(OwnedReadHalf, OwnedWriteHalf)>>,
}

/// What a stream shares with its halves.
struct Shared {
    wire: Wire,
    info: Option<ConnectionInfo>,
}

impl TcpStream {
    /// Opens a connection. It can use RDMA only if the address says so, as in `auto://host:port`: see [`ToSocketAddrs`].
    ///
    /// # Errors
    /// `InvalidInput` for a string that is not an address, otherwise the reason why the last address failed.
    ///
    /// # Cancel safety
    /// Dropping the future closes the connection.
    pub async fn connect(address: impl ToSocketAddrs) -> io::Result<Self> {
        let mut failure = io::Error::new(io::ErrorKind::InvalidInput, "no address to connect to");
        let has_scheme = address.has_scheme();
        for address in address.to_addresses()? {
            let address = if has_scheme { address } else { bare(address) };
            match connect(&address, config()).await {
                Ok(connection) => return Self::new(connection),
                Err(error) => failure = error,
            }
        }
        Err(failure)
    }

    /// A connection that the listener at `address` has accepted.
    pub(crate) fn accepted(connection: Connection, address: SocketAddr) -> io::Result<Self> {
        let mut info = connection.info().cloned();
        if let Some(info) = info.as_mut().filter(|info| info.transport == Transport::SharedMemory) {
            // The client is on this host. Nobody knows its port.
            let loopback = if address.is_ipv4() { IpAddr::V4(Ipv4Addr::LOCALHOST) } else { Ipv6Addr::LOCALHOST.into() };
            info.peer.get_or_insert(SocketAddr::new(loopback, 0));
            info.local.get_or_insert(address);
        }
        Self::with_info(connection, info)
    }

    pub(crate) fn new(connection: Connection) -> io::Result<Self> {
        let info = connection.info().cloned();
        Self::with_info(connection, info)
    }

    fn with_info(mut connection: Connection, info: Option<ConnectionInfo>) -> io::Result<Self> {
        let Some(socket) = connection.take_socket() else {
            return Ok(Self::of(Wire::Frames(Frames::new(connection)?), info));
        };
        let wire = Kernel::new(socket.fd.into(), socket.ahead)?;
        // A keepalive of the program's own stays as it is.
        if !SockRef::from(&wire.socket).keepalive()? {
            // The stream also works if no thread is left to watch it.
            let _ = wire.set_keepalive(Some(PATIENT));
        }
        Ok(Self::of(Wire::Kernel(wire), info))
    }

    fn of(wire: Wire, info: Option<ConnectionInfo>) -> Self {
        Self { shared: Arc::new(Shared { wire, info }), halves: None }
    }

    fn wire(&self) -> &Wire {
        &self.shared.wire
    }

    /// What the stream runs over, and why not over RDMA. `None` for one that was made from a socket.
    pub fn info(&self) -> Option<&ConnectionInfo> {
        self.shared.info.as_ref()
    }

    /// Wraps a socket, which must be in non-blocking mode.
    ///
    /// # Errors
    /// Of registering it with the runtime.
    pub fn from_std(stream: std::net::TcpStream) -> io::Result<Self> {
        Ok(Self::of(Wire::Kernel(Kernel::new(stream, Bytes::new())?), None))
    }

    /// Borrows both halves, to use them at the same time in one task.
    pub fn split(&mut self) -> (ReadHalf<'_>, WriteHalf<'_>) {
        let (reader, writer) = &mut **self.halves.get_or_insert_with(|| Box::new(halves(&self.shared, false)));
        (ReadHalf(reader), WriteHalf(writer))
    }

    /// Separates both halves, to use them in different tasks. Dropping the writer ends the stream for the peer.
    pub fn into_split(self) -> (OwnedReadHalf, OwnedWriteHalf) {
        halves(&self.shared, true)
    }

    pub(crate) fn is(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.shared, &other.shared)
    }

    pub(crate) fn drop_writer(&self) {
        either!(self.wire(), drop_writer());
    }

    /// The peer's address.
    ///
    /// # Errors
    /// `NotConnected` if the peer is gone.
    pub fn peer_addr(&self) -> io::Result<SocketAddr> {
        let of_socket = || self.socket().ok_or(io::ErrorKind::NotConnected)?.peer_addr();
        self.info().and_then(|info| info.peer).map_or_else(of_socket, Ok)
    }

    /// This side's address.
    ///
    /// # Errors
    /// `NotConnected` if the peer is gone.
    pub fn local_addr(&self) -> io::Result<SocketAddr> {
        let of_socket = || self.socket().ok_or(io::ErrorKind::NotConnected)?.local_addr();
        self.info().and_then(|info| info.local).map_or_else(of_socket, Ok)
    }

    /// Waits until the stream can be read or written, as `interest` says.
    ///
    /// # Errors
    /// Of the connection.
    ///
    /// # Cancel safety
    /// May be dropped at any time.
    pub async fn ready(&self, interest: Interest) -> io::Result<Ready> {
        either!(self.wire(), ready(interest).await)
    }

    /// Waits until there is something to read, or the end of the stream.
    ///
    /// # Errors
    /// Of the connection.
    ///
    /// # Cancel safety
    /// May be dropped at any time.
    pub async fn readable(&self) -> io::Result<()> {
        self.ready(Interest::READABLE).await.map(drop)
    }

    /// Polls for something to read, or the end of the stream.
    ///
    /// # Errors
    /// Of the connection.
    pub fn poll_read_ready(&self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        either!(self.wire(), poll_read_ready(cx))
    }

    /// Waits for room to write.
    ///
    /// # Errors
    /// Of the connection.
    ///
    /// # Cancel safety
    /// May be dropped at any time.
    pub async fn writable(&self) -> io::Result<()> {
        self.ready(Interest::WRITABLE).await.map(drop)
    }

    /// Polls for room to write.
    ///
    /// # Errors
    /// Of the connection.
    pub fn poll_write_ready(&self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        either!(self.wire(), poll_write_ready(cx))
    }

    /// Reads what is there. Returns 0 at the end of the stream.
    ///
    /// # Errors
    /// `WouldBlock` if nothing has arrived.
    pub fn try_read(&self, buf: &mut [u8]) -> io::Result<usize> {
        self.try_read_vectored(&mut [IoSliceMut::new(buf)])
    }

    /// Like [`try_read`](Self::try_read), into several buffers.
    ///
    /// # Errors
    /// As `try_read`.
    pub fn try_read_vectored(&self, bufs: &mut [IoSliceMut<'_>]) -> io::Result<usize> {
        either!(self.wire(), try_read(bufs))
    }

    /// Like [`try_read`](Self::try_read), into a buffer that grows or advances.
    ///
    /// # Errors
    /// As `try_read`.
    pub fn try_read_buf(&self, buf: &mut impl BufMut) -> io::Result<usize> {
        let mut bytes = [0; 16 << 10];
        let len = bytes.len().min(buf.remaining_mut());
        let count = self.try_read(&mut bytes[..len])?;
        buf.put_slice(&bytes[..count]);
        Ok(count)
    }

    /// Writes as much as there is room for.
    ///
    /// # Errors
    /// `WouldBlock` if there is none.
    pub fn try_write(&self, buf: &[u8]) -> io::Result<usize> {
        self.try_write_vectored(&[IoSlice::new(buf)])
    }

    /// Like [`try_write`](Self::try_write), from several buffers.
    ///
    /// # Errors
    /// As `try_write`.
    pub fn try_write_vectored(&self, bufs: &[IoSlice<'_>]) -> io::Result<usize> {
        either!(self.wire(), try_write(bufs))
    }

    /// Copies what can be read next, without taking it. Waits if there is nothing.
    ///
    /// # Errors
    /// Of the connection.
    ///
    /// # Cancel safety
    /// May be dropped at any time.
    pub async fn peek(&self, buf: &mut [u8]) -> io::Result<usize> {
        let mut buf = ReadBuf::new(buf);
        poll_fn(|cx| self.poll_peek(cx, &mut buf)).await
    }

    /// Polls for what [`peek`](Self::peek) returns.
    ///
    /// # Errors
    /// Of the connection.
    pub fn poll_peek(&self, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<usize>> {
        either!(self.wire(), poll_peek(cx, buf))
    }

    /// The socket, for options that this type lacks. `None` over RDMA.
    ///
    /// Do not read from it: the stream may hold bytes that came first.
    pub fn socket(&self) -> Option<&tokio::net::TcpStream> {
        if let Wire::Kernel(wire) = self.wire() { Some(&wire.socket) } else { None }
    }

    /// Whether small writes are sent at once, without waiting for more: yes, unless it was changed.
    ///
    /// # Errors
    /// Of the system.
    pub fn nodelay(&self) -> io::Result<bool> {
        self.socket().map_or(Ok(true), tokio::net::TcpStream::nodelay)
    }

    /// Sets [`nodelay`](Self::nodelay). Over RDMA, writes are always sent at once.
    ///
    /// # Errors
    /// Of the system.
    pub fn set_nodelay(&self, nodelay: bool) -> io::Result<()> {
        self.socket().map_or(Ok(()), |socket| socket.set_nodelay(nodelay))
    }

    /// Whether the kernel acknowledges what it receives at once.
    ///
    /// # Errors
    /// Of the system.
    pub fn quickack(&self) -> io::Result<bool> {
        os::quickack(self)
    }

    /// Sets [`quickack`](Self::quickack). It means nothing over RDMA, or on macOS.
    ///
    /// # Errors
    /// Of the system.
    pub fn set_quickack(&self, quickack: bool) -> io::Result<()> {
        os::set_quickack(self, quickack)
    }

    /// The time to live of its packets.
    ///
    /// # Errors
    /// Of the system.
    pub fn ttl(&self) -> io::Result<u32> {
        SockRef::from(self).ttl_v4()
    }

    /// Sets [`ttl`](Self::ttl). It means nothing over RDMA.
    ///
    /// # Errors
    /// Of the system.
    pub fn set_ttl(&self, ttl: u32) -> io::Result<()> {
        SockRef::from(self).set_ttl_v4(ttl)
    }

    /// How long the rest is still sent after the stream was dropped. `None` is the default, which is minutes.
    ///
    /// # Errors
    /// Of the system.
    pub fn linger(&self) -> io::Result<Option<Duration>> {
        either!(self.wire(), linger())
    }

    /// Sets [`linger`](Self::linger). With zero, dropping the stream resets it: see [`set_zero_linger`](Self::set_zero_linger).
    /// Over TCP, dropping the stream then blocks the thread.
    ///
    /// # Errors
    /// Of the system.
    pub fn set_linger(&self, linger: Option<Duration>) -> io::Result<()> {
        either!(self.wire(), set_linger(linger))
    }

    /// The socket, as a type of the standard library. It stays in non-blocking mode.
    ///
    /// # Errors
    /// `Unsupported` over RDMA, or if the stream holds bytes that came before the socket's: read them first.
    pub fn into_std(self) -> io::Result<std::net::TcpStream> {
        self.raw(Interest::READABLE)?;
        let Wire::Kernel(wire) = self.wire() else { return Err(io::ErrorKind::Unsupported.into()) };
        let wire = wire.clone();
        drop(self);
        wire.into_std()
    }

    /// Runs a system call of your own on the socket, if it is ready. `WouldBlock` from `io` says that it was not.
    ///
    /// # Errors
    /// `WouldBlock`, or the error of `io`. `Unsupported` over RDMA, and for reading while the stream holds bytes that came before
    /// the socket's.
    pub fn try_io<R>(&self, interest: Interest, io: impl FnOnce() -> io::Result<R>) -> io::Result<R> {
        self.raw(interest)?.try_io(interest, io)
    }

    /// Like [`try_io`](Self::try_io), but waits and tries again instead of `WouldBlock`.
    ///
    /// # Errors
    /// As `try_io`.
    pub async fn async_io<R>(&self, interest: Interest, io: impl FnMut() -> io::Result<R>) -> io::Result<R> {
        self.raw(interest)?.async_io(interest, io).await
    }

    /// Says when a peer that does not answer counts as dead, so that reads and writes fail with `TimedOut`. With `None`, only the
    /// kernel's own limits hold. A peer that is merely slow to read is never given up.
    ///
    /// Over RDMA, only the deadline counts. It can shorten the wait through an outage, down to 2.3 s, but not extend it.
    ///
    /// # Errors
    /// Of the system.
    pub fn set_keepalive(&self, keepalive: Option<Keepalive>) -> io::Result<()> {
        match self.wire() {
            Wire::Kernel(wire) => wire.set_keepalive(keepalive)?,
            Wire::Frames(wire) => wire.set_keepalive(keepalive),
        }
        Ok(())
    }

    /// Makes dropping the stream reset the connection: the peer gets an error instead of the end of the stream, and what
    /// was not sent yet is lost.
    ///
    /// # Errors
    /// Of the system.
    pub fn set_zero_linger(&self) -> io::Result<()> {
        self.set_linger(Some(Duration::ZERO))
    }

    /// Takes the socket's pending error.
    ///
    /// # Errors
    /// Of the system.
    pub fn take_error(&self) -> io::Result<Option<io::Error>> {
        self.socket().map_or(Ok(None), tokio::net::TcpStream::take_error)
    }

    /// The socket, if it alone has the bytes of this direction.
    fn raw(&self, interest: Interest) -> io::Result<&tokio::net::TcpStream> {
        let why_not = match self.wire() {
            Wire::Kernel(wire) if interest.is_readable() && wire.is_ahead() => {
                "some bytes were already read from the socket"
            }
            Wire::Kernel(wire) => return Ok(&wire.socket),
            Wire::Frames(_) => "this stream does not run over tcp",
        };
        Err(io::Error::new(io::ErrorKind::Unsupported, why_not))
    }
}

fn halves(shared: &Arc<Shared>, ends_stream: bool) -> (OwnedReadHalf, OwnedWriteHalf) {
    let stream = || TcpStream { shared: shared.clone(), halves: None };
    (OwnedReadHalf { stream: stream() }, OwnedWriteHalf { stream: stream(), ends_stream })
}

/// For socket options. Over RDMA it is a socket without a connection: it takes all options, of which only `SO_LINGER` has an
/// effect, and reading or writing it fails.
impl AsFd for TcpStream {
    fn as_fd(&self) -> BorrowedFd<'_> {
        either!(self.wire(), fd())
    }
}

impl AsRawFd for TcpStream {
    fn as_raw_fd(&self) -> RawFd {
        self.as_fd().as_raw_fd()
    }
}

impl TryFrom<std::net::TcpStream> for TcpStream {
    type Error = io::Error;

    fn try_from(stream: std::net::TcpStream) -> io::Result<Self> {
        Self::from_std(stream)
    }
}

impl AsyncRead for TcpStream {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        either!(self.wire(), poll_read(cx, buf))
    }
}

impl AsyncWrite for TcpStream {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(cx, &[IoSlice::new(buf)])
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        either!(self.wire(), poll_write(cx, bufs))
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        // Writes are sent at once.
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(either!(self.wire(), shutdown()))
    }
}

impl fmt::Debug for TcpStream {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TcpStream").field("info", &self.info()).finish_non_exhaustive()
    }
}

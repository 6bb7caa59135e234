//! Sockets with the calls and options of POSIX.

use std::{
    io,
    net::{Shutdown, TcpListener},
    os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd},
    time::Duration,
};

use rustix::{
    io::{Errno, FdFlags, Result, fcntl_setfd},
    net::RecvFlags,
};
use socket2::{Domain, Protocol, SockRef, Socket, Type};

use super::native::has_unacknowledged;

pub(crate) const RECEIVE_CLOEXEC: RecvFlags = RecvFlags::empty();
pub(crate) const NO_NETWORK: Errno = Errno::NETDOWN;

pub fn stream_socket(domain: Domain, protocol: Option<Protocol>) -> io::Result<Socket> {
    let socket = Socket::new(domain, Type::STREAM, protocol)?;
    socket.set_nonblocking(true)?;
    if domain == Domain::UNIX {
        widen_unix(&socket);
    }
    Ok(socket)
}

/// The default is 8 KiB. Accepted sockets inherit the sizes from their listener.
pub(crate) fn widen_unix(socket: &impl AsFd) {
    const ROOM: usize = 208 << 10;
    let socket = SockRef::from(socket);
    let _ = socket.set_send_buffer_size(ROOM);
    let _ = socket.set_recv_buffer_size(ROOM);
}

pub(crate) fn accept(listener: &impl AsFd) -> io::Result<OwnedFd> {
    let (socket, _) = SockRef::from(listener).accept()?;
    socket.set_nonblocking(true)?;
    Ok(socket.into())
}

/// `SO_ACCEPTCONN` cannot be read. A socket that is only bound passes, and fails at its first `accept`.
pub fn is_listening(socket: &TcpListener) -> bool {
    let (is_bound, socket) = (socket.local_addr().is_ok_and(|at| at.port() != 0), SockRef::from(socket));
    is_bound && socket.r#type().is_ok_and(|kind| kind == Type::STREAM) && socket.peer_addr().is_err()
}

/// After the peer's FIN, `Both` fails without sending ours.
pub fn shutdown(socket: &impl AsFd, how: Shutdown) -> io::Result<()> {
    let socket = SockRef::from(socket);
    match how {
        Shutdown::Both => socket.shutdown(Shutdown::Write).and(socket.shutdown(Shutdown::Read)),
        how => socket.shutdown(how),
    }
}

/// This also counts bytes that are on their way.
pub(crate) fn has_unsent(socket: &impl AsFd) -> bool {
    has_unacknowledged(socket)
}

pub(crate) fn replace(place: &mut OwnedFd, with: impl AsFd) -> Result<()> {
    rustix::io::dup2(with, place)?;
    fcntl_setfd(place, FdFlags::CLOEXEC)
}

// The callers can do without the following.

pub(crate) fn refuse_new_tcp(_: &impl AsFd) {}

pub(crate) fn refuse_new_unix(_: &impl AsFd) {}

pub fn disconnect(_: &impl AsFd) -> io::Result<()> {
    Err(io::ErrorKind::Unsupported.into())
}

pub fn quickack(_: &impl AsFd) -> io::Result<bool> {
    Ok(false)
}

pub fn set_quickack(_: &impl AsFd, _is_on: bool) -> io::Result<()> {
    Ok(())
}

pub(crate) fn without_input<T>(_: &impl AsFd, act: impl FnOnce() -> T) -> T {
    act()
}

pub(crate) fn limit_unsent(_: &Socket, _bytes: u32) {}

pub(crate) fn set_user_timeout(_: BorrowedFd<'_>, _: Duration) -> Result<()> {
    Err(Errno::NOSYS)
}

pub(crate) fn read_tcp_info(_: &impl AsRawFd, _: &mut [u8]) {}

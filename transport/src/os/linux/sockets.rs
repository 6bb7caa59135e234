//! The calls and options of sockets that POSIX lacks.

use std::{
    io,
    net::{Shutdown, TcpListener},
    num::NonZeroU32,
    os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd},
    time::Duration,
};

use rustix::{
    event::{PollFd, PollFlags, Timespec, poll},
    io::{Errno, Result},
    net::{RecvFlags, SocketFlags, sockopt},
};
use socket2::{Domain, Protocol, SockRef, Socket, Type};

use super::native::{has_unacknowledged, set_min_ttl};

/// Descriptors that arrive in a message are closed on exec.
pub(crate) const RECEIVE_CLOEXEC: RecvFlags = RecvFlags::CMSG_CLOEXEC;
/// The error of `accept` for a client whose network has gone.
pub(crate) const NO_NETWORK: Errno = Errno::NONET;

/// A non-blocking stream socket. The call is async-signal-safe.
pub fn stream_socket(domain: Domain, protocol: Option<Protocol>) -> io::Result<Socket> {
    Socket::new(domain, Type::STREAM.nonblocking(), protocol)
}

/// Gives a Unix socket room for about 200 KiB, which is Linux's default.
pub(crate) fn widen_unix(_: &impl AsFd) {}

/// Accepts a non-blocking socket.
pub(crate) fn accept(listener: &impl AsFd) -> io::Result<OwnedFd> {
    Ok(rustix::net::accept_with(listener, SocketFlags::NONBLOCK | SocketFlags::CLOEXEC)?)
}

/// Returns false if `listen` has certainly not been called for a socket.
pub fn is_listening(socket: &TcpListener) -> bool {
    sockopt::socket_acceptconn(socket) != Ok(false)
}

/// Tries to refuse new clients of a TCP listener, and keeps those that wait to be accepted.
pub(crate) fn refuse_new_tcp(listener: &impl AsFd) {
    // No interface has this index, so no new SYN matches the socket. Handshakes that are under way keep their interface.
    const NOWHERE: Option<NonZeroU32> = NonZeroU32::new(i32::MAX as u32);
    let _ = SockRef::from(listener).bind_device_by_index_v4(NOWHERE);
}

/// The same for a Unix listener.
pub(crate) fn refuse_new_unix(listener: &impl AsFd) {
    let _ = shutdown(listener, Shutdown::Read);
}

/// Ends one direction or both, whether or not the peer has ended its own.
pub fn shutdown(socket: &impl AsFd, how: Shutdown) -> io::Result<()> {
    SockRef::from(socket).shutdown(how)
}

/// Resets a TCP connection and wakes all who wait for it. The socket stays open, and can connect again. Not every system can do this.
pub fn disconnect(socket: &impl AsFd) -> io::Result<()> {
    Ok(rustix::net::connect_unspec(socket)?)
}

/// Returns the value of `TCP_QUICKACK`.
pub fn quickack(socket: &impl AsFd) -> io::Result<bool> {
    SockRef::from(socket).tcp_quickack()
}

/// Sets [`quickack`].
pub fn set_quickack(socket: &impl AsFd, is_on: bool) -> io::Result<()> {
    SockRef::from(socket).set_tcp_quickack(is_on)
}

/// Tries to drop the packets that arrive during `act`. TCP repeats them.
pub(crate) fn without_input<T>(socket: &impl AsFd, act: impl FnOnce() -> T) -> T {
    let before = set_min_ttl(socket, u8::MAX);
    let result = act();
    _ = before.and_then(|ttl| set_min_ttl(socket, ttl));
    result
}

/// Tries to limit the bytes that wait in the kernel for the peer's window.
pub(crate) fn limit_unsent(socket: &Socket, bytes: u32) {
    let _ = socket.set_tcp_notsent_lowat(bytes);
}

/// Whether a TCP socket has such bytes.
pub(crate) fn has_unsent(socket: &impl AsFd) -> bool {
    let is_full = || poll(&mut [PollFd::new(socket, PollFlags::OUT)], Some(&Timespec::default())) != Ok(1);
    let options = SockRef::from(socket);
    let Ok(usual) = options.tcp_notsent_lowat() else { return has_unacknowledged(socket) || is_full() };

    // With this limit, a socket is writable only if it has sent everything.
    let has_unsent = options.set_tcp_notsent_lowat(1).is_err() || is_full();
    _ = options.set_tcp_notsent_lowat(usual);
    has_unsent
}

/// Lets the kernel end a connection whose data has waited for so long, even if its peer is only slow to read.
pub(crate) fn set_user_timeout(socket: BorrowedFd<'_>, timeout: Duration) -> Result<()> {
    sockopt::set_tcp_user_timeout(socket, u32::try_from(timeout.as_millis()).unwrap_or(u32::MAX))
}

/// Writes the beginning of Linux's `struct tcp_info`, as far as this kernel has it. The other bytes stay as they are.
pub(crate) fn read_tcp_info(socket: &impl AsRawFd, info: &mut [u8]) {
    let mut len = info.len() as libc::socklen_t;
    let (level, option) = (libc::IPPROTO_TCP, libc::TCP_INFO);
    // SAFETY: the kernel writes at most `len` bytes.
    unsafe { libc::getsockopt(socket.as_raw_fd(), level, option, info.as_mut_ptr().cast(), &mut len) };
}

/// Makes `place` a duplicate of `with`, closed on exec. The call is async-signal-safe.
pub(crate) fn replace(place: &mut OwnedFd, with: impl AsFd) -> Result<()> {
    rustix::io::dup3(with, place, rustix::io::DupFlags::CLOEXEC)
}

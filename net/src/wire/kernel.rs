//! A stream over a TCP socket. The application gets the socket, because a dispatcher in between would cost two wake-ups for each message.

use std::{
    io::{self, ErrorKind::WouldBlock, IoSlice, IoSliceMut},
    net::Shutdown,
    os::fd::{AsFd, BorrowedFd},
    sync::{Arc, OnceLock, Weak, mpsc},
    task::{Context, Poll, ready},
    thread,
    time::{Duration, Instant},
};

use bytes::{Buf, Bytes};
use socket2::SockRef;
use tokio::{
    io::{Interest, ReadBuf, Ready},
    net::TcpStream,
};
use ucrpc_transport::{
    __private::{Mutex, SocketWatch, os},
    Error, Keepalive,
};

use super::copy::{fill, scatter};

/// How often a thread looks for sockets whose peers acknowledge nothing.
const LOOK_EVERY: Duration = Duration::from_millis(300);

pub(crate) struct Kernel {
    pub(crate) socket: TcpStream,
    /// Bytes that the handshake has read beyond its own.
    ahead: Mutex<Bytes>,
    /// `Some` once the watching thread knows this socket.
    watch: Mutex<Option<SocketWatch>>,
    /// Why that thread has shut the socket down.
    lost: OnceLock<Error>,
}

impl Kernel {
    pub(crate) fn new(socket: std::net::TcpStream, ahead: Bytes) -> io::Result<Arc<Self>> {
        let socket = TcpStream::from_std(socket)?;
        Ok(Arc::new(Self { socket, ahead: Mutex::new(ahead), watch: Mutex::new(None), lost: OnceLock::new() }))
    }

    pub(crate) fn into_std(mut self: Arc<Self>) -> io::Result<std::net::TcpStream> {
        loop {
            match Arc::try_unwrap(self) {
                Ok(own) => return own.socket.into_std(),
                // The watching thread has it for one system call.
                Err(shared) => self = shared,
            }
            thread::yield_now();
        }
    }

    pub(crate) fn fd(&self) -> BorrowedFd<'_> {
        self.socket.as_fd()
    }

    /// Whether there are bytes that the socket does not know of any more.
    pub(crate) fn is_ahead(&self) -> bool {
        !self.ahead.lock().is_empty()
    }

    /// The end of a lost connection must not look like the end of the stream.
    fn unless_lost(&self, result: io::Result<usize>) -> io::Result<usize> {
        match (result, self.lost.get()) {
            (Ok(0) | Err(_), Some(lost)) => Err(lost.clone().into()),
            // When the keepalive expires, Linux reports the last error of ARP or of a router, if there was one.
            (Err(error), None) if is_unreachable(&error) && self.watch.lock().is_some() => {
                Err(io::Error::new(io::ErrorKind::TimedOut, error))
            }
            (result, _) => result,
        }
    }

    pub(crate) async fn ready(&self, interest: Interest) -> io::Result<Ready> {
        if !(interest.is_readable() && self.is_ahead()) {
            return self.socket.ready(interest).await;
        }
        let is_writable = interest.is_writable() && self.socket.try_io(Interest::WRITABLE, || Ok(())).is_ok();
        Ok(if is_writable { Ready::READABLE | Ready::WRITABLE } else { Ready::READABLE })
    }

    pub(crate) fn poll_read_ready(&self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.is_ahead() { Poll::Ready(Ok(())) } else { self.socket.poll_read_ready(cx) }
    }

    pub(crate) fn try_read(&self, bufs: &mut [IoSliceMut<'_>]) -> io::Result<usize> {
        let mut ahead = self.ahead.lock();
        if ahead.is_empty() {
            return self.unless_lost(self.socket.try_read_vectored(bufs));
        }
        let count = scatter(bufs, &ahead);
        ahead.advance(count);
        Ok(count)
    }

    pub(crate) fn poll_peek(&self, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<usize>> {
        if self.is_ahead() {
            return Poll::Ready(Ok(fill(buf, &self.ahead.lock())));
        }
        self.socket.poll_peek(cx, buf).map(|peeked| self.unless_lost(peeked))
    }

    pub(crate) fn poll_read(&self, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        if self.is_ahead() {
            let mut ahead = self.ahead.lock();
            let count = fill(buf, &ahead);
            ahead.advance(count);
            return Poll::Ready(Ok(()));
        }
        loop {
            ready!(self.socket.poll_read_ready(cx))?;
            if let Some(read) = self.transfer(Interest::READABLE, buf.remaining(), || self.socket.try_read_buf(buf)) {
                return Poll::Ready(read.map(drop));
            }
        }
    }

    /// Reads or writes up to `len` bytes. `None` if that would block.
    fn transfer(
        &self,
        interest: Interest,
        len: usize,
        io: impl FnOnce() -> io::Result<usize>,
    ) -> Option<io::Result<usize>> {
        let mut result = Err(WouldBlock.into());
        // After a part, the socket is not ready any more. Telling tokio so saves the system call that would find that out.
        let _ = self.socket.try_io(interest, || {
            result = io();
            if matches!(result, Ok(count) if 0 < count && count < len) { Err(WouldBlock.into()) } else { Ok(()) }
        });
        Some(self.unless_lost(result)).filter(|result| !matches!(result, Err(error) if error.kind() == WouldBlock))
    }

    pub(crate) fn poll_write_ready(&self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.socket.poll_write_ready(cx)
    }

    pub(crate) fn try_write(&self, bufs: &[IoSlice<'_>]) -> io::Result<usize> {
        self.unless_lost(match bufs {
            [only] => self.socket.try_write(only),
            several => self.socket.try_write_vectored(several),
        })
    }

    pub(crate) fn poll_write(&self, cx: &mut Context<'_>, bufs: &[IoSlice<'_>]) -> Poll<io::Result<usize>> {
        // Only the first buffer counts: one system call may take fewer buffers than there are.
        let len = bufs.first().map_or(0, |first| first.len());
        loop {
            ready!(self.socket.poll_write_ready(cx))?;
            if let Some(written) = self.transfer(Interest::WRITABLE, len, || self.try_write(bufs)) {
                return Poll::Ready(written);
            }
        }
    }

    pub(crate) fn shutdown(&self) -> io::Result<()> {
        let ended = match SockRef::from(&self.socket).shutdown(Shutdown::Write) {
            Err(error) if error.kind() != io::ErrorKind::NotConnected => Err(error),
            _ => Ok(0),
        };
        self.unless_lost(ended).map(drop)
    }

    pub(crate) fn drop_writer(&self) {
        let _ = self.shutdown();
    }

    pub(crate) fn linger(&self) -> io::Result<Option<Duration>> {
        self.socket.linger()
    }

    pub(crate) fn set_linger(&self, linger: Option<Duration>) -> io::Result<()> {
        SockRef::from(&self.socket).set_linger(linger)
    }

    /// The kernel notices a lost peer while the socket is idle, and a thread does while data is under way.
    pub(crate) fn set_keepalive(self: &Arc<Self>, keepalive: Option<Keepalive>) -> io::Result<()> {
        static WATCHER: Mutex<Option<mpsc::Sender<Weak<Kernel>>>> = Mutex::new(None);
        let (mut own, new) = (self.watch.lock(), SocketWatch::new(self.fd(), keepalive)?);
        if own.is_none() {
            let mut watcher = WATCHER.lock();
            if watcher.is_none() {
                let (sender, sockets) = mpsc::channel();
                thread::Builder::new().name("ucrpc-net-watch".to_owned()).spawn(move || watch(&sockets))?;
                *watcher = Some(sender);
            }
            watcher.iter().for_each(|watcher| drop(watcher.send(Arc::downgrade(self))));
        }
        *own = Some(new);
        Ok(())
    }

    /// Ends the stream and returns false if the peer is lost.
    fn check(&self, now: Instant) -> bool {
        let Some(Err(lost)) = self.watch.lock().as_mut().map(|watch| watch.check(self.fd(), now)) else { return true };
        let _ = self.lost.set(lost);
        // This resets the connection, and wakes all who wait. After a `shutdown`, a peer that comes back would read an orderly end.
        if os::disconnect(&self.socket).is_err() {
            let _ = self.set_linger(Some(Duration::ZERO));
            let _ = os::shutdown(&self.socket, Shutdown::Both);
        }
        false
    }
}

fn is_unreachable(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::HostUnreachable | io::ErrorKind::NetworkUnreachable)
}

/// Looks after sockets for as long as they exist. Without any, it sleeps.
fn watch(new: &mpsc::Receiver<Weak<Kernel>>) {
    while let Ok(first) = new.recv() {
        let mut sockets = vec![first];
        while !sockets.is_empty() {
            thread::sleep(LOOK_EVERY);
            sockets.extend(new.try_iter());
            let now = Instant::now();
            sockets.retain(|socket| socket.upgrade().is_some_and(|socket| socket.check(now)));
        }
    }
}

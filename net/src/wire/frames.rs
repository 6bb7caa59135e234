//! A stream over the frames of a connection, as over RDMA.

use std::{
    future::poll_fn,
    io::{self, IoSlice, IoSliceMut},
    os::fd::{AsFd, BorrowedFd},
    sync::{
        OnceLock,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    task::{Context, Poll, Waker, ready},
    time::Duration,
};

use socket2::{Domain, Socket};
use tokio::{
    io::{Interest, ReadBuf, Ready},
    task::coop,
};
use ucrpc_transport::{
    __private::{Mutex, os, peer},
    ByteReader, ByteWriter, Connection, Keepalive,
};

use super::copy::{fill, scatter};

pub(crate) struct Frames {
    writer: Mutex<ByteWriter>,
    reader: Mutex<ByteReader>,
    /// Whether the last read found something. Then it counts as readable until a read finds nothing, as a socket does.
    more: AtomicBool,
    /// Whether the last write found no room. Otherwise it counts as writable, as a socket does.
    full: AtomicBool,
    /// A socket without a connection, which keeps the options that the program sets. Most streams never need one.
    options: OnceLock<Option<Socket>>,
    /// The process's socket for that, if descriptors have run out by then: `as_fd` cannot fail.
    spare: &'static Socket,
    /// How long both ends have agreed to wait through an outage.
    patience: Duration,
}

fn for_options(domain: Domain) -> io::Result<Socket> {
    let socket = os::stream_socket(domain, None)?;
    socket.set_tcp_nodelay(true)?;
    Ok(socket)
}

/// Polls once, for the methods that do not wait.
fn now<T>(poll: impl FnOnce(&mut Context<'_>) -> Poll<ucrpc_transport::Result<T>>) -> io::Result<T> {
    match poll(&mut Context::from_waker(Waker::noop())) {
        Poll::Ready(result) => Ok(result?),
        Poll::Pending => Err(io::ErrorKind::WouldBlock.into()),
    }
}

impl Frames {
    pub(crate) fn new(connection: Connection) -> io::Result<Box<Self>> {
        static SPARE: OnceLock<Socket> = OnceLock::new();
        let spare = match SPARE.get() {
            Some(spare) => spare,
            None => for_options(Domain::IPV4).map(|new| SPARE.get_or_init(|| new))?,
        };
        let patience = peer(&connection.sender()).patience();
        let (reader, writer) = connection.into_bytes();
        let (more, full, options) = Default::default();
        Ok(Box::new(Self {
            writer: Mutex::new(writer),
            reader: Mutex::new(reader),
            more,
            full,
            options,
            spare,
            patience,
        }))
    }

    pub(crate) fn set_keepalive(&self, keepalive: Option<Keepalive>) {
        let deadline = keepalive.filter(|it| !it.interval.is_zero()).map_or(Duration::MAX, |it| it.deadline);
        peer(self.reader.lock().connection()).set_patience(deadline.min(self.patience));
    }

    pub(crate) fn fd(&self) -> BorrowedFd<'_> {
        let new = || {
            let local = self.reader.lock().connection().info().and_then(|info| info.local);
            for_options(local.map_or(Domain::IPV4, Domain::for_address)).ok()
        };
        self.options.get_or_init(new).as_ref().unwrap_or(self.spare).as_fd()
    }

    pub(crate) async fn ready(&self, interest: Interest) -> io::Result<Ready> {
        poll_fn(|cx| {
            let mut ready = Ready::EMPTY;
            // Many programs expect that the next read finds something.
            if interest.is_readable() {
                ready |= match self.reader.lock().poll_fill(cx) {
                    Poll::Pending => Ready::EMPTY,
                    Poll::Ready(Ok(bytes)) if !bytes.is_empty() => Ready::READABLE,
                    Poll::Ready(_) => Ready::READABLE | Ready::READ_CLOSED,
                };
            }
            if interest.is_writable() && self.poll_write_ready(cx).is_ready() {
                ready |= Ready::WRITABLE;
            }
            if ready.is_empty() { Poll::Pending } else { Poll::Ready(Ok(ready)) }
        })
        .await
    }

    pub(crate) fn poll_read_ready(&self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        // The next read returns the error.
        if self.more.load(Relaxed) { Poll::Ready(Ok(())) } else { self.reader.lock().poll_fill(cx).map(|_| Ok(())) }
    }

    pub(crate) fn try_read(&self, bufs: &mut [IoSliceMut<'_>]) -> io::Result<usize> {
        now(|cx| {
            let mut reader = self.reader.lock();
            let read = reader.poll_fill(cx).map_ok(|bytes| scatter(bufs, bytes));
            self.more.store(read.is_ready(), Relaxed);
            read.map(|read| read.inspect(|count| reader.consume(*count)))
        })
    }

    pub(crate) fn poll_peek(&self, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<usize>> {
        self.reader.lock().poll_fill(cx).map_ok(|bytes| fill(buf, bytes)).map_err(Into::into)
    }

    pub(crate) fn poll_read(&self, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let read = read_bytes(&mut self.reader.lock(), cx, buf);
        self.more.store(read.is_ready(), Relaxed);
        read
    }

    pub(crate) fn poll_write_ready(&self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.full.load(Relaxed) {
            // The next write returns the error.
            let _ = ready!(self.writer.lock().poll_ready(cx));
            self.full.store(false, Relaxed);
        }
        Poll::Ready(Ok(()))
    }

    fn write(&self, cx: &mut Context<'_>, bufs: &[IoSlice<'_>]) -> Poll<ucrpc_transport::Result<usize>> {
        let written = self.writer.lock().poll_write(cx, bufs);
        self.full.store(written.is_pending(), Relaxed);
        written
    }

    pub(crate) fn try_write(&self, bufs: &[IoSlice<'_>]) -> io::Result<usize> {
        now(|cx| self.write(cx, bufs))
    }

    pub(crate) fn poll_write(&self, cx: &mut Context<'_>, bufs: &[IoSlice<'_>]) -> Poll<io::Result<usize>> {
        let turn = ready!(coop::poll_proceed(cx));
        let written = ready!(self.write(cx, bufs));
        turn.made_progress();
        Poll::Ready(written.map_err(Into::into))
    }

    pub(crate) fn shutdown(&self) -> io::Result<()> {
        now(|cx| self.writer.lock().poll_shutdown(cx))
    }

    pub(crate) fn drop_writer(&self) {
        if matches!(self.linger(), Ok(Some(Duration::ZERO))) {
            self.reader.lock().connection().abort();
        } else {
            let _ = self.shutdown();
        }
    }

    pub(crate) fn linger(&self) -> io::Result<Option<Duration>> {
        let through_fd = self.options.get().and_then(Option::as_ref).map_or(Ok(None), Socket::linger)?;
        Ok(self.writer.lock().linger().or(through_fd))
    }

    pub(crate) fn set_linger(&self, linger: Option<Duration>) -> io::Result<()> {
        self.writer.lock().set_linger(linger);
        self.options.get().and_then(Option::as_ref).map_or(Ok(()), |socket| socket.set_linger(linger))
    }
}

impl Drop for Frames {
    fn drop(&mut self) {
        // Of all options, this one changes what the peer sees.
        if let Ok(linger) = self.linger() {
            self.writer.lock().set_linger(linger);
        }
    }
}

/// Fills `buf` from as many frames as have arrived.
fn read_bytes(reader: &mut ByteReader, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
    // A task that always finds something to read must still let others run.
    let turn = ready!(coop::poll_proceed(cx));
    let before = buf.filled().len();
    while buf.remaining() > 0 {
        let count = match reader.poll_fill(cx) {
            Poll::Ready(Ok(bytes)) => fill(buf, bytes),
            // The next read returns the error again.
            _ if buf.filled().len() > before => 0,
            Poll::Ready(Err(error)) => return Poll::Ready(Err(error.into())),
            Poll::Pending => return Poll::Pending,
        };
        if count == 0 {
            break;
        }
        reader.consume(count);
    }
    turn.made_progress();
    Poll::Ready(Ok(()))
}

//! hyper's input, output and timers on a connection and its dispatcher.

use std::{
    future::Future,
    io,
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    task::{Context, Poll, ready},
    time::{Duration, Instant},
};

use bytes::{Buf, Bytes};
use hyper::rt::{Read, ReadBufCursor, Timer, Write};
use ucrpc_transport::{Connection, Dispatcher, ErrorKind, Receiver, Sender, Sent, Sleep};

/// The most bytes on the way to the client. A client that does not read makes the server hold no more.
const PIECE: usize = 64 << 10;

/// How long a client may take to receive a piece.
const PATIENCE: Duration = Duration::from_secs(10);

/// How long a connection stays without a request. A proxy that reuses one while we close it answers 502, so this is longer
/// than they keep theirs: 60 s in nginx and at AWS, and 600 s at Google.
const IDLE: Duration = Duration::from_secs(620);

/// What has come from the client. One task uses it, but hyper's timers must be `Sync`.
#[derive(Default)]
pub(crate) struct Input {
    /// A byte has arrived since hyper began to wait for a request.
    has_begun: AtomicBool,
    has_ended: AtomicBool,
}

impl Input {
    /// Returns true if the client sends no more. It may still read.
    pub(crate) fn has_ended(&self) -> bool {
        self.has_ended.load(Relaxed)
    }
}

/// A connection, as hyper reads and writes it.
pub(crate) struct Io {
    sender: Sender,
    receiver: Receiver,
    /// Bytes that have arrived and were not read.
    chunk: Bytes,
    input: Arc<Input>,
    /// The piece on its way, and when to give up.
    sending: Option<(Sent, Sleep)>,
}

impl Io {
    pub(crate) fn new(connection: Connection) -> Self {
        let (sender, receiver) = connection.split();
        Self { sender, receiver, chunk: Bytes::new(), input: Arc::default(), sending: None }
    }

    pub(crate) fn input(&self) -> Arc<Input> {
        self.input.clone()
    }

    pub(crate) fn timers(&self) -> Timers {
        Timers { dispatcher: self.sender.dispatcher(), input: self.input() }
    }

    /// Waits until everything that was written has left.
    fn poll_sent(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let Some((sent, late)) = &mut self.sending else { return Poll::Ready(Ok(())) };
        let result = match Pin::new(sent).poll(cx) {
            Poll::Ready(result) => result.map_err(Into::into),
            Poll::Pending => {
                ready!(Pin::new(late).poll(cx));
                Err(io::ErrorKind::TimedOut.into())
            }
        };
        self.sending = None;
        Poll::Ready(result)
    }
}

impl Read for Io {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, mut buf: ReadBufCursor<'_>) -> Poll<io::Result<()>> {
        while self.chunk.is_empty() {
            match ready!(self.receiver.poll_recv(cx)) {
                // hyper would drop the request that it is answering.
                Ok(frame) if frame.head.is_empty() => self.input.has_ended.store(true, Relaxed),
                Ok(frame) => self.chunk = frame.head,
                Err(error) if error.kind() == ErrorKind::PeerClosed => return Poll::Ready(Ok(())),
                Err(error) => return Poll::Ready(Err(error.into())),
            }
        }
        self.input.has_begun.store(true, Relaxed);
        let count = buf.remaining().min(self.chunk.len());
        buf.put_slice(&self.chunk[..count]);
        self.chunk.advance(count);
        Poll::Ready(Ok(()))
    }
}

impl Write for Io {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(cx, &[io::IoSlice::new(buf)])
    }

    /// Without this, hyper would copy a whole response and drop it, so that it no longer counts as unread.
    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        parts: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        ready!(self.poll_sent(cx))?;
        // The server's limits for calls apply to each piece.
        let most = self.sender.info().map_or(PIECE, |info| PIECE.min(info.max_head as usize));
        let count = parts.iter().map(|part| part.len()).sum::<usize>().min(most);
        if count > 0 {
            let mut piece = Vec::with_capacity(count);
            parts.iter().for_each(|part| piece.extend_from_slice(&part[..part.len().min(count - piece.len())]));
            let sent = self.sender.send_tracked(Bytes::from(piece));
            let sent = sent.map_err(|error| io::Error::from(ucrpc_transport::Error::from(error)))?;
            self.sending = Some((sent, self.sender.dispatcher().sleep_until(Instant::now() + PATIENCE)));
        }
        Poll::Ready(Ok(count))
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.poll_sent(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        // Dropping the connection closes it.
        self.poll_sent(cx)
    }
}

/// hyper's timers. Its only one limits the wait for a request's headers. Here that time begins with their first byte.
#[derive(Clone)]
pub(crate) struct Timers {
    dispatcher: Dispatcher,
    input: Arc<Input>,
}

struct Timeout {
    timers: Timers,
    sleep: Sleep,
    /// The time for the headers, while the connection is idle.
    allowed: Option<Duration>,
}

impl Timer for Timers {
    fn sleep(&self, duration: Duration) -> Pin<Box<dyn hyper::rt::Sleep>> {
        self.input.has_begun.store(false, Relaxed);
        let sleep = self.dispatcher.sleep_until(Instant::now() + IDLE);
        Box::pin(Timeout { timers: self.clone(), sleep, allowed: Some(duration) })
    }

    fn sleep_until(&self, deadline: Instant) -> Pin<Box<dyn hyper::rt::Sleep>> {
        self.sleep(deadline.saturating_duration_since(Instant::now()))
    }
}

impl Future for Timeout {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        let Self { timers, sleep, allowed } = &mut *self;
        if let Some(allowed) = allowed.take_if(|_| timers.input.has_begun.load(Relaxed)) {
            *sleep = timers.dispatcher.sleep_until(Instant::now() + allowed);
        }
        Pin::new(sleep).poll(cx)
    }
}

impl hyper::rt::Sleep for Timeout {}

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

use bytes::Bytes;
use hyper::rt::{Read, ReadBufCursor, Timer, Write};
use ucrpc_transport::{Connection, Dispatcher, ErrorKind, Receiver, Sender, Sent, Sleep};

use crate::buffer::Buffer;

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
    /// The rest of a frame that has arrived and was not read. It is empty if the frame is the end of the client's input.
    chunk: Option<Bytes>,
    input: Arc<Input>,
    /// The piece on its way, and when to give up.
    sending: Option<(Sent, Sleep)>,
}

impl Io {
    pub(crate) fn new(connection: Connection) -> Self {
        let (sender, receiver) = connection.split();
        Self { sender, receiver, chunk: None, input: Arc::default(), sending: None }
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
    /// Takes all frames that have arrived and fit, because hyper hands on each read as a piece of its own.
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, mut buf: ReadBufCursor<'_>) -> Poll<io::Result<()>> {
        let mut has_read = false;
        while buf.remaining() > 0 {
            let mut chunk = match self.chunk.take() {
                Some(chunk) => chunk,
                None => match self.receiver.poll_recv(cx) {
                    Poll::Ready(Ok(frame)) => frame.head,
                    // The next read gets an error again.
                    _ if has_read => break,
                    Poll::Ready(Err(error)) if error.kind() == ErrorKind::PeerClosed => break,
                    Poll::Ready(Err(error)) => return Poll::Ready(Err(error.into())),
                    Poll::Pending => return Poll::Pending,
                },
            };
            match chunk.len() {
                // hyper reads again only when it has begun all requests that came before the end.
                0 if has_read => {
                    self.chunk = Some(chunk);
                    break;
                }
                // If hyper saw the end, it would drop the request that it is answering.
                0 => self.input.has_ended.store(true, Relaxed),
                len => {
                    has_read = true;
                    self.input.has_begun.store(true, Relaxed);
                    buf.put_slice(&chunk.split_to(len.min(buf.remaining())));
                    self.chunk = Some(chunk).filter(|rest| !rest.is_empty());
                }
            }
        }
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
        let piece = Buffer::join(parts, most);
        let count = piece.len();
        if count > 0 {
            let sent = self.sender.send_tracked(piece);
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

//! h2's input and output on a connection, for servers and clients.

use std::{
    future::poll_fn,
    io::{self, IoSlice},
    pin::Pin,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
    task::{Context, Poll, ready},
};

use bytes::Bytes;
use h2::{Reason, SendStream};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use ucrpc_rpc::{Code, Origin, Status};
use ucrpc_transport::{Error, ErrorKind, Receiver, SendError, Sender, Sent};

use super::{
    Arrivals,
    framer::HEADER,
    limits::{FRAME, RATION, cost},
    rewrite::{self, Continuations},
};
use crate::buffer::Buffer;

/// After so many bytes, the writer waits until they have left. A peer that does not read makes the transport hold less
/// than twice that.
const BATCH: usize = 256 << 10;

/// Which side of the connection this is, and where its frames come from.
pub(crate) enum Side {
    Client(Arc<Arrivals>),
    Server(Receiver),
}

/// Lets whoever polls h2 control what it reads. Left alone, h2 would read until the socket is empty.
#[derive(Default)]
pub(crate) struct Intake {
    /// How much of its [`RATION`] h2 has read.
    read: AtomicUsize,
    failure: OnceLock<&'static str>,
}

impl Intake {
    /// Lets h2 read another ration, and returns how much of the last one it has read.
    pub(crate) fn renew(&self) -> usize {
        self.read.swap(0, Relaxed)
    }

    /// Makes the next read fail, and with it all calls.
    pub(crate) fn fail(&self, why: &'static str) {
        let _ = self.failure.set(why);
    }
}

/// A connection, as h2 reads and writes it.
pub(crate) struct Io {
    sender: Sender,
    side: Side,
    intake: Arc<Intake>,
    continuations: Continuations,
    /// Frames, as far as they were not read.
    unread: [Bytes; 3],
    /// The transport's limit for a frame.
    most: usize,
    /// Bytes written since the last batch.
    written: usize,
    batch: Option<Sent>,
    /// While the writer has to wait, this counts what h2 reads.
    read_while_blocked: Option<usize>,
}

impl Io {
    pub(crate) fn new(sender: Sender, side: Side) -> (Self, Arc<Intake>) {
        let intake = Arc::<Intake>::default();
        let io = Self {
            most: sender.info().map_or(BATCH, |info| info.max_message.min(info.max_head.into()) as usize),
            sender,
            side,
            intake: intake.clone(),
            continuations: Continuations::default(),
            unread: Default::default(),
            written: 0,
            batch: None,
            read_while_blocked: None,
        };
        (io, intake)
    }

    /// The longest frame to allow the peer. HTTP/2 has no limit below 16 KiB.
    pub(crate) fn max_frame(&self) -> u32 {
        self.most.saturating_sub(HEADER).clamp(16 << 10, FRAME as usize) as u32
    }

    fn is_server(&self) -> bool {
        matches!(self.side, Side::Server(_))
    }

    /// A client that does not read could make h2 queue resets without end, so the server stops reading, too. A client never
    /// does, or both sides might wait for each other.
    fn waits_for_client(&self) -> bool {
        self.is_server() && self.read_while_blocked.is_some_and(|read| read >= RATION)
    }

    fn take(&mut self, head: Bytes, body: Bytes) {
        let cost = cost(&head, body.len());
        self.intake.read.fetch_add(cost, Relaxed);
        self.read_while_blocked.iter_mut().for_each(|read| *read += cost);
        let (head, body) = if self.is_server() { rewrite::from_client(head, body) } else { (head, body) };
        let max_frame = self.max_frame() as usize;
        self.unread = self.continuations.join(head, body, max_frame);
    }

    fn poll_send(&mut self, cx: &mut Context<'_>, slices: &[IoSlice<'_>]) -> Poll<io::Result<usize>> {
        if let Some(batch) = &mut self.batch {
            let sent = ready!(Pin::new(batch).poll(cx));
            (self.batch, self.written) = (None, 0);
            sent?;
        }
        let bytes = Buffer::join(slices, self.most.min(BATCH));
        let len = bytes.len();
        let mut frame = bytes.into();
        loop {
            let sent = match self.written + len {
                // h2 writes each message apart. They leave together at the end of the dispatcher's turn.
                ..BATCH => self.sender.send_deferred(frame),
                _ => self.sender.send_tracked(frame).map(|sent| self.batch = Some(sent)),
            };
            match sent {
                Ok(()) => break,
                Err(SendError::Full(back)) => frame = back,
                Err(error) => return Poll::Ready(Err(Error::from(error).into())),
            }
            ready!(self.sender.poll_ready(cx))?;
        }
        self.written += len;
        Poll::Ready(Ok(len))
    }
}

impl AsyncRead for Io {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        while self.unread.iter().all(Bytes::is_empty) {
            if let Some(&why) = self.intake.failure.get() {
                return Poll::Ready(Err(io::Error::new(io::ErrorKind::TimedOut, why)));
            }
            if self.waits_for_client() {
                // The next write wakes the task.
                return Poll::Pending;
            }
            if self.intake.read.load(Relaxed) >= RATION {
                cx.waker().wake_by_ref();
                return Poll::Pending;
            }
            let next = match &mut self.side {
                Side::Client(arrivals) => arrivals.poll_next(),
                Side::Server(receiver) => receiver.poll_recv(cx),
            };
            let frame = match ready!(next) {
                Err(error) if error.kind() == ErrorKind::PeerClosed => return Poll::Ready(Ok(())),
                frame => frame?,
            };
            let body = frame.body.into_bytes().ok_or_else(|| io::Error::other("a planner left a body at the peer"))?;
            self.take(frame.head, body);
        }
        for part in self.unread.iter_mut().filter(|part| !part.is_empty()) {
            buf.put_slice(&part.split_to(buf.remaining().min(part.len())));
        }
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Io {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(cx, &[IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let sent = self.poll_send(cx, slices);
        if sent.is_pending() {
            self.read_while_blocked.get_or_insert(0);
        } else {
            if self.waits_for_client() {
                cx.waker().wake_by_ref();
            }
            self.read_while_blocked = None;
        }
        sent
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        // Dropping the connection closes it.
        Poll::Ready(Ok(()))
    }
}

/// Waits until the peer has room for more than what was sent so far.
pub(crate) async fn room(stream: &mut SendStream<Bytes>) -> Result<(), Status> {
    stream.reserve_capacity(1);
    while stream.capacity() == 0 {
        poll_fn(|cx| stream.poll_capacity(cx)).await.unwrap_or(Err(Reason::CANCEL.into())).map_err(broken)?;
    }
    Ok(())
}

/// The status of a call whose stream or connection has failed.
pub(crate) fn broken(error: h2::Error) -> Status {
    let (code, origin) = match error.reason() {
        Some(Reason::REFUSED_STREAM) => (Code::ELOGOFF, Origin::Server),
        // h2 gives this only to streams that the server has not begun.
        Some(Reason::NO_ERROR) if error.is_go_away() && error.is_remote() => {
            let text = "the server closed the connection before it began the call";
            return Status::new(Code::ELOGOFF, text).with_origin(Origin::Server);
        }
        Some(Reason::CANCEL) => (Code::ECANCELED, Origin::Connection),
        // This side has broken off an upload.
        Some(Reason::INTERNAL_ERROR) if error.is_reset() && !error.is_remote() && !error.is_library() => {
            (Code::ECANCELED, Origin::Connection)
        }
        Some(Reason::ENHANCE_YOUR_CALM) => (Code::ELIMIT, Origin::Connection),
        _ if error.is_io() || error.is_go_away() => (Code::EFAILEDSOCKET, Origin::Connection),
        _ => (Code::EPROTO, Origin::Connection),
    };
    Status::new(code, format!("http/2: {error}")).with_origin(origin)
}

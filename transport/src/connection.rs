//! Connections as the application holds them: handles that push to lock-free queues and wake the dispatcher.
//!
//! Usually only the dispatcher touches sockets and UCX. There are three exceptions. A future that is polled on the
//! dispatcher's own thread acts on its connections directly (see `driver::current`), any thread may write to an idle TCP
//! connection or ring, and the callers of a channel may borrow the loop (see `driver::borrow`).

pub(crate) mod connecting;
mod observer;
pub(crate) mod peer;
mod portable;
mod protocol_waker;
mod receiver;
pub(crate) mod write_batch;

pub use connecting::Connecting;
pub use observer::{HeldBytes, Observer};
pub use portable::Portable;
pub use protocol_waker::ProtocolWaker;
pub use receiver::{Frames, Receiver, Recv, Serving};

use std::{
    fmt,
    future::Future,
    os::fd::OwnedFd,
    sync::Arc,
    task::{Context, Poll},
};

use crate::{
    Error, ErrorKind, FallbackReason, Frame, Result, SendError,
    driver::{
        borrow::{self, LoopHandover, Waiting},
        current,
    },
    error::ErrorKindExt,
    event::pipe::ReadyPipe,
    outcome::{Sent, completion},
    queue::PushError,
    shared::{
        command,
        connection::{AppHalf, Handle, Outgoing, Phase, Shared, too_large},
        info::{ConnectionInfo, Stall, Transport},
    },
    stats::ConnectionStats,
};

/// A connection. It closes when it and all its [`Sender`]s are dropped.
///
/// Any thread and any executor may use it. On the dispatcher's own thread (`block_on`, local tasks), its futures
/// involve no other thread.
#[derive(Debug)]
pub struct Connection {
    // Dropped before the sender: the peer hears that nobody takes its frames any more.
    receiver: Receiver,
    sender: Sender,
}

impl From<AppHalf> for Connection {
    fn from(half: AppHalf) -> Self {
        let lender = borrow::handover(&half.handle.shared.dispatcher).cloned();
        let sender = Sender { inner: Arc::new(SenderInner { handle: half.handle, lender }) };
        Self { receiver: Receiver::new(half.inlet, sender.clone()), sender }
    }
}

impl Connection {
    /// Splits the connection into two halves, so that different tasks can send and receive. It closes when both are
    /// dropped.
    pub fn split(self) -> (Sender, Receiver) {
        (self.sender, self.receiver)
    }

    /// A handle that sends on this connection. It can be cloned and used from many threads at once.
    pub fn sender(&self) -> Sender {
        self.sender.clone()
    }

    pub(crate) fn shared(&self) -> &Arc<Shared> {
        self.sender.shared()
    }

    /// Takes the next frame: see [`Receiver::recv`].
    pub fn recv(&mut self) -> Recv<'_> {
        self.receiver.recv()
    }

    /// Takes the next frame if it has arrived: see [`Receiver::try_recv`].
    pub fn try_recv(&mut self) -> Result<Option<Frame>> {
        self.receiver.try_recv()
    }

    /// Polls for the next frame: see [`Receiver::poll_recv`].
    #[inline]
    pub fn poll_recv(&mut self, cx: &mut Context<'_>) -> Poll<Result<Frame>> {
        self.receiver.poll_recv(cx)
    }

    /// Takes the next frame, and blocks the calling thread until it arrives: see [`Receiver::blocking_recv`].
    pub fn blocking_recv(&mut self) -> Result<Frame> {
        self.receiver.blocking_recv()
    }
}

/// Gives a connection the methods of its [`Sender`].
macro_rules! as_the_sender {
    ($($name:ident($($value:ident: $type:ty)?) $(-> $result:ty)?;)*) => {
        impl Connection {
            $(
                #[doc = concat!("Does the same as [`Sender::", stringify!($name), "`].")]
                #[inline]
                pub fn $name(&self, $($value: $type)?) $(-> $result)? {
                    self.sender.$name($($value)?)
                }
            )*
        }
    };
}

as_the_sender! {
    try_send(frame: impl Into<Frame>) -> Result<(), SendError>;
    send_deferred(frame: impl Into<Frame>) -> Result<(), SendError>;
    send_tracked(frame: impl Into<Frame>) -> Result<Sent, SendError>;
    send(frame: impl Into<Frame>) -> impl Future<Output = Result<()>>;
    blocking_send(frame: impl Into<Frame>) -> Result<()>;
    ready() -> impl Future<Output = Result<()>>;
    poll_ready(cx: &mut Context<'_>) -> Poll<Result<()>>;
    opened() -> impl Future<Output = Result<()>>;
    closed() -> impl Future<Output = Error>;
    close() -> impl Future<Output = Result<()>>;
    abort();
    dispatcher() -> crate::Dispatcher;
    info() -> Option<&ConnectionInfo>;
    transport() -> Option<&Transport>;
    fallback_reason() -> Option<&FallbackReason>;
    is_open() -> bool;
    error() -> Option<&Error>;
    stats() -> ConnectionStats;
    stalled() -> Option<Stall>;
    queued() -> (usize, u64);
    readiness_fd() -> Result<OwnedFd>;
}

/// The sending half of a connection. It can be cloned, and any thread may use it.
#[derive(Clone)]
pub struct Sender {
    inner: Arc<SenderInner>,
}

struct SenderInner {
    handle: Handle,
    /// Set if the dispatcher lends its loop.
    lender: Option<Arc<LoopHandover>>,
}

impl Sender {
    #[inline]
    pub(crate) fn shared(&self) -> &Arc<Shared> {
        &self.inner.handle.shared
    }

    #[inline]
    pub(crate) fn lender(&self) -> Option<&Arc<LoopHandover>> {
        self.inner.lender.as_ref()
    }

    /// Sends a frame if the queue has room, without waiting. Frames are sent in the order of these calls.
    ///
    /// Frames that are sent before the connection is open wait until then.
    ///
    /// # Errors
    /// [`SendError::Full`] if the queue is full: wait with [`Sender::ready`]. [`SendError::Closed`] after the
    /// connection's end, [`SendError::TooLarge`] above the peer's limit, and [`SendError::Invalid`] for a body that was
    /// not fetched. Each error returns the frame.
    #[inline]
    pub fn try_send(&self, frame: impl Into<Frame>) -> Result<(), SendError> {
        self.push(Outgoing { frame: frame.into(), done: None }, false)
    }

    /// Like [`Sender::try_send`], but the dispatcher writes the frame in its next turn. So several frames can leave
    /// with one system call.
    ///
    /// # Errors
    /// As [`Sender::try_send`].
    pub fn send_deferred(&self, frame: impl Into<Frame>) -> Result<(), SendError> {
        self.push(Outgoing { frame: frame.into(), done: None }, true)
    }

    /// Copies a small frame without a body straight to the wire. This works while nothing waits in the queue: over UCX on the
    /// dispatcher's own thread or through a loop that it lends, and otherwise on any thread. If it returns false, send a [`Frame`].
    /// `more` says that others follow in this turn.
    #[doc(hidden)]
    #[inline(always)]
    pub fn send_small(&self, head: &[u8], more: bool) -> bool {
        current::send_small(self.shared(), self.lender(), head, more)
    }

    /// Says that this thread is about to send a request and to wait for its answer with [`Self::poll_loop`]. Borrows the
    /// dispatcher's loop, if that is possible and has paid so far.
    #[doc(hidden)]
    #[inline]
    pub fn expect_answer(&self) {
        if let Some(handover) = self.lender().filter(|handover| !handover.is_borrowed()) {
            borrow::ask_for(handover, &self.shared().dispatcher);
        }
    }

    /// Runs the dispatcher's loop, if it is this caller's turn. Call it before each poll for the answer, with no lock held.
    ///
    /// `is_pending` says whether the answer is still missing. It should remove the caller's waker, which is of no use while the
    /// caller runs. If a caller waits without this function, its answer may be 2 ms late.
    #[doc(hidden)]
    #[inline]
    pub fn poll_loop(&self, waiting: &mut Waiting, cx: &Context<'_>, is_pending: &dyn Fn() -> bool) {
        if let Some(handover) = self.lender() {
            waiting.poll(handover, self.shared(), cx, is_pending);
        }
    }

    /// The dispatcher that the connection belongs to.
    pub fn dispatcher(&self) -> crate::Dispatcher {
        crate::Dispatcher { shared: self.shared().dispatcher.clone() }
    }

    /// Like [`Sender::try_send`], and returns a future that is ready when the transport no longer needs the frame's
    /// memory. Over a socket, the kernel has copied the frame by then. Over UCX, a large frame has reached the peer.
    ///
    /// # Errors
    /// As [`Sender::try_send`].
    pub fn send_tracked(&self, frame: impl Into<Frame>) -> Result<Sent, SendError> {
        let (done, sent) = completion();
        self.push(Outgoing { frame: frame.into(), done: Some(done) }, false)?;
        Ok(sent)
    }

    /// Sends a frame. Waits until the queue has room. Over UCX, a task of the dispatcher yields once if earlier frames are queued.
    ///
    /// # Errors
    /// The error that ended the connection, or [`ErrorKind::Limit`] for a frame that is too large. The frame is dropped
    /// then.
    ///
    /// # Cancel safety
    /// If the future is dropped before it is ready, the frame is not sent.
    pub async fn send(&self, frame: impl Into<Frame>) -> Result<()> {
        let mut frame = frame.into();
        if current::has_backlog(self.shared()) {
            // A task that went on would keep the loop from emptying the queue, and a queued frame costs twice as much.
            current::yield_turn().await;
        }
        loop {
            match self.try_send(frame) {
                Ok(()) => return Ok(()),
                Err(SendError::Full(back)) => frame = back,
                Err(SendError::Closed(_, error) | SendError::TooLarge(_, error) | SendError::Invalid(_, error)) => {
                    return Err(error);
                }
            }
            self.ready().await?;
        }
    }

    /// Sends a frame. Blocks the calling thread until the queue has room.
    ///
    /// # Errors
    /// The same as [`Sender::send`], and [`ErrorKind::Invalid`] on the dispatcher's own thread, which would wait for
    /// itself.
    pub fn blocking_send(&self, frame: impl Into<Frame>) -> Result<()> {
        current::block_elsewhere(&self.shared().dispatcher.clone(), self.send(frame))?
    }

    /// Why this connection can never send the frame, however much room the queue has. `None` if it can.
    pub fn refuses(&self, frame: &Frame) -> Option<Error> {
        too_large(self.shared(), frame, frame.len())
    }

    /// Waits until the send queue has room for a frame of any length. Another sender may be faster, so try and wait
    /// in a loop.
    ///
    /// # Errors
    /// The connection's end.
    ///
    /// # Cancel safety
    /// May be dropped at any time.
    pub async fn ready(&self) -> Result<()> {
        std::future::poll_fn(|cx| self.poll_room(cx, 1)).await
    }

    /// Polls for room in the send queue, as [`Sender::ready`] does.
    /// # Errors
    /// The connection's end.
    pub fn poll_ready(&self, cx: &mut Context<'_>) -> Poll<Result<()>> {
        std::pin::pin!(self.ready()).poll(cx)
    }

    /// Polls until `len` more bytes would stay within the send queue's limit, or the queue is empty.
    pub(crate) fn poll_room(&self, cx: &Context<'_>, len: u64) -> Poll<Result<()>> {
        self.shared().wait_to_send(cx, len)
    }

    /// Waits until the connection is open. If it has ended since, its reader still gets what had arrived, and then the end.
    ///
    /// # Errors
    /// Why it could not be opened.
    ///
    /// # Cancel safety
    /// The future may be dropped at any time. The connection continues to open.
    pub async fn opened(&self) -> Result<()> {
        let shared = self.shared();
        // One that has ended since may still have frames for its reader.
        let check = || match (shared.info.get(), shared.end()) {
            (Some(_), _) => Some(Ok(())),
            (None, end) => end.map(|end| Err(end.clone())),
        };
        std::future::poll_fn(|cx| shared.wait(cx, check)).await
    }

    /// Waits until the connection has ended, and returns the reason.
    ///
    /// # Cancel safety
    /// May be dropped at any time.
    pub async fn closed(&self) -> Error {
        let shared = self.shared();
        std::future::poll_fn(|cx| shared.wait(cx, || shared.end().cloned())).await
    }

    /// Closes the connection gracefully. It accepts no more frames, sends those in the queue, tells the peer, and waits
    /// for the answer. This takes at most [`ConnectionConfig::linger`](crate::ConnectionConfig::linger).
    ///
    /// # Errors
    /// [`ErrorKind::TimedOut`] if the deadline passed before the peer had confirmed all frames, or the error that ended the connection
    /// first. In both cases it is unknown how many have arrived.
    ///
    /// # Cancel safety
    /// After its first poll, the close continues without the future.
    pub async fn close(&self) -> Result<()> {
        self.shared().want_close(Phase::Closing);
        let end = self.closed().await;
        if end.kind().is_orderly() { Ok(()) } else { Err(end) }
    }

    /// Ends the connection at once. Frames that have not arrived are lost, and each pending operation ends with an
    /// error.
    pub fn abort(&self) {
        self.shared().want_close(Phase::Aborted);
    }

    /// What the connection runs over, why it is not faster, and its addresses. `None` until it is open.
    pub fn info(&self) -> Option<&ConnectionInfo> {
        self.shared().info.get()
    }

    /// The transport that the connection uses. `None` until it is open.
    pub fn transport(&self) -> Option<&Transport> {
        self.info().map(|info| &info.transport)
    }

    /// Why the connection uses TCP, if its address allowed something faster. `None` until it is open.
    pub fn fallback_reason(&self) -> Option<&FallbackReason> {
        self.info()?.fallback_reason.as_ref()
    }

    /// Whether the connection is open and nobody has asked to close it.
    #[inline]
    pub fn is_open(&self) -> bool {
        // The error is visible before the phase changes.
        self.shared().phase() == Phase::Open && self.shared().end().is_none()
    }

    /// The error that ended the connection. `None` while it is alive.
    pub fn error(&self) -> Option<&Error> {
        self.shared().end()
    }

    /// The connection's counters.
    pub fn stats(&self) -> ConnectionStats {
        self.shared().counters.snapshot()
    }

    /// Which side is responsible if frames are waiting and nothing has moved for a keepalive interval (600 ms by
    /// default). `None` without keepalive.
    ///
    /// UCX reports no progress within a transfer. Unless the peer is known to be paused, a sender therefore allows another second for
    /// each 4 MiB under way.
    pub fn stalled(&self) -> Option<Stall> {
        self.shared().stall()
    }

    /// How many frames and bytes are in the send queue.
    pub fn queued(&self) -> (usize, u64) {
        self.shared().queued()
    }

    /// The connection as a file descriptor, for event loops of any kind.
    ///
    /// It becomes writable when the connection is open. `EPOLLERR` means that the connection has ended. Closing the
    /// descriptor and its duplicates closes the connection. It is one end of a pipe, non-blocking and close-on-exec. Do
    /// not write to it. Each call makes another pipe.
    ///
    /// # Errors
    /// If descriptors have run out, or the error that ended the connection.
    pub fn readiness_fd(&self) -> Result<OwnedFd> {
        let shared = self.shared();
        if let Some(end) = shared.end() {
            return Err(end.clone());
        }
        let (inner, outer) = ReadyPipe::new().map_err(|e| Error::from_io("readiness pipe", &e))?;
        shared.add_pipe(inner.into())?;
        shared.dispatcher.command(command::Command::Pipe { shared: shared.clone() });
        Ok(outer)
    }

    #[inline]
    fn push(&self, outgoing: Outgoing, more: bool) -> Result<(), SendError> {
        let shared = self.shared();
        let len = outgoing.frame.len();
        if let Some(error) = too_large(shared, &outgoing.frame, len) {
            return Err(SendError::TooLarge(outgoing.frame, error));
        }
        if outgoing.frame.body.is_elsewhere() {
            let error = Error::new(ErrorKind::Invalid, "a pending body can't be sent: fetch it first");
            return Err(SendError::Invalid(outgoing.frame, error));
        }
        let mut outgoing = Some(outgoing);
        current::send_at_once(shared, self.lender(), &mut outgoing, len, more);
        outgoing.map_or(Ok(()), |outgoing| self.enqueue(outgoing, len))
    }

    /// Sends an empty frame, which need not wait for room: the end of a byte stream.
    pub(crate) fn send_last(&self) -> Result<()> {
        let shared = self.shared();
        match self.try_send(Frame::default()) {
            Err(SendError::Full(frame)) => {
                shared.queue.push_last(Outgoing { frame, done: None }).map_err(|_| self.closing())?;
                shared.announce();
                Ok(())
            }
            sent => sent.map_err(Into::into),
        }
    }

    /// Why the queue takes no more frames.
    fn closing(&self) -> Error {
        let end = self.shared().end().cloned();
        end.unwrap_or_else(|| Error::new(ErrorKind::Closed, "the connection is being closed"))
    }

    /// Puts a frame into the queue.
    #[inline]
    pub(crate) fn enqueue(&self, outgoing: Outgoing, len: u64) -> Result<(), SendError> {
        let shared = self.shared();
        if shared.dispatcher.is_left_behind()
            && let Some(error) = shared.dispatcher.gone()
        {
            return Err(SendError::Closed(outgoing.frame, error));
        }
        match shared.queue.push(outgoing, len) {
            Ok(()) => {
                shared.announce();
                Ok(())
            }
            Err(PushError::Full(out)) => Err(SendError::Full(out.frame)),
            Err(PushError::Closed(out)) => Err(SendError::Closed(out.frame, self.closing())),
        }
    }
}

impl fmt::Debug for Sender {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let shared = self.shared();
        f.debug_struct("Connection")
            .field("key", &shared.key())
            .field("phase", &shared.phase())
            .field("transport", &self.transport())
            .finish_non_exhaustive()
    }
}

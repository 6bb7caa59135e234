//! Streams of bytes, and their halves.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use futures_core::Stream;
use futures_sink::Sink;
use ucrpc_transport::__private::Waiting;

use super::end_watcher::{EndWatcher, result_of};
use super::time_slice::TimeSlice;
use crate::mux::{Next, Owner, StreamCore, StreamEnd, Taken};
use crate::wire::pack::{Contents, take_first};
use crate::wire::{MessageBuf, Segments};
use crate::{Status, nested};

/// The reading half of a stream: messages as bytes.
///
/// It ends (`None`) when the peer closed the stream, and with an error when the stream broke.
pub struct StreamReader {
    /// Set on a client. It is dropped before `owner`, which would reset the stream.
    watcher: Option<Arc<EndWatcher>>,
    pub(super) owner: Arc<Owner>,
    /// The messages of a pack that the application has not taken yet.
    pack: Bytes,
    /// What flow control counts of that whole pack.
    packed: Contents,
    over: bool,
    waiting: Waiting,
    slice: TimeSlice,
}

impl StreamReader {
    /// The next message. `None` after the peer closed the stream.
    ///
    /// # Errors
    ///
    /// Why the stream broke, or the status with which the server's method failed. This comes once, after all messages
    /// that had arrived.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future loses no message.
    pub async fn next(&mut self) -> Option<Result<Bytes, Status>> {
        std::future::poll_fn(|cx| Pin::new(&mut *self).poll_next(cx)).await
    }

    pub(crate) fn stream(&self) -> &Arc<StreamCore> {
        &self.owner.0
    }

    /// Ready when the server has ended an upload.
    pub(crate) fn poll_response(&mut self, cx: &mut Context<'_>) -> Poll<StreamEnd> {
        let ended = self.owner.0.poll_response(&mut self.waiting, cx);
        self.or_deadlock(ended, cx)
    }

    fn or_deadlock(&self, ended: Poll<StreamEnd>, cx: &Context<'_>) -> Poll<StreamEnd> {
        let is_stuck = ended.is_pending() && nested::parks_thread(cx) && self.owner.0.dispatcher().is_current();
        if is_stuck { Poll::Ready(StreamEnd::Broken(nested::deadlock())) } else { ended }
    }

    /// Returns what `decode` makes of the next message, which has a piece for each of its frames. Its attachment goes into the empty
    /// `attachment`. The caller has to yield now and then, as `Streaming` does.
    #[inline(always)]
    pub(crate) fn poll_decoded<T>(
        &mut self,
        attachment: &mut Segments,
        cx: &mut Context<'_>,
        decode: impl FnOnce(Segments) -> Result<T, Status>,
    ) -> Poll<Option<Result<T, Status>>> {
        let mut alone = None;
        if self.pack.is_empty() && ready!(self.poll_refill(&mut alone, attachment, cx)?).is_none() {
            return Poll::Ready(None);
        }
        self.stream().note_read();
        Poll::Ready(Some(decode(alone.unwrap_or_else(|| self.take_packed().into()))))
    }

    #[inline(always)]
    fn take_packed(&mut self) -> Bytes {
        let message = take_first(&mut self.pack);
        if self.pack.is_empty() {
            self.stream().consume_pack(self.packed);
        }
        message
    }

    /// Takes the next pack, or else puts the next message into `alone`. Results in `None` after the end.
    fn poll_refill(
        &mut self,
        alone: &mut Option<Segments>,
        attachment: &mut Segments,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<(), Status>>> {
        if self.over {
            return Poll::Ready(None);
        }
        let ended = match self.owner.0.poll_next(&mut self.waiting, attachment, cx) {
            Poll::Ready(Next::Data(Taken::Message(message))) => {
                *alone = Some(message);
                return Poll::Ready(Some(Ok(())));
            }
            Poll::Ready(Next::Data(Taken::Pack(pack, contents))) => {
                (self.pack, self.packed) = (pack, contents);
                return Poll::Ready(Some(Ok(())));
            }
            Poll::Ready(Next::End(end)) => Poll::Ready(end),
            Poll::Pending => Poll::Pending,
        };
        let end = ready!(self.or_deadlock(ended, cx));
        self.over = true;
        let result = result_of(&self.owner.0, end).map_err(|why| EndWatcher::locate(self.watcher.as_deref(), why));
        if let Some(watcher) = &self.watcher {
            watcher.report(result.as_ref().copied());
        }
        Poll::Ready(result.err().map(Err))
    }
}

impl Stream for StreamReader {
    type Item = Result<Bytes, Status>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        if !self.over {
            ready!(self.slice.poll(cx));
        }
        // The settings of a stream of bytes allow no attachments.
        let next = self.poll_decoded(&mut Segments::new(), cx, |message| Ok(message.into_bytes()));
        self.slice.after(next)
    }
}

/// The writing half of a stream: messages as bytes.
///
/// A write is complete when the window and the transport have room for the message. On a server, nothing can be written
/// before the handler has returned, because the response goes first. So write in a separate task
/// ([`ucrpc_transport::spawn_local`], or the runtime that handlers run on), not in the handler.
pub struct StreamWriter {
    /// Set on a client. It is dropped before `owner`, which would reset the stream.
    watcher: Option<Arc<EndWatcher>>,
    pub(super) owner: Arc<Owner>,
    /// A message that has not entered the window yet.
    pub(super) pending: Option<Segments>,
    /// The bytes at its end that are its attachment.
    pub(super) attached: usize,
    slice: TimeSlice,
}

impl StreamWriter {
    /// Sends a message. Waits until window and transport have room for it.
    ///
    /// # Errors
    ///
    /// [`Code::ECLOSE`](crate::Code::ECLOSE) if the stream was closed, [`Code::EMSGSIZE`](crate::Code::EMSGSIZE) for a
    /// message above [`StreamConfig::max_message`](super::StreamConfig::max_message), or why the stream broke.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped before it is ready, the message is sent as a whole or not at all.
    pub async fn send(&mut self, message: impl Into<Segments>) -> Result<(), Status> {
        std::future::poll_fn(|cx| Pin::new(&mut *self).poll_ready(cx)).await?;
        self.pending = Some(message.into());
        std::future::poll_fn(|cx| self.poll_write(false, cx)).await
    }

    /// See [`crate::tunnel::send_message`].
    pub(crate) async fn send_message(&mut self, mut message: MessageBuf) -> Result<(), Status> {
        // After a pause this yields, so the paced streams of a thread produce their messages first, and then send them together.
        std::future::poll_fn(|cx| Pin::new(&mut *self).poll_ready(cx)).await?;
        self.stream().wait_for_window().await;
        if !self.stream().write_short(&mut message) {
            self.pending = Some(message.segments());
        }
        std::future::poll_fn(|cx| self.poll_write(false, cx)).await
    }

    pub(crate) fn stream(&self) -> &Arc<StreamCore> {
        &self.owner.0
    }

    /// Closes the stream in both directions. Messages sent before still arrive, even if the program exits now: its exit waits for them,
    /// unless the peer takes nothing for 10 s.
    pub fn close(self) {
        self.owner.0.close_and_linger();
    }

    /// Closes the stream as [`Self::close`] does, and waits until the peer's process has received all messages. They may still be unread.
    ///
    /// # Errors
    ///
    /// Why messages may be missing: the stream broke, or [`Code::ECLOSE`](crate::Code::ECLOSE) if the peer closed it before it had all
    /// of them. `FailedPrecondition` if the peer is brpc or ucrpc 0.2, which confirm nothing.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future after its first poll loses only the answer, unless a message of an interrupted `send` or `feed` still waits.
    pub async fn finish(mut self) -> Result<(), Status> {
        if self.pending.is_some() {
            std::future::poll_fn(|cx| self.poll_write(false, cx)).await?;
        }
        let stream = self.stream();
        stream.close_and_linger();
        std::future::poll_fn(|cx| match stream.poll_delivery(cx) {
            Poll::Pending if nested::parks_thread(cx) && stream.dispatcher().is_current() => {
                Poll::Ready(Err(nested::deadlock()))
            }
            delivery => delivery.map_err(|why| EndWatcher::locate(self.watcher.as_deref(), why)),
        })
        .await
    }

    /// Sends what waits. Ready when the transport has all of it, or could have it if there were not `more` to come.
    pub(super) fn poll_write(&mut self, more: bool, cx: &mut Context<'_>) -> Poll<Result<(), Status>> {
        let stream = &self.owner.0;
        let mut state = stream.lock();
        let written = state.poll_write(&mut self.pending, self.attached, more, stream, cx);
        if written.is_pending() {
            state.writer = Some(cx.waker().clone());
            drop(state);
            if nested::parks_thread(cx) && stream.dispatcher().is_current() {
                return Poll::Ready(Err(nested::deadlock()));
            }
        }
        written.map_err(|why| EndWatcher::locate(self.watcher.as_deref(), why))
    }
}

impl Sink<Bytes> for StreamWriter {
    type Error = Status;

    fn poll_ready(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Result<(), Status>> {
        ready!(self.slice.poll(cx));
        let written = self.poll_write(false, cx);
        self.slice.after(written)
    }

    fn start_send(mut self: Pin<&mut Self>, message: Bytes) -> Result<(), Status> {
        self.pending = Some(message.into());
        Ok(())
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Result<(), Status>> {
        self.poll_write(false, cx)
    }

    fn poll_close(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Result<(), Status>> {
        ready!(self.poll_write(false, cx))?;
        self.owner.0.close_and_linger();
        Poll::Ready(Ok(()))
    }
}

/// Both halves of a stream of bytes.
///
/// # Examples
///
/// A client opens the stream next to an ordinary call, with [`Call::open_stream`](crate::client::Call::open_stream). The handler accepts
/// its [`StreamOffer`](crate::service::StreamOffer).
///
/// ```
/// # mod api { include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/docs/api.rs")); }
/// # use api::*;
/// # use ucrpc_rpc::{CallContext, Status, service::StreamOffer, streaming::StreamConfig};
/// struct Mirror;
///
/// impl Greeter for Mirror {
///     async fn greet(&self, cx: &mut CallContext, _request: HelloRequest) -> Result<HelloReply, Status> {
///         let mut stream = StreamOffer::from_context(cx)?.accept(cx, StreamConfig::default())?;
///         // The response opens the stream, so another task has to use it.
///         tokio::spawn(async move {
///             while let Some(message) = stream.next().await {
///                 stream.send(message?).await?;
///             }
///             Ok::<_, Status>(())
///         });
///         Ok(HelloReply::default())
///     }
/// }
///
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let server = start(GreeterServer::new(Mirror));
/// # let client = GreeterClient::connect(server.address()).await?;
/// let (_reply, mut stream) = client.greet(HelloRequest::default()).open_stream(StreamConfig::default()).await?;
/// stream.send(&b"ping"[..]).await?;
/// assert_eq!(stream.next().await.unwrap()?, "ping");
/// stream.close();
/// # Ok(()) }
/// ```
pub struct ByteStream {
    reader: StreamReader,
    writer: StreamWriter,
}

impl ByteStream {
    pub(crate) fn new(stream: Arc<StreamCore>) -> Self {
        Self::owned(Owner(stream))
    }

    pub(crate) fn owned(owner: Owner) -> Self {
        let owner = Arc::new(owner);
        let reader = StreamReader {
            watcher: None,
            owner: owner.clone(),
            pack: Bytes::new(),
            packed: Contents::default(),
            over: false,
            waiting: Waiting::default(),
            slice: TimeSlice::default(),
        };
        Self {
            reader,
            writer: StreamWriter { watcher: None, owner, pending: None, attached: 0, slice: TimeSlice::default() },
        }
    }

    /// Calls `report` once with the stream's end. If both halves are dropped while the stream is open, `report` is only dropped.
    /// The stream's errors name `server`.
    pub(crate) fn on_end(
        mut self,
        server: Option<Arc<str>>,
        report: impl FnOnce(Result<(), &Status>) + Send + 'static,
    ) -> Self {
        let watcher = Arc::new(EndWatcher::new(self.reader.stream().clone(), server, Box::new(report)));
        (self.reader.watcher, self.writer.watcher) = (Some(watcher.clone()), Some(watcher));
        self
    }

    /// The next message: see [`StreamReader::next`].
    ///
    /// # Errors
    ///
    /// As [`StreamReader::next`].
    pub async fn next(&mut self) -> Option<Result<Bytes, Status>> {
        self.reader.next().await
    }

    /// Sends a message: see [`StreamWriter::send`].
    ///
    /// # Errors
    ///
    /// As [`StreamWriter::send`].
    pub async fn send(&mut self, message: impl Into<Segments>) -> Result<(), Status> {
        self.writer.send(message).await
    }

    /// Splits the stream into its halves. It ends when one of them closes it, and breaks when both are dropped.
    pub fn split(self) -> (StreamReader, StreamWriter) {
        (self.reader, self.writer)
    }

    /// Closes the stream in both directions. Messages sent before still arrive, even if the program exits now: its exit waits for them,
    /// unless the peer takes nothing for 10 s.
    pub fn close(self) {
        self.writer.close();
    }

    /// Closes the stream, and waits until the peer has received all messages: see [`StreamWriter::finish`].
    ///
    /// # Errors
    ///
    /// As [`StreamWriter::finish`].
    pub async fn finish(self) -> Result<(), Status> {
        self.writer.finish().await
    }
}

impl Stream for ByteStream {
    type Item = Result<Bytes, Status>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        Pin::new(&mut self.reader).poll_next(cx)
    }
}

impl Sink<Bytes> for ByteStream {
    type Error = Status;

    fn poll_ready(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Result<(), Status>> {
        Pin::new(&mut self.writer).poll_ready(cx)
    }

    fn start_send(mut self: Pin<&mut Self>, message: Bytes) -> Result<(), Status> {
        Pin::new(&mut self.writer).start_send(message)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Result<(), Status>> {
        Pin::new(&mut self.writer).poll_flush(cx)
    }

    fn poll_close(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Result<(), Status>> {
        Pin::new(&mut self.writer).poll_close(cx)
    }
}

debug!(ByteStream, |this| id: this.reader.stream().id);
debug!(StreamReader, |this| id: this.stream().id);
debug!(StreamWriter, |this| id: this.stream().id);

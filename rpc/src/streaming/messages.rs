//! Streams of messages that end with a status.

use std::pin::Pin;
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll, ready};

use futures_core::Stream;
use prost::Message;
use tokio::sync::mpsc;
use ucrpc_transport::{__private::Mutex, Dispatcher};

use super::first_message::OnFirstMessage;
use super::message_batch::MessageBatch;
use super::sender::{SenderState, StreamSender};
use super::source::{Beside, Next, Source, SourceFn};
use super::time_slice::TimeSlice;
use crate::call::{Metadata, RawResponse};
use crate::file::CallCheck;
use crate::mux::{BatchControl, StreamCore};
use crate::wire::Segments;
use crate::{CallContext, Code, Status, load};

/// Messages one after the other, and then a status: what a method takes or returns where its `.proto` file says `stream`.
///
/// `None` means that the messages are complete. If the producer fails, panics, or is dropped half-way, or if the
/// connection breaks, the reader gets an error after the messages that had arrived. After the deadline of its call, a client
/// gets the error at once, unless the stream had ended in time. Nothing comes after an error.
///
/// A reader that is slower than the producer holds it back. Dropping a `Streaming` drops its producer, on the other side
/// of the connection, too. A task that always finds the next message ready yields every few milliseconds, so that other
/// tasks and timers get their turn.
///
/// # Errors
///
/// A stream that breaks off ends with the producer's own status, with `EINTERNAL` or `ECANCELED` if the producer panicked or was
/// dropped, or with the reason why the connection broke. If a handler fails before it has read or returned a message, the call
/// itself fails. Its later errors arrive on the stream.
///
/// # Attachments and files
///
/// Each message may have an attachment, which is sent and received without a copy, as that of a call is. [`Self::attach`] adds them,
/// and [`Self::with_attachments`] reads them. [`FileRange::into_stream`](crate::FileRange::into_stream) sends a file in that way, and
/// [`Self::save_to`] receives one.
///
/// # Timeouts and limits
///
/// A call's own timeout or deadline covers the whole stream. The channel's default timeout limits only the wait until the stream is
/// open. So it does not limit an upload, nor the wait for the response to an upload. On the server, a stream counts as a running
/// call until it ends.
///
/// # Examples
///
/// These are both ends of `rpc Split(Text) returns (stream Text)` and of `rpc Count(stream Text) returns (Total)`.
/// [`StreamSender`] shows a method in which both sides stream.
///
/// ```
/// # mod api { include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/docs/api.rs")); }
/// # use api::*;
/// # use ucrpc_rpc::{CallContext, Status, Streaming};
/// struct Editor;
///
/// impl Words for Editor {
///     async fn split(&self, _cx: &mut CallContext, request: Text) -> Result<Streaming<Text>, Status> {
///         let words: Vec<_> = request.text.split(' ').map(|word| Ok(Text { text: word.into() })).collect();
///         Ok(Streaming::iter(words))
///     }
///
///     async fn count(&self, _cx: &mut CallContext, mut texts: Streaming<Text>) -> Result<Total, Status> {
///         let mut words = 0;
///         while let Some(text) = texts.next().await {
///             words += text?.text.split(' ').count() as u64;
///         }
///         Ok(Total { words })
///     }
/// }
///
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let server = start(WordsServer::new(Editor));
/// # let client = WordsClient::connect(server.address()).await?;
/// let mut replies = client.split(Text { text: "one two".into() }).await?;
/// let mut words = Vec::new();
/// while let Some(reply) = replies.next().await {
///     words.push(reply?.text);
/// }
/// assert_eq!(words, ["one", "two"]);
///
/// let texts = ["one two", "three"].map(|text| Ok(Text { text: text.into() }));
/// assert_eq!(client.count(Streaming::iter(texts)).await?.words, 3);
/// # Ok(()) }
/// ```
pub struct Streaming<T> {
    /// `None` after the end.
    items: Option<Pin<Box<dyn Source<T>>>>,
    response: Option<Box<RawResponse>>,
    late: Option<Arc<LateMetadata>>,
    slice: TimeSlice,
    /// Set if the messages are exactly those of a [`StreamSender`].
    sender: Option<Arc<SenderState<T>>>,
    /// Set if these are the replies to a call over UCX.
    pub(crate) batches: Option<BatchControl>,
    /// Set if these are serialized requests, which are copied out of the batches of this stream.
    pub(super) source: Option<Arc<Mutex<Streaming<MessageBatch>>>>,
    /// Set if these are a handler's requests.
    pub(super) call: Option<CallCheck>,
    /// Set by a server that measures latency, until the first item.
    pub(super) on_first: Option<OnFirstMessage>,
}

/// Where a channel for gRPC leaves the metadata that arrives after a stream has opened.
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct LateMetadata {
    /// What the server sends before its messages.
    pub headers: OnceLock<Metadata>,
    /// What it sends with its status.
    pub trailers: OnceLock<Metadata>,
}

impl<T> Streaming<T> {
    /// Passes on the messages of any stream, up to its end or its first error.
    ///
    /// `None` of the stream means that the messages are complete. This is not so for a channel whose sender was dropped by
    /// a task that failed: use [`Self::channel`] there.
    ///
    /// The stream is polled where the handler ran, and must not block.
    pub fn new(messages: impl Stream<Item = Result<T, Status>> + Send + 'static) -> Self {
        Self::of(Box::pin(messages))
    }

    fn of(items: Pin<Box<dyn Source<T>>>) -> Self {
        Self {
            items: Some(items),
            response: None,
            late: None,
            slice: TimeSlice::default(),
            sender: None,
            batches: None,
            source: None,
            call: None,
            on_first: None,
        }
    }

    /// Passes on what an iterator yields, up to its end or its first error. The iterator must not block.
    pub fn iter<I>(messages: I) -> Self
    where
        I: IntoIterator<Item = Result<T, Status>>,
        I::IntoIter: Send + 'static,
    {
        let mut messages = messages.into_iter();
        Self::poll_fn(move |_| Poll::Ready(messages.next()))
    }

    /// Creates a stream for messages that another task sends. At most `capacity` of them wait to be read.
    ///
    /// This is the quickest source for an interactive stream, because the sender writes a message itself when the two
    /// sides take turns.
    ///
    /// When both sides of a call stream, a task on the tokio runtime that opened the call empties the client's queue.
    /// That runtime must keep running, and its end cancels the call. tokio may run the task only when the sending task
    /// awaits again, so call `tokio::task::yield_now` between a `send` and a long computation.
    ///
    /// Outside a runtime, that task runs on one of ucrpc's own threads.
    ///
    /// # Panics
    ///
    /// If `capacity` is 0.
    pub fn channel(capacity: usize) -> (StreamSender<T>, Self)
    where
        T: Send + 'static,
    {
        let (messages, mut received) = mpsc::channel(capacity);
        let (sender, state) = StreamSender::new(messages);
        let own = state.clone();
        let dropped = || Err(Status::new(Code::EINTERNAL, "the producer was dropped before it had finished"));
        let next = move |cx: &mut Context<'_>| {
            let message = ready!(received.poll_recv(cx)).map(Ok);
            Poll::Ready(message.or_else(|| own.end.get().cloned().unwrap_or_else(dropped).err().map(Err)))
        };
        (sender, Self { sender: Some(state), ..Self::poll_fn(next) })
    }

    /// Says that all messages go to this stream, so that their sender may write some itself.
    pub(super) fn connect_sender(&self, stream: &Arc<StreamCore>)
    where
        T: Message,
    {
        self.sender.iter().for_each(|sender| sender.connect(stream, self.on_first.is_some()));
    }

    /// Ends with [`Code::ELOGOFF`] when the server begins to stop. For messages that may go on forever, for example
    /// because they tell of changes. Otherwise the server waits for them, up to its whole grace period.
    pub fn until_stopping(self, context: &CallContext) -> Self
    where
        T: 'static,
    {
        let mut stopping = context.stopping();
        self.adapt(move |messages, beside, cx| match Pin::new(&mut stopping).poll(cx) {
            Poll::Ready(()) => Poll::Ready(Some(Err(Status::new(Code::ELOGOFF, "the server is stopping")))),
            Poll::Pending => messages.poll_beside(beside, cx),
        })
    }

    /// Passes on what a function yields.
    pub(crate) fn poll_fn(mut next: impl FnMut(&mut Context<'_>) -> Next<T> + Send + 'static) -> Self {
        Self::attaching(move |_, cx| next(cx))
    }

    /// The same for a function that may give each message an attachment.
    pub(crate) fn attaching(next: impl FnMut(&mut Beside<'_>, &mut Context<'_>) -> Next<T> + Send + 'static) -> Self {
        Self::of(Box::pin(SourceFn(next)))
    }

    /// Passes on what a function makes of these messages. The result keeps what this stream knows of its call.
    pub(super) fn adapt<U>(
        mut self,
        mut next: impl FnMut(&mut Self, &mut Beside<'_>, &mut Context<'_>) -> Next<U> + Send + 'static,
    ) -> Streaming<U>
    where
        T: 'static,
    {
        let response = self.response.take();
        let late = self.late.take();
        let batches = self.batches.take();
        let call = self.call.take();
        Streaming {
            response,
            late,
            batches,
            call,
            ..Streaming::attaching(move |beside, cx| next(&mut self, beside, cx))
        }
    }

    /// Like [`Self::adapt`], for a function that leaves a message as it is if its sender may write it itself.
    pub(super) fn adapt_queued(
        mut self,
        next: impl FnMut(&mut Self, &mut Beside<'_>, &mut Context<'_>) -> Next<T> + Send + 'static,
    ) -> Self
    where
        T: 'static,
    {
        Self { sender: self.sender.take(), ..self.adapt(next) }
    }

    /// Takes the next message. Its attachment goes into `beside`, which must have none.
    #[inline(always)]
    pub(crate) fn poll_beside(&mut self, beside: &mut Beside<'_>, cx: &mut Context<'_>) -> Next<T> {
        let Self { items: Some(items), slice, .. } = self else { return Poll::Ready(None) };
        ready!(slice.poll(cx));
        let item = ready!(slice.after(items.as_mut().poll_source(beside, cx)));
        if !matches!(item, Some(Ok(_))) {
            self.items = None;
        }
        if self.on_first.is_some() {
            OnFirstMessage::report(&mut self.on_first, self.items.is_some());
        }
        load::with_load(load::HandlerLoad::note_message);
        Poll::Ready(item)
    }

    /// Takes the next message for a reader that would lose an attachment. One ends the stream with an error that has this `remedy`.
    #[inline(always)]
    pub(super) fn poll_plain(&mut self, remedy: &str, cx: &mut Context<'_>) -> Next<T> {
        let mut beside = Beside::default();
        let next = self.poll_beside(&mut beside, cx);
        if beside.attachment.is_empty() || !matches!(next, Poll::Ready(Some(Ok(_)))) {
            return next;
        }
        std::hint::cold_path();
        self.items = None;
        let text = format!("a message of the stream has an attachment, {remedy}");
        Poll::Ready(Some(Err(Status::failed_precondition(text))))
    }

    /// Decodes the messages that a function yields.
    pub(crate) fn decode<M: Into<Segments>>(
        decode: fn(Segments) -> Result<T, Status>,
        mut next: impl FnMut(&mut Context<'_>) -> Next<M> + Send + 'static,
    ) -> Self
    where
        T: 'static,
    {
        Self::poll_fn(move |cx| Poll::Ready(ready!(next(cx)).map(|message| decode(message?.into()))))
    }

    pub(crate) fn with_response(mut self, response: RawResponse) -> Self {
        self.response = Some(Box::new(response));
        self
    }

    /// Names the source of [`Self::headers`] and [`Self::trailers`].
    #[doc(hidden)]
    #[must_use]
    pub fn with_late_metadata(mut self, late: Option<Arc<LateMetadata>>) -> Self {
        self.late = late;
        self
    }

    pub(crate) fn late_metadata(&self) -> Option<Arc<LateMetadata>> {
        self.late.clone()
    }

    /// The next message. `None` when the messages are complete.
    ///
    /// # Errors
    ///
    /// The status with which the producer failed, or why the stream broke. It comes once, and then `None`. A message with an attachment
    /// ends the stream with `FailedPrecondition`, because it needs [`Self::with_attachments`].
    ///
    /// # Cancel safety
    ///
    /// Dropping the future loses no message.
    pub async fn next(&mut self) -> Option<Result<T, Status>> {
        std::future::poll_fn(|cx| Pin::new(&mut *self).poll_next(cx)).await
    }

    /// As [`Self::next`], but waits on this thread. For programs without an executor.
    ///
    /// # Errors
    ///
    /// As [`Self::next`].
    ///
    /// # Panics
    ///
    /// On a dispatcher's thread, because that may have to receive the message.
    pub fn blocking_next(&mut self) -> Option<Result<T, Status>> {
        load::note_blocking();
        assert!(
            Dispatcher::current().is_none(),
            "blocking_next on a dispatcher's thread would stop it: use next().await, or declare the method with `blocking_method`"
        );
        ucrpc_transport::park_on(self.next())
    }

    /// On a client: the response that opened the stream, with its metadata, attachment and statistics.
    pub fn response(&self) -> Option<&RawResponse> {
        self.response.as_deref()
    }

    /// On a client: the metadata that the server has sent before its messages. In a gRPC call in which both sides stream,
    /// it may be `None` until the first message has been read.
    pub fn headers(&self) -> Option<&Metadata> {
        self.late.as_ref().map_or(self.response().map(|response| &response.metadata), |late| late.headers.get())
    }

    /// On a client of gRPC: the metadata that the server has sent with its status, once the stream has been read to its end.
    /// brpc's protocol has no trailers.
    pub fn trailers(&self) -> Option<&Metadata> {
        self.late.as_ref()?.trailers.get()
    }
}

impl<T> Stream for Streaming<T> {
    type Item = Result<T, Status>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.poll_plain("which this reader would lose: use `with_attachments` or `write_to`", cx)
    }
}

debug!(Streaming<T>, |this| ended: this.items.is_none());

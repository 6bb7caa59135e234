//! Serves methods that are declared with `stream`, for generated code and hand-written services.
//!
//! In brpc's protocol such a method is an ordinary call, and its response opens a stream. Here the call goes on after
//! that response, with everything that belongs to a call: its place among the running ones, its deadline, cancellation
//! and interceptors. What it returns in the end also ends the stream.
//!
//! The response goes out when the handler reads the first request or returns its messages. If the handler fails before,
//! the caller gets an ordinary error.
//!
//! Other protocols have streams of their own, and `piped.rs` leads to them.

use std::pin::{Pin, pin};
use std::sync::{Arc, Weak};
use std::task::{Context, Poll, ready};
use std::time::Instant;

use futures_core::Stream;
use prost::Message;

use super::first_message::OnFirstMessage;
use super::{ByteStream, Piped, StreamReader, StreamWriter, Streaming, Unsent};
use crate::call::decode::{Hold, StreamLimit, decode_streamed_request};
use crate::call::interrupt::Interrupts;
use crate::call::{CallContext, Deadline, ResponseParts};
use crate::mux::{BatchControl, Opening, StreamCore};
use crate::wire::{MessageBuf, Segments};
use crate::{Code, Status};

/// The stream of a call whose method is declared with `stream`, for a [`Service`](crate::Service) that is written by hand.
///
/// [Accept](Self::accept) it first. If the client streams, [`run`](Self::run) the handler on the [`requests`](Self::requests).
/// Then [`reply`](Self::reply) with one message or [`send`](Self::send) many, and return that result in the call's reply. The method's
/// descriptor must say which sides stream. This method returns each request as it arrives:
///
/// ```
/// use ucrpc_rpc::call::{RawMessage, Reply};
/// use ucrpc_rpc::{CallContext, service::ReplyFuture, streaming::ServedStream};
///
/// fn mirror(mut context: CallContext) -> ReplyFuture {
///     Box::pin(async move {
///         let result = async {
///             let mut stream = ServedStream::accept::<RawMessage>(&mut context)?;
///             let requests = stream.requests::<RawMessage>();
///             let responses = stream.run(async { requests }).await?;
///             stream.send(&mut context, responses).await
///         };
///         Reply { result: result.await, context }
///     })
/// }
/// ```
pub struct ServedStream {
    carrier: Carrier,
    interrupts: Interrupts,
    hold: Option<Box<dyn Hold>>,
    deadline: Deadline,
    /// The requests have a weak reference, from which they learn that the call has been dropped.
    running: Option<Arc<Running>>,
}

/// What tells whether a call is over, to a handler that has not been stopped.
struct Running {
    deadline: Deadline,
    stream: Option<Arc<StreamCore>>,
}

impl Running {
    fn check(this: &Weak<Self>) -> Result<(), Status> {
        let this = this.upgrade().ok_or_else(|| Status::cancelled("the call is over"))?;
        if this.deadline.is_expired(Instant::now()) {
            return Err(Status::new(Code::ERPCTIMEDOUT, "the call's deadline has passed"));
        }
        this.stream.as_ref().and_then(|stream| stream.ended()).map_or(Ok(()), Err)
    }
}

debug!(ServedStream);

enum Carrier {
    Brpc(BrpcStream),
    Piped(Piped),
}

struct BrpcStream {
    /// `None` if the handler has it.
    reader: Option<StreamReader>,
    writer: StreamWriter,
    response: Arc<Opening>,
}

impl ServedStream {
    /// Accepts the stream that the call offers. `Out` is the message that the method returns.
    ///
    /// # Errors
    ///
    /// [`Code::EREQUEST`](crate::Code::EREQUEST) if it offers none, [`Code::ELIMIT`](crate::Code::ELIMIT) if the
    /// connection has too many.
    pub fn accept<Out: Message + Default>(context: &mut CallContext) -> Result<Self, Status> {
        let interrupts = Interrupts::of(context.extensions());
        let hold = context.extensions().get::<StreamLimit>().map(|limit| limit.0());
        if let Some(piped) = context.carrier::<Option<Piped>>().and_then(Option::take) {
            return Ok(Self {
                carrier: Carrier::Piped(piped),
                interrupts,
                hold,
                deadline: context.deadline(),
                running: None,
            });
        }
        let (stream, opening) = context.accept_and_go_on(|| MessageBuf::encode(&Out::default(), 0))?;
        stream.allow_passing();
        let (reader, writer) = ByteStream::new(stream).split();
        let carrier = Carrier::Brpc(BrpcStream { reader: Some(reader), writer, response: Arc::new(opening) });
        Ok(Self { carrier, interrupts, hold, deadline: context.deadline(), running: None })
    }

    /// `None` if another protocol than brpc's carries the call.
    pub(crate) fn stream(&self) -> Option<&Arc<StreamCore>> {
        let Carrier::Brpc(stream) = &self.carrier else { return None };
        Some(stream.writer.stream())
    }

    pub(crate) fn batches(&self) -> Option<BatchControl> {
        BatchControl::of(self.stream()?)
    }

    /// The client's messages. The first call returns them, and the others none.
    pub fn requests<In: Message + Default + 'static>(&mut self) -> Streaming<In> {
        // A handler that blocks must not go on with the requests that have arrived already.
        let mut interruption = self.interrupts.watch(true);
        let mut check = move |cx: &mut Context<'_>| match interruption.as_mut().map(|first| first.poll(cx)) {
            Some(Poll::Ready(status)) => Err(status),
            Some(Poll::Pending) | None => Ok(()),
        };

        let mut decoder = Decoder { hold: self.hold.take(), waiting: None };
        let requests = match &mut self.carrier {
            Carrier::Brpc(stream) => stream.reader.take().map(|mut reader| {
                let mut response = Some(stream.response.clone());
                Streaming::attaching(move |beside, cx| {
                    decoder.release();
                    check(cx)?;
                    if let Some(response) = response.take() {
                        response.respond(&reader.owner, ResponseParts::default)?;
                    }
                    decoder.poll(&mut beside.attachment, cx, |attachment, cx| reader.poll_decoded(attachment, cx, Ok))
                })
            }),
            Carrier::Piped(piped) => piped.take_requests().map(|mut bytes| {
                Streaming::poll_fn(move |cx| {
                    decoder.release();
                    check(cx)?;
                    decoder.poll(&mut Segments::new(), cx, |_, cx| {
                        Pin::new(&mut bytes).poll_next(cx).map_ok(Segments::from)
                    })
                })
            }),
        };
        let mut requests = requests.unwrap_or_else(|| Streaming::iter([]));
        let stream = self.stream().cloned();
        let deadline = self.deadline;
        let running = Arc::downgrade(self.running.get_or_insert_with(|| Arc::new(Running { deadline, stream })));
        requests.call = Some(Arc::new(move || Running::check(&running)));
        requests
    }

    /// Runs a handler that may read the client's messages. It is dropped if the client gives up.
    ///
    /// # Errors
    ///
    /// Why the stream ended before the handler did.
    pub async fn run<F: Future>(&self, handler: F) -> Result<F::Output, Status> {
        let mut handler = pin!(handler);
        // Other protocols drop the whole call.
        let Carrier::Brpc(stream) = &self.carrier else { return Ok(handler.await) };
        std::future::poll_fn(|cx| match stream.writer.stream().poll_over(true, cx) {
            Poll::Ready(status) => Poll::Ready(Err(status)),
            Poll::Pending => handler.as_mut().poll(cx).map(Ok),
        })
        .await
    }

    /// Returns the message that ends the call.
    ///
    /// # Errors
    ///
    /// If the client has given up.
    pub fn reply(self, message: &impl Message) -> Result<MessageBuf, Status> {
        if let Carrier::Brpc(stream) = &self.carrier {
            stream.response.respond(&stream.writer.owner, ResponseParts::default)?;
        }
        Ok(MessageBuf::encode(message, 0))
    }

    /// Sends the messages that the handler has returned. Then an empty one ends the call.
    ///
    /// # Errors
    ///
    /// The status with which the messages broke off, or why the stream ended before they did.
    pub async fn send<Out: Message>(
        self,
        context: &mut CallContext,
        mut messages: Streaming<Out>,
    ) -> Result<MessageBuf, Status> {
        messages.on_first = context.extensions().get::<OnFirstMessage>().cloned();
        context.release_response();
        match self.carrier {
            Carrier::Brpc(mut stream) => {
                stream.response.respond(&stream.writer.owner, || std::mem::take(&mut context.response))?;
                stream.writer.send_all(messages).await.map_err(Unsent::into_status)?;
                stream.writer.stream().settled().await;
            }
            Carrier::Piped(piped) => piped.send(std::mem::take(&mut context.response), messages).await?,
        }
        Ok(MessageBuf::with_capacity(0, 0))
    }
}

/// Decodes the requests of a stream. With a [`Hold`], each one counts until the handler asks for the one after it.
struct Decoder {
    hold: Option<Box<dyn Hold>>,
    /// A message for which the server has no room yet, and its attachment.
    waiting: Option<Box<(Segments, Segments)>>,
}

impl Decoder {
    #[inline]
    fn release(&mut self) {
        self.hold.iter_mut().for_each(|hold| hold.release());
    }

    /// Decodes the message that `next` yields, when there is room for it. Its attachment goes into the empty `attachment`.
    #[inline(always)]
    fn poll<In: Message + Default>(
        &mut self,
        attachment: &mut Segments,
        cx: &mut Context<'_>,
        next: impl FnOnce(&mut Segments, &mut Context<'_>) -> Poll<Option<Result<Segments, Status>>>,
    ) -> Poll<Option<Result<In, Status>>> {
        let message = if let Some(waiting) = self.waiting.take() {
            *attachment = waiting.1;
            waiting.0
        } else {
            let Some(message) = ready!(next(attachment, cx)?) else { return Poll::Ready(None) };
            message
        };

        if let Some(hold) = &mut self.hold
            && hold.poll_take(&message, cx)?.is_pending()
        {
            self.waiting = Some(Box::new((message, std::mem::take(attachment))));
            return Poll::Pending;
        }
        Poll::Ready(Some(decode_streamed_request(message)))
    }
}

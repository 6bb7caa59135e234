//! The way of each kind of call through a relay.
//!
//! The caller's stream is accepted first, so that a call which exceeds this server's limits never reaches a worker. It opens only when the
//! worker's stream has, so that a worker's early error stays an ordinary one.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;

use super::errors::{for_caller, of_stream, of_unary};
use crate::call::{CallContext, CallStats, RawMessage, RawResponse};
use crate::client::attempts::Opens;
use crate::client::call::{RawCall, RawCaller};
use crate::client::channel::Channel;
use crate::client::channel_call::ChannelCall;
use crate::client::open_stream::OpenStream;
use crate::client::streaming_call::{Opened, StreamingCall};
use crate::load::{HandlerLoad, with_load};
use crate::mux::{StreamCore, StreamEnd};
use crate::streaming::{ByteStream, Piped, ServedStream, StreamConfig, relayed};
use crate::wire::{MessageBuf, StreamKind};
use crate::{Status, Streaming};

/// The suffix of the method with which Python sends one large request, or gets one large response, as a stream.
const PIECES: &str = ":pieces";

/// The call to the worker, and the caller's stream.
pub(super) enum Passing {
    Unary(ChannelCall),
    Bytes(OpenStream, Box<ByteStream>),
    /// A method that is declared with `stream`. Callers of 0.2 name no kind.
    Messages(StreamingCall<Opened>, Box<ServedStream>, Option<StreamKind>),
}

/// Starts `call` as the same kind of call as that in `context`.
pub(super) fn start(channel: Channel, mut call: RawCall, context: &mut CallContext) -> Result<Passing, Status> {
    let piped = context.carrier::<Option<Piped>>().and_then(|piped| Some(piped.as_ref()?.kind));
    let (kind, is_typed) = match (piped, context.stream()) {
        (Some(kind), _) => (Some(kind), true),
        (None, Some(offer)) => (offer.kind, offer.kind.map_or(offer.attachments, |kind| kind != StreamKind::Bytes)),
        (None, None) => return Ok(Passing::Unary(channel.into_call(call))),
    };

    // As for an upload, the channel's timeout ends when the worker's handler runs. The caller has its own limit for the opening.
    let config = StreamConfig { kind, is_relayed: !is_typed, ..channel.inner.streaming };
    let opens = Opens { config, is_upload: true, is_byte_stream: !is_typed };
    if !is_typed {
        let accepted = ByteStream::new(context.accept_relayed()?);
        return Ok(Passing::Bytes(OpenStream::start(channel, call, opens), Box::new(accepted)));
    }

    let is_in_pieces = call.method.method.ends_with(PIECES);
    call.options.keeps_order = is_in_pieces;
    if kind.is_none() || is_in_pieces {
        // The call may be an upload, which has no replies to wait for. A call in pieces has none until its handler has ended.
        call.options.idle_timeout = Some(std::time::Duration::MAX);
    }
    let served = Box::new(ServedStream::accept::<RawMessage>(context)?);
    Ok(Passing::Messages(Opened::open_as(channel, call, Opens { config: config.typed(), ..opens }), served, kind))
}

impl Passing {
    /// Results in the message that ends the caller's call. The other parts of that response are in `context`.
    pub(super) async fn finish(self, context: &mut CallContext) -> Result<MessageBuf, Status> {
        match self {
            Self::Unary(call) => {
                let response = call.await.map_err(|status| of_unary(status, context.protocol()))?;
                if response.stream.is_some() {
                    return Err(Status::unimplemented(
                        "a relay does not pass on a stream that its caller has not offered",
                    ));
                }
                Ok(answer(response, context))
            }
            Self::Bytes(opening, caller) => {
                let (response, worker) = opening.await.map_err(for_caller)?;
                relayed::join(*caller, worker);
                Ok(answer(response, context))
            }
            Self::Messages(opening, served, kind) => {
                let mut passing = Box::pin(async {
                    let opened = opening.await.map_err(for_caller)?;
                    pass_messages(opened, *served, kind, context).await.map_err(of_stream)
                });
                poll_fn(|cx| {
                    with_load(HandlerLoad::note_relayed_stream);
                    passing.as_mut().poll(cx)
                })
                .await
            }
        }
    }
}

/// Makes the worker's response that of the call in `context`.
fn answer(response: RawResponse, context: &mut CallContext) -> MessageBuf {
    let RawResponse { message, attachment, metadata, .. } = response;
    // `set_attachment` would declare a missing attachment as an empty file. Only the worker's metadata can say that.
    if !attachment.is_empty() {
        context.set_attachment(attachment);
    }
    if !metadata.is_empty() {
        context.response.metadata.extend(metadata);
    }
    MessageBuf::encode(&RawMessage(message), 0)
}

async fn pass_messages(
    mut opened: Opened,
    mut served: ServedStream,
    kind: Option<StreamKind>,
    context: &mut CallContext,
) -> Result<MessageBuf, Status> {
    let stream = opened.stream().clone();
    if kind.is_none() && !stream.tells_end() {
        let text = "a relay cannot join a typed stream of ucrpc 0.2 to a server of brpc: upgrade the client";
        return Err(Status::failed_precondition(text));
    }
    if kind == Some(StreamKind::Requests) {
        let requests = served.requests::<RawMessage>();
        let response = served.run(opened.upload(requests, Ok)).await??;
        served.reply(&RawMessage::default())?;
        return Ok(answer(response, context));
    }

    answer(std::mem::take(&mut opened.response), context);
    served.stream().into_iter().for_each(|target| opened.forward_to(target));
    if kind == Some(StreamKind::Responses) {
        served.send(context, opened.receive::<RawMessage>()).await?;
    } else {
        let (sending, replies): (_, Streaming<RawMessage>) = opened.split(served.requests::<RawMessage>());
        let mut answering = pin!(served.send(context, replies));
        let mut sending = pin!(sending);
        let mut has_sent = false;
        // The replies come first, because their first poll opens the caller's stream with the worker's metadata.
        let answered = poll_fn(|cx| {
            let answered = answering.as_mut().poll(cx);
            has_sent = has_sent || (answered.is_pending() && sending.as_mut().poll(cx) == Poll::Ready(()));
            answered
        });
        answered.await?;
    }
    Ok(answer(last_response(&stream)?, context))
}

/// The response with which a worker has ended its messages. brpc's servers send none.
fn last_response(stream: &Arc<StreamCore>) -> Result<RawResponse, Status> {
    let end = stream.lock().end.clone();
    let Some(StreamEnd::Said(last)) = end else { return Ok(RawResponse::default()) };
    Ok(stream.decode_end(last)?.with_stats(CallStats::default()))
}

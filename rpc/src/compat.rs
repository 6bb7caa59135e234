//! Released functions that the documentation hides, and that our crates no longer call. They wrap what calls use today.

use std::time::Instant;

use crate::call::{
    AttemptMeta, CallOptions, MethodName, Reply, compress, encode_attempt, encode_error, encode_success,
};
use crate::wire::{Head, Limits, MessageBuf, Segments, Signal};
use crate::{Code, Status};

/// Encodes a request's head. The frame is this head, then the attachment of `options`.
///
/// # Errors
///
/// [`Code::ERPCTIMEDOUT`] if the deadline passed before `now`, [`Code::EREQUEST`] if the request is above `limits` or
/// cannot be compressed.
pub fn encode_request(
    method: &MethodName,
    mut message: MessageBuf,
    options: &CallOptions,
    attempt: AttemptMeta<'_>,
    now: Instant,
    limits: &Limits,
) -> Result<Head, Status> {
    let timeout_ms = options.deadline.to_wire(now)?;
    compress(&mut message, options.compress, Code::EREQUEST)?;
    encode_attempt(method, &mut message, options, attempt, timeout_ms, limits)?;
    Ok(message.head())
}

/// Encodes a response: its head, and the attachment that follows.
///
/// It never fails: a reply that cannot be encoded becomes an error response. An error response has no message and no
/// attachment, and only the metadata of its status. A text that is too long for the meta is cut. Metadata that does not
/// fit is left out.
pub fn encode_response(reply: Reply, correlation_id: i64, limits: &Limits) -> (Head, Segments) {
    encode_response_with(reply, correlation_id, Signal::None, limits)
}

/// As [`encode_response`], with a signal for a peer that is also ucrpc.
#[inline]
pub fn encode_response_with(reply: Reply, correlation_id: i64, signal: Signal, limits: &Limits) -> (Head, Segments) {
    let Reply { result, mut context } = reply;
    let head = result.and_then(|mut message| {
        encode_success(&mut message, context.response_parts(), correlation_id, signal, limits).map(|_| message.head())
    });
    match head {
        Ok(head) => (head, context.take_response_attachment()),
        Err(status) => (Head::without_message(encode_error(&status, correlation_id, signal, limits)), Segments::new()),
    }
}

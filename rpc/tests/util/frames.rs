//! Whole frames of requests and responses, made with the steps that channels and servers take.

use std::time::Instant;

use bytes::Bytes;

use super::raw::__private::AttemptMeta;
use super::raw::__private::frames::{
    check_request, compress, encode_attempt, encode_error, encode_success, placed_head,
};
use super::raw::__private::wire::{Head, RpcMeta, Signal};
use super::raw::call::{CallOptions, MethodName, Reply};
use super::raw::wire::{Limits, MessageBuf, Segments};
use super::raw::{Code, Status};

/// The head of a request. The frame continues with the attachment of `options`.
pub(crate) fn encode_request(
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
    Ok(placed_head(message))
}

/// The head of a response, and the attachment that follows it.
pub(crate) fn encode_response(reply: Reply, correlation_id: i64, limits: &Limits) -> (Bytes, Segments) {
    let parts = reply.context.response.clone();
    let head = reply.result.and_then(|mut message| {
        encode_success(&mut message, (&parts, false), correlation_id, Signal::None, limits)?;
        Ok(placed_head(message))
    });
    match head {
        Ok(head) => (head.bytes, parts.attachment),
        Err(status) => (encode_error(&status, correlation_id, Signal::None, limits), Segments::new()),
    }
}

/// The message of a request, verified and decompressed to at most `limit` bytes.
pub(crate) fn decode_request(
    meta: &RpcMeta<'_>,
    message: Bytes,
    attachment: &[u8],
    limit: usize,
) -> Result<Bytes, Status> {
    let how = check_request(meta, &message, attachment)?;
    how.decompress(message, limit).map_err(|error| Status::new(Code::EREQUEST, error.to_string()))
}

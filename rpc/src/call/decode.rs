//! From frames to calls and responses.

pub(crate) mod layout;
mod records;
pub(crate) mod required;

use bytes::{Buf, Bytes};
use prost::Message;
use ucrpc_transport::__private::keep::Fields;

use self::layout::RequestLayout;
use super::fragments::Pieces;
use super::{Decoded, Metadata};
use crate::codec::{CompressType, verify_checksum};
use crate::wire::{RpcMeta, Segments};
use crate::{Code, Status};

/// Protobuf, the only supported content type.
const CONTENT_TYPE_PB: i32 = 0;

/// Verifies the checksum of a request, and says how its message is compressed.
pub fn check_request(meta: &RpcMeta<'_>, message: &[u8], attachment: &[u8]) -> Result<CompressType, Status> {
    check(meta, message, attachment).map_err(|error| bad_request(&error))
}

/// The status for the caller of an unreadable request.
#[cold]
pub(crate) fn bad_request(error: &dyn std::fmt::Display) -> Status {
    Status::new(Code::EREQUEST, format!("cannot read request: {error}"))
}

/// Takes a response out of its frame: the error it carries, or message and attachment.
///
/// # Errors
///
/// The server's status, or [`Code::ERESPONSE`] if the response cannot be read.
pub(crate) fn decode_parts(
    meta: &RpcMeta<'_>,
    message: Bytes,
    attachment: Bytes,
    limit: usize,
) -> Result<Decoded, Status> {
    let response = meta.response.unwrap_or_default();
    if let Some(status) = Status::from_wire(response.error_code, response.error_text) {
        return Err(status.after_handler(response.handler_ran).with_all_metadata(meta.user_fields.into()));
    }
    let message = check(meta, &message, &attachment)
        .and_then(|how| how.decompress(message, limit).map_err(|error| error.to_string()))
        .map_err(|error| Status::new(Code::ERESPONSE, format!("cannot read response: {error}")))?;
    let stream = meta.stream_settings.clone().map(Box::new);
    Ok(Decoded { message, attachment, metadata: Metadata::from(meta.user_fields), stream, listed: 0 })
}

#[inline]
fn check(meta: &RpcMeta<'_>, message: &[u8], attachment: &[u8]) -> Result<CompressType, String> {
    if meta.content_type != CONTENT_TYPE_PB {
        return Err(format!("content type {} is not supported", meta.content_type));
    }
    let compress = CompressType::from_wire(meta.compress_type)
        .ok_or_else(|| format!("compress type {} is not supported", meta.compress_type))?;
    verify_checksum(meta, message, attachment)?;
    Ok(compress)
}

/// Decodes a request's message.
///
/// # Errors
///
/// [`Code::EREQUEST`] if the bytes are not a valid `M`.
#[inline]
pub fn decode_request_message<M: Message + Default>(message: Bytes) -> Result<M, Status> {
    decode_message(Fields::from(message), Code::EREQUEST, "request")
}

/// Decodes a response's message.
///
/// # Errors
///
/// [`Code::ERESPONSE`] if the bytes are not a valid `M`.
#[inline]
pub fn decode_response_message<M: Message + Default>(message: Bytes) -> Result<M, Status> {
    decode_message(Fields::from(message), Code::ERESPONSE, "response")
}

/// Does the same as [`decode_request_message`] for a message of a stream.
#[inline(always)]
pub(crate) fn decode_streamed_request<M: Message + Default>(message: Segments) -> Result<M, Status> {
    decode_pieces(message, Code::EREQUEST, "request")
}

/// Does the same as [`decode_response_message`] for a message of a stream.
#[inline(always)]
pub(crate) fn decode_streamed_response<M: Message + Default>(message: Segments) -> Result<M, Status> {
    decode_pieces(message, Code::ERESPONSE, "response")
}

/// Counts the memory of a stream's decoded requests against the server's limit. Dropping it ends the count.
pub(crate) trait Hold: Send + Sync {
    /// Counts a message that is about to be decoded, as soon as there is room for it. The one before it must have been released, so
    /// that a stream holds nothing while it waits. After `Pending`, pass the same message again.
    fn poll_take(&mut self, message: &Segments, cx: &mut std::task::Context<'_>)
    -> std::task::Poll<Result<(), Status>>;

    /// Ends the count, because the handler is done with that message.
    fn release(&mut self);
}

/// Makes the [`Hold`] of a call's stream. The server leaves it in the call's extensions if the requests have a [`RequestLayout`].
pub(crate) struct StreamLimit(pub(crate) Box<dyn Fn() -> Box<dyn Hold> + Send + Sync>);

/// [`RequestLayout::memory`] for a message of a stream.
pub(crate) fn memory_of_pieces(layout: &RequestLayout, message: &Segments, limit: u64) -> u64 {
    match message.pieces() {
        [whole] => layout.memory(&whole[..], limit),
        pieces => layout.memory(Pieces::new(pieces.to_vec()), limit),
    }
}

#[inline(always)]
fn decode_pieces<M: Message + Default>(message: Segments, code: Code, what: &str) -> Result<M, Status> {
    match message.into_single() {
        Ok(whole) => decode_message(Fields::from(whole), code, what),
        Err(pieces) => decode_message(Pieces::new(pieces.into_vec()), code, what),
    }
}

#[inline(always)]
fn decode_message<M: Message + Default>(message: impl Buf, code: Code, what: &str) -> Result<M, Status> {
    let mut decoded = M::default();
    decoded.merge(message).map_err(|error| Status::new(code, format!("cannot parse {what}: {error}")))?;
    Ok(decoded)
}

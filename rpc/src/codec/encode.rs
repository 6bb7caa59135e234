//! From calls and replies to frames.

use std::time::Instant;

use bytes::Bytes;

use super::{ChecksumType, CompressType, crc32c_value};
use crate::call::{CallOptions, Metadata, MethodName, Reply, ResponseParts};
use crate::wire::{
    EncodeError, Head, Limits, MessageBuf, Number, PlainMeta, RequestMeta, ResponseMeta, RpcMeta, Segments, Signal,
};
use crate::{Code, Status};

/// What differs between the attempts of one call.
#[derive(Debug, Clone, Copy, Default)]
pub struct AttemptMeta<'a> {
    /// Names the attempt on its connection.
    pub correlation_id: i64,
    /// Credentials, if this is the first request of its connection.
    pub authentication_data: Option<&'a [u8]>,
    /// A signal for a peer that may also be ucrpc.
    pub signal: Signal,
}

impl AttemptMeta<'_> {
    fn is_plain(&self) -> bool {
        self.authentication_data.is_none() && self.signal == Signal::None
    }
}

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
    encode_attempt(method, &mut message, options, attempt, now, limits)
}

/// Does the same, and keeps the message for another attempt.
pub(crate) fn encode_attempt(
    method: &MethodName,
    message: &mut MessageBuf,
    options: &CallOptions,
    attempt: AttemptMeta<'_>,
    now: Instant,
    limits: &Limits,
) -> Result<Head, Status> {
    let refused = |error: EncodeError| Status::new(Code::EREQUEST, format!("cannot encode request: {error}"));
    let timeout_ms = options.deadline.to_wire(now)?;
    let metadata = options.metadata.as_user_fields();
    if metadata.len() > limits.max_user_fields {
        return Err(too_many_entries(Code::EREQUEST, "request", metadata.len(), limits));
    }
    if attempt.is_plain() && options.is_plain() {
        let request = Some((&*method.service, &*method.method, Number::timeout(timeout_ms)));
        if let Some(head) = message.plain_head(PlainMeta { correlation_id: attempt.correlation_id, request }, limits) {
            return Ok(head);
        }
    }
    let mut packed;
    let mut message = message;
    if options.compress != CompressType::None {
        let names = method.len() + options.metadata.bytes();
        packed = compress(options.compress, MessageBuf::again(&message.segments(), 0), names, Code::EREQUEST)?;
        message = &mut packed;
    }
    let covered = options.checksum_attachment.then_some(&options.attachment);
    let checksum = checksum(options.checksum, message, covered);
    let meta = RpcMeta {
        request: Some(RequestMeta {
            service_name: &method.service,
            method_name: &method.method,
            log_id: options.log_id,
            trace_id: options.trace.map(|trace| trace.trace_id),
            span_id: options.trace.map(|trace| trace.span_id),
            parent_span_id: options.trace.map(|trace| trace.parent_span_id),
            request_id: options.request_id.as_deref().map(str::as_bytes),
            timeout_ms,
        }),
        compress_type: options.compress.to_wire(),
        correlation_id: attempt.correlation_id,
        authentication_data: attempt.authentication_data,
        stream_settings: options.stream.clone(),
        user_fields: metadata,
        checksum_type: options.checksum.to_wire(),
        checksum_value: checksum.as_ref().map_or(&[], |value| value),
        checksum_with_attachment: checksum.is_some() && options.checksum_attachment,
        signal: attempt.signal,
        ..RpcMeta::default()
    };
    message.head(&meta, options.attachment.len(), limits).map_err(refused)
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
    let Reply { mut result, mut context } = reply;
    let plain = result.as_mut().ok().filter(|_| signal == Signal::None && context.has_plain_response());
    if let Some(head) =
        plain.and_then(|message| message.plain_head(PlainMeta { correlation_id, request: None }, limits))
    {
        return (head, Segments::new());
    }
    match result.and_then(|message| encode_success(message, &context.response, correlation_id, signal, limits)) {
        Ok(head) => (head, context.take_response_attachment()),
        Err(status) => (encode_error(&status, correlation_id, signal, limits), Segments::new()),
    }
}

/// Encodes the head of a response that is not an error. The attachment of `parts` follows it.
pub(crate) fn encode_success(
    message: MessageBuf,
    parts: &ResponseParts,
    correlation_id: i64,
    signal: Signal,
    limits: &Limits,
) -> Result<Head, Status> {
    let metadata = parts.user_fields();
    if metadata.len() > limits.max_user_fields {
        return Err(too_many_entries(Code::ERESPONSE, "response", metadata.len(), limits));
    }
    let message = compress(parts.compress, message, parts.metadata.bytes(), Code::ERESPONSE)?;
    let covered = parts.checksum_attachment.then_some(&parts.attachment);
    let checksum = checksum(parts.checksum, &message, covered);
    let meta = RpcMeta {
        response: Some(ResponseMeta::default()),
        compress_type: parts.compress.to_wire(),
        correlation_id,
        stream_settings: parts.stream.clone(),
        user_fields: metadata,
        checksum_type: parts.checksum.to_wire(),
        checksum_value: checksum.as_ref().map_or(&[], |value| value),
        checksum_with_attachment: checksum.is_some() && parts.checksum_attachment,
        signal,
        ..RpcMeta::default()
    };
    message
        .into_head(&meta, parts.attachment.len(), limits)
        .map_err(|error| Status::new(Code::ERESPONSE, format!("cannot encode response: {error}")))
}

/// Room for the meta of an error response, without its text and metadata.
const ERROR_META_ROOM: usize = 48;

/// Room that an entry of the metadata takes in addition to its texts.
const ENTRY_ROOM: usize = 16;

static NO_METADATA: Metadata = Metadata::new();

pub(crate) fn encode_error(status: &Status, correlation_id: i64, signal: Signal, limits: &Limits) -> Head {
    let mut room = (limits.max_meta_size.min(limits.max_body_size) as usize).saturating_sub(ERROR_META_ROOM);
    let mut metadata = status.metadata();
    let taken = metadata.bytes() + metadata.len() * ENTRY_ROOM;
    if taken > room || metadata.len() > limits.max_user_fields {
        log!(warn, %status, "the metadata of an error does not fit into a response");
        metadata = &NO_METADATA;
    } else {
        room -= taken;
    }
    let mut end = status.message().len().min(room);
    while !status.message().is_char_boundary(end) {
        end -= 1;
    }
    let text = &status.message()[..end];
    let encode = |text: &str, limits: &Limits| {
        let response = ResponseMeta {
            error_code: status.code().to_wire(),
            error_text: text.as_bytes(),
            handler_ran: status.handler_ran(),
        };
        let user_fields = metadata.as_user_fields();
        let meta = RpcMeta { response: Some(response), correlation_id, signal, user_fields, ..RpcMeta::default() };
        MessageBuf::with_capacity(0, text.len() + metadata.bytes()).into_head(&meta, 0, limits)
    };
    // If our own limits are too small for any response, the caller still gets an answer.
    encode(text, limits).or_else(|_| encode("", &Limits::DEFAULT)).unwrap_or(Head {
        bytes: Bytes::new(),
        message_at: 0,
        rest: None,
    })
}

#[cold]
fn too_many_entries(code: Code, what: &str, count: usize, limits: &Limits) -> Status {
    let most = limits.max_user_fields;
    let text =
        format!("cannot encode {what}: {count} entries of metadata are above the sender's max_user_fields of {most}");
    Status::new(code, text)
}

fn compress(how: CompressType, message: MessageBuf, names: usize, code: Code) -> Result<MessageBuf, Status> {
    how.compress(message, names).map_err(|error| Status::new(code, format!("cannot compress message: {error}")))
}

fn checksum(how: ChecksumType, message: &MessageBuf, attachment: Option<&Segments>) -> Option<[u8; 4]> {
    let pieces = attachment.map_or(&[][..], Segments::pieces).iter().map(|piece| piece.as_ref());
    match how {
        ChecksumType::None => None,
        ChecksumType::Crc32c => Some(crc32c_value(message.pieces().chain(pieces))),
    }
}

/// A frame that carries only a signal.
pub(crate) fn encode_signal(signal: Signal, correlation_id: i64) -> Bytes {
    let meta = RpcMeta { correlation_id, signal, ..RpcMeta::default() };
    // A few bytes fit every limit.
    MessageBuf::with_capacity(0, 0)
        .into_head(&meta, 0, &Limits::DEFAULT)
        .map_or_else(|_| Bytes::new(), |head| head.bytes)
}

//! From calls and replies to frames.

use std::time::Instant;

use bytes::Bytes;

use super::{CallOptions, Metadata, MethodName, RareOptions, Reply, ResponseParts};
use crate::codec::{ChecksumType, CompressType, crc32c_value};
use crate::wire::{Encoded, Head, Limits, MessageBuf, RequestMeta, ResponseMeta, RpcMeta, Segments, Signal};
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
    encode_attempt(method, &mut message, options, attempt, timeout_ms, limits).map(Encoded::into_head)
}

/// Encodes the frame of a request. `message` stays valid for another attempt.
#[inline(always)]
pub(crate) fn encode_attempt<'a>(
    method: &MethodName,
    message: &'a mut MessageBuf,
    options: &'a CallOptions,
    attempt: AttemptMeta<'_>,
    timeout_ms: Option<i32>,
    limits: &Limits,
) -> Result<Encoded<'a>, Status> {
    let is_usual =
        options.is_bare() || (!options.has_rare_fields() && options.metadata.len() <= limits.max_user_fields);
    if is_usual && attempt.authentication_data.is_none() && attempt.signal == Signal::None {
        let RareOptions { metadata, attachment, .. } = &**options;
        let meta = RpcMeta {
            request: Some(request_meta(method, timeout_ms)),
            ..usual_meta(attempt.correlation_id, metadata, attachment)
        };
        if let Some(placed) = message.try_place(&meta, limits) {
            return Ok(Encoded { message, compressed: None, attachment, placed });
        }
    }
    encode_with_options(method, message, options, attempt, timeout_ms, limits)
}

/// Builds a meta with only the common fields, so that the compiler can omit the code for all others.
#[inline(always)]
fn usual_meta<'a>(correlation_id: i64, metadata: &'a Metadata, attachment: &Segments) -> RpcMeta<'a> {
    let (user_fields, attachment_size) = (metadata.as_user_fields(), attachment.len() as i64);
    RpcMeta { correlation_id, user_fields, attachment_size, ..RpcMeta::default() }
}

#[inline]
fn request_meta(method: &MethodName, timeout_ms: Option<i32>) -> RequestMeta<'_> {
    RequestMeta { service_name: &method.service, method_name: &method.method, timeout_ms, ..RequestMeta::default() }
}

#[inline(never)]
fn encode_with_options<'a>(
    method: &MethodName,
    message: &'a mut MessageBuf,
    options: &'a RareOptions,
    attempt: AttemptMeta<'_>,
    timeout_ms: Option<i32>,
    limits: &Limits,
) -> Result<Encoded<'a>, Status> {
    let mut meta = RpcMeta {
        request: Some(RequestMeta {
            log_id: options.log_id,
            trace_id: options.trace.map(|trace| trace.trace_id),
            span_id: options.trace.map(|trace| trace.span_id),
            parent_span_id: options.trace.map(|trace| trace.parent_span_id),
            request_id: options.request_id.as_deref().map(str::as_bytes),
            ..request_meta(method, timeout_ms)
        }),
        correlation_id: attempt.correlation_id,
        authentication_data: attempt.authentication_data,
        stream_settings: options.stream.clone(),
        user_fields: options.metadata.as_user_fields(),
        signal: attempt.signal,
        ..RpcMeta::default()
    };
    let RareOptions { ref attachment, compress, checksum, checksum_attachment, .. } = *options;
    Payload { message, attachment, compress, checksum, checksum_attachment }.encode(&mut meta, limits)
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
        encode_success(&mut message, &context.response, correlation_id, signal, limits).map(Encoded::into_head)
    });
    match head {
        Ok(head) => (head, context.take_response_attachment()),
        Err(status) => (encode_error(&status, correlation_id, signal, limits), Segments::new()),
    }
}

/// Encodes the frame of a response that is not an error.
#[inline(always)]
pub(crate) fn encode_success<'a>(
    message: &'a mut MessageBuf,
    parts: &'a ResponseParts,
    correlation_id: i64,
    signal: Signal,
    limits: &Limits,
) -> Result<Encoded<'a>, Status> {
    let ResponseParts { attachment, metadata, compress, checksum, checksum_attachment: _, stream } = parts;
    let is_usual = *compress == CompressType::None && *checksum == ChecksumType::None && stream.is_none();
    if is_usual && signal == Signal::None && metadata.len() <= limits.max_user_fields {
        let meta =
            RpcMeta { response: Some(ResponseMeta::default()), ..usual_meta(correlation_id, metadata, attachment) };
        if let Some(placed) = message.try_place(&meta, limits) {
            return Ok(Encoded { message, compressed: None, attachment, placed });
        }
    }
    encode_with_parts(message, parts, correlation_id, signal, limits)
}

#[inline(never)]
fn encode_with_parts<'a>(
    message: &'a mut MessageBuf,
    parts: &'a ResponseParts,
    correlation_id: i64,
    signal: Signal,
    limits: &Limits,
) -> Result<Encoded<'a>, Status> {
    let mut meta = RpcMeta {
        response: Some(ResponseMeta::default()),
        correlation_id,
        stream_settings: parts.stream.clone(),
        user_fields: parts.metadata.as_user_fields(),
        signal,
        ..RpcMeta::default()
    };
    let ResponseParts { ref attachment, compress, checksum, checksum_attachment, .. } = *parts;
    Payload { message, attachment, compress, checksum, checksum_attachment }.encode(&mut meta, limits)
}

/// What follows the meta of a request or a response, and how it is sent.
struct Payload<'a> {
    message: &'a mut MessageBuf,
    attachment: &'a Segments,
    compress: CompressType,
    checksum: ChecksumType,
    checksum_attachment: bool,
}

impl<'a> Payload<'a> {
    /// Completes `meta`, and writes it in front of the message.
    fn encode(self, meta: &mut RpcMeta<'_>, limits: &Limits) -> Result<Encoded<'a>, Status> {
        let Self { message, attachment, compress, checksum, checksum_attachment } = self;
        let (code, what) =
            if meta.request.is_some() { (Code::EREQUEST, "request") } else { (Code::ERESPONSE, "response") };
        if meta.user_fields.len() > limits.max_user_fields {
            return Err(too_many_entries(code, what, meta.user_fields.len(), limits));
        }
        let mut compressed = None;
        if compress != CompressType::None {
            let result = compress.compress(MessageBuf::again(&message.segments(), 0), meta.encoded_len());
            compressed = Some(result.map_err(|error| Status::new(code, format!("cannot compress message: {error}")))?);
            meta.compress_type = compress.to_wire();
        }
        let sent = compressed.as_mut().unwrap_or(message);
        let placed = match checksum {
            ChecksumType::None => sent.place(meta, attachment.len(), limits),
            ChecksumType::Crc32c => {
                let covered = if checksum_attachment { attachment.pieces() } else { &[] };
                let mut meta = RpcMeta {
                    checksum_type: checksum.to_wire(),
                    checksum_value: &crc32c_value(sent.pieces().chain(covered.iter().map(|piece| &piece[..]))),
                    checksum_with_attachment: checksum_attachment,
                    ..meta.clone()
                };
                sent.place(&mut meta, attachment.len(), limits)
            }
        };
        let placed = placed.map_err(|error| Status::new(code, format!("cannot encode {what}: {error}")))?;
        Ok(Encoded { message, compressed, attachment, placed })
    }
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

/// A frame that carries only a signal.
pub(crate) fn encode_signal(signal: Signal, correlation_id: i64) -> Bytes {
    let meta = RpcMeta { correlation_id, signal, ..RpcMeta::default() };
    // A few bytes fit every limit.
    MessageBuf::with_capacity(0, 0)
        .into_head(&meta, 0, &Limits::DEFAULT)
        .map_or_else(|_| Bytes::new(), |head| head.bytes)
}

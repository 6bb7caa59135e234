//! From calls and replies to frames.

use std::mem::ManuallyDrop;

use bytes::Bytes;
use ucrpc_transport::Frame;

use super::{Metadata, MethodName, RareOptions, Reply, ResponseParts};
use crate::codec::{ChecksumType, CompressType, crc32c_value};
use crate::wire::{
    Limits, MessageBuf, RequestMeta, ResponseMeta, RpcMeta, Segments, Signal, StreamSettings, UserFields,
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

/// Replaces a message by its compressed form. `code` is that of the error.
#[inline]
pub fn compress(message: &mut MessageBuf, how: CompressType, code: Code) -> Result<(), Status> {
    #[inline(never)]
    fn replace(message: &mut MessageBuf, how: CompressType, code: Code) -> Result<(), Status> {
        let compressed = how.compress(std::mem::replace(message, MessageBuf::with_capacity(0, 0)), 0);
        *message = compressed.map_err(|error| Status::new(code, format!("cannot compress message: {error}")))?;
        Ok(())
    }
    if how == CompressType::None { Ok(()) } else { replace(message, how, code) }
}

/// The whole frame of a request that has no options but `user_fields`, if it is small. All others need [`encode_attempt`].
#[inline(always)]
pub(crate) fn plain_request<'a>(
    method: &MethodName,
    message: &'a mut MessageBuf,
    user_fields: UserFields<'_>,
    correlation_id: i64,
    timeout_ms: Option<i32>,
    limits: &Limits,
) -> Option<&'a [u8]> {
    let request = Some(request_meta(method, timeout_ms));
    let meta = ManuallyDrop::new(RpcMeta { request, correlation_id, user_fields, ..RpcMeta::default() });
    message.place_short(&meta, limits).filter(|_| user_fields.len() <= limits.max_user_fields)
}

#[inline(always)]
fn request_meta(method: &MethodName, timeout_ms: Option<i32>) -> RequestMeta<'_> {
    RequestMeta { service_name: &method.service, method_name: &method.method, timeout_ms, ..RequestMeta::default() }
}

/// Places header and meta of a request before its message, which is already [compressed](compress) and stays valid for another
/// attempt. Returns the length of the frame.
pub fn encode_attempt(
    method: &MethodName,
    message: &mut MessageBuf,
    options: &RareOptions,
    attempt: AttemptMeta<'_>,
    timeout_ms: Option<i32>,
    limits: &Limits,
) -> Result<usize, Status> {
    let meta = RpcMeta {
        request: Some(RequestMeta {
            log_id: options.log_id,
            trace_id: options.trace.map(|trace| trace.trace_id),
            span_id: options.trace.map(|trace| trace.span_id),
            parent_span_id: options.trace.map(|trace| trace.parent_span_id),
            request_id: options.request_id.as_deref().map(str::as_bytes),
            ..request_meta(method, timeout_ms)
        }),
        compress_type: options.compress.to_wire(),
        correlation_id: attempt.correlation_id,
        authentication_data: attempt.authentication_data,
        user_fields: options.metadata.as_user_fields(),
        signal: attempt.signal,
        ..RpcMeta::default()
    };
    place(
        meta,
        options.stream.as_ref(),
        message,
        &options.attachment,
        (options.checksum, options.checksum_attachment),
        limits,
    )
}

/// Compresses the message of a reply, so that [`encode_success`] need not.
pub(crate) fn compress_early(Reply { result, context }: &mut Reply) {
    let Ok(message) = result else { return };
    match compress(message, context.response.compress, Code::ERESPONSE) {
        Ok(()) => context.is_compressed = true,
        Err(status) => *result = Err(status),
    }
}

/// The whole frame of a response that has nothing but a message, if it is small. All others need [`encode_success`].
#[inline(always)]
pub(crate) fn plain_response<'a>(
    message: &'a mut MessageBuf,
    correlation_id: i64,
    limits: &Limits,
) -> Option<&'a [u8]> {
    let response = Some(ResponseMeta::default());
    message.place_short(&ManuallyDrop::new(RpcMeta { response, correlation_id, ..RpcMeta::default() }), limits)
}

/// Compresses the message of a response that is not an error, unless it `is_compressed`, and places header and meta before it.
/// Returns the length of the frame.
pub fn encode_success(
    message: &mut MessageBuf,
    (parts, is_compressed): (&ResponseParts, bool),
    correlation_id: i64,
    signal: Signal,
    limits: &Limits,
) -> Result<usize, Status> {
    if parts.compress != CompressType::None && !is_compressed {
        compress(message, parts.compress, Code::ERESPONSE)?;
    }
    let meta = RpcMeta {
        response: Some(ResponseMeta::default()),
        compress_type: parts.compress.to_wire(),
        correlation_id,
        user_fields: parts.metadata.as_user_fields(),
        signal,
        ..RpcMeta::default()
    };
    place(meta, parts.stream.as_ref(), message, &parts.attachment, (parts.checksum, parts.checksum_attachment), limits)
}

/// Completes the meta of a request or a response, and writes it in front of the message. `covers` says that the checksum also covers
/// the attachment.
#[inline(always)]
fn place(
    meta: RpcMeta<'_>,
    stream: Option<&StreamSettings>,
    message: &mut MessageBuf,
    attachment: &Segments,
    (checksum, covers): (ChecksumType, bool),
    limits: &Limits,
) -> Result<usize, Status> {
    // It owns nothing, and a destructor would make the compiler build it in memory.
    let meta = ManuallyDrop::new(meta);
    let (is_request, count, most) = (meta.request.is_some(), meta.user_fields.len(), limits.max_user_fields);
    if count > most {
        let why = format!("{count} entries of metadata are above the sender's max_user_fields of {most}");
        return Err(unsendable(is_request, why));
    }
    let covered = if covers { attachment.pieces() } else { &[] };
    let sum = match checksum {
        ChecksumType::None => None,
        ChecksumType::Crc32c => Some(crc32c_value(message.pieces().chain(covered.iter().map(|piece| &piece[..])))),
    };
    let meta = ManuallyDrop::new(RpcMeta {
        attachment_size: attachment.len() as i64,
        checksum_type: checksum.to_wire(),
        checksum_value: sum.as_ref().map_or(&[], |sum| sum),
        checksum_with_attachment: covers && sum.is_some(),
        stream_settings: None,
        ..*meta
    });
    message.place(&meta, stream, limits).map_err(|error| unsendable(is_request, error))
}

#[cold]
fn unsendable(is_request: bool, why: impl std::fmt::Display) -> Status {
    let (code, what) = if is_request { (Code::EREQUEST, "request") } else { (Code::ERESPONSE, "response") };
    Status::new(code, format!("cannot encode {what}: {why}"))
}

/// Room for the meta of an error response, without its text and metadata.
const ERROR_META_ROOM: usize = 48;

/// Room that an entry of the metadata takes in addition to its texts.
const ENTRY_ROOM: usize = 16;

static NO_METADATA: Metadata = Metadata::new();

/// Encodes the whole frame of an error response.
pub fn encode_error(status: &Status, correlation_id: i64, signal: Signal, limits: &Limits) -> Bytes {
    let mut room = (limits.max_meta_size.min(limits.max_body_size) as usize).saturating_sub(ERROR_META_ROOM);
    let mut metadata = status.metadata();
    let taken = metadata.bytes() + metadata.len() * ENTRY_ROOM;
    if taken > room || metadata.len() > limits.max_user_fields {
        if ucrpc_transport::__private::should_log((module_path!(), status.code())) {
            log!(warn, %status, "the metadata of an error does not fit into a response");
        }
        metadata = &NO_METADATA;
    } else {
        room -= taken;
    }
    let text = status.message();
    let text = (0..=text.len().min(room)).rev().find_map(|end| text.get(..end)).unwrap_or_default();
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
    encode(text, limits).or_else(|_| encode("", &Limits::DEFAULT)).map(|head| head.bytes).unwrap_or_default()
}

/// A frame that carries only a signal.
pub(crate) fn encode_signal(signal: Signal, correlation_id: i64) -> Frame {
    let meta = RpcMeta { correlation_id, signal, ..RpcMeta::default() };
    // A few bytes fit every limit.
    let head = MessageBuf::with_capacity(0, 0).into_head(&meta, 0, &Limits::DEFAULT);
    Frame::from(head.map(|head| head.bytes).unwrap_or_default())
}

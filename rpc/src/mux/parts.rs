//! Translates between the transport and this protocol: frames, configuration, errors.

use std::sync::Arc;

use bytes::{Buf, Bytes, BytesMut};
use ucrpc_transport::{
    __private,
    __private::{keep, small},
    ConnectionConfig, Dispatcher, Pool, Purpose, Transport,
};

use super::framer::PrpcFramer;
use crate::call::{Decoded, decode_parts};
use crate::wire::{FRAME_HEADER_LEN, Flaw, Incoming, Layout, Limits, Meta, MetaError, Refused, WireError, locate};
use crate::{Code, Status};

/// The id of the call with which a client asks whether a server speaks this protocol. It takes the first frame for the answer.
pub(crate) const PROBE_ID: i64 = 1;

/// The longest message that is copied without an allocation when it is taken from beside its attachment, bytes.
const SHORT_MESSAGE: usize = 2 << 10;

/// Finds the parts of a frame that has `body_len` bytes after `head`, and decodes a call's meta into `meta`, which must be the
/// default one. The peer's transport may have cut the frame anywhere after the meta.
pub(crate) fn decode_head<'a>(
    head: &'a [u8],
    body_len: usize,
    limits: &Limits,
    meta: &mut Meta<'a>,
) -> Result<Incoming, WireError> {
    let (incoming, actual) = (locate(head, limits, meta)?, (head.len() + body_len) as u64);
    let (claimed, stream) = match &incoming {
        Incoming::Call(layout) if layout.frame_len() != actual => (layout.frame_len(), None),
        Incoming::Stream(strm) if strm.layout.frame_len() != actual => (strm.layout.frame_len(), Some(strm.meta)),
        _ => return Ok(incoming),
    };
    let flaw = Flaw::Invalid(WireError::Length { claimed, actual });
    Ok(Incoming::Refused(Box::new(Refused { frame_len: claimed, head_len: head.len(), stream, flaw })))
}

/// Returns the message and the attachment of a frame whose `layout` is from [`decode_head`]. The data of a stream's frame takes
/// the place of the attachment.
#[inline(always)]
pub(crate) fn split_payload(mut head: Bytes, body: Bytes, layout: Layout) -> (Bytes, Bytes) {
    if layout.body_len == 0 && body.is_empty() {
        head.advance(layout.message_at());
        return (head, body);
    }
    split_in_two(head, body, layout)
}

#[inline(never)]
fn split_in_two(mut head: Bytes, body: Bytes, layout: Layout) -> (Bytes, Bytes) {
    let (message_at, body_at, len) = (layout.message_at(), layout.head_len(), head.len() + body.len());
    if body.is_empty() && layout.message_len == 0 {
        head.advance(body_at);
        return (body, head);
    }
    if head.len() == body_at {
        return split_attached(head, message_at, body);
    }
    if head.len() == message_at && layout.body_len == 0 {
        return (body, Bytes::new());
    }
    // The application may keep one of them, and both may lie in the same memory.
    let part = |from, to| keep::part(range(&head, &body, from, to), len);
    (part(message_at, body_at), part(body_at, len))
}

/// Does the same as [`split_payload`] for a frame whose body is its attachment.
#[inline(always)]
pub(crate) fn split_attached(head: Bytes, message_at: usize, body: Bytes) -> (Bytes, Bytes) {
    let len = head.len() + body.len();
    // Whoever keeps the message must not keep the attachment, which may lie in the same memory.
    match head.len() - message_at {
        0 => (Bytes::new(), body),
        1..=SHORT_MESSAGE => (small::copy(&head[message_at..]), keep::part(body, len)),
        _ => (keep::part(head.slice(message_at..), len), keep::part(body, len)),
    }
}

/// The bytes from `from` to `to` of head and body together. They are copied only if they are in both.
#[inline]
fn range(head: &Bytes, body: &Bytes, from: usize, to: usize) -> Bytes {
    let cut = head.len();
    if from == to {
        Bytes::new()
    } else if to <= cut {
        head.slice(from..to)
    } else if from >= cut {
        body.slice(from - cut..to - cut)
    } else {
        let mut joined = BytesMut::with_capacity(to - from);
        joined.extend_from_slice(&head[from..]);
        joined.extend_from_slice(&body[..to - cut]);
        joined.freeze()
    }
}

impl Refused {
    /// Why `side` cannot take this request or response, and which setting would allow it. `on` has the frame's connection.
    #[cold]
    pub(crate) fn to_status(&self, code: Code, what: &str, side: &str, on: &Dispatcher) -> Status {
        let text = match &self.flaw {
            Flaw::Invalid(WireError::BodyTooLarge { size, limit }) => {
                return too_large(what, (*size).into(), side, (*limit).into());
            }
            Flaw::Invalid(WireError::MetaTooLarge { size, limit }) => {
                format!("the {what} has {size} bytes of metadata and names, and the {side}'s max_meta_size is {limit}")
            }
            Flaw::Invalid(WireError::Length { claimed, actual }) if claimed > actual => {
                return not_received(what, *claimed, claimed - actual, side, on.pool());
            }
            Flaw::Invalid(WireError::Meta(MetaError::TooManyUserFields { limit })) => {
                format!("the {what} has more entries of metadata than the {side}'s max_user_fields of {limit}")
            }
            Flaw::Invalid(WireError::Meta(error)) => format!("the meta of the {what} is invalid: {error}"),
            Flaw::Invalid(error) => error.to_string(),
            Flaw::Contradiction(error) => error.to_string(),
        };
        Status::new(code, text)
    }
}

/// The status of a request or response whose `body` the transport has skipped.
fn not_received(what: &str, size: u64, body: u64, side: &str, pool: &Pool) -> Status {
    let quota = pool.quota(Purpose::Receive);
    if body > quota {
        let text = format!("the {what} has {size} bytes, which are above the {side}'s receive_quota");
        return Status::new(Code::EMSGSIZE, text);
    }
    let why = if __private::is_denied_memory(pool) {
        format!("the system gives the {side} no more: raise `vm.max_map_count` or `ulimit -v` there")
    } else {
        format!("unread data of other connections fills the {side}'s receive_quota of {quota}")
    };
    Status::new(Code::ELIMIT, format!("no memory for the {what} of {size} bytes: {why}"))
}

/// The status of a request or response that is above a limit for whole frames.
#[cold]
pub(crate) fn too_large(what: &str, size: u64, side: &str, limit: u64) -> Status {
    let text = format!("the {what} has {size} bytes, and the {side} allows {limit}: raise the {side}'s max_message");
    Status::new(Code::EMSGSIZE, text)
}

/// Decodes the frame of a response.
pub(crate) fn decode_frame(
    head: &Bytes,
    body: Bytes,
    limits: &Limits,
    max_message: usize,
    on: &Dispatcher,
) -> Result<Decoded, Status> {
    let bad = |error: String| Status::new(Code::ERESPONSE, error);
    let mut meta = Meta::default();
    match decode_head(head, body.len(), limits, &mut meta).map_err(|error| bad(error.to_string()))? {
        Incoming::Call(layout) => {
            let (message, attachment) = split_payload(head.clone(), body, layout);
            decode_parts(&meta, message, attachment, max_message)
        }
        Incoming::Refused(refused) => Err(refused.to_status(Code::ERESPONSE, "response", "client", on)),
        Incoming::Stream(_) => Err(bad("a stream's frame came instead of a response".to_owned())),
    }
}

/// Sets the transport's limits and framing for this protocol. The transport uses the framer for `tcp://` and `unix://`,
/// and for accepted connections whose clients speak brpc's protocol.
pub(crate) fn connection_config(base: &ConnectionConfig, limits: &Limits) -> ConnectionConfig {
    let frame = FRAME_HEADER_LEN as u64 + u64::from(limits.max_body_size);
    let mut config = base.clone().max_message(frame).max_head(u32::try_from(frame).unwrap_or(u32::MAX));
    config.framers = vec![Arc::new(PrpcFramer::new(*limits))];
    config
}

/// The transport's name, without UCX's lanes.
pub(crate) fn transport_name(transport: Option<&Transport>) -> &'static str {
    match transport {
        Some(Transport::Ucx(_)) => "ucx",
        Some(Transport::Tcp) => "tcp",
        Some(Transport::Unix) => "unix",
        Some(Transport::SharedMemory) => "shared memory",
        Some(Transport::Mem) => "mem",
        Some(_) | None => "",
    }
}

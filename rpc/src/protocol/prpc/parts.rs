//! Translates between the transport and this protocol: frames, configuration, errors.

use bytes::{Bytes, BytesMut};
use ucrpc_transport::{Body, Dispatcher, Frame, Purpose, keep};

use super::framer::MESSAGE_AS_BODY;
use crate::call::Decoded;
use crate::codec::decode_parts;
use crate::wire::{
    BadFrame, Found, Head, Limits, MetaError, Refused, RpcMeta, Segments, StreamFrameMeta, WireError, parse_here,
};
use crate::{Code, Status};

/// A received frame. A call's meta is returned separately.
pub(crate) enum Incoming {
    Prpc {
        message: Bytes,
        attachment: Bytes,
    },
    Strm {
        meta: StreamFrameMeta,
        data: Bytes,
    },
    /// A call's frame that contradicts itself. It is answered, and the connection stays open.
    Reject(BadFrame),
    /// The same for a frame that exceeds a limit, has an invalid meta, or another length than it says. The transport skips
    /// most of a frame that is too large.
    Refused(Refused),
}

/// Finds the parts of a frame, and decodes its meta into `meta`, which must be the default one. The peer's transport
/// may have cut the frame anywhere after the meta.
#[inline]
pub(crate) fn take_apart<'a>(
    head: &'a Bytes,
    body: Bytes,
    limits: &Limits,
    meta: &mut RpcMeta<'a>,
) -> Result<Incoming, WireError> {
    let actual = (head.len() + body.len()) as u64;
    let wrong = |claimed, stream| {
        let error = WireError::Length { claimed, actual };
        Ok(Incoming::Refused(Refused { frame_len: claimed, head_len: head.len(), stream, error }))
    };
    match parse_here(head, limits, meta)? {
        Found::NeedMore(need) => Err(WireError::Length { claimed: need as u64, actual }),
        Found::Reject { error, .. } => Ok(Incoming::Reject(error)),
        Found::Refused(refused) => Ok(Incoming::Refused(refused)),
        Found::Strm(strm) if strm.layout.frame_len() != actual => wrong(strm.layout.frame_len(), Some(strm.meta)),
        Found::Strm(strm) => {
            let data = range(head, &body, strm.layout.head_len(), actual as usize);
            Ok(Incoming::Strm { meta: strm.meta, data })
        }
        Found::Prpc(layout) if layout.frame_len() != actual => wrong(layout.frame_len(), None),
        Found::Prpc(layout) => {
            let (message_at, body_at) = (layout.message_at(), layout.head_len());
            // The application may keep one of them, and both may lie in the same memory.
            let part = |from, to| keep::part(range(head, &body, from, to), actual as usize);
            let (message, attachment) = (part(message_at, body_at), part(body_at, actual as usize));
            Ok(Incoming::Prpc { message, attachment })
        }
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

/// The bytes of head and body together from `at` on, which is in the head. They are copied only if they are in both.
pub(crate) fn rest_of(head: &Bytes, body: Bytes, at: usize) -> Bytes {
    if at == head.len() { body } else { range(head, &body, at, head.len() + body.len()) }
}

impl Refused {
    /// Why `side` cannot take this request or response, and which setting would allow it.
    #[cold]
    pub(crate) fn to_status(&self, code: Code, what: &str, side: &str) -> Status {
        let text = match &self.error {
            WireError::BodyTooLarge { size, limit } => return too_large(what, (*size).into(), side, (*limit).into()),
            WireError::MetaTooLarge { size, limit } => {
                format!("the {what} has {size} bytes of metadata and names, and the {side}'s max_meta_size is {limit}")
            }
            WireError::Length { claimed, actual } if claimed > actual => {
                return not_received(what, *claimed, claimed - actual, side);
            }
            WireError::Meta(MetaError::TooManyUserFields { limit }) => {
                format!("the {what} has more entries of metadata than the {side}'s max_user_fields of {limit}")
            }
            WireError::Meta(error) => format!("the meta of the {what} is invalid: {error}"),
            error => error.to_string(),
        };
        Status::new(code, text)
    }
}

/// The status of a request or response whose `body` the transport has skipped, on the dispatcher that runs on this thread.
fn not_received(what: &str, size: u64, body: u64, side: &str) -> Status {
    let quota = Dispatcher::current().map_or(0, |dispatcher| dispatcher.pool().quota(Purpose::Receive));
    if body > quota {
        let text = format!("the {what} has {size} bytes, which are above the {side}'s receive_quota");
        return Status::new(Code::EMSGSIZE, text);
    }
    let text = format!(
        "no memory for the {what} of {size} bytes: unread data of other connections fills the {side}'s receive_quota of {quota}"
    );
    Status::new(Code::ELIMIT, text)
}

/// The status of a request or response that is above a limit for whole frames.
#[cold]
pub(crate) fn too_large(what: &str, size: u64, side: &str, limit: u64) -> Status {
    let text = format!("the {what} has {size} bytes, and the {side} allows {limit}: raise the {side}'s max_message");
    Status::new(Code::EMSGSIZE, text)
}

/// Decodes the frame of a response.
pub(crate) fn decode_frame(head: &Bytes, body: Bytes, limits: &Limits, max_message: usize) -> Result<Decoded, Status> {
    let bad = |error: String| Status::new(Code::ERESPONSE, error);
    let mut meta = RpcMeta::default();
    match take_apart(head, body, limits, &mut meta).map_err(|error| bad(error.to_string()))? {
        Incoming::Prpc { message, attachment } => decode_parts(&meta, message, attachment, max_message),
        Incoming::Reject(error) => Err(bad(error.to_string())),
        Incoming::Refused(refused) => Err(refused.to_status(Code::ERESPONSE, "response", "client")),
        Incoming::Strm { .. } => Err(bad("a stream's frame came instead of a response".to_owned())),
    }
}

/// Builds the transport's frame from a head and an attachment. A large message without an attachment becomes the body,
/// so that the receiver gets it in its own buffer, or fetches it by rendezvous.
#[inline]
pub(crate) fn frame(head: Head, attachment: Segments) -> Frame {
    let Head { mut bytes, message_at, rest } = head;
    if attachment.is_empty() {
        if let Some(mut message) = rest {
            message.put_first(bytes.split_off(message_at));
            return Frame::new(bytes, body(*message));
        }
        if bytes.len() - message_at >= MESSAGE_AS_BODY {
            let message = bytes.split_off(message_at);
            return Frame::new(bytes, message);
        }
        return Frame::from(bytes);
    }
    Frame::new(bytes, body(attachment))
}

pub(crate) fn body(segments: Segments) -> Body {
    match segments.pieces().len() {
        0 => Body::Empty,
        1 => Body::from(segments.into_bytes()),
        _ => Body::Segments(segments.into_vec()),
    }
}

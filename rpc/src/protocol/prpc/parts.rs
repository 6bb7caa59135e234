//! The former entry points of the decoder.

use bytes::Bytes;
use ucrpc_transport::keep;

use crate::streams::range;
pub(crate) use crate::streams::{body, decode_frame, frame, too_large};
use crate::wire::{BadFrame, Found, Limits, Refused, RpcMeta, StreamFrameMeta, WireError, parse_here};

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
        Found::Refused(refused) => Ok(Incoming::Refused(*refused)),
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

/// The bytes of head and body together from `at` on, which is in the head. They are copied only if they are in both.
pub(crate) fn rest_of(head: &Bytes, body: Bytes, at: usize) -> Bytes {
    if at == head.len() { body } else { range(head, &body, at, head.len() + body.len()) }
}

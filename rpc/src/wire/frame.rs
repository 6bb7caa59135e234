//! Finds the parts of a frame: the 12-byte header, and what follows.

use super::header::{FRAME_HEADER_LEN, Header};
use super::meta::{Meta, RpcMeta, attachment_size};
use super::{BadFrame, Limits, StreamFrameMeta, WireError};

/// The lengths of a frame's parts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Layout {
    /// Bytes of the meta.
    pub meta_len: u32,
    /// Bytes of the message, after the meta. 0 in a `STRM` frame.
    pub message_len: u32,
    /// Bytes of the body: a `PRPC` frame's attachment, a `STRM` frame's data.
    pub body_len: u32,
}

impl Layout {
    /// That of a call's frame whose meta lies within its body. `None` if the attachment does not.
    #[inline]
    fn of(header: Header, attachment_size: i64) -> Option<Self> {
        let body_len = u32::try_from(attachment_size).ok()?;
        Some(Self { meta_len: header.meta, message_len: (header.body - header.meta).checked_sub(body_len)?, body_len })
    }

    /// Where the message starts, in bytes from the frame's start.
    pub fn message_at(&self) -> usize {
        FRAME_HEADER_LEN + self.meta_len as usize
    }

    /// Bytes of header, meta and message: where the body starts.
    pub fn head_len(&self) -> usize {
        self.message_at() + self.message_len as usize
    }

    /// Bytes of the whole frame.
    pub fn frame_len(&self) -> u64 {
        self.head_len() as u64 + u64::from(self.body_len)
    }
}

/// What the first bytes of a frame say.
#[derive(Debug, Clone, PartialEq)]
pub enum Step<'a> {
    /// More bytes are needed: at least this many from the frame's start, which is more than were given.
    NeedMore(usize),
    /// A call's frame: request or response.
    Prpc(PrpcHead<'a>),
    /// A stream's frame.
    Strm(StrmHead),
    /// A call's frame that contradicts itself. Skip it, and answer a request with `EREQUEST`. If it is a response, end
    /// its call with `ERESPONSE`.
    Reject {
        /// The frame's meta; its `attachment_size` is wrong.
        meta: RpcMeta<'a>,
        /// Bytes of the frame, to skip it.
        frame_len: u64,
        /// What is wrong.
        error: BadFrame,
    },
}

/// The head of a `PRPC` frame.
#[derive(Debug, Clone, PartialEq)]
pub struct PrpcHead<'a> {
    /// Where the parts are.
    pub layout: Layout,
    /// The frame's meta.
    pub meta: RpcMeta<'a>,
}

/// The head of a `STRM` frame.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct StrmHead {
    /// Where the parts are.
    pub layout: Layout,
    /// The frame's meta.
    pub meta: StreamFrameMeta,
}

/// Looks at the frame that starts at `bytes[0]`. `bytes` may end anywhere, before or after the frame's end.
///
/// The header has the frame's size, and the meta has the lengths of its parts. Message and body may still be missing.
/// This allocates nothing but a stream's extra ids, within their limit.
///
/// # Errors
///
/// If the bytes are not a frame, or if it exceeds `limits`. The next frame cannot be found then, so close the
/// connection.
#[inline]
pub fn parse<'a>(bytes: &'a [u8], limits: &Limits) -> Result<Step<'a>, WireError> {
    if let Some(error) = Header::decode(bytes)?.and_then(|header| header.exceed(limits)) {
        return Err(error);
    }
    let mut meta = Meta::default();
    Ok(match locate(bytes, limits, &mut meta)? {
        Found::NeedMore(need) => Step::NeedMore(need),
        Found::Prpc(layout) => Step::Prpc(PrpcHead { layout, meta: meta.into_checked()? }),
        Found::Strm(strm) => Step::Strm(strm),
        Found::Reject { frame_len, error } => Step::Reject { meta: meta.into_checked()?, frame_len, error },
        Found::Refused(refused) => return Err(refused.error),
    })
}

/// Decodes the meta of a valid frame of a call, which has `body_len` bytes after `head`, into `meta`, which must be the default one.
/// `None` if [`locate`] has to say what it is.
#[inline(always)]
pub(crate) fn decode_call<'a>(head: &'a [u8], body_len: usize, limits: &Limits, meta: &mut Meta<'a>) -> Option<Layout> {
    let (header, bytes) = call_meta(head, limits)?;
    if header.frame_len() != (head.len() + body_len) as u64 {
        return None;
    }
    meta.decode(bytes, limits).ok()?;
    Layout::of(header, meta.attachment_size)
}

/// The header and the meta of a call's frame within `limits`, if `bytes` begin with them.
#[inline(always)]
fn call_meta<'a>(bytes: &'a [u8], limits: &Limits) -> Option<(Header, &'a [u8])> {
    let header = Header::of_call(bytes.first_chunk()?).filter(|header| header.exceed(limits).is_none())?;
    Some((header, bytes[FRAME_HEADER_LEN..].get(..header.meta as usize)?))
}

/// The layout of the call's frame that `bytes` begin with, for cutting it out of a byte stream. The other fields of the meta are
/// left to the frame's reader. `None` if [`locate`] has to say what it is.
pub(crate) fn outline(bytes: &[u8], limits: &Limits) -> Option<Layout> {
    let (header, meta) = call_meta(bytes, limits)?;
    Layout::of(header, attachment_size(meta)?)
}

/// A [`Step`] without the call's meta.
pub(crate) enum Found {
    NeedMore(usize),
    Prpc(Layout),
    Strm(StrmHead),
    Reject { frame_len: u64, error: BadFrame },
    Refused(Box<Refused>),
}

/// A frame that exceeds a limit, or whose meta is invalid. Its end is known, so only its call or stream fails.
pub(crate) struct Refused {
    /// Bytes of the whole frame.
    pub(crate) frame_len: u64,
    /// Bytes from the frame's start that say whose it is. The rest can be skipped.
    pub(crate) head_len: usize,
    /// Its meta, if it belongs to a stream. What could be read of a call's is in the call's meta.
    pub(crate) stream: Option<StreamFrameMeta>,
    pub(crate) error: WireError,
}

/// Does the same as [`parse()`], but writes a call's meta into `meta`, which must be the default one, and says whose frame
/// it is that exceeds a limit or has an invalid meta.
///
/// # Errors
///
/// If the next frame cannot be found, or a stream's frame does not say which stream has lost it.
pub(crate) fn locate<'a>(bytes: &'a [u8], limits: &Limits, meta: &mut Meta<'a>) -> Result<Found, WireError> {
    let Some(header) = Header::decode(bytes)? else { return Ok(Found::NeedMore(FRAME_HEADER_LEN)) };
    if let Some(error) = header.exceed(limits) {
        return refuse(bytes, header, limits, meta, error);
    }
    let Some(meta_bytes) = bytes.get(FRAME_HEADER_LEN..FRAME_HEADER_LEN + header.meta as usize) else {
        return Ok(Found::NeedMore(FRAME_HEADER_LEN + header.meta as usize));
    };
    let payload = header.body - header.meta;
    if header.is_prpc {
        return match meta.decode(meta_bytes, limits) {
            Ok(()) => Ok(lay_out(header, meta.attachment_size)),
            Err(error) => refuse(bytes, header, limits, meta, error.into()),
        };
    }
    let layout = Layout { meta_len: header.meta, message_len: 0, body_len: payload };
    Ok(Found::Strm(StrmHead { layout, meta: StreamFrameMeta::decode(meta_bytes)? }))
}

/// Finds out whose frame it is that cannot be taken.
#[cold]
fn refuse<'a>(
    bytes: &'a [u8],
    header: Header,
    limits: &Limits,
    meta: &mut Meta<'a>,
    error: WireError,
) -> Result<Found, WireError> {
    if header.meta > header.body {
        return Err(WireError::MetaExceedsBody { meta: header.meta, body: header.body });
    }
    // The ids are at the beginning of the meta.
    let head_len = FRAME_HEADER_LEN + header.meta.min(limits.max_meta_size) as usize;
    let Some(meta_bytes) = bytes.get(FRAME_HEADER_LEN..head_len) else { return Ok(Found::NeedMore(head_len)) };
    let stream = if header.is_prpc { None } else { Some(StreamFrameMeta::decode(meta_bytes)?) };
    *meta = if header.is_prpc { RpcMeta::salvage(meta_bytes, limits).into() } else { Meta::default() };
    Ok(Found::Refused(Box::new(Refused { frame_len: header.frame_len(), head_len, stream, error })))
}

fn lay_out(header: Header, attachment: i64) -> Found {
    let error = match Layout::of(header, attachment) {
        Some(layout) => return Found::Prpc(layout),
        None if attachment < 0 => BadFrame::NegativeAttachment(attachment),
        None => BadFrame::AttachmentExceedsPayload { attachment, payload: header.body - header.meta },
    };
    Found::Reject { frame_len: header.frame_len(), error }
}

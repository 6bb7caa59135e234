//! Finds the parts of a frame: the 12-byte header, and what follows.

use super::header::{FRAME_HEADER_LEN, Header, no_header};
use super::meta::{Meta, RpcMeta};
use super::pb::Reader;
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
    /// That of the call's frame that `bytes` begin with. The meta is not validated. `None` if [`locate`] has to say what it is.
    pub(crate) fn peek(bytes: &[u8], limits: &Limits) -> Option<Self> {
        let header = Header::decode(bytes).filter(|header| header.is_prpc && header.is_within(limits))?;
        let mut meta = Reader::of_meta(bytes[FRAME_HEADER_LEN..].get(..header.meta as usize)?);
        _ = (meta.take_bytes(1), meta.take_bytes(2), meta.take_number(4));
        let attachment = meta.take_number(5);
        while attachment.is_none() && meta.take_bytes(9).is_some() {}
        Self::of(header, attachment.or(meta.is_empty().then_some(0))? as i64).ok()
    }

    /// That of a call's frame whose meta lies within its body.
    #[inline]
    fn of(header: Header, attachment: i64) -> Result<Self, BadFrame> {
        let payload = header.body - header.meta;
        match u32::try_from(attachment) {
            Ok(body_len) if body_len <= payload => {
                Ok(Self { meta_len: header.meta, message_len: payload - body_len, body_len })
            }
            _ if attachment < 0 => Err(BadFrame::NegativeAttachment(attachment)),
            _ => Err(BadFrame::AttachmentExceedsPayload { attachment, payload }),
        }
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
    if let Some(header) = Header::decode(bytes).filter(|header| !header.is_within(limits)) {
        return Err(header.excess(limits));
    }
    let mut meta = Meta::default();
    match locate(bytes, limits, &mut meta) {
        Ok(Incoming::Call(layout)) => Ok(Step::Prpc(PrpcHead { layout, meta: meta.into_checked()? })),
        Ok(Incoming::Stream(strm)) => Ok(Step::Strm(strm)),
        Ok(Incoming::Refused(refused)) => match refused.flaw {
            Flaw::Contradiction(error) => {
                Ok(Step::Reject { meta: meta.into_checked()?, frame_len: refused.frame_len, error })
            }
            Flaw::Invalid(error) => Err(error),
        },
        Err(WireError::Length { claimed, .. }) => Ok(Step::NeedMore(claimed as usize)),
        Err(error) => Err(error),
    }
}

/// A received frame. A call's meta is returned separately.
pub(crate) enum Incoming {
    /// A request, a response or a signal.
    Call(Layout),
    Stream(StrmHead),
    Refused(Box<Refused>),
}

/// A frame that cannot be taken. Its end is known, so only its call or stream fails, and the connection stays open.
pub(crate) struct Refused {
    /// Bytes of the whole frame.
    pub(crate) frame_len: u64,
    /// Bytes from the frame's start that say whose it is. The transport can skip the rest.
    pub(crate) head_len: usize,
    /// Its meta, if it belongs to a stream. What could be read of a call's is in the call's meta.
    pub(crate) stream: Option<StreamFrameMeta>,
    pub(crate) flaw: Flaw,
}

pub(crate) enum Flaw {
    /// The frame exceeds a limit, has an invalid meta, or has another length than it says.
    Invalid(WireError),
    Contradiction(BadFrame),
}

/// Does the same as [`parse()`], but writes a call's meta into `meta`, which must be the default one, and says whose frame
/// it is that exceeds a limit or has an invalid meta.
///
/// # Errors
///
/// [`WireError::Length`] says how many bytes are needed. Other errors mean that the next frame cannot be found, or that a stream's
/// frame does not say which stream has lost it.
#[inline(always)]
pub(crate) fn locate<'a>(bytes: &'a [u8], limits: &Limits, meta: &mut Meta<'a>) -> Result<Incoming, WireError> {
    let header = Header::decode(bytes).ok_or_else(|| no_header(bytes))?;
    if header.meta > header.body {
        return Err(WireError::MetaExceedsBody { meta: header.meta, body: header.body });
    }
    // Of a meta that is too long, the beginning is enough, because it has the ids.
    let mut head_len = FRAME_HEADER_LEN + header.meta.min(limits.max_meta_size) as usize;
    let Some(meta_bytes) = bytes.get(FRAME_HEADER_LEN..head_len) else {
        return Err(WireError::Length { claimed: head_len as u64, actual: bytes.len() as u64 });
    };
    let stream = if header.is_prpc { None } else { Some(StreamFrameMeta::decode(meta_bytes)?) };
    let flaw = match (header.is_within(limits), stream) {
        (false, _) => Flaw::Invalid(header.excess(limits)),
        (true, Some(meta)) => {
            let layout = Layout { meta_len: header.meta, message_len: 0, body_len: header.body - header.meta };
            return Ok(Incoming::Stream(StrmHead { layout, meta }));
        }
        (true, None) => match meta.decode(meta_bytes, limits).map(|()| Layout::of(header, meta.attachment_size)) {
            Ok(Ok(layout)) => return Ok(Incoming::Call(layout)),
            Ok(Err(error)) => Flaw::Contradiction(error),
            Err(error) => Flaw::Invalid(error.into()),
        },
    };
    match flaw {
        Flaw::Contradiction(_) => head_len = header.frame_len() as usize,
        Flaw::Invalid(_) if header.is_prpc => *meta = RpcMeta::salvage(meta_bytes, limits),
        Flaw::Invalid(_) => {}
    }
    Ok(Incoming::Refused(Box::new(Refused { frame_len: header.frame_len(), head_len, stream, flaw })))
}

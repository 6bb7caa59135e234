//! Frames: the messages that an application sends and receives.

use std::fmt;

use bytes::{Bytes, BytesMut};

use crate::{
    buffer::{RecvBuf, Target},
    error::{Error, ErrorKind},
    memory::{Lent, Pool, SendLoan},
};

/// One message: a small head and a body that may be large.
///
/// Head and body arrive as they were sent, and frames arrive in the order of sending. Either part may be empty. Put
/// into the head whatever the receiver needs to decide where the body goes ([`crate::RecvPlan`]).
///
/// On every transport except `ucx+cm://`, a received body whose length is a multiple of 4 KiB begins on a page, as `O_DIRECT` needs it. The
/// exceptions are a buffer that the receiver supplied, and a slice of a [`SharedBuf`](crate::SharedBuf) that is read in place.
#[derive(Default)]
pub struct Frame {
    /// The small part: an RPC header, metadata or a short message. It is contiguous.
    pub head: Bytes,
    /// The large part: an attachment, a disk block, a tensor.
    pub body: Body,
}

impl Frame {
    /// Makes a frame of `head` and `body`.
    #[inline]
    pub fn new(head: impl Into<Bytes>, body: impl Into<Body>) -> Self {
        Self { head: head.into(), body: body.into() }
    }

    /// Length of head and body together, bytes.
    #[inline]
    pub fn len(&self) -> u64 {
        self.head.len() as u64 + self.body.len()
    }

    /// Whether head and body are both empty.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// The application takes this received frame, whose memory leaves the quota of `pool`.
    #[inline]
    pub(crate) fn leave_quota(&mut self, pool: &Pool) {
        pool.taken(&self.head);
        match &mut self.body {
            Body::Bytes(bytes) => pool.taken(bytes),
            Body::Buf(buf) => buf.leave_quota(),
            _ => {}
        }
    }
}

/// Prints the lengths and the beginning of the head, since a frame may hold a gigabyte.
impl fmt::Debug for Frame {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        const SHOWN: usize = 64;
        let head = &self.head[..self.head.len().min(SHOWN)];
        write!(f, "Frame {{ head: {} bytes \"{}\", body: {:?} }}", self.head.len(), head.escape_ascii(), self.body)
    }
}

impl From<Bytes> for Frame {
    #[inline]
    fn from(head: Bytes) -> Self {
        Self { head, body: Body::Empty }
    }
}

impl From<Vec<u8>> for Frame {
    #[inline]
    fn from(head: Vec<u8>) -> Self {
        Bytes::from(head).into()
    }
}

impl From<&'static [u8]> for Frame {
    #[inline]
    fn from(head: &'static [u8]) -> Self {
        Bytes::from_static(head).into()
    }
}

/// The large part of a [`Frame`].
#[derive(Default)]
#[non_exhaustive]
pub enum Body {
    /// No body.
    #[default]
    Empty,
    /// One contiguous buffer.
    Bytes(Bytes),
    /// Several buffers, sent as one body. The receiver gets them joined.
    Segments(Vec<Bytes>),
    /// The memory that the receiver's [`crate::RecvPlan`] chose, now holding the body.
    Buf(RecvBuf),
    /// The peer has announced the body, and the application has not fetched it yet ([`crate::RecvPlan::Later`]).
    Pending(crate::plan::PendingBody),
    /// A body of this length has arrived in the list that the receiver's plan chose, and the list has returned to its owner.
    #[doc(hidden)]
    InList(u64),
    /// The data of a [`SendLoan`]. Make it with `Body::from`, and read it with [`Body::into_bytes`].
    Lent(Lent),
}

impl Body {
    /// Length, bytes. For a pending body, the length that the peer announced.
    #[inline]
    pub fn len(&self) -> u64 {
        match self {
            Self::Empty => 0,
            Self::Bytes(bytes) => bytes.len() as u64,
            other => other.len_of_rest(),
        }
    }

    /// Kept out of [`len`](Self::len), so that the compiler inlines the usual cases.
    fn len_of_rest(&self) -> u64 {
        match self {
            Self::Empty => 0,
            Self::Bytes(bytes) => bytes.len() as u64,
            Self::Segments(segments) => total_len(segments),
            Self::Buf(buf) => buf.len() as u64,
            Self::Pending(pending) => pending.len(),
            Self::InList(len) => *len,
            Self::Lent(lent) => lent.len() as u64,
        }
    }

    /// Returns true if this value does not have the bytes, so that it cannot be sent.
    #[inline]
    pub(crate) fn is_elsewhere(&self) -> bool {
        matches!(self, Self::Pending(_) | Self::InList(_))
    }

    /// The body that has arrived in `target`.
    pub(crate) fn arrived_in(target: Target) -> Self {
        let len = target.len() as u64;
        target.into_buffer().map_or(Self::InList(len), Self::Buf)
    }

    /// Whether the length is zero.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns the body as one contiguous `Bytes`. Only several [`Body::Segments`] and a [`SendLoan`] are copied. Returns
    /// `None` for a pending body: fetch it first.
    #[inline]
    pub fn into_bytes(self) -> Option<Bytes> {
        match self {
            Self::Empty => Some(Bytes::new()),
            Self::Bytes(bytes) => Some(bytes),
            Self::Segments(mut segments) if segments.len() == 1 => segments.pop(),
            Self::Segments(segments) => {
                let total = segments.iter().map(Bytes::len).sum();
                let mut joined = BytesMut::with_capacity(total);
                segments.iter().for_each(|s| joined.extend_from_slice(s));
                Some(joined.freeze())
            }
            Self::Buf(buf) => Some(buf.freeze()),
            Self::Lent(lent) => Some(lent.copy().clone()),
            Self::Pending(_) | Self::InList(_) => None,
        }
    }
}

/// Inlined, this loop would make every other kind of body save its registers.
#[inline(never)]
fn total_len(segments: &[Bytes]) -> u64 {
    segments.iter().map(|segment| segment.len() as u64).sum()
}

impl fmt::Debug for Body {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let kind = match self {
            Self::Empty => "Empty",
            Self::Bytes(_) => "Bytes",
            Self::Segments(_) => "Segments",
            Self::Buf(_) => "Buf",
            Self::Pending(_) => "Pending",
            Self::InList(_) => "InList",
            Self::Lent(_) => "Lent",
        };
        write!(f, "{kind}({} bytes)", self.len())
    }
}

impl From<Bytes> for Body {
    #[inline]
    fn from(bytes: Bytes) -> Self {
        if bytes.is_empty() { Self::Empty } else { Self::Bytes(bytes) }
    }
}

impl From<Vec<u8>> for Body {
    #[inline]
    fn from(bytes: Vec<u8>) -> Self {
        Bytes::from(bytes).into()
    }
}

impl From<Vec<Bytes>> for Body {
    #[inline]
    fn from(segments: Vec<Bytes>) -> Self {
        Self::Segments(segments)
    }
}

impl From<&SendLoan> for Body {
    fn from(loan: &SendLoan) -> Self {
        Some(Self::Lent(Lent::of(loan))).filter(|body| !body.is_empty()).unwrap_or_default()
    }
}

impl From<RecvBuf> for Body {
    #[inline]
    fn from(buf: RecvBuf) -> Self {
        // Not as `Bytes`: a pool buffer that UCX has registered would lose its registration.
        if buf.is_empty() { Self::Empty } else { Self::Buf(buf) }
    }
}

/// Why [`Sender::try_send`](crate::Sender::try_send) did not take a frame. The error returns the frame.
#[derive(thiserror::Error)]
pub enum SendError {
    /// The send queue is full. Wait for `ready()`, then try again.
    #[error("send queue is full")]
    Full(crate::Frame),
    /// The connection has ended. The error says why.
    #[error("{1}")]
    Closed(crate::Frame, #[source] Error),
    /// The frame is larger than the limit that both sides agreed on. This connection can never send it.
    #[error("{1}")]
    TooLarge(crate::Frame, #[source] Error),
    /// The body is [`crate::Body::Pending`], so its bytes are still at the peer. Fetch it first.
    #[error("{1}")]
    Invalid(crate::Frame, #[source] Error),
}

impl SendError {
    /// Returns the frame.
    pub fn into_frame(self) -> crate::Frame {
        match self {
            Self::Full(frame) | Self::Closed(frame, _) | Self::TooLarge(frame, _) | Self::Invalid(frame, _) => frame,
        }
    }
}

/// Drops the frame, for callers that use `?` and do not need it back.
impl From<SendError> for Error {
    fn from(error: SendError) -> Self {
        match error {
            SendError::Full(_) => Self::new(ErrorKind::Limit, "the send queue is full: wait with ready()"),
            SendError::Closed(_, error) | SendError::TooLarge(_, error) | SendError::Invalid(_, error) => error,
        }
    }
}

impl std::fmt::Debug for SendError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Full(frame) => f.debug_tuple("Full").field(frame).finish(),
            Self::Closed(frame, error) => f.debug_tuple("Closed").field(frame).field(error).finish(),
            Self::TooLarge(frame, error) => f.debug_tuple("TooLarge").field(frame).field(error).finish(),
            Self::Invalid(frame, error) => f.debug_tuple("Invalid").field(frame).field(error).finish(),
        }
    }
}

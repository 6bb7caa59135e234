//! A payload in one or more pieces.

use bytes::{Bytes, BytesMut};
use ucrpc_transport::{__private::Lent, Body, RecvBuf, SendLoan};

/// An attachment or a stream's message, as one or more buffers. They are sent without copying.
///
/// The receiver gets them joined into one.
#[derive(Debug, Clone, Default)]
pub struct Segments(Repr);

#[derive(Debug, Clone, Default)]
enum Repr {
    #[default]
    Empty,
    One(Bytes),
    Many(Vec<Bytes>),
    /// Never empty. Whoever asks for its pieces gets a copy, because its owner may take the data back.
    Lent(Lent),
}

impl Segments {
    /// No bytes.
    pub const fn new() -> Self {
        Self(Repr::Empty)
    }

    /// Bytes in all pieces.
    #[inline]
    pub fn len(&self) -> usize {
        match &self.0 {
            Repr::Empty => 0,
            Repr::One(bytes) => bytes.len(),
            Repr::Many(pieces) => pieces.iter().map(Bytes::len).sum(),
            Repr::Lent(lent) => lent.len(),
        }
    }

    /// Whether there are no bytes.
    #[inline]
    pub fn is_empty(&self) -> bool {
        // No other variant is made without bytes.
        matches!(self.0, Repr::Empty)
    }

    /// The pieces. Those of a [`SendLoan`] are copied into one.
    #[inline]
    pub fn pieces(&self) -> &[Bytes] {
        match &self.0 {
            Repr::Empty => &[],
            Repr::One(bytes) => std::slice::from_ref(bytes),
            Repr::Many(pieces) => pieces,
            Repr::Lent(lent) => std::slice::from_ref(lent.copy()),
        }
    }

    /// Appends a piece. An empty one changes nothing.
    #[inline]
    pub fn push(&mut self, piece: Bytes) {
        if piece.is_empty() {
            return;
        }
        self.0 = match std::mem::take(&mut self.0) {
            Repr::Empty => Repr::One(piece),
            Repr::One(first) => Repr::Many(vec![first, piece]),
            Repr::Lent(lent) => Repr::Many(vec![lent.copy().clone(), piece]),
            Repr::Many(mut pieces) => {
                pieces.push(piece);
                Repr::Many(pieces)
            }
        };
    }

    /// Joins the pieces. A single piece is not copied.
    pub fn into_bytes(self) -> Bytes {
        match self.0 {
            Repr::Empty => Bytes::new(),
            Repr::One(bytes) => bytes,
            Repr::Lent(lent) => lent.copy().clone(),
            Repr::Many(mut pieces) if pieces.len() == 1 => pieces.pop().unwrap_or_default(),
            Repr::Many(pieces) => {
                let mut joined = BytesMut::with_capacity(pieces.iter().map(Bytes::len).sum());
                pieces.iter().for_each(|piece| joined.extend_from_slice(piece));
                joined.freeze()
            }
        }
    }

    /// The only piece, if there is exactly one.
    #[inline(always)]
    pub(crate) fn into_single(self) -> Result<Bytes, Self> {
        match self.0 {
            Repr::One(bytes) => Ok(bytes),
            other => Err(Self(other)),
        }
    }

    /// The pieces in a vector.
    pub fn into_vec(self) -> Vec<Bytes> {
        match self.0 {
            Repr::Empty => Vec::new(),
            Repr::One(bytes) => vec![bytes],
            Repr::Lent(lent) => vec![lent.copy().clone()],
            Repr::Many(pieces) => pieces,
        }
    }

    /// Removes and returns the first `len` bytes, or all if there are fewer.
    #[must_use]
    pub fn split_to(&mut self, len: usize) -> Self {
        let mut front = Self::new();
        let mut back = Self::new();
        let mut room = len;
        for mut piece in std::mem::take(self).into_vec() {
            let taken = piece.split_to(room.min(piece.len()));
            room -= taken.len();
            front.push(taken);
            back.push(piece);
        }
        *self = back;
        front
    }

    /// The pieces as the body of a frame.
    pub(super) fn into_body(self) -> Body {
        match self.0 {
            Repr::Empty => Body::Empty,
            Repr::One(bytes) => Body::Bytes(bytes),
            Repr::Many(pieces) if pieces.len() > 1 => Body::Segments(pieces),
            Repr::Many(_) => Body::from(self.into_bytes()),
            Repr::Lent(lent) => Body::Lent(lent),
        }
    }
}

impl From<&SendLoan> for Segments {
    fn from(loan: &SendLoan) -> Self {
        let lent = Lent::of(loan);
        Self(if lent.len() == 0 { Repr::Empty } else { Repr::Lent(lent) })
    }
}

impl From<Bytes> for Segments {
    #[inline]
    fn from(bytes: Bytes) -> Self {
        Self(if bytes.is_empty() { Repr::Empty } else { Repr::One(bytes) })
    }
}

impl From<Vec<u8>> for Segments {
    fn from(bytes: Vec<u8>) -> Self {
        Bytes::from(bytes).into()
    }
}

/// Sends on what was received.
impl From<RecvBuf> for Segments {
    fn from(buf: RecvBuf) -> Self {
        buf.freeze().into()
    }
}

impl From<&'static [u8]> for Segments {
    fn from(bytes: &'static [u8]) -> Self {
        Bytes::from_static(bytes).into()
    }
}

impl From<Vec<Bytes>> for Segments {
    fn from(mut pieces: Vec<Bytes>) -> Self {
        pieces.retain(|piece| !piece.is_empty());
        Self(if pieces.is_empty() { Repr::Empty } else { Repr::Many(pieces) })
    }
}

impl FromIterator<Bytes> for Segments {
    fn from_iter<I: IntoIterator<Item = Bytes>>(pieces: I) -> Self {
        let mut segments = Self::new();
        pieces.into_iter().for_each(|piece| segments.push(piece));
        segments
    }
}

/// Equal if the bytes are equal, however they are divided into pieces.
impl PartialEq for Segments {
    fn eq(&self, other: &Self) -> bool {
        match (self.pieces(), other.pieces()) {
            ([a], [b]) => a == b,
            _ => self.pieces().iter().flatten().eq(other.pieces().iter().flatten()),
        }
    }
}

impl Eq for Segments {}

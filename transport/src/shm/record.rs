//! The records of the ring: one for each frame.
//!
//! A small frame is one record, from which the receiver copies it. A large one lies in a buffer, and its record says where.

use std::sync::Arc;

use super::constant::Constant;
use crate::{Body, Frame};

/// Bytes of the longest header.
pub const MAX_HEADER: usize = 32;
/// Bytes of the largest frame that goes through the ring. Above that, a lent buffer is faster than two copies.
pub(crate) const INLINE: usize = 8 << 10;
/// Bytes of a reference to a buffer.
pub(super) const REFERENCE: usize = 32;

/// The record has the header, the head and the body.
pub(super) const WHOLE: u8 = 1;
/// The record has a reference, the header and perhaps the head. The rest lies in a buffer.
pub(super) const REFERRING: u8 = 2;

/// What the peer needs to find a buffer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Use {
    pub(super) slot: u8,
    pub(super) serial: u32,
}

/// Where the bytes of a large frame are.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Reference {
    pub(super) used: Use,
    /// The first of them.
    pub(super) at: u64,
    pub(super) len: u64,
    /// Bytes of the head among them.
    pub(super) head: u32,
}

impl Reference {
    pub(super) fn encode(self) -> [u8; REFERENCE] {
        let mut bytes = [0; REFERENCE];
        bytes[0] = self.used.slot;
        bytes[4..8].copy_from_slice(&self.used.serial.to_le_bytes());
        bytes[8..16].copy_from_slice(&self.at.to_le_bytes());
        bytes[16..24].copy_from_slice(&self.len.to_le_bytes());
        bytes[24..28].copy_from_slice(&self.head.to_le_bytes());
        bytes
    }

    pub(super) fn decode(bytes: &[u8; REFERENCE]) -> Self {
        let word = |at: usize| u64::from_le_bytes(std::array::from_fn(|i| bytes[at + i]));
        let used = Use { slot: bytes[0], serial: (word(0) >> 32) as u32 };
        Self { used, at: word(8), len: word(16), head: word(24) as u32 }
    }
}

/// Bytes of a frame's record, and of its buffer if it needs one. A head as large as a message lies in the buffer, too.
#[inline]
pub(super) fn needs(header: usize, frame: &Frame) -> (usize, usize) {
    let (head, body) = (frame.head.len(), frame.body.len() as usize);
    match head + body {
        all if all <= INLINE => (header + all, 0),
        all if head > INLINE => (REFERENCE + header, all),
        _ => (REFERENCE + header + head, body),
    }
}

/// How many bytes of a large frame's head its record has: all or none.
pub(super) fn head_in_record(frame: &Frame) -> usize {
    if frame.head.len() > INLINE { 0 } else { frame.head.len() }
}

#[inline]
pub(super) fn label(kind: u8, header: usize, head: usize) -> u32 {
    u32::from(kind) | (header as u32) << 8 | (head as u32) << 16
}

/// The body, if it lies in a buffer that the peer may read. A head as large as a message has to be copied anyway.
///
/// The peer can read the whole buffer, so one that is not `trusted` gets a buffer only if the body is all of it.
pub(super) fn constant_body(frame: &Frame, trusted: bool) -> Option<(Arc<Constant>, usize)> {
    match &frame.body {
        Body::Bytes(bytes) if frame.head.len() <= INLINE => {
            Constant::find(bytes).filter(|(constant, at)| trusted || (*at == 0 && bytes.len() == constant.used_len()))
        }
        _ => None,
    }
}

/// The bytes of a body.
#[inline]
pub(super) fn pieces(body: &Body) -> impl Iterator<Item = &[u8]> {
    (0..).map_while(|number| piece(body, number))
}

/// One piece of a body.
#[inline]
pub(super) fn piece(body: &Body, number: usize) -> Option<&[u8]> {
    match body {
        Body::Bytes(bytes) if number == 0 => Some(bytes),
        Body::Buf(buf) if number == 0 => Some(buf.as_slice()),
        Body::Segments(segments) => segments.get(number).map(|bytes| &bytes[..]),
        Body::Lent(lent) if number == 0 => Some(lent.copy()),
        _ => None,
    }
}

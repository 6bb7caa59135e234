//! The 12 bytes that each frame begins with.

use super::{Limits, WireError};

/// Bytes of a frame before its meta: magic, body size, meta size.
pub const FRAME_HEADER_LEN: usize = 12;

/// The first bytes of a call's frame.
pub const PRPC_MAGIC: [u8; 4] = *b"PRPC";

/// The first bytes of a stream's frame.
pub const STRM_MAGIC: [u8; 4] = *b"STRM";

/// The kind and the sizes of a frame.
#[derive(Clone, Copy)]
pub(crate) struct Header {
    /// The frame belongs to a call, and not to a stream.
    pub(super) is_prpc: bool,
    /// Bytes after the header.
    pub(crate) body: u32,
    /// Bytes of the meta among them.
    pub(super) meta: u32,
}

impl Header {
    /// Reads the header that `bytes` begin with. If there is none, [`no_header`] says why.
    #[inline]
    pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
        let bytes: &[u8; FRAME_HEADER_LEN] = bytes.first_chunk()?;
        let word = |at: usize| bytes[at..].first_chunk().copied().unwrap_or_default();
        // A pattern would be compared byte by byte.
        let is_prpc = word(0) == PRPC_MAGIC;
        let header = Self { is_prpc, body: u32::from_be_bytes(word(4)), meta: u32::from_be_bytes(word(8)) };
        (is_prpc || word(0) == STRM_MAGIC).then_some(header)
    }

    #[inline]
    pub(super) fn encode(self) -> [[u8; 4]; 3] {
        [if self.is_prpc { PRPC_MAGIC } else { STRM_MAGIC }, self.body.to_be_bytes(), self.meta.to_be_bytes()]
    }

    #[inline]
    pub(crate) fn is_within(self, limits: &Limits) -> bool {
        self.body <= limits.max_body_size && self.meta <= self.body && self.meta <= limits.max_meta_size
    }

    /// The error for a frame that is not within `limits`.
    #[cold]
    pub(super) fn excess(self, limits: &Limits) -> WireError {
        if self.body > limits.max_body_size {
            WireError::BodyTooLarge { size: self.body, limit: limits.max_body_size }
        } else if self.meta > self.body {
            WireError::MetaExceedsBody { meta: self.meta, body: self.body }
        } else {
            WireError::MetaTooLarge { size: self.meta, limit: limits.max_meta_size }
        }
    }

    pub(super) fn frame_len(self) -> u64 {
        FRAME_HEADER_LEN as u64 + u64::from(self.body)
    }
}

/// The error is [`WireError::Length`] if more bytes are needed.
#[cold]
pub(super) fn no_header(bytes: &[u8]) -> WireError {
    let known = &bytes[..bytes.len().min(4)];
    let mut found = [0; 4];
    found[..known.len()].copy_from_slice(known);
    if PRPC_MAGIC.starts_with(known) || STRM_MAGIC.starts_with(known) {
        WireError::Length { claimed: FRAME_HEADER_LEN as u64, actual: bytes.len() as u64 }
    } else {
        WireError::Magic { found }
    }
}

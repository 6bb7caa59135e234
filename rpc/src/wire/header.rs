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
    /// Reads the header that `bytes` begin with. The error is [`WireError::Length`] if more bytes are needed.
    #[inline]
    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, WireError> {
        match bytes.first_chunk() {
            Some(&[a, b, c, d, b0, b1, b2, b3, m0, m1, m2, m3]) if matches!([a, b, c, d], PRPC_MAGIC | STRM_MAGIC) => {
                let (body, meta) = (u32::from_be_bytes([b0, b1, b2, b3]), u32::from_be_bytes([m0, m1, m2, m3]));
                Ok(Self { is_prpc: [a, b, c, d] == PRPC_MAGIC, body, meta })
            }
            _ => Err(no_header(bytes)),
        }
    }

    #[inline]
    pub(super) fn encode(self) -> [[u8; 4]; 3] {
        [if self.is_prpc { PRPC_MAGIC } else { STRM_MAGIC }, self.body.to_be_bytes(), self.meta.to_be_bytes()]
    }

    /// Which limit the frame exceeds.
    #[inline]
    pub(crate) fn exceed(self, limits: &Limits) -> Option<WireError> {
        if self.body > limits.max_body_size {
            return Some(WireError::BodyTooLarge { size: self.body, limit: limits.max_body_size });
        }
        if self.meta > self.body {
            return Some(WireError::MetaExceedsBody { meta: self.meta, body: self.body });
        }
        if self.meta > limits.max_meta_size {
            return Some(WireError::MetaTooLarge { size: self.meta, limit: limits.max_meta_size });
        }
        None
    }

    pub(super) fn frame_len(self) -> u64 {
        FRAME_HEADER_LEN as u64 + u64::from(self.body)
    }
}

#[cold]
fn no_header(bytes: &[u8]) -> WireError {
    let known = &bytes[..bytes.len().min(4)];
    let mut found = [0; 4];
    found[..known.len()].copy_from_slice(known);
    if PRPC_MAGIC.starts_with(known) || STRM_MAGIC.starts_with(known) {
        WireError::Length { claimed: FRAME_HEADER_LEN as u64, actual: bytes.len() as u64 }
    } else {
        WireError::Magic { found }
    }
}

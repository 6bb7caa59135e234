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
pub(super) struct Header {
    /// The frame belongs to a call, and not to a stream.
    pub(super) is_prpc: bool,
    /// Bytes after the header.
    pub(super) body: u32,
    /// Bytes of the meta among them.
    pub(super) meta: u32,
}

impl Header {
    /// Reads the header that `bytes` begin with. `None` if it is not complete.
    #[inline]
    pub(super) fn decode(bytes: &[u8]) -> Result<Option<Self>, WireError> {
        let Some(header @ &[a, b, c, d, ..]) = bytes.first_chunk::<FRAME_HEADER_LEN>() else {
            return check_partial_magic(bytes).map(|()| None);
        };
        match [a, b, c, d] {
            found @ (PRPC_MAGIC | STRM_MAGIC) => Ok(Some(Self::with_sizes(found == PRPC_MAGIC, header))),
            found => Err(WireError::Magic { found }),
        }
    }

    /// Reads the header if it is that of a call.
    #[inline]
    pub(super) fn of_call(header: &[u8; FRAME_HEADER_LEN]) -> Option<Self> {
        header.starts_with(&PRPC_MAGIC).then(|| Self::with_sizes(true, header))
    }

    #[inline]
    fn with_sizes(is_prpc: bool, &[_, _, _, _, b0, b1, b2, b3, m0, m1, m2, m3]: &[u8; FRAME_HEADER_LEN]) -> Self {
        Self { is_prpc, body: u32::from_be_bytes([b0, b1, b2, b3]), meta: u32::from_be_bytes([m0, m1, m2, m3]) }
    }

    #[inline]
    pub(super) fn encode(self) -> [[u8; 4]; 3] {
        [if self.is_prpc { PRPC_MAGIC } else { STRM_MAGIC }, self.body.to_be_bytes(), self.meta.to_be_bytes()]
    }

    /// Which limit the frame exceeds.
    #[inline]
    pub(super) fn exceed(self, limits: &Limits) -> Option<WireError> {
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
fn check_partial_magic(bytes: &[u8]) -> Result<(), WireError> {
    let known = &bytes[..bytes.len().min(4)];
    let mut found = [0; 4];
    found[..known.len()].copy_from_slice(known);
    if PRPC_MAGIC.starts_with(known) || STRM_MAGIC.starts_with(known) {
        Ok(())
    } else {
        Err(WireError::Magic { found })
    }
}

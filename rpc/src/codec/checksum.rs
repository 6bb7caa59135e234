//! Checksums of messages and attachments.

use crate::wire::RpcMeta;

/// How a frame's message is protected against corruption.
///
/// A request with a wrong checksum fails with [`EREQUEST`](crate::Code::EREQUEST) before its handler runs, and a response fails
/// with [`ERESPONSE`](crate::Code::ERESPONSE). The connection stays open, and by default the call is not retried. A checksum can
/// cost a copy if you receive an attachment into your own buffers.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum ChecksumType {
    /// No checksum.
    #[default]
    None = 0,
    /// CRC-32C.
    Crc32c = 1,
}

impl ChecksumType {
    /// The type with this number on the wire.
    #[doc(hidden)]
    pub fn from_wire(number: i32) -> Option<Self> {
        [Self::None, Self::Crc32c].into_iter().find(|known| known.to_wire() == number)
    }

    /// The number on the wire.
    #[doc(hidden)]
    pub fn to_wire(self) -> i32 {
        self as i32
    }
}

/// brpc adds this to the rotated checksum. Otherwise the CRC would protect data that contains CRCs less well.
const MASK_DELTA: u32 = 0xa282_ead8;

/// Calculates `checksum_value` for CRC-32C. `pieces` are the message as it is sent, perhaps compressed, and the
/// attachment if the checksum covers it. As in brpc, the CRC is rotated right by 15 bits, a constant is added, and the
/// result is big-endian.
pub fn crc32c_value<'a>(pieces: impl IntoIterator<Item = &'a [u8]>) -> [u8; 4] {
    let crc = pieces.into_iter().fold(0, crc32c::crc32c_append);
    crc.rotate_right(15).wrapping_add(MASK_DELTA).to_be_bytes()
}

/// Whether the checksum in `meta` is right.
pub(crate) fn verify_checksum(meta: &RpcMeta<'_>, message: &[u8], attachment: &[u8]) -> Result<(), &'static str> {
    match ChecksumType::from_wire(meta.checksum_type) {
        Some(ChecksumType::None) => Ok(()),
        Some(ChecksumType::Crc32c) => {
            let covered = if meta.checksum_with_attachment { attachment } else { &[] };
            if meta.checksum_value == crc32c_value([message, covered]) {
                Ok(())
            } else {
                Err("checksum does not match")
            }
        }
        None => Err("unknown checksum type"),
    }
}

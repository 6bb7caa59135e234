//! The compression and checksum algorithms that a call can use.

mod checksum;
mod compress;

pub use checksum::ChecksumType;
#[doc(hidden)]
pub use checksum::crc32c_value;
pub(crate) use checksum::verify_checksum;
pub use compress::CompressType;
#[doc(hidden)]
pub use compress::{CompressError, DecompressError};

// These turn calls into frames and back. They belong to the layer above, and have their public path here.
#[doc(hidden)]
pub use crate::call::decode::{decode_request, decode_request_message, decode_response, decode_response_message};
#[doc(hidden)]
pub use crate::call::encode::AttemptMeta;
#[doc(hidden)]
pub use crate::compat::{encode_request, encode_response, encode_response_with};

/// The default limit for a decompressed message: 64 MiB, the same as for a whole frame.
#[doc(hidden)]
pub const MAX_MESSAGE_SIZE: usize = 64 << 20;

//! The compression and checksum algorithms that a call can use, and the check of Arrow's IPC format.

pub(crate) mod arrow;
pub(crate) mod checksum;
pub(crate) mod compress;

pub use checksum::ChecksumType;
pub(crate) use checksum::crc32c_value;
pub(crate) use checksum::verify_checksum;
pub use compress::CompressType;
pub(crate) use compress::DecompressError;

/// The default limit for a decompressed message: 64 MiB.
pub(crate) const MAX_MESSAGE_SIZE: usize = 64 << 20;

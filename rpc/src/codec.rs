//! The compression and checksum algorithms that a call can use.

// The hidden items of this module turn messages into frames and back.

mod checksum;
mod compress;
mod decode;
mod encode;

use bytes::Bytes;
use prost::Message;
use ucrpc_transport::keep::Fields;

pub use checksum::ChecksumType;
#[doc(hidden)]
pub use checksum::crc32c_value;
pub use compress::CompressType;
#[doc(hidden)]
pub use compress::{CompressError, DecompressError};
pub(crate) use decode::{bad_request, check_request, decode_parts};
#[doc(hidden)]
pub use decode::{decode_request, decode_response};
#[doc(hidden)]
pub use encode::{AttemptMeta, encode_request, encode_response, encode_response_with};
pub(crate) use encode::{encode_attempt, encode_error, encode_signal, encode_success};

use crate::{Code, Status};

/// The default limit for a decompressed message: 64 MiB, the same as for a whole frame.
#[doc(hidden)]
pub const MAX_MESSAGE_SIZE: usize = 64 << 20;

/// Decodes a request's message.
///
/// # Errors
///
/// [`Code::EREQUEST`] if the bytes are not a valid `M`.
#[doc(hidden)]
#[inline(always)]
pub fn decode_request_message<M: Message + Default>(message: Bytes) -> Result<M, Status> {
    let mut decoded = M::default();
    decoded
        .merge(Fields::from(message))
        .map_err(|error| Status::new(Code::EREQUEST, format!("cannot parse request: {error}")))?;
    Ok(decoded)
}

/// Decodes a response's message.
///
/// # Errors
///
/// [`Code::ERESPONSE`] if the bytes are not a valid `M`.
#[doc(hidden)]
#[inline]
pub fn decode_response_message<M: Message + Default>(message: Bytes) -> Result<M, Status> {
    let mut decoded = M::default();
    decoded
        .merge(Fields::from(message))
        .map_err(|error| Status::new(Code::ERESPONSE, format!("cannot parse response: {error}")))?;
    Ok(decoded)
}

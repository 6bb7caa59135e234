//! From messages to frames and back: serialization, compression, checksums.

mod checksum;
mod compress;
mod decode;
mod encode;

use bytes::Bytes;
use prost::Message;
use ucrpc_transport::keep::Fields;

pub use checksum::{ChecksumType, crc32c_value};
pub use compress::{CompressError, CompressType, DecompressError};
pub(crate) use decode::{bad_request, check_request, decode_parts};
pub use decode::{decode_request, decode_response};
pub use encode::{AttemptMeta, encode_request, encode_response, encode_response_with};
pub(crate) use encode::{encode_attempt, encode_error, encode_signal, encode_success};

use crate::{Code, Status};

/// The default limit for a decompressed message: 64 MiB, the same as for a whole frame.
pub const MAX_MESSAGE_SIZE: usize = 64 << 20;

/// Decodes a request's message.
///
/// # Errors
///
/// [`Code::EREQUEST`] if the bytes are not a valid `M`.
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
#[inline]
pub fn decode_response_message<M: Message + Default>(message: Bytes) -> Result<M, Status> {
    let mut decoded = M::default();
    decoded
        .merge(Fields::from(message))
        .map_err(|error| Status::new(Code::ERESPONSE, format!("cannot parse response: {error}")))?;
    Ok(decoded)
}

//! Compression of messages, with a limit on what a peer's message may become.
//!
//! - `snappy`: one raw snappy block (a varint of the length, then the data), not the framing format.
//! - `gzip`, `zlib`: one member of RFC 1952, one stream of RFC 1950.
//! - `lz4`: brpc reserves the number, but has released no implementation. This is the format that was proposed for
//!   brpc: a varint of the length as in snappy, then one LZ4 block.

use std::io::{Read, Write};

use bytes::{BufMut, Bytes};
use thiserror::Error;
use ucrpc_transport::__private::gather::Memory;

use crate::wire::MessageBuf;

/// How a frame's message is compressed. Attachments are never compressed.
///
/// A message is compressed on the thread that sends it, which for a response is normally the server's dispatcher. After
/// decompression, it may be as large as the receiver's [`max_message`](crate::server::ServerBuilder::max_message).
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum CompressType {
    /// Not compressed.
    #[default]
    None = 0,
    /// Snappy: fast.
    Snappy = 1,
    /// Gzip: small, slow.
    Gzip = 2,
    /// Zlib: gzip's algorithm with a shorter header.
    Zlib = 3,
    /// LZ4: fast. Released versions of brpc do not understand it.
    Lz4 = 4,
}

impl CompressType {
    /// The type with this number on the wire.
    #[doc(hidden)]
    pub fn from_wire(number: i32) -> Option<Self> {
        [Self::None, Self::Snappy, Self::Gzip, Self::Zlib, Self::Lz4]
            .into_iter()
            .find(|known| known.to_wire() == number)
    }

    /// The number on the wire.
    #[doc(hidden)]
    pub fn to_wire(self) -> i32 {
        self as i32
    }
}

/// A message that cannot be compressed.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum CompressError {
    /// The message is longer than the format allows: 4 GiB - 1.
    #[error("message of {len} bytes is too long to compress")]
    TooLong {
        /// Bytes of the message.
        len: usize,
    },
    /// The compressor failed.
    #[error("cannot compress")]
    Failed(#[source] Box<dyn std::error::Error + Send + Sync>),
}

impl CompressError {
    fn failed(source: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> Self {
        Self::Failed(source.into())
    }
}

/// A message that cannot be decompressed.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum DecompressError {
    /// The message would become longer than allowed. This is noticed before that much memory is taken.
    #[error("the message is longer than the receiver's max_message of {limit} bytes")]
    TooLong {
        /// The limit.
        limit: usize,
    },
    /// The data is not in this format, is incomplete, or continues after its end.
    #[error("compressed message is corrupt")]
    Corrupt(#[source] Option<Box<dyn std::error::Error + Send + Sync>>),
}

impl DecompressError {
    fn corrupt(source: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> Self {
        Self::Corrupt(Some(source.into()))
    }
}

/// How many bytes a byte of a snappy block can become. A copy of 64 bytes takes three.
const SNAPPY_MAX_RATIO: usize = 22;

/// How many bytes a byte of an LZ4 block can become. A length byte stands for 255.
const LZ4_MAX_RATIO: usize = 255;

/// How many bytes a byte of a deflate stream can become. 258 bytes take two bits.
const DEFLATE_MAX_RATIO: usize = 1032;

/// The first size of the output buffer for zlib, whose format does not tell the length. It doubles as needed, which
/// keeps small messages cheap.
const FIRST_CHUNK: usize = 4 << 10;

impl CompressType {
    /// Compresses `message`. `names` means the same as for [`MessageBuf::with_capacity`].
    ///
    /// # Errors
    ///
    /// If the message is too long for the format.
    #[doc(hidden)]
    pub fn compress(self, message: MessageBuf, names: usize) -> Result<MessageBuf, CompressError> {
        if self == Self::None {
            return Ok(message);
        }
        let message = message.freeze();
        let input = &message[..];
        let len = u32::try_from(input.len()).map_err(|_| CompressError::TooLong { len: input.len() })?;
        let stream = || MessageBuf::with_capacity(input.len() / 2 + 64, names);
        // A block needs room for the worst case. The copy keeps a message that waits for its peer from holding all of that.
        Ok(match self {
            Self::None => unreachable!("it has returned"),
            Self::Snappy => {
                let mut block = Memory::new(snap::raw::max_compress_len(input.len()));
                let end = snap::raw::Encoder::new().compress(input, &mut block).map_err(CompressError::failed)?;
                MessageBuf::copy_from_slice(&block[..end], names)
            }
            Self::Lz4 => {
                let start = prost::length_delimiter_len(len as usize);
                let mut block = Memory::new(start + lz4_flex::block::get_maximum_output_size(input.len()));
                prost::encode_length_delimiter(len as usize, &mut &mut block[..start])
                    .map_err(CompressError::failed)?;
                let written =
                    lz4_flex::block::compress_into(input, &mut block[start..]).map_err(CompressError::failed)?;
                MessageBuf::copy_from_slice(&block[..start + written], names)
            }
            Self::Gzip => {
                let mut out = stream();
                let mut encoder = flate2::write::GzEncoder::new(out.out().writer(), flate2::Compression::default());
                encoder.write_all(input).and_then(|()| encoder.finish().map(drop)).map_err(CompressError::failed)?;
                out
            }
            Self::Zlib => {
                let mut out = stream();
                let mut encoder = flate2::write::ZlibEncoder::new(out.out().writer(), flate2::Compression::default());
                encoder.write_all(input).and_then(|()| encoder.finish().map(drop)).map_err(CompressError::failed)?;
                out
            }
        })
    }

    /// Decompresses `message`, to at most `limit` bytes. The result's buffer is at most a quarter longer than
    /// `limit`. While it grows, which only zlib needs, the former buffer of half its length may also exist.
    ///
    /// # Errors
    ///
    /// If the result would be longer, or the data are corrupt.
    #[doc(hidden)]
    pub fn decompress(self, message: Bytes, limit: usize) -> Result<Bytes, DecompressError> {
        match self {
            Self::None if message.len() > limit => Err(DecompressError::TooLong { limit }),
            Self::None => Ok(message),
            Self::Snappy => decompress_snappy(&message, limit),
            Self::Gzip => decompress_gzip(&message, limit),
            Self::Zlib => {
                let mut decoder = flate2::bufread::ZlibDecoder::new(&message[..]);
                let inflated = inflate(&mut decoder, limit)?;
                at_end(decoder.into_inner(), inflated)
            }
            Self::Lz4 => decompress_lz4(&message, limit),
        }
    }
}

/// Checks the length that a block claims, before memory is taken for it.
fn check_claim(claim: usize, input: &[u8], ratio: usize, limit: usize) -> Result<(), DecompressError> {
    if claim > limit {
        return Err(DecompressError::TooLong { limit });
    }
    if claim > input.len().saturating_mul(ratio) {
        return Err(DecompressError::corrupt("claimed length is impossible"));
    }
    Ok(())
}

fn decompress_snappy(input: &[u8], limit: usize) -> Result<Bytes, DecompressError> {
    let claim = snap::raw::decompress_len(input).map_err(DecompressError::corrupt)?;
    check_claim(claim, input, SNAPPY_MAX_RATIO, limit)?;
    let mut out = Memory::new(claim);
    let len = snap::raw::Decoder::new().decompress(input, &mut out).map_err(DecompressError::corrupt)?;
    out.truncate(len);
    Ok(out.freeze(0))
}

fn decompress_lz4(input: &[u8], limit: usize) -> Result<Bytes, DecompressError> {
    let mut block = input;
    let claim = prost::decode_length_delimiter(&mut block).map_err(DecompressError::corrupt)?;
    check_claim(claim, block, LZ4_MAX_RATIO, limit)?;
    let mut out = Memory::new(claim);
    let len = lz4_flex::block::decompress_into(block, &mut out).map_err(DecompressError::corrupt)?;
    if len != claim {
        return Err(DecompressError::corrupt("length differs from the claimed one"));
    }
    Ok(out.freeze(0))
}

fn decompress_gzip(input: &[u8], limit: usize) -> Result<Bytes, DecompressError> {
    // The format ends with the length, and the decoder checks it at the end.
    let claim = input.last_chunk().map_or(0, |last| u32::from_le_bytes(*last) as usize);
    check_claim(claim, input, DEFLATE_MAX_RATIO, limit)?;
    let mut decoder = flate2::bufread::GzDecoder::new(input);
    let mut out = vec![0; claim];
    decoder.read_exact(&mut out).map_err(DecompressError::corrupt)?;
    match decoder.read(&mut [0]).map_err(DecompressError::corrupt)? {
        0 => at_end(decoder.into_inner(), out),
        _ => Err(DecompressError::corrupt("length differs from the claimed one")),
    }
}

/// Reads to the end, in a buffer that is never longer than `limit`.
fn inflate(reader: &mut impl Read, limit: usize) -> Result<Vec<u8>, DecompressError> {
    let mut out = Vec::new();
    let mut len = 0;
    loop {
        if len == out.len() {
            if len == limit {
                // The buffer is full. That is fine only if the data end here.
                return match reader.read(&mut [0]).map_err(DecompressError::corrupt)? {
                    0 => Ok(out),
                    _ => Err(DecompressError::TooLong { limit }),
                };
            }
            let longer = (len * 2).clamp(FIRST_CHUNK, limit.max(FIRST_CHUNK)).min(limit);
            out.reserve_exact(longer - len);
            out.resize(longer, 0);
        }
        match reader.read(&mut out[len..]).map_err(DecompressError::corrupt)? {
            0 => {
                out.truncate(len);
                out.shrink_to_fit();
                return Ok(out);
            }
            read => len += read,
        }
    }
}

fn at_end(rest: &[u8], inflated: Vec<u8>) -> Result<Bytes, DecompressError> {
    if rest.is_empty() { Ok(inflated.into()) } else { Err(DecompressError::corrupt("data after the end")) }
}

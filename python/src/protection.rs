//! The compression and the checksum of a request.

use pyo3::prelude::*;
use ucrpc::{Call, Channel, ChecksumType, CompressType};

use crate::errors::invalid;

/// `Protection` in `_payload/_options.py`: the name of the compression, whether there is a checksum, and whether it
/// covers the attachment.
#[derive(FromPyObject)]
pub(crate) struct Protection(Option<String>, bool, bool);

impl Protection {
    pub(crate) fn apply<Req, Resp>(self, call: Call<Channel, Req, Resp>) -> PyResult<Call<Channel, Req, Resp>> {
        let Self(compression, has_checksum, covers_attachment) = self;
        let compression = match compression.as_deref() {
            None => CompressType::None,
            Some("gzip") => CompressType::Gzip,
            Some("lz4") => CompressType::Lz4,
            Some("snappy") => CompressType::Snappy,
            Some("zlib") => CompressType::Zlib,
            Some(other) => {
                return Err(invalid(format!(r#"compression is {other:?}: use "gzip", "lz4", "snappy" or "zlib""#)));
            }
        };
        let checksum = if has_checksum { ChecksumType::Crc32c } else { ChecksumType::None };
        Ok(call.compress(compression).checksum(checksum, covers_attachment))
    }
}

//! How openraft's messages and the application's entries become bytes.

use std::io;

use serde::Serialize;
use serde::de::DeserializeOwned;

/// A serde format. All nodes of a cluster need the same.
///
/// The default, [`Postcard`], does not describe its own structure. Supply another codec if your entries use `#[serde(flatten)]`,
/// `#[serde(untagged)]`, `#[serde(tag)]` or `skip_serializing_if`, or if you add fields to them during a rolling upgrade.
pub trait Codec: Send + Sync + 'static {
    /// Each request carries this name, and a node with another one refuses it.
    const NAME: &'static str;

    /// Appends `value` to `out`. It must serialize the value only once, because each pass adds its [`Blob`](crate::Blob)s to the call.
    fn encode<T: Serialize>(value: &T, out: &mut Vec<u8>) -> io::Result<()>;

    /// Reads a value that fills `bytes`.
    fn decode<T: DeserializeOwned>(bytes: &[u8]) -> io::Result<T>;
}

/// The format of the crate `postcard`, which is compact and fast.
#[derive(Debug)]
pub struct Postcard;

impl Codec for Postcard {
    const NAME: &'static str = "postcard";

    #[inline]
    fn encode<T: Serialize>(value: &T, out: &mut Vec<u8>) -> io::Result<()> {
        postcard::to_extend(value, out).map_err(io::Error::other)
    }

    #[inline]
    fn decode<T: DeserializeOwned>(bytes: &[u8]) -> io::Result<T> {
        match postcard::take_from_bytes(bytes).map_err(io::Error::other)? {
            (value, []) => Ok(value),
            (_, rest) => Err(io::Error::other(format!("{} bytes are left over", rest.len()))),
        }
    }
}

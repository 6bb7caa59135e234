//! The payload of a send, and how it travels.

use bytes::Bytes;

use crate::memory::PoolBuf;

/// How a payload is transferred. ucrpc always decides this, never UCX.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Mode {
    /// Together with the header. Above UCX's fragment size, the receiving UCX allocates the whole length that the peer
    /// claims.
    Eager,
    /// The receiver gets an announcement and fetches the payload.
    Rendezvous,
}

/// A contiguous payload that the operation owns.
#[derive(Debug)]
pub(crate) enum Payload {
    /// Shared memory of the application.
    Bytes(Bytes),
    /// A pool buffer, registered with the device if the device needs that.
    Pool(PoolBuf),
}

impl Payload {
    pub(crate) fn as_slice(&self) -> &[u8] {
        match self {
            Self::Bytes(bytes) => bytes,
            Self::Pool(buf) => buf,
        }
    }
}

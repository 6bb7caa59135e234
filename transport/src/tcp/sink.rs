//! The interface through which the reader delivers frames.

use bytes::Bytes;

use crate::{
    error::{Error, ErrorKind},
    frame::{Body, RecvBuf},
};

/// Receives the frames of one connection.
///
/// If any of these functions fails, reading ends, and the reader must not be used again.
pub(crate) trait Sink {
    /// Whether to choose memory for every body, however short. True if there is a planner.
    fn wants_plan(&self) -> bool {
        false
    }

    /// Checks the header of a frame, and returns how many bytes of the payload belong to the head. Called once per
    /// frame, and only for ucrpc's own format.
    fn on_header(&mut self, header: &[u8], payload_len: u64) -> Result<u64, Error>;

    /// Chooses where a body goes. Called for bodies of at least [`DIRECT_BODY`](super::lengths::DIRECT_BODY) bytes, or
    /// for all if [`Sink::wants_plan`] is true, but never for an empty one.
    fn place(&mut self, header: &[u8], head: &Bytes, body_len: u64) -> Result<Decision, Error>;

    /// Enlarges `buf`, which is full and holds the beginning of a part of `len` bytes. Returns `false` if there is no
    /// memory now; the next read then asks again.
    fn grow(&mut self, buf: &mut RecvBuf, len: usize, is_body: bool) -> Result<bool, Error>;

    /// Receives a complete frame. The header is empty for foreign protocols.
    fn on_frame(&mut self, header: &[u8], head: Bytes, body: Body) -> Result<(), Error>;

    /// Takes as many whole frames from the beginning of `bytes` as it can without the reader, and returns their length. They
    /// have no body, and a head of at most `most` bytes.
    fn take_small(&mut self, _mode: &super::Mode, _bytes: &[u8], _most: usize) -> Result<usize, Error> {
        Ok(0)
    }

    /// Receives the head of a frame whose body was refused, after the whole body has been thrown away.
    fn on_discarded(&mut self, header: &[u8], head: Bytes) -> Result<(), Error>;
}

/// Where a body goes.
#[derive(Debug)]
pub(crate) enum Decision {
    /// Receive it into this memory.
    Into(Target),
    /// Receive it into memory that [`Sink::grow`] provides.
    Pool,
    /// Throw it away while it arrives.
    Discard,
    /// Stop reading until the application has decided.
    Pause,
}

/// Memory for one body.
#[derive(Debug)]
pub(crate) struct Target {
    /// The buffer, at least as long as the body.
    pub(crate) buf: RecvBuf,
    /// How to deliver the body.
    pub(crate) returned_as: BufKind,
}

/// How to deliver a received body.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum BufKind {
    /// Immutable, as [`Body::Bytes`].
    Bytes,
    /// As [`Body::Buf`], which returns the buffer to its owner.
    Own,
}

impl Target {
    pub(super) fn check(&self, body_len: u64) -> Result<(), Error> {
        let len = self.buf.len() as u64;
        if len < body_len {
            let text = format!("a body of {body_len} bytes does not fit into the planned buffer of {len}");
            return Err(Error::new(ErrorKind::Invalid, text));
        }
        Ok(())
    }
}

//! What takes the frames that a reader finds in a stream, and chooses memory for their bodies.

use bytes::Bytes;

use crate::{Frame, RecvBuf, Result, buffer::Target};

/// Where the [`Sink`] wants a body.
pub(crate) enum Destination {
    /// In memory that it [enlarges](Sink::grow) as the bytes come.
    Pool,
    Into(Target),
    /// It will say so with `Reader::resume`.
    Later,
    Nowhere,
}

/// Receives the frames of one connection. After an error, the reader must not be used again.
pub(crate) trait Sink {
    /// Returns true if memory is chosen for every body, however short.
    fn wants_plan(&self) -> bool;

    /// Checks the header of the next frame, and returns how many bytes of the payload belong to the head. Only ucrpc's own
    /// format has headers.
    fn on_header(&mut self, header: &[u8], payload_len: u64) -> Result<u64>;

    /// Chooses where a body goes that is not empty.
    fn place(&mut self, head: &Bytes, body_len: u64) -> Result<Destination>;

    /// Enlarges `buf`, which is full and holds the beginning of a part of `len` bytes. Returns `false` if there is no
    /// memory now; the next read then asks again.
    fn grow(&mut self, buf: &mut RecvBuf, len: usize, is_body: bool) -> Result<bool>;

    fn on_frame(&mut self, frame: Frame) -> Result<()>;

    /// Does the same for the usual frame, which has no body and has arrived whole.
    fn on_head(&mut self, head: Bytes) -> Result<()> {
        self.on_frame(head.into())
    }

    /// Takes several such frames of a foreign protocol.
    fn on_heads(&mut self, mut heads: impl Iterator<Item = Bytes>) -> Result<()>
    where
        Self: Sized,
    {
        heads.try_for_each(|head| self.on_head(head))
    }
}

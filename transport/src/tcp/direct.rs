//! Receives a large part of a frame directly into its final memory: a body or a large head.

use std::io::{self, IoSliceMut};

use bytes::{Bytes, BytesMut};

use super::{
    Stream,
    lengths::Lengths,
    sink::{BufKind, Sink, Target},
};
use crate::{
    error::Error,
    frame::{Body, RecvBuf},
    proto::header::MAX_HEADER,
};

/// A frame that waits for its body.
pub(super) struct Held {
    pub(super) header: Header,
    pub(super) head: Bytes,
    /// Bytes of the body that are still to come. While the body is being received, this stays at its full length.
    pub(super) body_len: u64,
}

#[derive(Clone, Copy)]
pub(super) struct Header {
    bytes: [u8; MAX_HEADER],
    len: usize,
}

pub(super) struct Direct {
    part: Part,
    target: Target,
    /// Whether the sink enlarges the target when it is full.
    grows: bool,
    pub(super) len: usize,
    filled: usize,
}

enum Part {
    /// Everything before the body.
    Head(Lengths),
    Body(Held),
}

/// A part that has arrived completely.
pub(super) enum Whole {
    Head(Bytes, Lengths),
    Body(Held, Body),
}

impl Direct {
    /// Receives a body into memory that was chosen for it.
    pub(super) fn planned(held: Held, target: Target) -> Self {
        let len = held.body_len as usize;
        Self { part: Part::Body(held), target, grows: false, len, filled: 0 }
    }

    /// Receives a body into memory that the sink provides step by step.
    pub(super) fn pooled(held: Held) -> Self {
        let len = held.body_len as usize;
        Self::growing(Part::Body(held), len)
    }

    /// Receives everything before a frame's body.
    pub(super) fn head(lengths: Lengths) -> Self {
        Self::growing(Part::Head(lengths), lengths.buffered_len())
    }

    fn growing(part: Part, len: usize) -> Self {
        let target = Target { buf: RecvBuf::Bytes(BytesMut::new()), returned_as: BufKind::Bytes };
        Self { part, target, grows: true, len, filled: 0 }
    }

    /// Checks that the chosen memory is long enough.
    pub(super) fn check(&self) -> Result<(), Error> {
        if self.grows { Ok(()) } else { self.target.check(self.len as u64) }
    }

    pub(super) fn is_whole(&self) -> bool {
        self.filled == self.len
    }

    /// Bytes of memory that the part occupies.
    pub(super) fn held(&self) -> usize {
        let head = if let Part::Body(held) = &self.part { held.head.len() } else { 0 };
        head + self.target.buf.len()
    }

    /// Makes sure that there is memory for the next byte. Returns `false` if there is none now.
    pub(super) fn has_room(&mut self, sink: &mut dyn Sink) -> Result<bool, Error> {
        let is_full = self.filled == self.target.buf.len();
        let is_body = matches!(self.part, Part::Body(_));
        Ok(!is_full || sink.grow(&mut self.target.buf, self.len, is_body)?)
    }

    /// Copies the bytes that belong to this part. Stops earlier if the sink has no memory.
    pub(super) fn copy(&mut self, bytes: &[u8], sink: &mut dyn Sink) -> Result<usize, Error> {
        let mut taken = 0;
        while taken < bytes.len() && !self.is_whole() && self.has_room(sink)? {
            let missing = self.missing();
            let more = missing.len().min(bytes.len() - taken);
            missing[..more].copy_from_slice(&bytes[taken..taken + more]);
            self.filled += more;
            taken += more;
        }
        Ok(taken)
    }

    /// Reads into the part's own memory. The same call reads whatever follows the part into the scratch buffer.
    pub(super) fn read(&mut self, stream: &Stream, scratch: &mut [u8], budget: usize) -> (usize, io::Result<usize>) {
        let last = self.target.buf.len() >= self.len;
        let missing = self.missing();
        let direct = missing.len().min(budget);
        let spare = if last { scratch.len().min(budget - direct) } else { 0 };
        let mut slices = [IoSliceMut::new(&mut missing[..direct]), IoSliceMut::new(&mut scratch[..spare])];
        (direct + spare, stream.read_vectored(&mut slices))
    }

    /// Counts `got` bytes that were read. Returns how many of them are in the scratch buffer.
    pub(super) fn advance(&mut self, got: usize) -> usize {
        let taken = self.missing().len().min(got);
        self.filled += taken;
        got - taken
    }

    /// The memory for bytes that have not arrived yet.
    fn missing(&mut self) -> &mut [u8] {
        let end = self.target.buf.len().min(self.len);
        &mut self.target.buf.as_mut_slice()[self.filled..end]
    }

    pub(super) fn finish(mut self) -> Whole {
        self.target.buf.truncate(self.len);
        match (self.part, self.target.returned_as) {
            (Part::Head(lengths), _) if lengths.direct => Whole::Head(self.target.buf.freeze_unfinished(), lengths),
            (Part::Head(lengths), _) => Whole::Head(self.target.buf.freeze(), lengths),
            (Part::Body(held), BufKind::Bytes) => Whole::Body(held, Body::Bytes(self.target.buf.freeze())),
            (Part::Body(held), BufKind::Own) => Whole::Body(held, Body::Buf(self.target.buf)),
        }
    }
}

impl Header {
    pub(super) fn new(header: &[u8]) -> Self {
        let mut bytes = [0; MAX_HEADER];
        bytes[..header.len()].copy_from_slice(header);
        Self { bytes, len: header.len() }
    }

    pub(super) fn as_slice(&self) -> &[u8] {
        &self.bytes[..self.len]
    }
}

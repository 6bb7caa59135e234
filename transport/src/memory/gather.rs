//! Memory for messages that are being encoded. Large parts of a message are not copied into it. [`scatter`] goes the other way.

use std::{
    mem,
    ops::{Deref, DerefMut},
};

use bytes::{Buf, BufMut, Bytes, BytesMut, buf::UninitSlice};

pub use super::LARGE;
use super::{
    counters::counters,
    pool::{Pool, PoolBuf},
};

/// Bytes in a message before a large part, or between two of them, are mostly just a few numbers. They get this much room
/// first.
pub const FEW: usize = 256;

/// Memory for a message, or for a piece of it.
#[derive(Debug)]
pub enum Memory {
    /// A buffer that can grow.
    Own(BytesMut),
    /// A reused buffer.
    Pool(PoolBuf),
}

impl Memory {
    /// Memory of `len` bytes, which may hold bytes of earlier messages.
    #[must_use]
    pub fn new(len: usize) -> Self {
        let pooled = if len < LARGE { None } else { Pool::uncounted(len) };
        pooled.map_or_else(|| Self::Own(BytesMut::zeroed(len)), Self::Pool)
    }

    /// The memory as a buffer that can grow.
    pub fn grow(&mut self) -> &mut BytesMut {
        if !matches!(self, Self::Own(_)) {
            *self = Self::Own(BytesMut::from(&self[..]));
        }
        match self {
            Self::Own(buf) => buf,
            _ => unreachable!("replaced above"),
        }
    }

    /// Shortens the memory to `len` bytes.
    pub fn truncate(&mut self, len: usize) {
        match self {
            Self::Own(buf) => buf.truncate(len),
            Self::Pool(buf) => buf.truncate(len),
        }
    }

    /// The bytes from `at` on.
    #[inline]
    #[must_use]
    pub fn freeze(self, at: usize) -> Bytes {
        match self {
            Self::Own(mut buf) => {
                buf.advance(at);
                buf.freeze()
            }
            Self::Pool(buf) => buf.freeze().split_off(at),
        }
    }
}

impl Deref for Memory {
    type Target = [u8];

    #[inline]
    fn deref(&self) -> &[u8] {
        match self {
            Self::Own(buf) => buf,
            Self::Pool(buf) => buf,
        }
    }
}

impl DerefMut for Memory {
    #[inline]
    fn deref_mut(&mut self) -> &mut [u8] {
        match self {
            Self::Own(buf) => buf,
            Self::Pool(buf) => buf,
        }
    }
}

/// Takes the bytes of a large message. It copies them, except for large [`Bytes`], which it keeps as pieces of their own.
#[derive(Debug)]
pub struct Gather {
    /// Bytes are copied here, after the first `filled`.
    piece: Memory,
    filled: usize,
    /// Bytes of the message that are still to come.
    left: usize,
    first: Option<Memory>,
    rest: Vec<Bytes>,
}

impl Gather {
    /// Takes a message of `len` bytes. Its first piece begins with `start` bytes that are not part of it.
    #[must_use]
    pub fn new(start: usize, len: usize) -> Self {
        Self::reusing(Memory::new(start + len.min(FEW)), Vec::new(), start, len)
    }

    /// Does the same with memory of at least `start` bytes for the first piece, and an empty list for the others.
    #[must_use]
    pub fn reusing(piece: Memory, rest: Vec<Bytes>, start: usize, len: usize) -> Self {
        Self { piece, filled: start, left: len, first: None, rest }
    }

    /// Returns the first piece, and the others.
    #[must_use]
    pub fn finish(mut self) -> (Memory, Vec<Bytes>) {
        self.end_piece();
        (self.first.unwrap_or(Memory::Own(BytesMut::new())), self.rest)
    }

    fn end_piece(&mut self) {
        let mut piece = mem::replace(&mut self.piece, Memory::Own(BytesMut::new()));
        piece.truncate(mem::take(&mut self.filled));
        if self.first.is_none() {
            self.first = Some(piece);
        } else if !piece.is_empty() {
            self.rest.push(piece.freeze(0));
        }
    }

    /// Makes room for `more` bytes.
    #[inline]
    fn reserve(&mut self, more: usize) {
        assert!(more <= self.left, "the message is longer than announced");
        if self.piece.len() - self.filled < more {
            self.enlarge(more);
        }
    }

    #[cold]
    fn enlarge(&mut self, more: usize) {
        // The first piece is often the whole message. Later ones double, because there may be thousands of them.
        let rest = self.filled + self.left;
        let len = if self.first.is_none() { rest } else { (2 * self.filled + more).max(FEW).min(rest) };
        let mut larger = Memory::new(len);
        larger[..self.filled].copy_from_slice(&self.piece[..self.filled]);
        self.piece = larger;
    }
}

// SAFETY: `chunk_mut` returns the unused rest of a slice that is initialised, and `advance_mut` never goes beyond it.
unsafe impl BufMut for Gather {
    fn remaining_mut(&self) -> usize {
        self.left
    }

    unsafe fn advance_mut(&mut self, count: usize) {
        assert!(count <= self.left.min(self.piece.len() - self.filled), "more than the chunk");
        self.filled += count;
        self.left -= count;
    }

    fn chunk_mut(&mut self) -> &mut UninitSlice {
        self.reserve(self.left.min(1));
        UninitSlice::new(&mut self.piece[self.filled..])
    }

    // Numbers are then copied without a call of `memcpy`.
    #[inline(always)]
    fn put_slice(&mut self, from: &[u8]) {
        self.reserve(from.len());
        self.piece[self.filled..][..from.len()].copy_from_slice(from);
        self.filled += from.len();
        self.left -= from.len();
    }

    fn put<T: Buf>(&mut self, mut from: T) {
        if from.remaining() >= LARGE {
            // Only `Bytes` shares its memory, and `T` does not say whether it is one. So take one byte, and look whether it is
            // still in the same place.
            let place = from.chunk().as_ptr();
            let first = from.copy_to_bytes(1);
            self.put_slice(&first);
            if first.as_ptr() == place {
                let part = from.copy_to_bytes(from.remaining());
                assert!(part.len() <= self.left, "the message is longer than announced");
                self.left -= part.len();
                self.end_piece();
                self.rest.push(part);
                return;
            }
        }
        while from.has_remaining() {
            let len = from.chunk().len();
            self.put_slice(from.chunk());
            from.advance(len);
        }
    }
}

/// Fills the buffers of a list with `bytes`, one after the other, until either ends.
pub(crate) fn copy_across<'a>(mut bytes: &[u8], list: impl Iterator<Item = &'a mut [u8]>) {
    for buf in list {
        let (piece, rest) = bytes.split_at(buf.len().min(bytes.len()));
        buf[..piece.len()].copy_from_slice(piece);
        bytes = rest;
    }
}

/// Does the same with a whole attachment, and counts the copy.
pub fn scatter<'a>(attachment: &[u8], list: impl Iterator<Item = &'a mut [u8]>) {
    counters().list_copies.add_shared(1);
    copy_across(attachment, list);
}

#[cfg(test)]
mod tests {
    use super::*;

    const START: usize = 10;

    /// Puts each part after a short one. Returns the whole message, and its pieces.
    fn message(parts: impl IntoIterator<Item = impl Buf>, len: usize) -> (Vec<u8>, Vec<Bytes>) {
        let mut gather = Gather::new(START, len);
        for part in parts {
            gather.put_slice(b"one");
            gather.put(part);
        }
        gather.put_slice(b"two");
        let (first, rest) = gather.finish();
        let pieces: Vec<_> = std::iter::once(first.freeze(START)).chain(rest).collect();
        (pieces.concat(), pieces)
    }

    #[test]
    fn only_large_bytes_are_kept() {
        for len in [0, 1, FEW - 3, FEW, LARGE - 1, LARGE, 3 * LARGE] {
            let part: Vec<u8> = (0..len).map(|i| i as u8).collect();
            let whole = [b"one", &part[..], b"one", &part[..], b"two"].concat();
            let (copied, pieces) = message([&part[..], &part[..]], whole.len());
            assert_eq!((copied, pieces.len()), (whole.clone(), 1));
            let part = Bytes::from(part);
            let (gathered, pieces) = message([part.clone(), part.clone()], whole.len());
            assert_eq!((gathered, pieces.len()), (whole, if len >= LARGE { 5 } else { 1 }));
            if len >= LARGE {
                assert_eq!(pieces[1].as_ptr(), part[1..].as_ptr(), "not copied");
            }
        }
    }

    #[test]
    fn a_batch_takes_memory_in_proportion_to_its_copied_bytes() {
        let (text, block) = ([b'x'; 300], Bytes::from(vec![7; LARGE]));
        let mut gather = Gather::new(0, 1000 * (text.len() + block.len()));
        for entry in 0..1000 {
            gather.put_slice(&text);
            assert!(entry == 0 || gather.piece.len() <= 2 * text.len(), "{} bytes of room", gather.piece.len());
            gather.put(block.clone());
        }
        assert_eq!(gather.finish().1.len(), 1999);
    }

    #[test]
    fn a_writer_of_chunks_finds_room_for_the_whole_message() {
        let text: Vec<u8> = (0..2 * LARGE).map(|i| i as u8).collect();
        let mut gather = Gather::new(START, text.len());
        let mut rest = &text[..];
        while gather.has_remaining_mut() {
            let chunk = gather.chunk_mut();
            let len = chunk.len().min(rest.len()).min(1000);
            chunk[..len].copy_from_slice(&rest[..len]);
            // SAFETY: These bytes were written above.
            unsafe { gather.advance_mut(len) };
            rest = &rest[len..];
        }
        assert_eq!(gather.finish().0.freeze(START), text);
    }

    #[test]
    #[should_panic(expected = "longer than announced")]
    fn a_message_longer_than_announced_panics() {
        Gather::new(0, 3).put_slice(b"four");
    }

    #[test]
    #[should_panic(expected = "longer than announced")]
    fn large_bytes_longer_than_announced_panic() {
        Gather::new(0, LARGE).put(Bytes::from(vec![0; LARGE + 1]));
    }
}

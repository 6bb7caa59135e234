//! Records in shared memory, from one writer to one reader.
//!
//! The ring lies in the writer's segment. Both sides count the bytes since the beginning: `Written` in the writer's segment,
//! `Taken` in the reader's. A record is one word with its length and a label, then its bytes, then padding to a whole word.
//!
//! **The peer is not trusted.** Each of its words is read once into a local variable, and then checked: a count may neither go
//! back nor run ahead by more than the ring, and a record ends before `Written` does. Anything else ends the connection
//! with an error.

use std::mem::MaybeUninit;

use super::words::{Mine, Theirs, Word};
use crate::{Error, ErrorKind, Result};

/// Bytes of a record's first word. The length of every record is a multiple of it.
pub(super) const WORD: u64 = 8;

/// The end that adds records.
pub(super) struct RingWriter<M, P> {
    mine: M,
    peer: P,
    written: u64,
    /// The count that was published.
    published: u64,
    /// What the peer has taken, when we last looked.
    taken: u64,
}

impl<M: Mine, P: Theirs> RingWriter<M, P> {
    pub(super) fn new(mine: M, peer: P) -> Self {
        Self { mine, peer, written: 0, published: 0, taken: 0 }
    }

    /// Whether a record of `len` bytes fits.
    ///
    /// # Errors
    /// If the peer claims to have taken bytes that were never written.
    #[inline]
    pub(super) fn has_room(&mut self, len: usize) -> Result<bool> {
        if self.fits(len) {
            return Ok(true);
        }
        let taken = self.peer.load(Word::Taken);
        self.note(taken)?;
        Ok(self.fits(len))
    }

    /// Does the same as [`RingWriter::has_room`], after this side has said that it will sleep.
    pub(super) fn has_room_after_fence(&mut self, len: usize) -> Result<bool> {
        let taken = self.peer.load_after_fence(Word::Taken);
        self.note(taken)?;
        Ok(self.fits(len))
    }

    fn note(&mut self, taken: u64) -> Result<()> {
        if taken < self.taken || taken > self.published {
            return Err(violation("counts what it takes out of the ring wrongly"));
        }
        self.taken = taken;
        Ok(())
    }

    #[inline]
    fn fits(&self, len: usize) -> bool {
        self.written - self.taken + size(len) <= M::RING as u64
    }

    /// Adds a record of `len` bytes, all `parts` together. The peer sees it after [`RingWriter::publish`].
    ///
    /// # Panics
    /// If there is no room for it, or the parts have another length.
    #[inline(always)]
    pub(super) fn push<'a>(&mut self, label: u32, len: usize, parts: impl IntoIterator<Item = &'a [u8]>) {
        assert!(self.fits(len), "a record was pushed without room");
        let (mut at, mut left) = (self.written as usize & (M::RING - WORD as usize), len);
        self.write(&mut at, &(u64::from(label) << 32 | len as u64).to_le_bytes());
        for part in parts {
            left = left.checked_sub(part.len()).expect("a record is not longer than announced");
            self.write(&mut at, part);
        }
        assert!(left == 0, "a record is shorter than announced");
        self.written += size(len);
    }

    #[inline(always)]
    fn write(&self, at: &mut usize, bytes: &[u8]) {
        let start = *at;
        *at += bytes.len();
        // SAFETY: `&mut self` of the callers: the segment has one writer. `push` made sure that the peer has taken, or never
        // seen, what is here.
        unsafe {
            if *at <= M::RING {
                self.mine.write(start, bytes);
            } else {
                let (before, after) = bytes.split_at(M::RING - start);
                self.mine.write(start, before);
                self.mine.write(0, after);
                *at = after.len();
            }
        }
    }

    /// Returns true if the peer says that it has taken every record.
    pub(super) fn is_drained(&self) -> bool {
        self.peer.load(Word::Taken) == self.written
    }

    /// Bytes of records that were not published yet.
    #[inline]
    pub(super) fn unpublished(&self) -> u64 {
        self.written - self.published
    }

    /// Lets the peer see all records.
    #[inline]
    pub(super) fn publish(&mut self) {
        self.published = self.written;
        self.mine.store(Word::Written, self.written);
    }

    /// Tells the peer that no further bell will come for the published records.
    #[inline]
    pub(super) fn mark_announced(&self) {
        self.mine.store(Word::Announced, self.published);
    }
}

/// The end that takes records out. To its reader, the ring is a pipe of bytes.
pub(super) struct RingReader<M, P> {
    mine: M,
    peer: P,
    /// Where the next record begins.
    next: u64,
    /// The count that was published.
    published: u64,
    /// What the peer has written, when we last looked.
    written: u64,
}

/// A record's first word.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Record {
    pub(super) label: u32,
    pub(super) len: usize,
}

impl Record {
    #[inline]
    pub(super) fn of(bytes: &[u8]) -> Option<Self> {
        let word = u64::from_le_bytes(*bytes.first_chunk()?);
        Some(Self { label: (word >> 32) as u32, len: word as u32 as usize })
    }

    /// Bytes that it takes up, with this word and the padding.
    #[inline]
    pub(super) fn size(self) -> usize {
        size(self.len) as usize
    }
}

impl<M: Mine, P: Theirs> RingReader<M, P> {
    pub(super) fn new(mine: M, peer: P) -> Self {
        Self { mine, peer, next: 0, published: 0, written: 0 }
    }

    /// How many bytes wait.
    ///
    /// # Errors
    /// If the peer breaks the rules of the ring.
    #[inline]
    pub(super) fn waiting(&mut self) -> Result<usize> {
        if self.next == self.written {
            self.note(self.peer.load(Word::Written))?;
        }
        Ok((self.written - self.next) as usize)
    }

    /// Returns true if no bytes wait.
    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        self.peer.load(Word::Written) == self.next
    }

    /// Returns true if bytes wait for which no further bell will come.
    pub(super) fn has_announced(&self) -> bool {
        self.peer.load(Word::Announced) > self.next
    }

    /// Returns true if no bytes wait, after this side has said that it will sleep.
    pub(super) fn is_empty_after_fence(&mut self) -> Result<bool> {
        let written = self.peer.load_after_fence(Word::Written);
        self.note(written)?;
        Ok(self.next == written)
    }

    fn note(&mut self, written: u64) -> Result<()> {
        let ahead = written.wrapping_sub(self.next);
        if written < self.written || ahead > M::RING as u64 || !ahead.is_multiple_of(WORD) {
            return Err(violation("counts what it writes into the ring wrongly"));
        }
        self.written = written;
        Ok(())
    }

    /// Goes on behind a record that waits.
    #[inline]
    pub(super) fn skip(&mut self, record: Record) {
        self.next += size(record.len);
    }

    /// Copies the first bytes that wait.
    #[inline(always)]
    pub(super) fn peek<'a>(&self, into: &'a mut [MaybeUninit<u8>]) -> &'a mut [u8] {
        let (start, len) = (self.next as usize & (M::RING - WORD as usize), into.len());
        if len <= M::RING - start {
            return self.peer.read(start, into);
        }
        let (before, after) = into.split_at_mut(M::RING - start);
        self.peer.read(start, before);
        self.peer.read(0, after);
        // SAFETY: both halves were initialised by `read`.
        unsafe { &mut *(std::ptr::from_mut(into) as *mut [u8]) }
    }

    /// Bytes that were taken and not given back yet.
    #[inline]
    pub(super) fn unpublished(&self) -> u64 {
        self.next - self.published
    }

    /// Gives the room of all records so far back to the peer.
    #[inline]
    pub(super) fn publish(&mut self) {
        self.published = self.next;
        self.mine.store(Word::Taken, self.next);
    }
}

/// Bytes that a record of `len` bytes takes up.
#[inline]
const fn size(len: usize) -> u64 {
    WORD + ((len as u64 + WORD - 1) & !(WORD - 1))
}

#[cold]
pub(super) fn violation(what: &str) -> Error {
    Error::new(ErrorKind::Protocol, format!("the peer {what} (shared memory)"))
}

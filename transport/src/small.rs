//! Memory for small frames. Each thread cuts small buffers out of shared chunks instead of allocating each one.
//!
//! A small message lives for microseconds, and several parts of the stack hold pieces of it. A `Bytes` of its own costs
//! one allocation for the data and another for the reference count at its first clone. A piece of a chunk costs
//! neither, because the chunk already has a count. A thread has a few chunks and uses them in turn. It reuses a chunk
//! if all its pieces have been dropped by then.
//!
//! Whoever keeps a piece keeps the whole chunk alive: 4 KiB.

use std::{
    cell::RefCell,
    fmt,
    ops::{Deref, DerefMut},
};

use bytes::{Bytes, BytesMut};

/// The longest frame that is copied straight to its wire, bytes.
pub const FRAME: usize = 4 << 10;

/// Size of a chunk, bytes. A single piece can keep this much memory alive.
const CHUNK: usize = 4 << 10;
/// Largest piece that is cut from a chunk, bytes. Larger ones get an allocation of their own.
pub(crate) const SMALL: usize = 512;

/// Chunks for each thread: enough for the messages of 64 concurrent calls.
const CHUNKS: usize = 8;

/// Unused [`Draft`]s that a thread keeps: 128 KiB.
const DRAFTS: usize = 256;

thread_local! {
    static DRAFTS_HERE: RefCell<Vec<Box<[u8]>>> = const { RefCell::new(Vec::new()) };
    static CHUNKS_HERE: RefCell<Chunks> = RefCell::default();
}

/// The chunks of a thread, or those into which a dispatcher receives.
#[derive(Default)]
pub(crate) struct Chunks {
    /// The unused rest of the chunk that pieces are cut from, and of the others.
    current: BytesMut,
    rest: [BytesMut; CHUNKS - 1],
    turn: usize,
}

/// Returns an empty buffer with room for `len` bytes.
#[inline]
#[must_use]
pub fn buffer(len: usize) -> BytesMut {
    // A thread that is ending has no chunks any more.
    CHUNKS_HERE.try_with(|here| here.borrow_mut().buffer(len)).unwrap_or_else(|_| BytesMut::with_capacity(len))
}

/// Copies `bytes`.
#[inline]
#[must_use]
pub fn copy(bytes: &[u8]) -> Bytes {
    if bytes.is_empty() {
        return Bytes::new();
    }
    let mut copy = buffer(bytes.len());
    copy.extend_from_slice(bytes);
    copy.freeze()
}

/// Memory in which a small message is written, and from which it is copied to its wire. It has one owner, so it needs no
/// reference count. A new one holds bytes of earlier messages.
pub struct Draft {
    bytes: Box<[u8]>,
    pub(crate) len: usize,
}

impl Draft {
    /// Memory of `len` bytes, at most [`SMALL`].
    #[inline]
    pub(crate) fn new(len: usize) -> Self {
        let used = DRAFTS_HERE.try_with(|drafts| drafts.borrow_mut().pop()).ok().flatten();
        Self { bytes: used.unwrap_or_else(|| vec![0; SMALL].into()), len }
    }
}

impl Drop for Draft {
    #[inline]
    fn drop(&mut self) {
        let _ = DRAFTS_HERE.try_with(|drafts| {
            let mut drafts = drafts.borrow_mut();
            if drafts.len() < DRAFTS {
                drafts.push(std::mem::take(&mut self.bytes));
            }
        });
    }
}

impl Deref for Draft {
    type Target = [u8];

    #[inline]
    fn deref(&self) -> &[u8] {
        &self.bytes[..self.len]
    }
}

impl DerefMut for Draft {
    #[inline]
    fn deref_mut(&mut self) -> &mut [u8] {
        &mut self.bytes[..self.len]
    }
}

/// Leaves out the bytes, which may be those of another call.
impl fmt::Debug for Draft {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Draft({} bytes)", self.len)
    }
}

impl Chunks {
    /// See [`buffer`].
    #[inline(always)]
    pub(crate) fn buffer(&mut self, len: usize) -> BytesMut {
        if len > SMALL {
            return BytesMut::with_capacity(len);
        }
        if self.current.capacity() < len {
            self.next();
        }
        let after = self.current.split_off(len);
        std::mem::replace(&mut self.current, after)
    }

    /// Moves on to the next chunk. Reuses its memory if all its pieces have been dropped.
    #[cold]
    fn next(&mut self) {
        self.turn = (self.turn + 1) % self.rest.len();
        let rest = &mut self.current;
        std::mem::swap(rest, &mut self.rest[self.turn]);
        if !rest.try_reclaim(CHUNK) {
            *rest = BytesMut::with_capacity(CHUNK);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pieces_do_not_overlap() {
        let pieces: Vec<(usize, Bytes)> = (0..1000).map(|n| (n, copy(&vec![n as u8; n % (SMALL + 100)]))).collect();
        for (n, piece) in pieces {
            assert_eq!(piece, vec![n as u8; n % (SMALL + 100)]);
        }
    }

    #[test]
    fn a_buffer_can_outgrow_its_piece() {
        let (mut first, mut second) = (buffer(8), buffer(8));
        first.extend_from_slice(&[1; 100]);
        second.extend_from_slice(&[2; 8]);
        assert_eq!((&first[..], &second[..]), (&[1; 100][..], &[2; 8][..]));
    }

    #[test]
    fn a_chunk_is_reused_after_its_pieces_are_dropped() {
        let places = std::thread::spawn(|| {
            let place = |piece: &Bytes| piece.as_ptr() as usize / CHUNK;
            (0..10_000).map(|_| place(&copy(&[7; 100]))).collect::<std::collections::HashSet<_>>()
        });
        // Chunks need not start at multiples of their length.
        assert!(places.join().expect("no panic").len() <= 2 * CHUNKS);
    }
}

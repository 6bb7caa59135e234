//! Memory for small frames. Each thread cuts small buffers out of shared chunks instead of allocating each one.
//!
//! A small message lives for microseconds, and several parts of the stack hold pieces of it. A `Bytes` of its own costs
//! one allocation for the data and another for the reference count at its first clone. A piece of a chunk costs
//! neither, because the chunk already has a count. A thread has a few chunks and uses them in turn. It reuses a chunk
//! if all its pieces have been dropped by then.
//!
//! Whoever keeps a piece keeps the whole chunk alive: 4 KiB.

use std::{cell::RefCell, ops::Range};

use bytes::{Buf, Bytes, BytesMut};

use super::keep;

/// The longest frame that is copied straight to its wire, bytes.
pub const FRAME: usize = 8 << 10;

/// Size of a chunk, bytes. A single piece can keep this much memory alive.
const CHUNK: usize = 4 << 10;
/// Largest piece that is cut from a chunk, bytes. Larger ones get an allocation of their own.
pub(crate) const SMALL: usize = 2 << 10;

/// The longest frame that begins a run, bytes. The frame at the end of a run may be copied twice, so several must fit.
const SHORT: usize = SMALL / 4;

/// Chunks for each thread: enough for the messages of 64 concurrent calls.
const CHUNKS: usize = 8;

thread_local! {
    static CHUNKS_HERE: RefCell<Chunks> = RefCell::default();
}

/// The chunks of a thread.
#[derive(Default)]
struct Chunks {
    /// The unused rest of the chunk that pieces are cut from, and of the others.
    current: BytesMut,
    rest: [BytesMut; CHUNKS - 1],
    turn: usize,
}

/// Returns an empty buffer with room for `len` bytes.
#[inline(always)]
#[must_use]
pub fn buffer(len: usize) -> BytesMut {
    if len > SMALL {
        return BytesMut::with_capacity(len);
    }
    let piece = CHUNKS_HERE.try_with(|here| {
        let mut chunks = here.borrow_mut();
        if chunks.current.capacity() < len {
            chunks.next();
        }
        let after = chunks.current.split_off(len);
        std::mem::replace(&mut chunks.current, after)
    });
    // A thread that is ending has no chunks any more.
    piece.unwrap_or_else(|_| BytesMut::with_capacity(len))
}

/// Copies `bytes`.
#[must_use]
#[inline]
pub fn copy(bytes: &[u8]) -> Bytes {
    if bytes.is_empty() {
        return Bytes::new();
    }
    if bytes.len() > SMALL {
        return keep::copy(bytes);
    }
    let mut copy = buffer(bytes.len());
    copy.extend_from_slice(bytes);
    copy.freeze()
}

/// How many of `all` bytes that have arrived to copy at once, if the `first` frame has so many. Short frames are copied as a
/// run, and then cut apart.
#[inline]
pub(crate) fn run_len(first: usize, all: usize) -> usize {
    if first <= SHORT { all.min(SMALL) } else { first }
}

/// Removes the first `used` bytes of a run, and returns the `frame` among them.
#[inline(always)]
pub(crate) fn cut(run: &mut Bytes, frame: Range<usize>, used: usize) -> Bytes {
    // The last frame needs no reference of its own.
    let mut piece = if used == run.len() { std::mem::take(run) } else { (run.clone(), run.advance(used)).0 };
    if frame.end < piece.len() {
        piece.truncate(frame.end);
    }
    piece.advance(frame.start);
    piece
}

impl Chunks {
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
        let pieces: Vec<(usize, Bytes)> = (0..3000).map(|n| (n, copy(&vec![n as u8; n % (SMALL + 100)]))).collect();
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

//! Small writes of a byte stream that wait, and that will share frames.
//!
//! A peer grants a number of frames, and a program that writes 16 bytes at a time would soon use them up. So a small
//! write that finds others waiting is added to the last piece. For each piece, the send queue has an **empty frame** that
//! keeps its place. Whoever takes that frame from the queue takes the piece.

use std::{
    collections::VecDeque,
    io::IoSlice,
    sync::{
        MutexGuard,
        atomic::{AtomicU64, Ordering},
    },
};

use bytes::Bytes;

use crate::Frame;
use crate::lock::Mutex;

/// From this many bytes on, they go into a frame's body, which the receiver reads directly into its final memory.
pub(crate) const BODY: usize = 16 << 10;

/// The pieces of one byte stream. Only its writer adds to them.
#[derive(Default)]
pub(crate) struct Pieces {
    waiting: Mutex<VecDeque<Vec<u8>>>,
    /// Their length. It changes under the lock.
    bytes: AtomicU64,
}

impl Pieces {
    fn lock(&self) -> MutexGuard<'_, VecDeque<Vec<u8>>> {
        self.waiting.lock()
    }

    /// How many bytes wait.
    pub(crate) fn bytes(&self) -> u64 {
        self.bytes.load(Ordering::Relaxed)
    }

    /// Adds `len` bytes to the last piece, if that still waits and stays below `most` bytes. Call it only if nothing else
    /// was queued after that piece.
    pub(crate) fn extend(&self, slices: &[IoSlice<'_>], len: usize, most: usize) -> bool {
        let mut waiting = self.lock();
        let Some(last) = waiting.back_mut().filter(|last| last.len() + len < most) else { return false };
        append(last, slices, len);
        self.bytes.fetch_add(len as u64, Ordering::Relaxed);
        true
    }

    /// Adds a piece. Its empty frame must follow in the queue.
    pub(crate) fn push(&self, piece: Vec<u8>) {
        let mut waiting = self.lock();
        self.bytes.fetch_add(piece.len() as u64, Ordering::Relaxed);
        waiting.push_back(piece);
    }

    /// Takes the last piece back, because its empty frame found no place.
    pub(crate) fn take_back(&self) {
        let mut waiting = self.lock();
        let piece = waiting.pop_back();
        self.forget(piece.as_deref());
    }

    /// Takes the piece of an empty frame that was taken from the queue. `None` if the frame is the end of the stream.
    pub(crate) fn take(&self) -> Option<Frame> {
        let mut waiting = self.lock();
        let piece = waiting.pop_front();
        self.forget(piece.as_deref());
        piece.map(frame)
    }

    fn forget(&self, piece: Option<&[u8]>) {
        self.bytes.fetch_sub(piece.map_or(0, <[u8]>::len) as u64, Ordering::Relaxed);
    }
}

/// Makes a frame of bytes.
pub(crate) fn frame(bytes: Vec<u8>) -> Frame {
    if bytes.len() >= BODY { Frame::new(Bytes::new(), bytes) } else { bytes.into() }
}

/// Appends the first `len` bytes of `slices`.
pub(crate) fn append(to: &mut Vec<u8>, slices: &[IoSlice<'_>], len: usize) {
    let end = to.len() + len;
    for slice in slices {
        to.extend_from_slice(&slice[..slice.len().min(end - to.len())]);
    }
}

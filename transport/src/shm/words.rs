//! The words through which two processes follow each other's progress, and who may write them.
//!
//! Each side has a segment of its own with these words and the ring that it sends through. No word is written by both. The
//! rings and the sleep use these two traits, so that a model can replace the memory.

use std::{
    mem::MaybeUninit,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering, fence},
    },
};

use super::{
    RING,
    segment::{OwnSegment, PeerSegment},
};

/// Bytes in front of the ring.
const WORDS: usize = 4096;
/// Bytes of a segment with its words and its ring.
pub(super) const CONTROL: usize = WORDS + RING;

/// A word of a segment. "The owner" is the side that writes it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Word {
    /// Bytes that the owner has published in its ring since the beginning.
    Written,
    /// Bytes that the owner has taken out of the peer's ring since the beginning.
    Taken,
    /// Whether the owner sleeps: see [`super::sleep`].
    Sleep,
    /// The core that the owner was last seen on, plus one.
    Core,
    /// 1 while the owner's process is short of memory mappings. It then asks for as few new buffers as possible.
    FewMappings,
    /// The value of `Written` up to which the owner has rung, or has seen no need to. The peer reads it only to tell a lost wake-up
    /// from a late one, so its cache line stays with the owner.
    Announced,
    /// How often the owner has finished reading a buffer of the peer with this number.
    Released(u8),
}

impl Word {
    /// Words that change at different times are 128 bytes apart: processors fetch cache lines in pairs.
    const fn offset(self) -> usize {
        match self {
            Self::Written => 0,
            Self::Taken => 128,
            Self::Sleep => 256,
            Self::Core => 384,
            Self::FewMappings => 512,
            Self::Announced => 640,
            Self::Released(slot) => 1024 + 8 * slot as usize,
        }
    }
}

/// Says that this side has finished reading one more time from the peer's buffer in `slot`. Any thread may do this.
pub(super) fn release(mine: &OwnSegment, slot: u8) {
    // SAFETY: the word is inside the mapping and aligned, and this process accesses it only here.
    unsafe { AtomicU64::from_ptr(mine.word(Word::Released(slot).offset())) }.fetch_add(1, Ordering::Release);
}

/// The segment that this side writes.
pub(super) trait Mine {
    /// Bytes of its ring, a power of two.
    const RING: usize;

    /// Whoever loads the new value sees everything that this thread wrote before.
    fn store(&self, word: Word, value: u64);

    /// Copies bytes into the ring, from `at` on. They do not reach beyond its end.
    ///
    /// # Safety
    /// No other thread of this process writes there, and nothing is overwritten that the peer may still read.
    unsafe fn write(&self, at: usize, bytes: &[u8]);
}

/// The segment that the peer writes: any value can come at any time.
pub(super) trait Theirs {
    /// Loads a word, and sees everything that the peer wrote before it.
    fn load(&self, word: Word) -> u64;

    /// A full fence, then [`Theirs::load`]. Two sides that each write a word of their own and then look at the other's in this
    /// way cannot both miss what the other wrote.
    fn load_after_fence(&self, word: Word) -> u64;

    /// Copies bytes out of the ring, from `at` on. They do not reach beyond its end.
    fn read<'a>(&self, at: usize, into: &'a mut [MaybeUninit<u8>]) -> &'a mut [u8];
}

impl Mine for Arc<OwnSegment> {
    const RING: usize = RING;

    #[inline]
    fn store(&self, word: Word, value: u64) {
        // SAFETY: the word is inside the mapping and aligned, and this process accesses it only here.
        unsafe { AtomicU64::from_ptr(self.word(word.offset())) }.store(value, Ordering::Release);
    }

    #[inline]
    unsafe fn write(&self, at: usize, bytes: &[u8]) {
        // SAFETY: by contract.
        unsafe { OwnSegment::write(self, WORDS + at, bytes) }
    }
}

impl Theirs for Arc<PeerSegment> {
    #[inline]
    fn load(&self, word: Word) -> u64 {
        // SAFETY: the word is inside the mapping and aligned. The memory is mapped for reading only, where atomics may do
        // nothing but relaxed loads: hence the fence instead of an acquiring load.
        let value = unsafe { AtomicU64::from_ptr(self.word(word.offset()).cast_mut()) }.load(Ordering::Relaxed);
        fence(Ordering::Acquire);
        value
    }

    #[inline]
    fn load_after_fence(&self, word: Word) -> u64 {
        fence(Ordering::SeqCst);
        self.load(word)
    }

    #[inline]
    fn read<'a>(&self, at: usize, into: &'a mut [MaybeUninit<u8>]) -> &'a mut [u8] {
        PeerSegment::read(self, WORDS + at, into)
    }
}

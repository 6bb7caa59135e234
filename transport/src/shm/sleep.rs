//! How a side sleeps without missing a frame.
//!
//! Each side has a word that says whether it sleeps. The one that wants to sleep **arms** it, passes a full fence, and looks at
//! the rings again; only if it finds nothing does it wait. The other one publishes something, passes a full fence, and looks at
//! that word. One of the fences comes first, so one of the two sees the other: either the sleeper finds the news, or the
//! other side finds the word armed and rings the bell.
//!
//! Each arming has a number. A side that has rung for a number does not ring for it again, so a batch costs one bell. No
//! word is written by both sides.
//!
//! A connection can stay armed while nothing comes. It then costs its dispatcher nothing, awake or asleep.

use super::words::{Mine, Theirs, Word};

/// The owner does not look at the ring, so the peer must ring the bell.
const ARMED: u64 = 1;
/// The peer must also ring when there is room in the ring, or a free buffer.
const FOR_ROOM: u64 = 2;
/// Distance between the numbers of two armings. They never repeat: 2^62 are enough.
const NUMBER: u64 = 4;

/// This side's own word.
#[derive(Debug, Default)]
pub(super) struct Sleeper {
    word: u64,
}

impl Sleeper {
    /// Asks for the bell. Look at the rings after it, and [disarm](Self::disarm) if something is there.
    pub(super) fn arm(&mut self, mine: &impl Mine, for_room: bool) {
        self.word = (self.word & !(ARMED | FOR_ROOM)) + NUMBER + ARMED + if for_room { FOR_ROOM } else { 0 };
        mine.store(Word::Sleep, self.word);
    }

    /// Tells the peer not to ring, because this side looks at the rings by itself.
    #[inline]
    pub(super) fn disarm(&mut self, mine: &impl Mine) {
        if self.is_armed() {
            self.word &= !(ARMED | FOR_ROOM);
            mine.store(Word::Sleep, self.word);
        }
    }

    pub(super) fn is_armed(&self) -> bool {
        self.word & ARMED != 0
    }
}

/// What was published.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum News {
    /// Records.
    Records,
    /// Free room.
    Room,
}

/// What this side knows of the peer's word.
#[derive(Debug, Default)]
pub(super) struct Caller {
    /// The last value that the bell was rung for.
    rung: u64,
}

impl Caller {
    /// Whether the bell must be rung now. Ask this after something was published.
    #[inline]
    #[must_use = "the peer sleeps"]
    pub(super) fn must_ring(&mut self, peer: &impl Theirs, news: News) -> bool {
        let word = peer.load_after_fence(Word::Sleep);
        if word & ARMED == 0 || (news == News::Room && word & FOR_ROOM == 0) || word == self.rung {
            return false;
        }
        self.rung = word;
        true
    }
}

//! The small frames that a connection over UCX has collected in this turn.
//!
//! Each send costs a work request on a card, or a system call over UCX's TCP. No frame waits for a timer, so a lone call leaves at once.

use crate::{
    link::io::Io,
    proto::{batch::MAX_FRAME, header::FrameHeader},
};

/// How many frames of one turn leave at once although nobody has said that more follow. The rest is taken for a burst.
const BURST_FROM: u32 = 4;

/// The frames that wait for the end of the turn.
#[derive(Default)]
pub(crate) struct Batch {
    /// The header of the first frame, while there is one.
    pub(super) first: Option<FrameHeader>,
    pub(super) records: Vec<u8>,
    /// Some records belong to direct reads, and so many of them announce a body.
    pub(super) has_direct: bool,
    pub(super) bodies: u32,
    /// The last turn in which the application has sent frames, and how many.
    burst: (u64, u32),
}

impl Batch {
    pub(super) fn is_empty(&self) -> bool {
        self.first.is_none()
    }

    /// Returns true if a frame of this length may join a batch.
    #[inline]
    pub(super) fn takes(len: usize) -> bool {
        len <= MAX_FRAME
    }

    /// Counts a frame of the application. Returns true if it is part of a burst.
    #[inline]
    pub(super) fn is_burst(&mut self, io: &Io) -> bool {
        let turn = io.shared.counters.turns.get();
        self.burst = (turn, if self.burst.0 == turn { self.burst.1.saturating_add(1) } else { 1 });
        self.burst.1 > BURST_FROM
    }
}

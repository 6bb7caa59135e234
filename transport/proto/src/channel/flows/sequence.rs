//! The order of frames that take different flows.
//!
//! Each has a range of sequence numbers, which count bytes. The receiver takes frames that come early out of the transport, so they
//! hold neither its credit nor its quota, and the one that is due can always be read. The sender's window limits their memory.

use std::collections::BTreeMap;

/// A range begins less than this far behind the start of the one that is due.
pub(super) const WINDOW: u64 = 64 << 20;

/// The receiver reports when it has handled so much more.
const REPORT_STEP: u64 = WINDOW / 32;

/// What a frame counts in addition to its length.
const FRAME_COST: u64 = 256;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SeqRange {
    pub start: u64,
    pub end: u64,
}

impl SeqRange {
    /// The range of a frame of `len` bytes.
    pub fn new(start: u64, len: u64) -> Self {
        Self { start, end: start.saturating_add(len).saturating_add(FRAME_COST) }
    }
}

/// The sequence numbers that a sender has given out.
#[derive(Default)]
#[cfg_attr(test, derive(Clone, Hash))]
pub struct Sending {
    next: u64,
    handled: u64,
}

impl Sending {
    /// Where the next range starts.
    pub fn start(&self) -> u64 {
        self.next
    }

    pub fn has_room(&self) -> bool {
        self.next - self.handled < WINDOW
    }

    pub fn on_sent(&mut self, len: u64) {
        self.next = SeqRange::new(self.next, len).end;
    }

    pub fn on_report(&mut self, handled: u64) {
        self.handled = handled.clamp(self.handled, self.next);
    }
}

/// The frames that have arrived and wait for their predecessors. Each leaves through the reader of the flow that has brought it.
#[cfg_attr(test, derive(Clone, Hash))]
pub struct Early<T> {
    /// All frames before this number have been handled.
    handled: u64,
    reported: u64,
    /// The flow whose reader is handling a frame, and the end of its range.
    current: Option<(u64, u64)>,
    /// By the starts of their ranges.
    frames: BTreeMap<u64, Waiting<T>>,
}

#[cfg_attr(test, derive(Clone, Hash))]
struct Waiting<T> {
    flow: u64,
    end: u64,
    frame: T,
}

impl<T> Default for Early<T> {
    fn default() -> Self {
        Self { handled: 0, reported: 0, current: None, frames: BTreeMap::new() }
    }
}

impl<T> Early<T> {
    pub fn is_empty(&self) -> bool {
        self.frames.is_empty()
    }

    pub fn handled(&self) -> u64 {
        self.handled
    }

    /// Keeps a frame. Returns false if its range overlaps another one, or lies outside the window.
    #[must_use]
    pub fn insert(&mut self, flow: u64, range: SeqRange, frame: T) -> bool {
        let taken = self.current.map_or(self.handled, |(_, end)| end);
        let free_from = self.frames.range(..range.end).next_back().map_or(taken, |(_, last)| last.end);
        if range.start < free_from || range.start - self.handled >= WINDOW {
            return false;
        }
        self.frames.insert(range.start, Waiting { flow, end: range.end, frame });
        true
    }

    /// The flow whose frame is due, if that has arrived.
    pub fn due(&self) -> Option<u64> {
        self.frames.get(&self.handled).map(|due| due.flow)
    }

    /// Takes the frame that is due, if it is this flow's. No other is due until [`Self::finish`].
    pub fn take(&mut self, flow: u64) -> Option<T> {
        self.due().filter(|due| *due == flow)?;
        let Waiting { end, frame, .. } = self.frames.remove(&self.handled)?;
        self.current = Some((flow, end));
        Some(frame)
    }

    /// The reader of this flow, or of all, has handled what it took. Returns true if it had taken a frame.
    pub fn finish(&mut self, only: Option<u64>) -> bool {
        let Some((_, end)) = self.current.take_if(|(flow, _)| only.is_none_or(|only| only == *flow)) else {
            return false;
        };
        self.handled = end;
        true
    }

    /// The number for [`Sending::on_report`], if a report is due.
    pub fn poll_report(&mut self) -> Option<u64> {
        if self.handled - self.reported < REPORT_STEP {
            return None;
        }
        self.reported = self.handled;
        Some(self.handled)
    }
}

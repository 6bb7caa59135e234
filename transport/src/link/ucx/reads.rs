//! Limits the reads that a connection has in its queue pairs, so that small frames and signs of life find room there.

use std::collections::VecDeque;

use crate::{
    Error, RecvBuf,
    event::poller::Key,
    link::ucx::workers::UcxOp,
    ucx::{Source, Window},
};

/// A ConnectX runs so many reads of a queue pair at once. A further one holds up all sends behind it.
const CARD_DEPTH: u32 = 16;

/// One announced payload, and the memory for it.
pub(super) enum Read {
    Whole { source: Source, buf: RecvBuf, op: UcxOp },
    Part { source: Source, window: Window, connection: Key, seq: u32 },
}

pub(super) struct Reads {
    limit: u32,
    running: u32,
    /// How many have ended.
    ended: u64,
    /// The bytes of the longest one since none was running.
    longest: usize,
    /// Each has taken its credit, and is a send in progress at the peer.
    waiting: VecDeque<Read>,
}

impl Reads {
    pub(super) fn new(limit: u32) -> Self {
        Self { limit, running: 0, ended: 0, longest: 0, waiting: VecDeque::new() }
    }

    /// Lowers the limit, so that the answers to frames which have passed a body do not wait for that body in the card.
    #[inline]
    pub(super) fn keep_send_queue_moving(&mut self) {
        self.limit = self.limit.min(CARD_DEPTH);
    }

    /// Returns the read if it may start now, and otherwise keeps it.
    #[inline]
    pub(super) fn admit(&mut self, read: Read) -> Option<Read> {
        let (Read::Whole { source, .. } | Read::Part { source, .. }) = &read;
        self.longest = source.len().max(self.longest() as usize);
        if self.running < self.limit {
            return Some(read);
        }

        // This keeps its region registered while it waits.
        if let Read::Whole { buf: RecvBuf::Pool(buf), .. } = &read {
            buf.registration();
        }
        self.waiting.push_back(read);
        None
    }

    #[inline]
    pub(super) fn on_started(&mut self) {
        self.running += 1;
    }

    /// Returns the read that takes its place.
    #[inline]
    pub(super) fn on_ended(&mut self, has_failed: bool) -> Option<Read> {
        self.running -= 1;
        self.ended += 1;
        if has_failed || self.running >= self.limit { None } else { self.waiting.pop_front() }
    }

    pub(super) fn running(&self) -> u32 {
        self.running
    }

    #[inline]
    pub(super) fn longest(&self) -> u64 {
        if self.running > 0 { self.longest as u64 } else { 0 }
    }

    pub(super) fn ended(&self) -> u64 {
        self.ended
    }

    /// Gives up those that wait, and tells whoever waits for them.
    pub(super) fn fail(&mut self, error: &Error) {
        for read in self.waiting.drain(..) {
            if let Read::Whole { mut op, .. } = read {
                op.fail(error);
            }
        }
    }
}

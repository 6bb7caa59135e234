//! Fetches a body that arrives in several parts, or into a list of buffers.

use std::collections::{HashMap, hash_map::Entry};

use crate::{
    Body, Error, ErrorKind, Result,
    buffer::Target,
    link::ucx::{reads::Read, workers::UcxOp},
    memory,
    proto::part::{Part, Sequence},
    ucx::{Source, Windows},
};

/// Data that is still at the peer.
pub(crate) struct Remote {
    /// The bytes before `first`, which came with its announcement.
    pub(crate) lead: Box<[u8]>,
    /// All of the data, or its first part. The peer announces the others when this one has been fetched or refused.
    pub(crate) first: Source,
    pub(crate) len: u64,
}

impl Remote {
    /// Returns true if one rendezvous has all of the data.
    pub(super) fn is_whole(&self) -> bool {
        self.lead.is_empty() && self.first.len() as u64 == self.len
    }
}

impl<S: Into<Source>> From<S> for Remote {
    fn from(whole: S) -> Self {
        let whole = whole.into();
        Self { lead: Box::default(), len: whole.len() as u64, first: whole }
    }
}

/// A body whose parts are being fetched. It counts as one fetch of its connection.
pub(super) struct Fetching {
    sequence: Sequence,
    windows: Windows,
    was_copied: bool,
    /// What to do with the whole body.
    op: UcxOp,
}

impl Fetching {
    /// Checks the next part, and gives it its place in the body of frame `seq`.
    pub(super) fn next(&mut self, seq: u32, part: Part, source: Source) -> Result<Read> {
        self.sequence.admit(part, source.len())?;
        Ok(Read::Part { window: self.windows.next(source.len()), source, connection: self.op.connection(), seq })
    }

    pub(super) fn note_copy(&mut self) {
        if !std::mem::replace(&mut self.was_copied, true) {
            memory::counters().list_copies.add_shared(1);
        }
    }
}

/// The bodies of one connection whose parts are being fetched.
#[derive(Default)]
pub(super) struct Parts {
    /// By the numbers of their frames.
    fetching: HashMap<u32, Fetching>,
}

impl Parts {
    /// Gives up all bodies, and tells those who wait for them.
    pub(super) fn fail(&mut self, error: &Error) {
        self.fetching.drain().for_each(|(_, mut fetching)| fetching.op.fail(error));
    }

    /// Begins the body of frame `seq`, and returns the read of its first part.
    pub(super) fn begin(&mut self, seq: u32, data: Remote, target: Target, op: UcxOp) -> Result<Read> {
        let Entry::Vacant(entry) = self.fetching.entry(seq) else {
            return Err(Error::new(ErrorKind::Protocol, format!("two bodies for frame {seq}")));
        };
        let (sequence, windows) = (Sequence::new(data.len), Windows::new(target));
        let fetching = entry.insert(Fetching { sequence, windows, was_copied: false, op });

        if !data.lead.is_empty() {
            fetching.sequence.admit(Part { offset: 0, total: data.len }, data.lead.len())?;
            fetching.windows.next(data.lead.len()).fill(&data.lead);
        }
        fetching.next(seq, Part { offset: data.lead.len() as u64, total: data.len }, data.first)
    }

    pub(super) fn of(&mut self, seq: u32) -> Option<&mut Fetching> {
        self.fetching.get_mut(&seq)
    }

    /// Returns the body of frame `seq`, and what it was fetched for, if all of its parts have arrived.
    pub(super) fn take_whole(&mut self, seq: u32) -> Option<(UcxOp, Body)> {
        self.fetching.get(&seq).filter(|fetching| fetching.windows.are_done())?;
        let Fetching { windows, op, .. } = self.fetching.remove(&seq)?;
        Some((op, Body::arrived_in(windows.into_target()?)))
    }
}

//! Fetches a body that arrives in several parts, or into a list of buffers.

use crate::{
    Body, Result,
    buffer::Target,
    link::ucx::records::Read,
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

/// The memory of a body whose parts are being fetched.
pub(crate) struct Assembly {
    sequence: Sequence,
    windows: Windows,
    was_copied: bool,
}

impl Assembly {
    /// Begins the body of frame `seq`, and returns the read of its first part.
    #[inline(never)]
    pub(super) fn begin(seq: u32, data: Remote, target: Target) -> Result<(Self, Read)> {
        let mut body = Self { sequence: Sequence::new(data.len), windows: Windows::new(target), was_copied: false };
        if !data.lead.is_empty() {
            body.sequence.admit(Part { offset: 0, total: data.len }, data.lead.len())?;
            body.windows.next(data.lead.len()).fill(&data.lead);
        }

        let first = body.next(seq, Part { offset: data.lead.len() as u64, total: data.len }, data.first)?;
        Ok((body, first))
    }

    /// Checks the next part, and gives it its place in the body of frame `seq`.
    pub(super) fn next(&mut self, seq: u32, part: Part, source: Source) -> Result<Read> {
        self.sequence.admit(part, source.len())?;
        Ok(Read::Part { window: self.windows.next(source.len()), source, seq })
    }

    pub(super) fn note_copy(&mut self) {
        if !std::mem::replace(&mut self.was_copied, true) {
            memory::counters().list_copies.add_shared(1);
        }
    }

    pub(super) fn is_whole(&self) -> bool {
        self.windows.are_done()
    }

    pub(super) fn into_body(self) -> Option<Body> {
        self.windows.into_target().map(Body::arrived_in)
    }
}

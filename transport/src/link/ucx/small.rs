//! Sends small frames over UCX. Those of one turn leave together, in one active message, if the peer reads batches.

use crate::{
    Result,
    link::{core::ConnCore, io::Io, ucx::UcxLink},
    proto::{
        batch::{self, MAX_FRAME, MAX_PAYLOAD, RECORD_HEADER},
        header::{FrameHeader, MAX_HEADER},
    },
};

/// How many frames of one turn leave at once although nobody has said that more follow. The rest is taken for a burst.
const BURST_FROM: u32 = 4;

/// The frames that wait for the end of the turn.
#[derive(Default)]
pub(crate) struct Batch {
    is_read_by_peer: bool,
    /// The header of the first frame, while there is one.
    first: Option<FrameHeader>,
    records: Vec<u8>,
    /// The last turn in which the application has sent frames, and how many.
    burst: (u64, u32),
}

impl Batch {
    pub(crate) fn new(is_read_by_peer: bool) -> Self {
        Self { is_read_by_peer, ..Self::default() }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.first.is_none()
    }

    /// Returns true if a frame of this length may join a batch.
    #[inline]
    pub(super) fn takes(&self, len: usize) -> bool {
        self.is_read_by_peer && len <= MAX_FRAME
    }

    /// Counts a frame of the application. Returns true if it is part of a burst.
    #[inline]
    pub(super) fn is_burst(&mut self, io: &Io) -> bool {
        let turn = io.shared.counters.turns.get();
        self.burst = (turn, if self.burst.0 == turn { self.burst.1.saturating_add(1) } else { 1 });
        self.burst.1 > BURST_FROM
    }
}

impl UcxLink {
    /// Adds a frame to the batch, which [takes](Batch::takes) it. Its credit has been taken.
    #[inline]
    pub(super) fn collect(&mut self, core: &mut ConnCore, io: &mut Io, head: &[u8], body: &[u8]) -> Result<()> {
        if self.batch.records.len() + RECORD_HEADER + head.len() + body.len() > MAX_PAYLOAD {
            self.flush(core, io)?;
        }
        let header = self.numbering.proto.header((!body.is_empty()).then_some(head.len()), None);
        if self.batch.first.is_none() {
            self.batch.first = Some(header);
        }
        batch::push(&mut self.batch.records, head, body);
        Ok(())
    }

    /// Sends a frame whose credit has been taken. If `more` follow, it may wait for them until the end of the turn.
    #[inline]
    pub(super) fn send_copy(&mut self, core: &mut ConnCore, io: &mut Io, parts: [&[u8]; 2], more: bool) -> Result<()> {
        let ([head, body], was_empty) = (parts, self.batch.is_empty());
        if (was_empty && !more) || !self.batch.takes(head.len() + body.len()) {
            self.flush(core, io)?;
            let header = self.numbering.proto.header((!body.is_empty()).then_some(head.len()), core.credit_due());
            return self.copy(core, io, &header, parts, None);
        }
        self.collect(core, io, head, body)?;
        if was_empty {
            io.staged.push(core.key);
        }
        if more { Ok(()) } else { self.flush(core, io) }
    }

    /// Sends the batch, if there is one.
    #[inline]
    pub(super) fn flush(&mut self, core: &mut ConnCore, io: &mut Io) -> Result<()> {
        self.batch.first.take().map_or(Ok(()), |first| self.send_batch(core, io, first))
    }

    #[inline(never)]
    fn send_batch(&mut self, core: &mut ConnCore, io: &mut Io, first: FrameHeader) -> Result<()> {
        let (first, mut header) = (FrameHeader { credit: core.credit_due(), ..first }, [0; MAX_HEADER]);
        let mut records = std::mem::take(&mut self.batch.records);
        let (len, payload) = if self.numbering.proto.count() == first.seq.wrapping_add(1) {
            (first.encode(&mut header), &records[RECORD_HEADER..])
        } else {
            (batch::encode_header(&first, &mut header), &records[..])
        };
        let sent = self.copy_message(core, io, &header[..len], [payload, &[]], None);
        records.clear();
        self.batch.records = records;
        sent
    }
}

//! Sends small frames over UCX. Those of one turn leave together, in one active message, if the peer reads batches.

use crate::{
    Result,
    link::{core::ConnCore, io::Io, ucx::UcxLink},
    proto::{
        batch::{self, MAX_PAYLOAD, RECORD_HEADER},
        direct::Record,
        header::{FrameHeader, Kind, MAX_HEADER},
    },
};

impl UcxLink {
    /// Adds a frame to the batch, which [takes](super::batch::Batch::takes) it. Its credit has been taken.
    #[inline(always)]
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

    /// Adds the record of a direct read to the batch. An announcement must take its number next.
    #[inline]
    pub(super) fn collect_record(&mut self, core: &mut ConnCore, io: &mut Io, record: Record<'_>) -> Result<()> {
        if self.batch.records.len() + record.encoded_len() > MAX_PAYLOAD {
            self.flush(core, io)?;
        }
        if self.batch.is_empty() {
            self.batch.first = Some(core.proto.header(Kind::Data, self.numbering.proto.count()));
        }

        self.batch.has_direct = true;
        record.encode(&mut self.batch.records);
        Ok(())
    }

    /// Sends a frame whose credit has been taken. If `more` follow, it may wait for them until the end of the turn.
    #[inline(always)]
    pub(super) fn send_copy(&mut self, core: &mut ConnCore, io: &mut Io, parts: [&[u8]; 2], more: bool) -> Result<()> {
        let ([head, body], was_empty) = (parts, self.batch.is_empty());
        if (was_empty && !more) || !super::Batch::takes(head.len() + body.len()) {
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
        let has_direct = std::mem::take(&mut self.batch.has_direct);
        self.batch.bodies = 0;
        let (len, payload) = if !has_direct && self.numbering.proto.count() == first.seq.wrapping_add(1) {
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

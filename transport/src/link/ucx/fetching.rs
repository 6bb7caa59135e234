//! Takes the steps that [`Inbound`](crate::proto::transfers::Inbound) chooses for the data that is still at the peer.

use crate::{
    Body, Error, ErrorKind, Frame, RecvBuf, Result,
    buffer::Target,
    link::{
        core::ConnCore,
        io::Io,
        receive::{self, Supply},
        ucx::incoming::{Held, deliver},
        ucx::parts::{Assembly, Remote},
        ucx::records::{Content, Purpose, Read},
        ucx::workers::{UcxOp, gone},
        ucx::{UcxLink, start_fetch},
    },
    proto::transfers::{Stage, TransferId},
    ucx::Source,
};

impl UcxLink {
    /// Fetches data into `target`, or else into a buffer of the pool as soon as the quota allows.
    #[inline]
    pub(super) fn fetch_data(
        &mut self,
        core: &mut ConnCore,
        io: &mut Io,
        (seq, content): (u32, Content),
        data: Remote,
        target: Option<Target>,
    ) -> Result<()> {
        if core.shared.card_reads.get().is_some_and(|reads| reads.passing().is_some()) {
            self.transfers.inbound.keep_send_queue_moving();
        }

        let purpose = Purpose { content, needs_receipt: matches!(data.first, Source::Direct(_)) };
        let stage = match target {
            Some(target) => self.place(seq, data, target)?,
            None => Stage::Announced(data),
        };
        self.transfers.inbound.push(seq, Some(purpose), stage);
        self.start_reads(core, io)
    }

    /// Gives the data of frame `seq` its memory.
    #[inline(always)]
    fn place(&mut self, seq: u32, data: Remote, target: Target) -> Result<Stage<Self>> {
        self.fetching_bytes += target.pool_buffer().map_or(0, |buf| buf.len() as u64);
        if data.is_whole() && (!target.is_list() || data.len == 0) {
            let buf = target.into_buffer().unwrap_or_else(|| Vec::new().into());
            return Ok(Stage::Placed(Read::Whole { source: data.first, buf }));
        }
        self.place_parts(seq, data, target)
    }

    #[inline(never)]
    fn place_parts(&mut self, seq: u32, data: Remote, target: Target) -> Result<Stage<Self>> {
        if self.transfers.inbound.assembly(seq).is_some() {
            return Err(Error::new(ErrorKind::Protocol, format!("two bodies for frame {seq}")));
        }
        let (assembly, first) = Assembly::begin(seq, data, target)?;
        self.transfers.inbound.push(seq, None, Stage::Placed(first));
        Ok(Stage::Assembling(Box::new(assembly)))
    }

    /// Starts all reads that have memory and a place in the queue pair.
    pub(super) fn start_reads(&mut self, core: &mut ConnCore, io: &mut Io) -> Result<()> {
        // Memory that has become free must not go to a peer that has fallen silent meanwhile.
        let mut has_memory = !(self.memory.is_waiting() && self.has_card && core.proto.peer.is_asking());
        if !has_memory {
            receive::retry_rarely(core, io);
        }

        while let Some((id, mut stage)) = self.transfers.inbound.start_next(has_memory) {
            if let Stage::Announced(data) = stage {
                let (seq, purpose) = self.transfers.inbound.body(id).expect("a part has its body's memory");
                let has_head = matches!(purpose.content, Content::Body(_));
                stage = match self.memory.ask(core, io, data.len, has_head) {
                    Supply::Buffer(buf) => self.place(seq, data, buf.into())?,
                    Supply::Never => {
                        self.skip(core, io, id, data)?;
                        continue;
                    }
                    Supply::Later => {
                        has_memory = false;
                        Stage::Announced(data)
                    }
                };
            }

            match stage {
                Stage::Placed(read) => self.prepare_and_read(core, io, id, read)?,
                stage => self.transfers.inbound.set(id, stage),
            }
        }
        Ok(())
    }

    /// Delivers a frame without its body, for which there will be no memory.
    #[cold]
    fn skip(&mut self, core: &mut ConnCore, io: &mut Io, id: TransferId, data: Remote) -> Result<()> {
        let Some((seq, Some(Purpose { content: Content::Body(head), .. }), _)) = self.transfers.inbound.finish(id)
        else {
            unreachable!("only a body whose head has arrived is skipped");
        };

        let frame = receive::skip(core, head, data.len);
        self.refuse(core, io, seq, Held::Remote(data))?;
        deliver(core, seq, frame)?;
        core.on_frames(io);
        core.make_ready(io);
        Ok(())
    }

    /// If another thread has to register the memory first, the connection is served when it has.
    #[inline]
    fn prepare_and_read(&mut self, core: &ConnCore, io: &mut Io, id: TransferId, mut read: Read) -> Result<()> {
        let worker = io.worker_of(self.ep).ok_or_else(gone)?;
        let wait = match &mut read {
            Read::Whole { buf: RecvBuf::Pool(buf), .. } => worker.prepare_target(buf, || core.waker()),
            Read::Whole { source, buf } => worker.prepare_copy(buf, source.len(), || core.waker()),
            Read::Part { window, .. } => worker.prepare_window(window, || core.waker()),
        };

        let Some(wait) = wait else { return self.read(core, io, id, read) };
        self.transfers.inbound.set(id, Stage::Registering(Box::new((wait, read))));
        Ok(())
    }

    /// Starts the reads whose memory has been registered meanwhile.
    pub(super) fn start_registered(&mut self, core: &ConnCore, io: &mut Io) -> Result<()> {
        while let Some((id, Stage::Registering(ready))) = self.transfers.inbound.start_registered(|it| it.0.is_over()) {
            let (wait, read) = *ready;
            let _preparation = wait.finish();
            self.read(core, io, id, read)?;
        }
        Ok(())
    }

    #[inline(always)]
    fn read(&mut self, core: &ConnCore, io: &mut Io, id: TransferId, read: Read) -> Result<()> {
        let (Read::Whole { source, .. } | Read::Part { source, .. }) = &read;
        self.longest_read = self.longest_read.max(source.len());

        let op = UcxOp::Read { connection: core.key, id };
        let started = match read {
            Read::Whole { source, buf } => start_fetch(io, self.ep, source, buf, op),
            Read::Part { source, window, seq } => io.engine_of(self.ep).ok_or_else(gone).and_then(|engine| {
                let is_copied = engine.worker.fetch_window(source, window, engine.ops.vacant_key() as u64)?;
                engine.ops.insert(op);
                if let Some((_, assembly)) = is_copied.then(|| self.transfers.inbound.assembly(seq)).flatten() {
                    assembly.note_copy();
                }
                Ok(())
            }),
        };
        // No event will end a read that UCX has refused.
        started.inspect_err(|_| drop(self.transfers.inbound.finish(id)))
    }

    /// Handles the end of a read. A part has no buffer of its own. Returns true if nothing has happened but the delivery of frames.
    #[inline]
    pub(crate) fn on_read(
        &mut self,
        core: &mut ConnCore,
        io: &mut Io,
        id: TransferId,
        result: Result<Option<RecvBuf>>,
    ) -> Result<bool> {
        let Some((seq, purpose, _)) = self.transfers.inbound.finish(id) else { return Ok(false) };
        if self.transfers.inbound.reading() == 0 {
            self.longest_read = 0;
        }

        let is_body = matches!(purpose, Some(Purpose { content: Content::Body(_), .. }));
        match purpose {
            Some(purpose) => {
                self.on_fetched(core, io, seq, purpose, result.map(|buf| buf.map_or(Body::Empty, Body::Buf)))?
            }
            None => result.and_then(|_| self.on_part_read(core, io, seq))?,
        }

        let was_short = self.memory.is_waiting();
        if was_short || self.transfers.inbound.has_waiting() {
            self.start_reads(core, io)?;
        }
        Ok(is_body && !was_short && !self.memory.is_waiting() && self.held.is_empty())
    }

    #[inline(never)]
    fn on_part_read(&mut self, core: &mut ConnCore, io: &mut Io, seq: u32) -> Result<()> {
        let whole = self.transfers.inbound.assembly(seq).and_then(|(id, assembly)| assembly.is_whole().then_some(id));
        let Some((_, Some(purpose), Stage::Assembling(assembly))) =
            whole.and_then(|id| self.transfers.inbound.finish(id))
        else {
            return Ok(());
        };
        assembly.into_body().map_or(Ok(()), |body| self.on_fetched(core, io, seq, purpose, Ok(body)))
    }

    #[inline]
    fn on_fetched(
        &mut self,
        core: &mut ConnCore,
        io: &mut Io,
        seq: u32,
        of: Purpose,
        result: Result<Body>,
    ) -> Result<()> {
        if of.needs_receipt && result.is_ok() {
            self.confirm(core, io, seq)?;
        }
        self.fetching_bytes = match &result {
            _ if self.transfers.inbound.fetches() == 0 => 0,
            Ok(Body::Buf(RecvBuf::Pool(buf))) => self.fetching_bytes.saturating_sub(buf.len() as u64),
            _ => self.fetching_bytes,
        };

        let bytes = |body: Body| body.into_bytes().unwrap_or_default();
        match of.content {
            Content::Body(head) => {
                let mut frame = Frame { head, body: result? };
                if frame.body.is_empty() {
                    frame.body = Body::Empty;
                }
                deliver(core, seq, frame)
            }
            Content::Postponed(reply) => {
                core.proto.on_fetched();
                let failed = result.as_ref().map(drop).map_err(Error::clone);
                reply.done.complete(result);
                failed
            }
            Content::Head => self.on_head(core, io, seq, bytes(result?)),
            Content::Frame => deliver(core, seq, Frame::from(bytes(result?))),
        }
    }
}

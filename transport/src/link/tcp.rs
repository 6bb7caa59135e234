//! A connection over a stream socket (TCP or Unix), with ucrpc's frame format or another protocol's.

pub(crate) mod answers;

use std::{
    sync::{Arc, Mutex},
    time::Instant,
};

use bytes::Bytes;

use crate::{
    Body, ConnectionConfig, Error, ErrorKind, Frame, RecvBuf, Result,
    event::poller::{Edge, Key},
    link::{
        Backend, Pumped,
        backend::{GATHER, lost, send_queued},
        core::ConnCore,
        io::{self, Io},
        receive::{self, Placed},
        tcp::answers::Answers,
    },
    plan::{FetchReply, PendingBody, PendingId},
    proto::{
        header::{self, Credit, FrameHeader, HeadPlace, Kind},
        unfinished::{Memory, Unfinished},
    },
    shared::{
        connection::Outgoing,
        poor,
        send::{Numbering, SendHalf, count_sent, lock},
    },
    tcp::{BufKind, Decision, FlushEnd, Mode, ReadEnd, ReadLimits, Reader, Sink, Stream, Target, Writer},
};

/// The state of a connection over a stream socket.
pub(crate) struct TcpLink {
    pub(crate) half: Arc<Mutex<SendHalf>>,
    pub(crate) stream: Arc<Stream>,
    pub(crate) source: Key,
    pub(crate) reader: Reader,
    native: bool,
    /// Control frames of the current read. They are handled when it is over.
    controls: Vec<(FrameHeader, Bytes)>,
    /// The body at which the reader has paused, because the application has not fetched or refused it yet.
    waiting: Option<PendingId>,
    /// How often in a row the pool had no memory for the data that comes next.
    starved: u32,
    /// The fetch of the body that is being read now, if the application asked for it.
    fetching: Option<FetchReply>,
    /// How many bytes may wait for the application. Foreign protocols have no credit that would stop the peer.
    pub(crate) window: u64,
    pub(crate) unfinished: Unfinished,
    /// There may be more data to read, and no edge will announce it.
    unread: bool,
    /// It waits for its turn to be read.
    in_line: bool,
    pub(crate) eof: bool,
    /// The peer has been told that nothing follows.
    said_end: bool,
    /// For protocols without heartbeat.
    pub(crate) answers: Answers,
}

impl TcpLink {
    pub(crate) fn new(stream: Arc<Stream>, source: Key, mode: Mode, numbering: Numbering, limits: ReadLimits) -> Self {
        let (native, window) = match &mode {
            Mode::Native => (true, u64::MAX),
            Mode::Foreign(framer) => (false, framer.window().max(1)),
        };
        let half = SendHalf::new(numbering, Writer::new(&mode), stream.clone(), native);
        Self {
            half: Arc::new(Mutex::new(half)),
            stream,
            source,
            reader: Reader::new(mode, limits),
            native,
            controls: Vec::new(),
            waiting: None,
            starved: 0,
            fetching: None,
            window,
            unfinished: Unfinished::default(),
            unread: true,
            in_line: false,
            eof: false,
            said_end: false,
            answers: Answers::default(),
        }
    }

    /// Reads until the socket is empty or the turn's budget is spent. Returns whether any data arrived.
    pub(crate) fn read(&mut self, core: &mut ConnCore, io: &mut Io) -> Result<bool> {
        self.unread = true;
        self.read_again(core, io)
    }

    /// Continues reading if something stopped it before the socket was empty. Returns whether any data arrived.
    pub(crate) fn read_again(&mut self, core: &mut ConnCore, io: &mut Io) -> Result<bool> {
        if self.reader.is_bulk() && (!io.unread.is_empty() || io.is_read_enough()) {
            self.read_later(core, io);
            return Ok(false);
        }
        self.read_now(core, io)
    }

    /// Reads in a later turn, after the connections that wait already.
    fn read_later(&mut self, core: &ConnCore, io: &mut Io) {
        if self.unread && !std::mem::replace(&mut self.in_line, true) {
            io.unread.push_back(core.key);
        }
    }

    /// Reads after the connection has waited for its turn.
    pub(crate) fn read_in_turn(&mut self, core: &mut ConnCore, io: &mut Io) -> Result<bool> {
        self.in_line = false;
        self.read_now(core, io)
    }

    fn read_now(&mut self, core: &mut ConnCore, io: &mut Io) -> Result<bool> {
        if !self.unread || self.waiting.is_some() || self.eof {
            return Ok(false);
        }
        let full = |core: &ConnCore| {
            let (frames, bytes) = core.untaken();
            bytes >= core.config.recv_window_bytes.min(self.window) || frames >= core.config.recv_window_frames as usize
        };
        if !self.native && full(core) {
            self.unfinished.pause();
            return Ok(false);
        }
        let all = io.shared.config.turn_bytes.max(1).min(usize::try_from(self.window).unwrap_or(usize::MAX));
        let mut budget = all;
        let mut scratch = std::mem::take(&mut io.scratch);
        let before = core.shared.counters.frames_received.get();
        let crowded = io.shared.pool.is_crowded();
        let mut sink = StreamSink {
            core,
            io,
            waiting: &mut self.waiting,
            fetching: &mut self.fetching,
            controls: &mut self.controls,
            granted: None,
        };
        let end = self.reader.read(&self.stream, io::room(&mut scratch, crowded), &mut budget, &mut sink);
        let granted = sink.granted;
        io.scratch = scratch;
        let ended = core.shared.counters.frames_received.get() != before;
        if ended {
            core.last_frame = io.now;
            core.wake_reader();
        }
        let heard = budget < all;
        io.read += all - budget;
        let refused = io.shared.pool.crowded();
        self.unfinished.on_read(io.now, (all - budget) as u64, ended, self.reader.is_mid_frame(), refused);
        if heard {
            core.heard(io);
        }
        if let Some(credit) = granted {
            lock(&self.half).numbering.proto.give(credit)?;
            core.make_ready(io);
        }
        if !self.controls.is_empty() {
            for (header, payload) in std::mem::take(&mut self.controls) {
                receive::control(core, io, self, (header.kind, header.seq), &payload)?;
            }
        }
        let end = end?;
        self.starved = if end == ReadEnd::Starved { self.starved.saturating_add(1) } else { 0 };
        match end {
            ReadEnd::Drained => self.unread = false,
            ReadEnd::Budget => self.read_later(core, io),
            ReadEnd::Paused => self.unfinished.pause(),
            ReadEnd::Starved => {
                self.unfinished.pause();
                receive::retry_again(core, io, self.starved);
            }
            ReadEnd::Eof { mid_frame } => {
                self.on_eof(mid_frame)?;
                return Ok(true);
            }
        }
        Ok(heard)
    }

    fn on_eof(&mut self, mid_frame: bool) -> Result<()> {
        self.eof = true;
        self.unread = false;
        if mid_frame {
            return Err(Error::new(ErrorKind::Reset, "the peer's stream ended inside a frame"));
        }
        Ok(())
    }
}

impl Backend for TcpLink {
    fn send_now(
        &mut self,
        core: &mut ConnCore,
        io: &mut Io,
        outgoing: &mut Option<Outgoing>,
        len: u64,
        more: bool,
    ) -> Result<()> {
        // A large frame is worth a system call of its own. It is still in the processor's caches now.
        let mut half = lock(&self.half);
        let more = (more || half.writer.pending_bytes() > 0) && len < GATHER;
        let has_room = if more { half.writer.pending_bytes() < GATHER } else { half.writer.pending_bytes() == 0 };
        if !has_room || !half.numbering.take_credit(len) {
            return Ok(());
        }
        let Some(out) = outgoing.take() else { return Ok(()) };
        count_sent(&core.shared, len);
        let credit = core.credit_due();
        if more {
            if half.writer.pending_bytes() == 0 {
                io.staged.push(core.key);
            }
            half.push(out, credit);
            return Ok(());
        }
        half.send_now(out, credit).map(drop)
    }

    fn send_small(&mut self, core: &mut ConnCore, io: &mut Io, head: &[u8], more: bool) -> Result<bool> {
        let mut half = lock(&self.half);
        let pending = half.writer.pending_bytes();
        if pending >= GATHER || !half.numbering.take_credit(head.len() as u64) {
            return Ok(false);
        }
        count_sent(&core.shared, head.len() as u64);
        if more && pending == 0 {
            io.staged.push(core.key);
        }
        half.send_small(head, core.credit_due(), more || pending > 0).map(|()| true)
    }

    fn pump(&mut self, core: &mut ConnCore, io: &mut Io) -> Result<Pumped> {
        let mut half = lock(&self.half);
        let pumped = send_queued(&mut *half, core, io)?;
        Ok(if half.flush()? == FlushEnd::Done { pumped } else { Pumped::Rest })
    }

    fn control(&mut self, _: &mut ConnCore, _: &mut Io, header: FrameHeader, payload: &[u8]) -> Result<()> {
        let mut half = lock(&self.half);
        // The rest waits for room in the socket. An edge will announce it.
        let blocked = half.writer.pending_bytes() > 0;
        half.put_control(header, payload);
        if blocked {
            if half.writer.pending_control() > MAX_UNREAD_CONTROL {
                return Err(Error::new(ErrorKind::Limit, "the peer does not read the answers that it asks for"));
            }
            return Ok(());
        }
        half.flush().map(drop)
    }

    fn is_idle(&self, core: &ConnCore) -> bool {
        core.queue.is_empty() && lock(&self.half).is_idle()
    }

    fn give(&mut self, credit: Credit) -> Result<()> {
        lock(&self.half).numbering.proto.give(credit)
    }

    fn sent(&self) -> u32 {
        lock(&self.half).numbering.proto.count()
    }

    fn waits_for_credit(&self) -> bool {
        lock(&self.half).numbering.is_stalled()
    }

    fn waits_for_pool(&self) -> bool {
        self.starved > 0
    }

    fn fetch(&mut self, core: &mut ConnCore, io: &mut Io, id: PendingId, reply: FetchReply) -> Result<()> {
        if self.waiting != Some(id) {
            // The body was already decided, or belongs to an earlier connection.
            return Ok(());
        }
        self.waiting = None;
        let mut reply = reply;
        match reply.buf.take() {
            Some(buf) => {
                self.reader.resume(Target { buf, returned_as: BufKind::Own });
                self.fetching = Some(reply);
            }
            None => {
                self.reader.refuse();
                core.proto.on_fetched();
                drop(reply);
            }
        }
        core.make_ready(io);
        Ok(())
    }

    fn on_socket(&mut self, core: &mut ConnCore, io: &mut Io, edge: &Edge) -> Result<()> {
        if edge.closed {
            // The end of the stream causes no further edge, so the reader must look for it.
            self.reader.expect_end();
        }
        if edge.readable || edge.closed {
            self.read(core, io)?;
        }
        if edge.writable && !self.is_idle(core) {
            if self.pump(core, io)? == Pumped::More {
                core.make_ready(io);
            }
            core.shared.wake_waiters();
        }
        Ok(())
    }

    fn read_on(&mut self, core: &mut ConnCore, io: &mut Io) -> Result<()> {
        self.read_again(core, io).map(drop)
    }

    fn eof(&self) -> bool {
        self.eof
    }

    fn lost(&self, core: &ConnCore) -> Error {
        if self.native {
            return lost();
        }
        // If the peer closed before anything of ours arrived, it has read nothing of ours, and callers can safely try
        // another server.
        let has_sent = core.shared.counters.frames_sent.get() > 0 || !core.queue.is_empty();
        if has_sent && crate::ucx::nothing_arrived(&*self.stream) {
            return Error::new(ErrorKind::Refused, "the peer closed the connection before it received anything");
        }
        Error::new(ErrorKind::PeerClosed, "the peer closed the connection")
    }

    fn has_goodbye(&self) -> bool {
        self.native
    }

    /// Ends the stream after the frames that the writer has started, and drops the frames in the queue.
    fn last_word(&mut self, core: &mut ConnCore) {
        core.queue.close();
        while core.queue.pop().is_some() {}
        let mut half = lock(&self.half);
        half.numbering.drop_stalled();
        // This runs again for everything that a talkative peer still sends.
        if half.writer.pending_bytes() == 0 && !std::mem::replace(&mut self.said_end, true) {
            let _ = self.stream.shutdown(std::net::Shutdown::Write);
        }
    }

    fn is_paused(&self) -> bool {
        self.waiting.is_some() || self.starved > 0
    }

    /// Fails if the peer has begun a frame and does not continue it.
    fn on_time(&mut self, core: &mut ConnCore, io: &mut Io) -> Result<()> {
        let ConnectionConfig { frame_timeout, frame_progress, keepalive, .. } = core.config;
        self.answers.check(&self.stream, keepalive, io.now)?;
        let memory = Memory { held: self.reader.held() as u64, refused: io.shared.pool.crowded() };
        self.unfinished
            .check(io.now, frame_timeout, frame_progress, memory)
            .inspect_err(|_| io.shared.counters.unfinished_frames.add(1))
    }

    fn next_deadline(&self, core: &ConnCore) -> Option<Instant> {
        self.unfinished.next_timeout(core.config.frame_timeout).into_iter().chain(self.answers.asks_at).min()
    }

    fn close(&mut self, core: &mut ConnCore, io: &mut Io) {
        if !self.native && !core.is_accepted {
            poor::note(self.stream.addresses().0, &core.shared.counters);
        }
        io.poller.remove(&*self.stream);
        io.sources.remove(self.source);
        let _ = self.stream.shutdown(std::net::Shutdown::Both);
        // Other threads may still hold this half. It must not keep frames or their completions alive.
        lock(&self.half).clear();
        self.fetching = None;
    }
}

/// Receives what the reader finds in the stream.
struct StreamSink<'a> {
    core: &'a mut ConnCore,
    io: &'a mut Io,
    waiting: &'a mut Option<PendingId>,
    fetching: &'a mut Option<FetchReply>,
    controls: &'a mut Vec<(FrameHeader, Bytes)>,
    granted: Option<Credit>,
}

impl StreamSink<'_> {
    /// Whether the stream uses ucrpc's own frame format.
    fn native(&self) -> bool {
        self.core.proto.is_native()
    }
}

/// Bytes of control frames that a peer may leave unread while it asks for more. The send queue bounds data, and the
/// peer's own data bounds credit, but only this limit bounds answers to PINGs.
const MAX_UNREAD_CONTROL: usize = 1 << 20;

/// Control frames in one read. A peer that sends more without reading our answers violates the protocol.
const MAX_CONTROLS: usize = 4096;

/// A head, and the bytes behind it.
type Parts<'a> = (&'a [u8], &'a [u8]);

/// The number and the head of a whole data frame for this connection that has neither a body nor credit.
#[inline]
fn plain_frame(bytes: &[u8], key: Key) -> Option<(u32, Parts<'_>)> {
    let (prefix, rest) = bytes.split_first_chunk()?;
    let (header::MIN_HEADER, len) = header::decode_prefix(*prefix).ok()? else { return None };
    let (header, rest) = rest.split_first_chunk()?;
    header::decode_plain(*header, key.index, key.generation).zip(rest.split_at_checked(len as usize))
}

impl Sink for StreamSink<'_> {
    fn wants_plan(&self) -> bool {
        self.core.config.has_plans()
    }

    fn on_header(&mut self, bytes: &[u8], payload_len: u64) -> Result<u64> {
        let header = header::decode_exact(bytes)?;
        receive::check_key(self.core, &header)?;
        if header.place != HeadPlace::InPayload {
            return Err(Error::new(ErrorKind::Protocol, "a head outside the payload on a stream"));
        }
        let head = match header.kind {
            Kind::Data => header.head_len.map_or(payload_len, u64::from),
            _ => payload_len,
        };
        if head > payload_len {
            return Err(Error::new(ErrorKind::Protocol, format!("head of {head} bytes in a frame of {payload_len}")));
        }
        if let Some(credit) = header.credit {
            let sum = self.granted.get_or_insert(Credit { messages: 0, bytes: 0 });
            sum.messages = sum.messages.saturating_add(credit.messages);
            sum.bytes = sum.bytes.saturating_add(credit.bytes);
        }
        if header.kind == Kind::Data {
            receive::admit(self.core, payload_len)?;
            // Frames can't overtake each other on a stream, so their numbers must be consecutive.
            self.core.proto.in_order(header.seq)?;
        }
        Ok(head)
    }

    fn place(&mut self, header: &[u8], head: &Bytes, body_len: u64) -> Result<Decision> {
        match receive::place(self.core, self.io, head, body_len)? {
            Placed::Into(buf) => Ok(Decision::Into(Target { buf, returned_as: BufKind::Own })),
            Placed::Refuse(text) => {
                // A foreign protocol has no frame numbers, and its peer is not told.
                let seq = if self.native() { header::decode_exact(header)?.seq } else { 0 };
                let len = head.len() as u64 + body_len;
                receive::note_refusal(self.core, self.io, seq, len, &text);
                Ok(Decision::Discard)
            }
            Placed::Later => {
                let id = self.core.postpone();
                *self.waiting = Some(id);
                let pending = PendingBody::new(body_len, id, self.core.shared.clone());
                self.core.hand_over(Frame { head: head.clone(), body: Body::Pending(pending) });
                Ok(Decision::Pause)
            }
            Placed::Pool => Ok(Decision::Pool),
            Placed::Skip => {
                let frame = receive::head_alone(self.core, head.clone(), body_len);
                self.core.hand_over(frame);
                Ok(Decision::Discard)
            }
        }
    }

    fn grow(&mut self, buf: &mut RecvBuf, len: usize, is_body: bool) -> Result<bool> {
        receive::grow(self.io, buf, len, is_body)
    }

    fn on_frame(&mut self, header: &[u8], head: Bytes, body: Body) -> Result<()> {
        // The frame may have begun in an earlier read, so look up its kind in its own header.
        if self.native() && header.first() != Some(&(Kind::Data as u8)) {
            let header = header::decode_exact(header)?;
            if self.controls.len() >= MAX_CONTROLS {
                return Err(Error::new(ErrorKind::Protocol, "too many control frames at once"));
            }
            if header.kind != Kind::Credit {
                self.controls.push((header, head));
            }
            return Ok(());
        }
        match (self.fetching.take(), body) {
            // The frame itself was delivered when the body was announced. This is the body that the application
            // fetched.
            (Some(reply), Body::Buf(buf)) => {
                self.core.proto.on_fetched();
                reply.complete(Ok(buf));
            }
            (_, body) => self.core.hand_over(Frame { head, body }),
        }
        Ok(())
    }

    #[inline(always)]
    fn take_small(&mut self, mode: &Mode, bytes: &[u8], most: usize) -> Result<usize> {
        let mut rest = bytes;
        while !rest.is_empty() {
            let found = match mode {
                Mode::Foreign(framer) => rest.split_at_checked(framer.short_frame_len(rest)).map(|parts| (None, parts)),
                Mode::Native => plain_frame(rest, self.core.key).map(|(seq, parts)| (Some(seq), parts)),
            };
            let Some((seq, (head, after))) = found.filter(|(_, (head, _))| (1..=most).contains(&head.len())) else {
                break;
            };
            if let Some(seq) = seq {
                receive::admit(self.core, head.len() as u64)?;
                self.core.proto.in_order(seq)?;
            }
            self.core.hand_over_head(self.io.chunks.copy(head));
            rest = after;
        }
        Ok(bytes.len() - rest.len())
    }

    fn on_discarded(&mut self, _: &[u8], _: Bytes) -> Result<()> {
        Ok(())
    }
}

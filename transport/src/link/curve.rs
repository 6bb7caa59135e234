//! A connection over UCX's connection manager, in Curve's message format: `ucx+cm://`.
//!
//! This protocol has no credit, no goodbye and no extra socket. Other means replace them:
//!
//! - **Flow control.** The receiver leaves announced messages at the peer while the application has a full window to
//!   take. After a run of small messages, the sender sends one that must be fetched, and waits for that.
//! - **Goodbye.** When everything has been sent, this side sends a PING with a special content. The PONG confirms that
//!   all has arrived. Another ucrpc recognises the content as a goodbye; other peers see an ordinary PING.
//! - **Death.** UCX reports a disconnect, but not whether the peer closed or crashed. PINGs detect a peer that hangs.

mod frames;

use std::{
    collections::VecDeque,
    time::{Duration, Instant},
};

use bytes::{Bytes, BytesMut};

use crate::{
    Error, ErrorKind, RecvBuf, Result,
    event::poller::Key,
    link::{
        Backend,
        backend::{Outlet, send_first, send_queued},
        core::{ConnCore, Unsent},
        curve::frames::{deliver, join},
        io::Io,
        receive,
        ucx::workers::{Broken, UcxOp},
        ucx::{SMALL, fail_operations, incoming::Held, start_fetch, start_send},
    },
    outcome::Completion,
    plan::{FetchReply, PendingId},
    proto::{
        control,
        curve::{self, Command, Header},
        header::{FrameHeader, Kind},
        order::Reorder,
        transfers::MAX_SENDS,
    },
    shared::{connection::Outgoing, send::Numbering},
    ucx::{EndpointId, FetchWait, Mode, Rendezvous, Source, Worker},
};

/// The content of the PING that announces this side's close.
const GOODBYE: u64 = u64::from_le_bytes(*b"ucrpcbye");

/// How far a message's number may be ahead of the next one to deliver.
const WINDOW: u32 = 1 << 16;

/// Frames that may wait for the application, whatever the configured window: nothing asks the peer to stop.
const MAX_WAITING: usize = 1 << 16;

/// Answers to PINGs that may be in flight in addition to data. A peer must take them before it asks for more.
const MAX_PONGS: u32 = 64;

/// After this many messages or bytes, the sender sends one message that must be fetched.
const RUN: Run = Run { messages: 1024, bytes: 2 << 20 };

/// Transfers up to this size, in bytes, do not delay a PING beyond the peer's time to answer it.
const AT_ONCE: u64 = 16 << 20;

/// The slowest speed assumed for larger transfers, bytes per second. PINGs wait behind them, so the peer's silence is
/// excused for as long as a transfer takes at this speed. UCX does not report the progress of a transfer.
const SLOWEST: u64 = 20_000_000;

/// What was sent since the last message that had to be fetched.
#[derive(Debug, Clone, Copy, Default)]
struct Run {
    messages: u32,
    bytes: u64,
}

/// A message that the peer has announced and not transferred yet.
struct Announced {
    sn: u64,
    pad: u16,
    rndv: Rendezvous,
}

/// The state of a connection over UCX's connection manager.
pub(crate) struct CmLink {
    pub(crate) ep: EndpointId,
    /// The number of the next message to send.
    next: u64,
    /// Has no credit, and no numbers that the peer would see.
    numbering: Numbering,
    inflight: u32,
    rendezvous_from: u64,
    run: Run,
    /// The message that the peer must fetch before more is sent.
    probe: Option<u64>,
    /// Messages that arrived out of order. PINGs and other commands are numbered too.
    order: Reorder<Bytes>,
    /// The number of the next message to deliver.
    expected: u64,
    parked: u64,
    /// In the order of their numbers.
    announced: VecDeque<Announced>,
    /// The fetches that wait while another thread registers their buffers.
    unprepared: VecDeque<(FetchWait, Announced, RecvBuf)>,
    /// Bytes and number of the fetches in progress.
    fetching: (u64, u32),
    /// Tokens and sizes of the large sends in progress.
    sending: Vec<(u64, u64)>,
    /// Until when transfers in progress explain the peer's silence.
    excused: Option<Instant>,
    /// For the first announced message.
    memory: receive::MemoryWait,
}

impl CmLink {
    /// Makes a link. `next` is the number of our next message, and `expected` that of the peer's.
    pub(crate) fn new(ep: EndpointId, next: u64, expected: u64, rendezvous_from: u64) -> Self {
        Self {
            ep,
            next,
            numbering: Numbering::new(Key { index: 0, generation: 0 }, None),
            inflight: 0,
            rendezvous_from,
            run: Run::default(),
            probe: None,
            order: Reorder::starting_at(expected as u32, WINDOW),
            expected,
            parked: 0,
            announced: VecDeque::new(),
            unprepared: VecDeque::new(),
            fetching: (0, 0),
            sending: Vec::new(),
            excused: None,
            memory: receive::MemoryWait::STEADY,
        }
    }

    /// The error for a connection that UCX reports as broken, as precise as UCX allows.
    pub(crate) fn end_of(&self, core: &ConnCore, error: &Error) -> Error {
        if let Some(end) = core.proto.mutual_end() {
            return end;
        }
        let text = format!(
            "{}: the peer's process has ended, or closed without a goodbye; ucx's connection manager does \
             not tell which",
            error.text()
        );
        let end = Error::new(ErrorKind::Reset, text);
        error.ucx_status().map_or(end.clone(), |status| end.with_ucx(status))
    }

    fn header(&mut self, command: Command) -> Header {
        let header = Header::new(command, self.next);
        self.next = self.next.wrapping_add(1);
        header
    }

    fn copy(
        &mut self,
        core: &ConnCore,
        io: &mut Io,
        header: Header,
        parts: [&[u8]; 2],
        done: Option<Completion>,
    ) -> Result<()> {
        let send = |worker: &mut Worker, token| worker.send_copy(self.ep, &header.encode(), parts, token);
        start_send(core, io, self.ep, done, send).map(|token| self.inflight += u32::from(token.is_some()))
    }

    fn say(&mut self, core: &ConnCore, io: &mut Io, command: Command, content: &[u8]) -> Result<()> {
        let header = self.header(command);
        if content == GOODBYE.to_le_bytes() {
            return self.copy(core, io, header, [content, &[]], None);
        }

        // A heartbeat waits for no other thread. The peer orders messages by their numbers.
        let send = |worker: &mut Worker, token| worker.send_ahead(self.ep, &header.encode(), [content, &[]], token);
        start_send(core, io, self.ep, None, send).map(|token| self.inflight += u32::from(token.is_some()))
    }

    pub(crate) fn on_sent(&mut self, token: u64) {
        self.inflight -= 1;
        self.excused = None;
        if let Some(index) = self.sending.iter().position(|(pending, _)| *pending == token) {
            self.sending.swap_remove(index);
        }
        if self.probe == Some(token) {
            (self.probe, self.run) = (None, Run::default());
        }
    }

    pub(crate) fn on_message(&mut self, core: &mut ConnCore, io: &mut Io, header: &[u8], data: Held) -> Result<()> {
        self.excused = None;
        let header = Header::decode(header)?;
        let data = match data {
            Held::Here(data) => data,
            Held::Remote(data) => {
                let Source::Rendezvous(rndv) = data.first else { unreachable!("only batches announce direct reads") };
                return self.on_announced(core, io, header, rndv);
            }
        };
        let content = data.slice(header.content(data.len())?..);
        match header.command {
            Command::Data => {
                self.admit(core, io, content.len() as u64)?;
                self.arrive(core, header.sn, content)?;
                self.fetch_announced(core, io)
            }
            Command::Ping => {
                self.skip(core, header.sn)?;
                self.on_ping(core, io, &content)
            }
            Command::Pong => {
                self.skip(core, header.sn)?;
                match control::decode_ping(&content) {
                    Ok(GOODBYE) => receive::control(core, io, self, (Kind::GoodbyeAck, 0), &[]),
                    Ok(_) => receive::control(core, io, self, (Kind::Pong, 0), &content),
                    // It still showed that the peer is alive.
                    Err(_) => Ok(()),
                }
            }
            Command::Hello | Command::HelloReply => {
                Err(Error::new(ErrorKind::Protocol, "a handshake message on an open connection"))
            }
        }
    }

    fn on_ping(&mut self, core: &mut ConnCore, io: &mut Io, content: &[u8]) -> Result<()> {
        if content == GOODBYE.to_le_bytes() {
            // The sender waited for all earlier messages to arrive.
            return receive::control(core, io, self, (Kind::Goodbye, 0), &[]);
        }
        if content.len() > curve::MAX_PING || self.inflight >= MAX_SENDS + MAX_PONGS {
            let text = format!("a ping of {} bytes with {} sends in flight", content.len(), self.inflight);
            return Err(Error::new(ErrorKind::Protocol, text));
        }
        self.say(core, io, Command::Pong, content)
    }

    /// Handles a message that the peer has announced and not transferred yet.
    fn on_announced(&mut self, core: &mut ConnCore, io: &mut Io, header: Header, rndv: Rendezvous) -> Result<()> {
        let Header { command, pad, sn } = header;
        if command != Command::Data {
            return Err(Error::new(ErrorKind::Protocol, format!("a {command:?} message by rendezvous")));
        }
        core.shared.counters.rendezvous_received.add(1);
        let content = rndv.len() - header.content(rndv.len())?;
        check_len(core, io, content as u64)?;
        self.turn(sn)?;
        let at = self.announced.partition_point(|other| other.sn < sn);
        self.announced.insert(at, Announced { sn, pad, rndv });
        self.fetch_announced(core, io)
    }

    /// Fetches announced messages, as long as the application has room for them.
    fn fetch_announced(&mut self, core: &mut ConnCore, io: &mut Io) -> Result<()> {
        while self.unprepared.front().is_some_and(|(wait, ..)| wait.is_over()) {
            let Some((_wait, message, buf)) = self.unprepared.pop_front() else { break };
            self.fetch_now(core, io, message, buf)?;
        }

        self.memory.end();
        while let Some(first) = self.announced.front() {
            let in_turn = first.sn == self.expected;
            // Messages that wait behind the next one must not block it.
            let behind = if in_turn { 0 } else { self.parked + self.fetching.0 };
            let (frames, bytes) = core.untaken();
            if bytes + behind >= core.config.recv_window_bytes || frames >= core.config.recv_window_frames as usize {
                break;
            }
            let len = first.rndv.len();
            let buf = match receive::pool_buf(io, len as u64) {
                Some(buf) => buf,
                // Later messages occupy the quota and can't release it before this one has arrived.
                None if in_turn && self.parked > 0 => RecvBuf::Bytes(BytesMut::zeroed(len)),
                None => {
                    self.memory.go_on(core, io);
                    break;
                }
            };
            let Some(message) = self.announced.pop_front() else { break };
            let wait = match (&buf, io.worker_of(self.ep)) {
                (RecvBuf::Pool(buf), Some(worker)) => worker.prepare_target(buf, || core.waker()),
                _ => None,
            };
            match wait {
                Some(wait) => self.unprepared.push_back((wait, message, buf)),
                None => self.fetch_now(core, io, message, buf)?,
            }
            self.fetching = (self.fetching.0 + len as u64, self.fetching.1 + 1);
        }
        Ok(())
    }

    fn fetch_now(&self, core: &ConnCore, io: &mut Io, message: Announced, buf: RecvBuf) -> Result<()> {
        let Announced { sn, pad, rndv } = message;
        start_fetch(io, self.ep, rndv, buf, UcxOp::FetchCm { connection: core.key, sn, pad })
    }

    pub(crate) fn on_fetched(
        &mut self,
        core: &mut ConnCore,
        io: &mut Io,
        op: &UcxOp,
        buf: RecvBuf,
        result: Result<()>,
    ) -> Result<()> {
        let UcxOp::FetchCm { sn, pad, .. } = *op else { return Ok(()) };
        self.fetching = (self.fetching.0 - buf.len() as u64, self.fetching.1 - 1);
        self.excused = None;
        result?;
        let mut content = buf.freeze();
        drop(content.split_to(usize::from(pad)));
        self.arrive(core, sn, content)?;
        self.fetch_announced(core, io)
    }

    /// Limits what a peer can pile up here if it never waits for us.
    fn admit(&self, core: &ConnCore, io: &Io, len: u64) -> Result<()> {
        check_len(core, io, len)?;
        let limit =
            core.config.recv_window_bytes.saturating_mul(2).saturating_add(core.config.max_message + 2 * RUN.bytes);
        let (frames, bytes) = core.untaken();
        let waiting = bytes + self.parked + len;
        if waiting <= limit && frames < MAX_WAITING {
            return Ok(());
        }
        Err(Error::new(
            ErrorKind::Limit,
            format!(
                "{frames} frames with {waiting} bytes wait for the application: the peer does not stop, and this wire has no \
                 other flow control than rendezvous"
            ),
        ))
    }

    /// Converts a message number to one that `order` can count.
    fn turn(&self, sn: u64) -> Result<u32> {
        let ahead = sn.wrapping_sub(self.expected);
        if ahead < u64::from(WINDOW) {
            return Ok(sn as u32);
        }
        Err(Error::new(ErrorKind::Protocol, format!("message number {sn} came when {} was next", self.expected)))
    }

    fn arrive(&mut self, core: &mut ConnCore, sn: u64, content: Bytes) -> Result<()> {
        let turn = self.turn(sn)?;
        if self.order.accept_in_order(turn) {
            deliver(core, content)?;
        } else {
            self.parked += content.len() as u64;
            self.order.insert(turn, content)?;
        }
        self.drain(core)
    }

    fn skip(&mut self, core: &mut ConnCore, sn: u64) -> Result<()> {
        self.order.skip(self.turn(sn)?)?;
        self.drain(core)
    }

    fn drain(&mut self, core: &mut ConnCore) -> Result<()> {
        while let Some(content) = self.order.pop() {
            self.parked -= content.len() as u64;
            deliver(core, content)?;
        }
        let done = self.order.expected().wrapping_sub(self.expected as u32);
        self.expected = self.expected.wrapping_add(u64::from(done));
        Ok(())
    }
}

impl Outlet for CmLink {
    fn has_room(&mut self) -> Result<bool> {
        Ok(self.inflight < MAX_SENDS && self.probe.is_none())
    }

    fn numbering(&mut self) -> &mut Numbering {
        &mut self.numbering
    }

    fn put(&mut self, core: &mut ConnCore, io: &mut Io, out: Outgoing, len: u64) -> Result<()> {
        let Outgoing { frame, done } = out;
        self.run.messages += 1;
        self.run.bytes += len;
        let header = self.header(Command::Data);
        // UCX does not use rendezvous for empty messages.
        let probe = len > 0 && (self.run.messages >= RUN.messages || self.run.bytes >= RUN.bytes);
        if len <= SMALL && !probe {
            let body = frame.body.into_bytes().unwrap_or_default();
            return self.copy(core, io, header, [&frame.head, &body], done);
        }
        let payload = join(io, frame)?;
        let mode = if probe || len >= self.rendezvous_from { Mode::Rendezvous } else { Mode::Eager };
        if mode == Mode::Rendezvous {
            core.shared.counters.rendezvous_sent.add(1);
        }
        let send = |worker: &mut Worker, token| worker.send_owned(self.ep, &header.encode(), payload, mode, token);
        if let Some(token) = start_send(core, io, self.ep, done, send)? {
            self.inflight += 1;
            self.sending.push((token, len));
            self.probe = probe.then_some(token);
        }
        Ok(())
    }
}

impl Backend for CmLink {
    fn send_now(&mut self, core: &mut ConnCore, io: &mut Io, out: &mut Option<Outgoing>, _: bool) -> Result<()> {
        send_first(self, core, io, out)
    }

    fn pump(&mut self, core: &mut ConnCore, io: &mut Io) -> Result<()> {
        self.fetch_announced(core, io)?;
        send_queued(self, core, io)
    }

    fn control(&mut self, core: &mut ConnCore, io: &mut Io, header: FrameHeader, payload: &[u8]) -> Result<()> {
        match header.kind {
            Kind::Ping => self.say(core, io, Command::Ping, payload),
            Kind::Pong => self.say(core, io, Command::Pong, payload),
            Kind::Goodbye => self.say(core, io, Command::Ping, &GOODBYE.to_le_bytes()),
            Kind::GoodbyeAck => self.say(core, io, Command::Pong, &GOODBYE.to_le_bytes()),
            // The protocol has no messages for the other kinds, and nothing here sends them.
            _ => Ok(()),
        }
    }

    fn all_sent(&self) -> Option<u32> {
        (self.inflight == 0).then(|| self.numbering.proto.count())
    }

    fn waits_for_credit(&self) -> bool {
        self.probe.is_some()
    }

    fn unsent(&self) -> Unsent {
        Unsent { counted: 0, opaque: self.sending.iter().map(|(_, len)| len).sum() }
    }

    fn waits_for_pool(&self) -> bool {
        self.memory.is_waiting()
    }

    fn fetch(&mut self, _: &mut ConnCore, _: &mut Io, _: PendingId, mut reply: FetchReply) -> Result<()> {
        // This transport asks no receive plan, so no body is ever postponed.
        reply.done.fail(Error::new(ErrorKind::Invalid, "no body of this connection is waiting"));
        Ok(())
    }

    /// Transfers in progress explain the peer's silence for a while.
    fn on_time(&mut self, core: &mut ConnCore, io: &mut Io) -> Result<()> {
        let bytes = self.fetching.0 + self.unsent().opaque;
        let needs = Duration::from_secs_f64(bytes.saturating_sub(AT_ONCE) as f64 / SLOWEST as f64);
        if io.now < *self.excused.get_or_insert(io.now + needs) {
            core.heard(io);
        }
        Ok(())
    }

    fn close(&mut self, core: &mut ConnCore, io: &mut Io) {
        // UCX's connection manager makes no shared-memory lanes.
        io.close_endpoint(self.ep, Broken::No);
        if self.inflight > 0 {
            fail_operations(core, io, self.ep);
        }
        self.announced.clear();
        self.unprepared.clear();
        self.order = Reorder::new(1);
    }
}

/// UCX cannot fetch a part of a message. So a protocol that refuses large frames one by one gets their heads only if the pool
/// can take the whole message for a moment.
fn check_len(core: &ConnCore, io: &Io, len: u64) -> Result<()> {
    let skips = || core.config.framers.first().is_some_and(|framer| framer.skips_large());
    if len <= core.config.max_message || (skips() && len <= io.shared.config.pool.receive_quota / 4) {
        return Ok(());
    }
    let text = format!("the peer sent a message of {len} bytes, max_message is {}", core.config.max_message);
    Err(Error::new(ErrorKind::Limit, text))
}

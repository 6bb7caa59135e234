//! A connection over shared memory. Rings and buffers carry the frames. The Unix socket of the handshake stays open to
//! show that the peer is alive.
//!
//! While the connection is in use, the dispatcher looks at its rings in every turn (`driver/rings.rs`). Before the
//! dispatcher sleeps, and after a while without frames, the connection is armed: the peer then rings a bell, which is a
//! descriptor in the dispatcher's poller.

mod landing;

use std::{
    collections::VecDeque,
    time::{Duration, Instant},
};

use bytes::Bytes;

use crate::{
    Body, Error, ErrorKind, Frame, Result,
    buffer::Target,
    event::poller::{Edge, Key},
    link::{
        Backend,
        backend::{Outlet, send_first, send_queued},
        core::ConnCore,
        io::{Io, Timer},
        receive::{self, MemoryWait, Placed, Supply},
        shm::landing::{Landing, Whose},
    },
    memory::{LARGE, keep},
    plan::{FetchReply, PendingId},
    proto::header::{self, FrameHeader, Kind, MAX_HEADER, MIN_HEADER},
    shared::{
        connection::Outgoing,
        ring_half::{Parked, RingHalf},
        send::{Budget, Numbering},
    },
    shm::{INLINE, Payload, Push, Reader, Received, Shared},
    small,
};

/// Control frames that a peer may leave unread while it asks for more.
const MAX_UNREAD_CONTROL: usize = 16 << 10;

/// After this time without large frames, their memory goes back to the system.
const TRIM: Duration = Duration::from_secs(2);

/// A frame with its header, on its way into the ring.
type Numbered = (FrameHeader, Outgoing);

/// A body that can't be delivered yet. Nothing behind it is received meanwhile.
enum Held {
    /// The application has not fetched or refused it yet.
    Undecided(PendingId, Payload),
    /// The pool has no memory for it.
    Starved { head: Bytes, body: Shared },
    /// The head must be copied, and the system has no memory for it.
    Headless { seq: u32, head: Shared, body: Payload },
    /// It is being copied, one piece in each turn.
    Landing(Landing),
}

/// The state of a connection over shared memory.
pub(crate) struct ShmLink {
    /// `None` while it is `parked`. Use [`Self::half`].
    half: Option<Box<RingHalf>>,
    pub(crate) parked: Parked,
    reader: Reader,
    /// The source of the bell, if there is one.
    bell: Option<Key>,
    /// The source of the socket.
    socket: Key,
    /// How many bytes of a large frame to copy in one turn.
    piece: usize,
    /// Control frames for which the ring has no room.
    controls: VecDeque<Numbered>,
    /// A data frame for which there is no room. It is sent first.
    blocked: Option<Numbered>,
    /// The system has no memory or descriptors for the blocked frame. A timer starts the next attempt.
    delayed: bool,
    /// The blocked frame is being copied, one piece at each look.
    partly: bool,
    held: Option<Held>,
    memory: MemoryWait,
    /// Whether the dispatcher looks at the rings in every turn, and how many looks in a row have found nothing.
    is_watched: bool,
    pub(crate) idle: u32,
    /// When to look for unused buffers, while there may be any.
    trim_at: Option<Instant>,
}

impl ShmLink {
    pub(crate) fn new(half: RingHalf, reader: Reader, bell: Option<Key>, socket: Key, piece: usize) -> Self {
        Self {
            half: Some(Box::new(half)),
            parked: Parked::default(),
            reader,
            bell,
            socket,
            piece,
            controls: VecDeque::new(),
            blocked: None,
            delayed: false,
            partly: false,
            held: None,
            memory: MemoryWait::default(),
            is_watched: false,
            idle: 0,
            trim_at: None,
        }
    }

    /// Lets the dispatcher look at the rings in every turn.
    #[inline]
    pub(crate) fn watch(&mut self, key: Key, io: &mut Io) {
        self.idle = 0;
        if !self.is_watched {
            self.is_watched = true;
            io.rings.push(key);
            self.reader.disarm();
        }
    }

    /// The dispatcher no longer looks at the rings in every turn, because the connection is armed.
    pub(crate) fn unwatch(&mut self) {
        self.is_watched = false;
        if self.blocked.is_none() && self.controls.is_empty() && self.half.is_some() {
            *self.parked.lock() = self.half.take();
        }
    }

    /// The sending half, which this takes back if it is parked.
    #[inline]
    fn half(&mut self) -> &mut RingHalf {
        self.half.get_or_insert_with(|| unpark(&self.parked))
    }

    fn with_numbering<R>(&self, read: impl FnOnce(&Numbering) -> R) -> R {
        match &self.half {
            Some(half) => read(&half.numbering),
            None => read(&self.parked.lock().as_ref().expect("the half is in one of its two places").numbering),
        }
    }

    /// Asks the peer to ring the bell when there is something to do. Returns `false` if there is something already.
    pub(crate) fn arm(&mut self) -> Result<bool> {
        if self.partly || matches!(self.held, Some(Held::Landing(Landing { due: None, .. }))) {
            return Ok(false);
        }
        // Nothing rings for a frame that waits for the system.
        let waiting = self.controls.front().or(self.blocked.as_ref().filter(|_| !self.delayed));
        let waiting = waiting.map(|(_, out)| &out.frame);
        let writer = &mut self.half.get_or_insert_with(|| unpark(&self.parked)).writer;
        if self.held.is_some() {
            return self.reader.arm_for_room(writer, waiting);
        }
        self.reader.arm(writer, waiting)
    }

    /// Says which core this thread runs on. Returns whether the peer was last seen on the same one.
    pub(crate) fn shares_core(&mut self, core: usize) -> bool {
        self.reader.shares_core(core)
    }

    /// Whether frames wait although nobody looks at the ring.
    pub(crate) fn has_unseen(&self) -> bool {
        self.held.is_none() && !self.is_watched && self.reader.has_records()
    }

    /// Sends and receives what is possible now. Returns true if anything has moved.
    #[inline(always)]
    pub(crate) fn look(&mut self, core: &mut ConnCore, io: &mut Io) -> Result<bool> {
        let mut worked = false;
        if !self.controls.is_empty() || (self.blocked.is_some() && !self.delayed) {
            worked = self.send_waiting(core, io)?;
        }
        let writer = &mut self.half().writer;
        writer.publish();
        writer.free_spent();
        if self.held.is_some() || self.reader.has_news() {
            worked |= self.receive(core, io)?;
        }
        Ok(worked || core.is_unsettled)
    }

    /// Gives memory back that no frame has needed for a while.
    fn trim(&mut self, now: Instant) {
        let writer = &mut self.half().writer;
        writer.trim();
        self.trim_at = writer.has_buffers().then(|| now + TRIM);
    }

    /// Sets the timer for [`Self::trim`] if a frame has taken the first buffer.
    fn plan_trim(&mut self, core: &mut ConnCore, io: &mut Io) {
        if self.trim_at.is_none() && self.half().writer.has_buffers() {
            let at = *self.trim_at.insert(io.after(TRIM));
            io.sooner(&mut core.timer, at, Timer::Connection(core.key));
        }
    }

    /// Copies a frame into shared memory. Returns it if there is no room.
    #[inline]
    fn push(&mut self, core: &mut ConnCore, io: &mut Io, (header, out): Numbered) -> Result<Option<Numbered>> {
        let mut bytes = [0; MAX_HEADER];
        let len = header.encode(&mut bytes);
        let piece = self.piece;
        let pushed = self.half().writer.push_some(&bytes[..len], &out.frame, piece)?;
        self.partly = matches!(pushed, Push::Partly);
        if out.frame.len() > INLINE as u64 {
            self.plan_trim(core, io);
        }
        match pushed {
            Push::Done => {
                if let Some(done) = out.done {
                    done.complete(Ok(()));
                }
                Ok(None)
            }
            Push::Partly | Push::Full => Ok(Some((header, out))),
            Push::Later(error) => {
                log!(debug, peer = core.remote(), connection = ?core.key, %error, "a frame waits for the system");
                self.delayed = true;
                receive::retry_later(core, io);
                Ok(Some((header, out)))
            }
        }
    }

    /// Sends the frames for which there was no room. Returns whether that has changed.
    fn send_waiting(&mut self, core: &mut ConnCore, io: &mut Io) -> Result<bool> {
        let mut worked = false;
        while let Some(numbered) = self.controls.pop_front() {
            if let Some(back) = self.push(core, io, numbered)? {
                self.controls.push_front(back);
                return Ok(worked);
            }
            worked = true;
        }
        if let Some(numbered) = self.blocked.take() {
            self.blocked = self.push(core, io, numbered)?;
            worked |= self.partly;
            if self.blocked.is_none() {
                // The queue may hold more, or a close may have waited for this frame.
                core.make_ready(io);
                worked = true;
            }
        }
        Ok(worked)
    }

    /// Receives until the ring is empty, the turn's budget is spent, or a body has to wait.
    #[inline(never)]
    fn receive(&mut self, core: &mut ConnCore, io: &mut Io) -> Result<bool> {
        let mut budget = Budget::of(&core.shared);
        let mut worked = self.held.is_some() && self.land(core, io, &mut budget)?;
        while self.held.is_none() && !budget.is_spent() {
            let Some(record) = self.reader.next()? else {
                if self.reader.has_ended() {
                    core.is_unsettled = true;
                    core.proto.on_wire_closed();
                }
                break;
            };
            worked = true;
            let small = self.reader.small::<MIN_HEADER>(record);
            let plain = |(header, len)| Some((header::decode_plain(header, core.key.index, core.key.generation)?, len));
            if let Some((seq, len)) = small.and_then(plain) {
                budget.spend(len as u64);
                receive::admit_parts(core, len, 0)?;
                core.proto.in_order(seq)?;
                core.hand_over_head(self.reader.take_small(record, len));
            } else {
                let frame = self.reader.take(record)?;
                budget.spend((frame.head.len() + frame.body.len()) as u64);
                self.on_frame(core, io, frame)?;
            }
        }
        if worked {
            core.on_frames(io);
            core.heard(io);
        }
        Ok(worked)
    }

    #[inline(never)]
    fn on_frame(&mut self, core: &mut ConnCore, io: &mut Io, frame: Received) -> Result<()> {
        let (header, Received { head, body, .. }) = (header::decode_exact(frame.header())?, frame);
        receive::check_key(core, &header)?;
        if let Some(credit) = header.credit {
            self.half().numbering.proto.give(credit)?;
            if self.half().numbering.is_stalled() {
                core.make_ready(io);
            }
        }
        if header.kind != Kind::Data {
            if matches!(&head, Payload::There(head) if !head.is_mapped()) {
                return Err(Error::new(ErrorKind::Protocol, "the peer sent a control frame outside of its ring"));
            }
            return receive::control(core, io, self, (header.kind, header.seq), &head.into_bytes());
        }
        receive::admit_parts(core, head.len(), body.len() as u64)?;
        core.proto.in_order(header.seq)?;
        let head = match head {
            Payload::There(head) if !head.is_mapped() || head.len() >= LARGE => head.lend(),
            head => Ok(head.into_bytes()),
        };
        match head {
            Ok(head) => self.on_head(core, io, header.seq, head, body),
            Err(head) => {
                self.held = Some(Held::Headless { seq: header.seq, head, body });
                self.retry_headless(core, io)
            }
        }
    }

    /// Goes on with a data frame whose head is here.
    fn on_head(&mut self, core: &mut ConnCore, io: &mut Io, seq: u32, head: Bytes, body: Payload) -> Result<()> {
        match body {
            // The planner need not be asked about a short body that it has no plans for.
            Payload::Here(body) if body.is_empty() || !core.config.has_plans() => {
                core.hand_over(Frame::new(head, keep::aligned(body)));
                Ok(())
            }
            body => self.on_body(core, io, seq, head, body),
        }
    }

    /// Puts a body where the receive plan wants it.
    fn on_body(&mut self, core: &mut ConnCore, io: &mut Io, seq: u32, head: Bytes, body: Payload) -> Result<()> {
        match (receive::place(core, io, seq, &head, body.len() as u64)?, body) {
            (Placed::Into(target), body) => self.copy(core, io, body, target, Whose::Receiver(head))?,
            (Placed::Nowhere(frame), _) => frame.into_iter().for_each(|frame| core.hand_over(frame)),
            (Placed::Later(id, frame), body) => {
                self.held = Some(Held::Undecided(id, body));
                core.hand_over(frame);
            }
            // The body is already in memory of ours, and a pool buffer would only add a copy.
            (Placed::Pool, Payload::Here(body)) => core.hand_over(Frame::new(head, keep::aligned(body))),
            (Placed::Pool, Payload::There(body)) => {
                // Whoever plans for the pool wants memory of the pool. Everyone else reads the peer's.
                let lent = if core.config.has_plans() || body.is_misaligned() { Err(body) } else { body.lend() };
                match lent {
                    Ok(body) => core.hand_over(Frame { head, body: body.into() }),
                    Err(body) => {
                        self.held = Some(Held::Starved { head, body });
                        self.retry_starved(core, io)?;
                    }
                }
            }
        }
        Ok(())
    }

    /// Copies a body into its memory, a large one piece by piece.
    fn copy(
        &mut self,
        core: &mut ConnCore,
        io: &mut Io,
        body: Payload,
        mut target: Target,
        whose: Whose,
    ) -> Result<()> {
        match body {
            Payload::Here(bytes) => {
                target.write(&bytes);
                self.give(core, io, target, whose)
            }
            Payload::There(body) => {
                self.held = Some(Held::Landing(Landing::new(body, target, whose)));
                self.land(core, io, &mut Budget::of(&core.shared)).map(drop)
            }
        }
    }

    /// Copies the next piece of a large body. Returns whether there was one.
    fn land(&mut self, core: &mut ConnCore, io: &mut Io, budget: &mut Budget) -> Result<bool> {
        let Some(Held::Landing(landing)) = &mut self.held else { return Ok(false) };
        let moved = landing.go_on(core, io, &mut self.reader, budget)?;
        if landing.target.left() == 0 {
            if let Some(Held::Landing(Landing { target, whose, .. })) = self.held.take() {
                self.give(core, io, target, whose)?;
                core.wake_reader();
            }
        }
        Ok(moved)
    }

    /// Passes on bytes that have been copied.
    fn give(&mut self, core: &mut ConnCore, io: &mut Io, target: Target, whose: Whose) -> Result<()> {
        let arrived = Body::arrived_in(target);
        match whose {
            Whose::Receiver(head) => core.hand_over(Frame { head, body: arrived }),
            Whose::Fetcher(reply) => reply.done.complete(Ok(arrived)),
            Whose::Head { seq, body } => {
                let head = arrived.into_bytes().expect("a head arrives in one buffer");
                self.on_head(core, io, seq, head, body)?;
            }
            Whose::Beginning { skipped } => {
                let head = arrived.into_bytes().expect("a head arrives in one buffer");
                let frame = receive::skip(core, head, skipped);
                core.hand_over(frame);
            }
        }
        Ok(())
    }

    /// Copies the head that waits for memory, if there is some now. Like a head that is lent, it counts against no quota.
    fn retry_headless(&mut self, core: &mut ConnCore, io: &mut Io) -> Result<()> {
        let Some(Held::Headless { head, .. }) = &self.held else { return Ok(()) };
        let len = head.len();
        let Some(buf) = landing::head_buf(core, io, len) else {
            self.memory.go_on(core, io);
            return Ok(());
        };
        self.memory.end();
        let Some(Held::Headless { seq, mut head, body }) = self.held.take() else { return Ok(()) };
        let whose = match len - buf.len() {
            0 => Whose::Head { seq, body },
            rest => Whose::Beginning { skipped: (rest + body.len()) as u64 },
        };
        head.truncate(buf.len());
        self.copy(core, io, Payload::There(head), buf.into(), whose)
    }

    /// When the piece is due that the socket is to bring.
    fn piece_due(&self) -> Option<Instant> {
        if let Some(Held::Landing(landing)) = &self.held { landing.due } else { None }
    }

    /// Reads the socket, and does what is possible afterwards.
    fn listen(&mut self, core: &mut ConnCore, io: &mut Io) -> Result<()> {
        self.reader.listen()?;
        self.watch(core.key, io);
        self.look(core, io).map(drop)
    }

    /// Copies the body that waits for memory of the pool, if there is some now.
    fn retry_starved(&mut self, core: &mut ConnCore, io: &mut Io) -> Result<()> {
        let Some(Held::Starved { body, .. }) = &self.held else { return Ok(()) };
        let buf = match self.memory.ask(core, io, body.len() as u64, true) {
            Supply::Buffer(buf) => Some(buf),
            Supply::Never => None,
            Supply::Later => return Ok(()),
        };
        let Some(Held::Starved { head, body }) = self.held.take() else { return Ok(()) };
        if let Some(buf) = buf {
            return self.copy(core, io, Payload::There(body), buf.into(), Whose::Receiver(head));
        }
        let frame = receive::skip(core, head, body.len() as u64);
        core.hand_over(frame);
        core.on_frames(io);
        Ok(())
    }
}

#[inline(never)]
fn unpark(parked: &Parked) -> Box<RingHalf> {
    parked.lock().take().expect("the half is in one of its two places")
}

impl Outlet for ShmLink {
    fn has_room(&mut self) -> Result<bool> {
        Ok(self.blocked.is_none())
    }

    fn numbering(&mut self) -> &mut Numbering {
        &mut self.half().numbering
    }

    /// Copies a frame into shared memory, or keeps it until there is room.
    #[inline]
    fn put(&mut self, core: &mut ConnCore, io: &mut Io, out: Outgoing, _: u64) -> Result<()> {
        // The record says where the head ends.
        let header = self.half().numbering.proto.header(None, core.credit_due());
        self.blocked = self.push(core, io, (header, out))?;
        Ok(())
    }
}

impl Backend for ShmLink {
    /// The peer sees the frame when the turn begins that follows the application's tasks.
    fn send_now(&mut self, core: &mut ConnCore, io: &mut Io, out: &mut Option<Outgoing>, _: bool) -> Result<()> {
        self.watch(core.key, io);
        send_first(self, core, io, out)
    }

    fn send_small(&mut self, core: &mut ConnCore, io: &mut Io, head: &[u8], more: bool) -> Result<bool> {
        if self.blocked.is_some() || !self.half().push_small(&core.shared, head)? {
            return Ok(false);
        }
        if !more {
            self.half().writer.publish();
        }
        self.watch(core.key, io);
        Ok(true)
    }

    fn pump(&mut self, core: &mut ConnCore, io: &mut Io) -> Result<()> {
        self.watch(core.key, io);
        self.retry_headless(core, io)?;
        self.retry_starved(core, io)?;
        self.delayed = false;
        if !self.partly {
            self.send_waiting(core, io)?;
        }
        send_queued(self, core, io)?;
        self.half().writer.publish();
        Ok(())
    }

    fn on_time(&mut self, core: &mut ConnCore, io: &mut Io) -> Result<()> {
        if self.trim_at.is_none_or(|at| at <= io.now) {
            self.trim(io.now);
        }
        let is_late = |link: &Self, now| link.piece_due().is_some_and(|due| due <= now);
        if is_late(self, io.now) {
            // It may be this process that was paused.
            self.listen(core, io)?;
        }
        if is_late(self, io.now) {
            return Err(landing::stalled(core));
        }
        Ok(())
    }

    fn next_deadline(&self, _: &ConnCore) -> Option<Instant> {
        self.trim_at.into_iter().chain(self.piece_due()).min()
    }

    fn control(&mut self, core: &mut ConnCore, io: &mut Io, header: FrameHeader, payload: &[u8]) -> Result<()> {
        if self.controls.len() >= MAX_UNREAD_CONTROL {
            return Err(Error::new(ErrorKind::Limit, "the peer does not read the answers that it asks for"));
        }
        self.controls.push_back((header, Outgoing { frame: small::copy(payload).into(), done: None }));
        self.watch(core.key, io);
        self.send_waiting(core, io)?;
        self.half().writer.publish();
        Ok(())
    }

    fn all_sent(&self) -> Option<u32> {
        self.with_numbering(|numbering| {
            (self.blocked.is_none() && !numbering.is_stalled()).then(|| numbering.proto.count())
        })
    }

    fn waits_for_credit(&self) -> bool {
        self.with_numbering(Numbering::is_stalled)
    }

    fn waits_for_pool(&self) -> bool {
        self.memory.is_waiting()
    }

    fn fetch(&mut self, core: &mut ConnCore, io: &mut Io, id: PendingId, mut reply: FetchReply) -> Result<()> {
        match self.held.take() {
            Some(Held::Undecided(held, body)) if held == id => {
                core.proto.on_fetched();
                core.make_ready(io);
                if let Some(target) = reply.target.take() {
                    self.watch(core.key, io);
                    self.copy(core, io, body, target, Whose::Fetcher(reply))?;
                }
            }
            // The body was already decided.
            other => self.held = other,
        }
        Ok(())
    }

    fn lend(&mut self) -> Option<Bytes> {
        let Some(Held::Undecided(_, body)) = &mut self.held else { return None };
        *body = match std::mem::replace(body, Payload::Here(Bytes::new())) {
            Payload::There(body) => body.lend().map_or_else(Payload::There, Payload::Here),
            here => here,
        };
        if let Payload::Here(bytes) = body { Some(bytes.clone()) } else { None }
    }

    /// The peer has new buffers, asks for bytes or sends them, or is gone.
    fn on_socket(&mut self, core: &mut ConnCore, io: &mut Io, _: &Edge) -> Result<()> {
        self.listen(core, io)
    }

    fn is_paused(&self) -> bool {
        self.held.is_some()
    }

    fn close(&mut self, _: &mut ConnCore, io: &mut Io) {
        let bell = self.bell.take().zip(self.reader.bell());
        for (source, descriptor) in bell.into_iter().chain([(self.socket, self.reader.socket())]) {
            io.poller.remove(&descriptor);
            io.sources.remove(source);
        }
        (self.blocked, self.held) = (None, None);
        self.controls.clear();
        self.half().numbering.drop_stalled();
    }
}

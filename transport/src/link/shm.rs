//! A connection over shared memory. Rings and buffers carry the frames. The Unix socket of the handshake stays open to
//! show that the peer is alive.
//!
//! While the connection is in use, the dispatcher looks at its rings in every turn (`driver/rings.rs`). Before the
//! dispatcher sleeps, and after a while without frames, the connection is armed: the peer then rings a bell, which is a
//! descriptor in the dispatcher's poller.

mod landing;
mod sending;

use std::time::Instant;

use bytes::Bytes;

use crate::{
    Body, Error, ErrorKind, Frame, Result,
    buffer::Target,
    event::poller::{Edge, Key},
    link::{
        Backend,
        core::ConnCore,
        io::Io,
        receive::{self, MemoryWait, Placed, Supply},
        shm::{
            landing::{Landing, Whose},
            sending::Sending,
        },
    },
    memory::{LARGE, keep},
    plan::{FetchReply, PendingId},
    proto::{
        allowance::Allowance,
        header::{self, FrameHeader, Kind, MIN_HEADER},
    },
    shared::{connection::Outgoing, ring_half::RingHalf, send::Budget, tasks::is_current},
    shm::{Payload, Reader, Received, Shared},
};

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
    pub(crate) sending: Sending,
    reader: Reader,
    /// The source of the bell, if there is one.
    bell: Option<Key>,
    /// The source of the socket.
    socket: Key,
    held: Option<Held>,
    memory: MemoryWait,
    /// Whether the dispatcher looks at the rings in every turn, and how many looks in a row have found nothing.
    is_watched: bool,
    pub(crate) idle: u32,
}

impl ShmLink {
    pub(crate) fn new(half: RingHalf, reader: Reader, bell: Option<Key>, socket: Key, piece: usize) -> Self {
        Self {
            sending: Sending::new(half, piece),
            reader,
            bell,
            socket,
            held: None,
            memory: MemoryWait::default(),
            is_watched: false,
            idle: 0,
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
    }

    /// Asks the peer to ring the bell when there is something to do. Returns `false` if there is something already.
    pub(crate) fn arm(&mut self) -> Result<bool> {
        if matches!(self.held, Some(Held::Landing(Landing { due: None, .. }))) {
            return Ok(false);
        }

        self.sending.arm(&mut self.reader, self.held.is_none())
    }

    /// Says which core this thread runs on. Returns whether the peer was last seen on the same one.
    pub(crate) fn shares_core(&mut self, core: usize) -> bool {
        self.reader.shares_core(core)
    }

    /// Has the frames served that wait although nobody looks at the ring. Returns true if their bell should have rung by now, and
    /// false if the peer may have been stopped just before it rings.
    pub(crate) fn serve_unseen(&mut self, key: Key, io: &mut Io) -> bool {
        if self.held.is_some() || self.is_watched || !self.reader.has_records() {
            return false;
        }

        self.watch(key, io);
        self.reader.has_announced_records()
    }

    /// Sends and receives what is possible now. Returns true if anything has moved.
    #[inline(always)]
    pub(crate) fn look(&mut self, core: &mut ConnCore, io: &mut Io) -> Result<bool> {
        let mut worked = self.sending.go_on(core, io)?;
        self.reader.free_spent();
        if self.held.is_some() || self.reader.has_news() {
            worked |= self.receive(core, io)?;
        }
        Ok(worked || core.is_unsettled)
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
            let key = core.key;
            let taken = core.receive_heads(budget.frames, |allowance| take_plain(&mut self.reader, key, allowance));
            if taken.messages > 0 {
                budget.spend_many(taken);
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
            self.sending.with_numbering(|numbering| numbering.proto.give(credit))?;
            if self.waits_for_credit() {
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
        if landing.target.left() == 0
            && let Some(Held::Landing(Landing { target, whose, .. })) = self.held.take()
        {
            self.give(core, io, target, whose)?;
            core.wake_reader();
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

/// Takes the next frame of the run that was copied from the ring, if it has nothing but a head and the next number.
#[inline(always)]
fn take_plain(reader: &mut Reader, key: Key, allowance: &mut Allowance) -> Option<Bytes> {
    let (record, header, len) = reader.small::<MIN_HEADER>()?;
    let is_next = header::decode_plain(header, key.index, key.generation) == Some(allowance.next_number());
    (is_next && allowance.take(len)).then(|| reader.take_small(record, len))
}

impl Backend for ShmLink {
    fn send_now(&mut self, core: &mut ConnCore, io: &mut Io, out: &mut Option<Outgoing>, more: bool) -> Result<()> {
        self.watch(core.key, io);
        // A turn follows each of the loop's own tasks, but not a caller that has borrowed the loop.
        self.sending.send_now(core, io, out, more || is_current(io.shared.id))
    }

    fn send_small(&mut self, core: &mut ConnCore, io: &mut Io, head: &[u8], more: bool) -> Result<bool> {
        self.watch(core.key, io);
        self.sending.send_small(core, head, more)
    }

    fn pump(&mut self, core: &mut ConnCore, io: &mut Io) -> Result<()> {
        self.watch(core.key, io);
        self.retry_headless(core, io)?;
        self.retry_starved(core, io)?;
        self.sending.pump(core, io)
    }

    fn on_time(&mut self, core: &mut ConnCore, io: &mut Io) -> Result<()> {
        self.sending.trim(io.now);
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
        self.sending.trim_at().into_iter().chain(self.piece_due()).min()
    }

    fn control(&mut self, core: &mut ConnCore, io: &mut Io, header: FrameHeader, payload: &[u8]) -> Result<()> {
        self.watch(core.key, io);
        self.sending.control(core, io, header, payload)
    }

    fn all_sent(&self) -> Option<u32> {
        let count = self.sending.with_numbering(|numbering| (!numbering.is_stalled()).then(|| numbering.proto.count()));
        count.filter(|_| !self.sending.is_blocked())
    }

    fn waits_for_credit(&self) -> bool {
        self.sending.with_numbering(|numbering| numbering.is_stalled())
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
        self.held = None;
        self.sending.clear();
    }
}

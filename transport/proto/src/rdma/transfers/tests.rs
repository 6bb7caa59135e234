//! Two sides exchange bodies of every way, in a drawn order of events, until all have arrived or the connection ends.

use std::{
    cell::{Cell, RefCell},
    collections::VecDeque,
    rc::Rc,
    time::{Duration, Instant},
};

use fastrand::Rng;

use super::*;
use crate::{connection::order::Reorder, wire::direct::MAX_UNCONFIRMED};

const KIB: u64 = 1 << 10;
const LENGTHS: [u64; 8] = [64, 9 * KIB, 16 * KIB, 64 * KIB, 128 * KIB, 256 * KIB, 256 * KIB + 1, 1024 * KIB];

/// What is true of a body, whatever the two sides believe.
#[derive(Default)]
struct Truth {
    is_readable: Cell<bool>,
    releases: Cell<u32>,
}

struct Memory(Rc<Truth>);

impl Drop for Memory {
    fn drop(&mut self) {
        assert!(!self.0.is_readable.get() || std::thread::panicking(), "the peer's card can still read this body");
        self.0.releases.set(self.0.releases.get() + 1);
    }
}

/// A body as its receiver knows it.
struct Announced {
    seq: u32,
    len: u64,
    end: End,
    is_pooled: bool,
    truth: Rc<Truth>,
}

enum Message {
    Whole(u32),
    Body(Announced),
    Anchor,
    Offer(u32),
    Done(End),
}

impl Resources for Side {
    type Exposed = Memory;
    type List = ();
    type Purpose = Announced;
    type Remote = ();
    type Read = ();
    /// It is over at this step.
    type Registration = u32;
    /// The parts that are missing.
    type Assembly = u32;
}

type Wire = Rc<RefCell<VecDeque<Message>>>;

struct Side {
    transfers: Transfers<Self>,
    limits: ReadLimits,
    /// It is set if the server is concurrent.
    pacing: Option<Pacing>,
    /// The peer may have read nothing for a while, so blocks may have taken the room of small calls.
    may_have_stopped: bool,
    progress: Progress,
    /// The calls that wait in the RPC layer, and how many the application will still make.
    waiting: VecDeque<(u64, Memory)>,
    unmade: usize,
    made: Vec<Rc<Truth>>,
    sent: u32,
    /// What UCX's operations hold.
    sends: Vec<(End, Memory)>,
    anchor: Option<Anchor<Memory>>,
    reads: Vec<TransferId>,
    quota: u64,
    /// Each frame has its number, and its bytes of the quota.
    order: Reorder<(u32, u64)>,
    delivered: Vec<u32>,
    inbox: Wire,
    outbox: Wire,
}

impl Side {
    fn new(random: &mut Rng, pacing: Option<Pacing>, inbox: &Wire, outbox: &Wire) -> Self {
        let direct = [None, Some(128 << 10), Some(256 << 10)][random.usize(..3)];
        let limits = ReadLimits { fetches: random.u32(1..64), reads: random.u32(1..64), direct };
        let rendezvous_from = [16 * KIB, 64 * KIB][random.usize(..2)];
        let thresholds = Thresholds { rendezvous_from, longest_lone: [0, LONE][random.usize(..2)] };
        let outbound = Outbound::new(thresholds, random.u8(..4) > 0);
        Self {
            transfers: Transfers { outbound, inbound: Inbound::new(limits) },
            limits,
            pacing,
            may_have_stopped: false,
            progress: Progress::default(),
            waiting: VecDeque::new(),
            unmade: [0, 300, 300][random.usize(..3)],
            made: Vec::new(),
            sent: 0,
            sends: Vec::new(),
            anchor: None,
            reads: Vec::new(),
            quota: (1024 * KIB) << random.u8(..6),
            order: Reorder::new(1024),
            delivered: Vec::new(),
            inbox: inbox.clone(),
            outbox: outbox.clone(),
        }
    }

    fn say(&self, message: Message) {
        self.outbox.borrow_mut().push_back(message);
    }

    fn call(&mut self, random: &mut Rng, len: u64) {
        self.unmade -= 1;
        self.made.push(Rc::default());
        let memory = Memory(self.made[self.made.len() - 1].clone());
        if self.pacing.is_none() || len >= 16 * KIB {
            return self.waiting.push_back((len, memory));
        }

        assert!(self.may_have_stopped || self.transfers.outbound.sends() <= 40, "a small call finds no room");
        self.send(random, len, memory);
    }

    fn flush(&mut self, random: &mut Rng, now: Instant) {
        while let Some(&(len, _)) = self.waiting.front().filter(|_| self.transfers.outbound.sends() < MAX_SENDS) {
            let source = if len < 128 * KIB { Source::Short } else { Source::InPlace { has_side: false } };
            let unread = self.transfers.outbound.unread();
            let progress = Progress { unread, announced: unread, ..self.progress };
            if self.pacing.as_mut().is_some_and(|pacing| pacing.judge(len, source, progress, now) != Verdict::Main) {
                return;
            }

            let (_, memory) = self.waiting.pop_front().unwrap();
            self.send(random, len, memory);
        }
    }

    fn send(&mut self, random: &mut Rng, len: u64, memory: Memory) {
        let (seq, truth) = (self.sent, memory.0.clone());
        self.sent += 1;
        self.progress.taken += len;

        let shape = Shape { head: 40, body: len, pieces: random.usize(1..3) };
        let way = self.transfers.outbound.way(shape, || random.u8(..8) > 0);
        self.transfers.outbound.on_frame(shape);
        let end = match way {
            Way::Copied | Way::Eager => return self.say(Message::Whole(seq)),
            Way::Direct => End::Receipt(seq),
            Way::Rendezvous => End::Sent(seq.into()),
            Way::Parts => End::Parts(seq),
        };
        if let Some(anchor) = self.transfers.outbound.ask_for_direct(len) {
            assert!(self.anchor.replace(anchor).is_none());
            self.say(Message::Anchor);
        }

        truth.is_readable.set(true);
        let kept = if end == End::Receipt(seq) {
            Kept::Exposed(memory)
        } else {
            self.sends.push((end, memory));
            if end == End::Parts(seq) { Kept::List(()) } else { Kept::ByUcx }
        };
        self.transfers.outbound.announce(end, len, kept);
        self.say(Message::Body(Announced { seq, len, end, is_pooled: random.bool(), truth }));
    }

    fn receive(&mut self, random: &mut Rng) {
        let Some(message) = self.inbox.borrow_mut().pop_front() else { return };
        self.transfers.outbound.on_heard();
        match message {
            Message::Whole(seq) => self.deliver(seq, 0),
            Message::Anchor => {
                self.transfers.inbound.on_anchor(()).unwrap().into_iter().for_each(|it| self.say(Message::Offer(it)))
            }
            Message::Offer(longest) => self.transfers.outbound.on_offer(longest).unwrap(),
            Message::Done(end) => {
                assert!(
                    self.transfers.outbound.release(end).is_some() && self.transfers.outbound.release(end).is_none()
                );
                self.sends.retain(|(other, _)| *other != end);
                self.progress.bodies_read += 1;
            }
            Message::Body(body) => {
                if matches!(body.end, End::Receipt(_)) {
                    self.transfers.inbound.admit_direct(body.len as u32).unwrap();
                }
                if random.u8(..16) == 0 {
                    // Its call has been cancelled.
                    return self.on_done(&Announced { is_pooled: false, ..body });
                }
                let stage = if body.is_pooled { Stage::Announced(()) } else { self.place(body.end) };
                self.transfers.inbound.push(body.seq, Some(body), stage);
            }
        }
    }

    fn place(&mut self, end: End) -> Stage<Self> {
        let End::Parts(seq) = end else { return Stage::Placed(()) };
        self.transfers.inbound.push(seq, None, Stage::Placed(()));
        Stage::Assembling(3)
    }

    fn start_reads(&mut self, random: &mut Rng, step: u32) {
        while let Some((id, _)) = self.transfers.inbound.start_registered(|over| *over <= step) {
            self.reads.push(id);
        }

        let mut has_memory = true;
        while let Some((id, mut stage)) = self.transfers.inbound.start_next(has_memory) {
            if let Stage::Announced(()) = stage {
                assert!(has_memory && self.transfers.inbound.fetches() <= self.limits.fetches);
                let &Announced { len, end, .. } = self.transfers.inbound.body(id).unwrap().1;
                has_memory = len <= self.quota;
                if has_memory {
                    self.quota -= len;
                    stage = self.place(end);
                }
            }
            match stage {
                Stage::Placed(()) if random.u8(..16) > 0 => self.reads.push(id),
                Stage::Placed(()) => self.transfers.inbound.set(id, Stage::Registering(step + random.u32(..100))),
                stage => self.transfers.inbound.set(id, stage),
            }
        }

        assert_eq!(self.reads.len() as u32, self.transfers.inbound.reading());
        assert!(self.reads.len() as u32 <= self.limits.reads);
    }

    fn end_a_read(&mut self, random: &mut Rng) {
        let Some(at) = random.choice(0..self.reads.len()) else { return };
        let inbound = &mut self.transfers.inbound;
        let (seq, mut body, _) = inbound.finish(self.reads.remove(at)).unwrap();
        if body.is_none() {
            let (id, missing) = inbound.assembly(seq).unwrap();
            *missing -= 1;
            match *missing {
                0 => body = inbound.finish(id).unwrap().1,
                2 => (0..2).for_each(|_| inbound.push(seq, None, Stage::Placed(()))),
                _ => {}
            }
        }
        body.iter().for_each(|body| self.on_done(body));
    }

    fn on_done(&mut self, body: &Announced) {
        assert_eq!(body.truth.releases.get(), 0, "the call has got other bytes");
        body.truth.is_readable.set(false);
        if matches!(body.end, End::Receipt(_)) {
            self.transfers.inbound.on_receipt_sent();
        }
        self.say(Message::Done(body.end));
        self.deliver(body.seq, if body.is_pooled { body.len } else { 0 });
    }

    /// Every fourth frame keeps its order on a concurrent server too, as a stream's would.
    fn deliver(&mut self, seq: u32, quota: u64) {
        let mut next = Some((seq, quota));
        if !self.order.pass(seq, || self.pacing.is_some() && !seq.is_multiple_of(4)).unwrap() {
            self.order.insert(seq, (seq, quota)).unwrap();
            next = self.order.pop();
        }

        while let Some((seq, quota)) = next {
            self.quota += quota;
            self.delivered.push(seq);
            next = self.order.pop();
        }
    }

    fn is_idle(&self) -> bool {
        self.unmade == 0 && self.waiting.is_empty() && self.transfers.running() == 0 && self.inbox.borrow().is_empty()
    }

    /// The connection ends by a close or by a panic, and UCX destroys its queue pairs later. Returns what the anchor has kept.
    fn end(mut self, random: &mut Rng) -> usize {
        if random.bool() {
            self.transfers.outbound.close(drop);
            assert_eq!(self.transfers.inbound.bodies() as usize, self.transfers.inbound.close().count());
            assert!(self.reads.iter().all(|id| self.transfers.inbound.finish(*id).is_none()));
        }
        drop((self.transfers, self.waiting));

        self.made.iter().for_each(|truth| truth.is_readable.set(false));
        let anchored = self.anchor.map_or(0, |anchor| anchor.borrow().len());
        drop(self.sends);
        assert!(self.made.iter().all(|truth| truth.releases.get() == 1));
        anchored
    }
}

/// Returns how many bodies an anchor has kept.
fn converse(seed: u64) -> usize {
    let (random, mut now) = (&mut Rng::with_seed(seed), Instant::now());
    let pacing = random.bool().then(|| Pacing::new(Window::new(16 << 20), now));
    let [there, back] = [Wire::default(), Wire::default()];
    let mut sides = [Side::new(random, pacing, &back, &there), Side::new(random, pacing, &there, &back)];
    let (depth, lengths) = (1 << random.u8(..9), &LENGTHS[..random.usize(3..=LENGTHS.len())]);
    let ends_at = random.bool().then(|| random.u32(..3000));
    let stops_at = random.bool().then(|| random.u32(..1000));

    for step in 0..ends_at.unwrap_or(100_000) {
        if stops_at == Some(step) {
            now += Duration::from_secs(1);
            sides.iter_mut().for_each(|side| side.may_have_stopped = true);
        }

        let side = &mut sides[random.usize(..2)];
        match random.u8(..32) {
            0 => drop(side.waiting.remove(random.usize(..depth))),
            1..8 => {
                while side.unmade > 0 && side.waiting.len() + (side.transfers.outbound.sends() as usize) < depth {
                    let len = lengths[random.usize(..lengths.len())];
                    side.call(random, len);
                }
            }
            8..14 => side.end_a_read(random),
            _ => side.receive(random),
        }
        side.flush(random, now);
        side.start_reads(random, step);
        if sides.iter().all(Side::is_idle) {
            break;
        }
    }

    for (side, peer) in [(&sides[0], &sides[1]), (&sides[1], &sides[0])] {
        assert!(side.delivered.iter().filter(|seq| pacing.is_none() || *seq % 4 == 0).is_sorted_by(|a, b| a < b));
        let is_done = side.is_idle() && side.transfers.outbound.unread() == Unread::default();
        assert!(ends_at.is_some() || (is_done && peer.delivered.len() == side.sent as usize), "seed {seed} hangs");
    }
    sides.map(|side| side.end(random)).iter().sum()
}

#[test]
fn bodies_arrive_within_all_bounds_and_their_memory_is_released_once_and_never_early() {
    let seeds = if cfg!(miri) { 2 } else { 300 };
    let with_anchored_bodies = (0..seeds).filter(|seed| converse(*seed) > 0).count();
    assert!(with_anchored_bodies as u64 >= seeds / 15, "{with_anchored_bodies}");
}

#[test]
fn a_peer_may_announce_only_what_it_was_offered() {
    for (direct, expected) in [(Some(128 << 10), MAX_UNCONFIRMED), (None, 0)] {
        let mut inbound = Inbound::<Side>::new(ReadLimits { fetches: 1, reads: 1, direct });
        assert!(inbound.admit_direct(64 << 10).is_err());

        assert_eq!(inbound.on_anchor(()).unwrap(), direct);
        assert!(inbound.admit_direct((128 << 10) + 1).is_err());
        assert_eq!((0..1000).take_while(|_| inbound.admit_direct(128 << 10).is_ok()).count() as u32, expected);
        assert!(inbound.on_anchor(()).is_err());
    }
}

const OVER_RDMA: Thresholds = Thresholds { rendezvous_from: 16 * KIB, longest_lone: LONE };

/// Sends batches of blocks, each after the answers to the last one. Returns how many blocks of each batch went eagerly.
fn eager_blocks<const N: usize>(thresholds: Thresholds, body: u64, batches: [u64; N]) -> [usize; N] {
    let mut outbound = Outbound::<Side>::new(thresholds, false);
    let shape = Shape { head: 40, body, pieces: 1 };
    batches.map(|blocks| {
        for token in 0..blocks {
            let way = outbound.way(shape, || false);
            outbound.on_frame(shape);
            if way != Way::Eager {
                outbound.announce(End::Sent(token), body, Kept::ByUcx);
            }
        }
        outbound.on_heard();
        (0..blocks).filter(|token| outbound.release(End::Sent(*token)).is_none()).count()
    })
}

#[test]
fn a_block_goes_eagerly_only_while_blocks_come_one_at_a_time() {
    for body in [16 * KIB, LONE] {
        assert_eq!(eager_blocks(OVER_RDMA, body, [1, 1, 32, 32, 2, 1, 1, 1]), [1, 1, 1, 0, 0, 0, 1, 1]);
    }
    assert_eq!(eager_blocks(OVER_RDMA, 16 * KIB - 1, [1, 32]), [1, 32]);
    assert_eq!(eager_blocks(OVER_RDMA, LONE + 1, [1, 1]), [0, 0]);
    assert_eq!(eager_blocks(Thresholds { longest_lone: 0, ..OVER_RDMA }, 16 * KIB, [1, 1]), [0, 0]);
}

#[test]
fn an_unread_block_keeps_later_ones_from_going_eagerly_whatever_arrives() {
    let mut outbound = Outbound::<Side>::new(OVER_RDMA, false);
    outbound.on_frame(Shape { head: 40, body: 64 * KIB, pieces: 1 });
    outbound.announce(End::Sent(0), 64 * KIB, Kept::ByUcx);
    outbound.on_heard();
    assert_eq!(outbound.way(Shape { head: 40, body: 16 * KIB, pieces: 1 }, || false), Way::Rendezvous);
}

#[test]
fn a_peer_may_offer_only_once_and_after_our_anchor() {
    let mut outbound = Outbound::<Side>::new(OVER_RDMA, true);
    assert!(outbound.on_offer(u32::MAX).is_err());
    assert!(outbound.ask_for_direct(64 * KIB).is_some());

    assert!(outbound.on_offer(u32::MAX).is_ok() && outbound.on_offer(u32::MAX).is_err());
    let ways = [256 * KIB, 256 * KIB + 1].map(|body| outbound.way(Shape { head: 1, body, pieces: 1 }, || true));
    assert_eq!(ways, [Way::Direct, Way::Rendezvous]);
}

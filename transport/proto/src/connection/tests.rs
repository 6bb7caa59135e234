//! Two connections talk over a simulated network that delays, reorders and cuts. Time is virtual, and a seed decides
//! everything. `UCRPC_SEED` runs one seed alone.

use std::collections::BTreeMap;

use fastrand::Rng;

use super::*;
use crate::connection::peer::PeerAction;
use crate::error::ErrorKindExt;

/// All times are milliseconds.
const INTERVAL: u64 = 600;
const DEADLINE: u64 = 2000;
/// The longest frame, bytes.
const MAX_LEN: u64 = 256;
const LINGER: u64 = 60_000;
const DELAY: u64 = 40;

enum Event {
    /// A header arrives, with the length of its data or the payload of a control frame. Headers keep their order.
    Header(FrameHeader, u64, Vec<u8>),
    /// The data of a frame is complete, as after a rendezvous. These overtake each other.
    Complete(u32, u64),
    Fetched,
    Consumed(u64),
    Send(u64),
    Close,
    Timer,
    Eof,
}

struct Side {
    connection: Connection<Frame>,
    sending: Sending,
    window: Credit,
    /// The lengths of all frames that the application has sent.
    accepted: Vec<u64>,
    delivered: Vec<u32>,
    refused: Vec<u32>,
    /// What has arrived and is not consumed, and how many bodies are not fetched.
    held: Credit,
    unfetched: u32,
    last_arrival: u64,
    timer: Option<u64>,
    end: Option<(ErrorKind, u64)>,
    is_gone: bool,
}

struct World {
    rng: Rng,
    start: Instant,
    now: u64,
    /// From this time on, nothing arrives.
    cut: Option<u64>,
    events: BTreeMap<(u64, u32), (usize, Event)>,
    planned: u32,
    /// The number of each side's first frame. The lists of a side count from 0.
    first_seq: u32,
    sides: [Side; 2],
}

struct Frame {
    seq: u32,
    len: u64,
}

impl World {
    fn new(seed: u64, start: Instant, config: &mut Settings) -> Self {
        let mut rng = Rng::with_seed(seed);
        let windows = [(); 2].map(|()| Credit { messages: rng.u32(1..=16), bytes: rng.u64(1..=1024) });
        // Every second run crosses the wrap of the frame numbers.
        let first_seq = if seed.is_multiple_of(2) { 0 } else { u32::MAX - (seed / 2 % 8) as u32 };
        let sides = [0, 1].map(|me| {
            config.recv_window_frames = windows[me].messages;
            let mut connection = Connection::new(config, start);
            connection.order = Reorder::starting_at(first_seq, windows[me].messages);
            let peer_interval = Some(Duration::from_millis(INTERVAL));
            connection
                .open(Agreed { peer: (0, 1), granted: Some(windows[me]), peer_interval, has_goodbye: true }, start);
            Side {
                connection,
                sending: Sending { next: first_seq, ..Sending::new((0, 1), Some(windows[1 - me])) },
                window: windows[me],
                accepted: Vec::new(),
                delivered: Vec::new(),
                refused: Vec::new(),
                held: Credit::default(),
                unfetched: 0,
                last_arrival: 0,
                timer: None,
                end: None,
                is_gone: false,
            }
        });
        let span = [20, 300, 3000][rng.usize(..3)];
        let (cut, closers) = ((rng.u8(..4) == 0).then(|| rng.u64(..span)), rng.u8(1..=3));
        let mut world = Self { rng, start, now: 0, cut, events: BTreeMap::new(), planned: 0, first_seq, sides };
        for me in 0..2 {
            world.plan(0, me, Event::Timer);
            for _ in 0..world.rng.u8(..12) {
                let len = world.rng.u64(..=MAX_LEN);
                world.within(span, me, Event::Send(len));
            }
            if closers >> me & 1 == 1 {
                world.within(2 * span, me, Event::Close);
            }
        }
        world
    }

    fn plan(&mut self, at: u64, me: usize, event: Event) {
        self.planned += 1;
        self.events.insert((at, self.planned), (me, event));
    }

    fn within(&mut self, time: u64, me: usize, event: Event) {
        let at = self.now + self.rng.u64(..=time);
        self.plan(at, me, event);
    }

    fn transmit(&mut self, me: usize, event: Event) {
        let at = (self.now + self.rng.u64(..=DELAY)).max(self.sides[1 - me].last_arrival);
        self.sides[1 - me].last_arrival = at;
        if self.cut.is_none_or(|cut| at < cut) {
            self.plan(at, 1 - me, event);
        }
    }

    fn run(&mut self) {
        while let Some(((at, _), (me, event))) = self.events.pop_first() {
            assert!(at < LINGER, "the connection is stuck");
            self.now = at;
            let now = self.start + Duration::from_millis(at);
            if self.sides[me].end.is_some() {
                let is_over = self.sides[me].connection.leaves_at().is_some_and(|at| now >= at);
                if is_over || matches!(event, Event::Eof) {
                    self.release(me);
                }
            } else if let Err(error) = self.handle(me, event, now).and_then(|()| self.settle(me, now)) {
                assert_ne!(error.kind(), ErrorKind::Protocol, "side {me} blames an honest peer: {error}");
                self.sides[me].end = Some((error.kind(), at));
                match self.sides[me].connection.leaves_at() {
                    Some(until) => self.plan((until - self.start).as_millis() as u64, me, Event::Timer),
                    None => self.release(me),
                }
            }
        }
    }

    fn release(&mut self, me: usize) {
        if !std::mem::replace(&mut self.sides[me].is_gone, true) {
            self.transmit(me, Event::Eof);
        }
    }

    fn handle(&mut self, me: usize, event: Event, now: Instant) -> Result<()> {
        let side = &mut self.sides[me];
        match event {
            Event::Send(len) if side.connection.is_open() => side.accepted.push(len),
            Event::Close if side.connection.is_open() => side.connection.close(now, Duration::from_millis(LINGER)),
            Event::Send(_) | Event::Close => {}
            Event::Header(header, len, payload) => {
                side.connection.heard(now);
                header.credit.map_or(Ok(()), |credit| side.sending.give(credit))?;
                if header.kind == Kind::Data {
                    self.on_data(me, header.seq, len)?;
                } else if let Heard::Ping(pong, id) =
                    side.connection.on_control(header.kind, header.seq, &payload, now)?
                {
                    self.transmit(me, Event::Header(pong, 0, id.into()));
                }
            }
            Event::Complete(seq, len) => {
                self.deliver(me, seq, Some(Frame { seq, len }))?;
            }
            Event::Fetched => {
                side.unfetched -= 1;
                side.connection.on_fetched();
            }
            Event::Consumed(bytes) => {
                side.held = Credit { messages: side.held.messages - 1, bytes: side.held.bytes - bytes };
                side.connection.on_consumed(Credit { messages: 1, bytes });
            }
            Event::Timer => {
                side.timer.take_if(|at| *at <= self.now);
                side.connection.on_time(now, false);
                match side.connection.peer.on_time(Duration::ZERO, now) {
                    Some(PeerAction::Ping(id)) => {
                        let header = side.connection.header(Kind::Ping, 0);
                        self.transmit(me, Event::Header(header, 0, control::encode_ping(id).into()));
                    }
                    Some(PeerAction::GiveUp(error)) => return Err(error),
                    Some(PeerAction::Look(_)) | None => {}
                }
            }
            Event::Eof => return Err(side.connection.mutual_end().unwrap_or(Error::new(ErrorKind::Reset, "lost"))),
        }
        Ok(())
    }

    /// Takes a frame at once, later, without its body, or not at all.
    fn on_data(&mut self, me: usize, seq: u32, len: u64) -> Result<()> {
        let side = &mut self.sides[me];
        side.connection.admit(len)?;
        let way = self.rng.u8(..8);
        if way == 0 {
            side.refused.push(seq.wrapping_sub(self.first_seq));
            side.connection.refuse(seq, len, "no");
            return self.deliver(me, seq, None);
        }
        side.held = Credit { messages: side.held.messages + 1, bytes: side.held.bytes + len };
        assert!(side.held.messages <= side.window.messages && side.held.bytes <= side.window.bytes + MAX_LEN);
        if way == 1 {
            side.unfetched += 1;
            side.connection.postpone();
            self.within(5 * DELAY, me, Event::Fetched);
        }
        self.within(if way < 5 { 0 } else { 5 * DELAY }, me, Event::Complete(seq, len));
        Ok(())
    }

    fn deliver(&mut self, me: usize, seq: u32, frame: Option<Frame>) -> Result<()> {
        let mut next = self.sides[me].connection.on_frame(seq, frame)?;
        while let Some(Frame { seq, len }) = next {
            self.sides[me].delivered.push(seq.wrapping_sub(self.first_seq));
            self.within(DELAY, me, Event::Consumed(len));
            next = self.sides[me].connection.next_frame();
        }
        Ok(())
    }

    /// Does what the driver does after each event.
    fn settle(&mut self, me: usize, now: Instant) -> Result<()> {
        loop {
            let Side { connection, sending, accepted, .. } = &mut self.sides[me];
            let next = accepted.get(sending.count().wrapping_sub(self.first_seq) as usize).copied();
            if next.is_none() && connection.is_draining() {
                connection.on_all_sent(sending.count());
            }
            let event = match next.filter(|len| sending.take_credit(*len)) {
                Some(len) => Event::Header(sending.header(None, connection.credit_due()), len, Vec::new()),
                None => match connection.poll(now) {
                    Some(Action::Send(header, payload)) => Event::Header(header, 0, payload),
                    Some(Action::End(error)) => return Err(error),
                    None => break,
                },
            };
            self.transmit(me, event);
        }
        let at = self.sides[me].connection.next_deadline(false).expect("a heartbeat");
        let at = ((at - self.start).as_millis() as u64).max(self.now);
        if self.sides[me].timer.is_none_or(|timer| at < timer) {
            self.sides[me].timer = Some(at);
            self.plan(at, me, Event::Timer);
        }
        Ok(())
    }

    /// Compares what side `me` has sent and was told with what its peer got. Returns its end.
    fn check(&self, me: usize) -> ErrorKind {
        let (side, peer) = (&self.sides[me], &self.sides[1 - me]);
        let (end, at) = side.end.expect("every connection ends");
        assert!(side.is_gone, "the wire is released");
        let wanted: Vec<u32> = (0..side.accepted.len() as u32).filter(|seq| !peer.refused.contains(seq)).collect();
        assert!(wanted.starts_with(&peer.delivered), "{:?} arrived of {wanted:?}", peer.delivered);
        if end == ErrorKind::Closed || peer.end.is_some_and(|(end, _)| end == ErrorKind::PeerClosed) {
            assert_eq!((&peer.delivered, peer.unfetched), (&wanted, 0), "a close of side {me} has lost frames");
        }
        match self.cut {
            None => assert!(end.is_orderly(), "side {me} ended with {end:?} on a sound network"),
            Some(cut) => assert!(at <= cut + DEADLINE, "the cut at {cut} was noticed at {at}"),
        }
        end
    }
}

#[test]
fn two_connections_lose_nothing_and_always_end() {
    let (interval, deadline) = (Duration::from_millis(INTERVAL), Duration::from_millis(DEADLINE));
    let mut config = Settings { keepalive: Some(Keepalive { interval, deadline }), ..Settings::default() };
    let only = std::env::var("UCRPC_SEED").ok().map(|seed| seed.parse().expect("UCRPC_SEED is a number"));
    let (start, mut ends) = (Instant::now(), Vec::new());
    let seeds = crate::tests::scaled(10_000, 100_000);
    for seed in only.map_or(0..seeds, |seed| seed..seed + 1) {
        let mut world = World::new(seed, start, &mut config);
        let run = std::panic::AssertUnwindSafe(|| {
            world.run();
            [world.check(0), world.check(1)]
        });
        let end = std::panic::catch_unwind(run).unwrap_or_else(|_| panic!("UCRPC_SEED={seed} fails"));
        if !ends.contains(&end) {
            ends.push(end);
        }
    }
    let (closed, by_peer, late) = (ErrorKind::Closed, ErrorKind::PeerClosed, ErrorKind::TimedOut);
    for end in [[closed, closed], [closed, by_peer], [late, by_peer], [late, late]] {
        assert!(only.is_some() || ends.contains(&end), "no seed ends with {end:?}");
    }
}

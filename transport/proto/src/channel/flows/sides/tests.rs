//! Both ends of a connection, in every order of events that a short exchange allows.
//!
//! A socket may be cut at any point, and then lose any tail of the frames under way. Each end may notice that at any later point, and one
//! of them never. Either end may stop a side connection at any point, and its control messages may wait for the main connection for any time.

use std::collections::HashSet;
use std::hash::{DefaultHasher, Hash, Hasher};

use super::*;

const LEN: u64 = 1000;
const TOKEN: Token = [7; 16];

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum Frame {
    Call,
    /// The message of a stream, with its place in that stream.
    Message(u64),
    Control(Control),
}

/// A frame, and its sequence number if it has one.
type OnWire = (Frame, Option<u64>);

/// What an end's application does, in this order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum Step {
    Call,
    Message,
    Keepalive,
    /// The stream changes its connection, if it can.
    Fence,
}

/// The argument is a socket.
#[derive(Debug, Clone, Copy)]
enum Event {
    /// Takes the next step, and prefers this socket.
    Act(usize),
    Flush,
    ReadMain,
    ReadSide(usize),
    Notice(usize),
    /// These need not happen.
    Stop(usize),
    Cut(usize),
    LoseLast(usize),
}

#[derive(Clone, Hash)]
struct End {
    set: SideSet<usize, Frame>,
    script: &'static [Step],
    route: Route,
    /// The calls and the messages that it has sent, and that it has handled.
    sent: [u64; 2],
    handled: [u64; 2],
    /// What is on its way to this end.
    on_main: VecDeque<Frame>,
    on_side: [VecDeque<OnWire>; 2],
    /// The socket reports its end after the frames in `on_side`.
    has_ended: [bool; 2],
}

impl End {
    fn new(is_server: bool, script: &'static [Step], now: Instant) -> Self {
        let (sent, handled, on_main, on_side, has_ended) = Default::default();
        Self {
            set: SideSet::new(is_server, now),
            script,
            route: Route::MAIN,
            sent,
            handled,
            on_main,
            on_side,
            has_ended,
        }
    }

    fn find(&self, socket: usize) -> Option<usize> {
        self.set.sides().iter().position(|side| side.socket == socket)
    }

    fn handle(&mut self, frame: Frame) -> Result<(), Lost> {
        match frame {
            Frame::Call => self.handled[0] += 1,
            Frame::Message(place) => {
                assert_eq!(place, self.handled[1], "a message is doubled, or follows a gap");
                self.handled[1] += 1;
            }
            Frame::Control(control) => self.set.on_control(control)?,
        }
        Ok(())
    }

    fn read_side(&mut self, socket: usize) -> Result<(), Lost> {
        let Some(at) = self.find(socket) else { return Ok(()) };
        let frame = match (self.set.read(at), self.on_side[socket].front()) {
            (Read::Handle(frame), _) => Some(frame),
            (Read::Socket | Read::Arrived, Some(&(frame, start))) => {
                self.on_side[socket].pop_front();
                let has_extra = self.set.sides().len() > 1 || !self.set.early().is_empty();
                self.set.on_frame(at, frame, start.map(|start| SeqRange::new(start, LEN)), has_extra)?
            }
            (Read::Arrived, None) => return self.set.on_end(at),
            (Read::Socket | Read::AwaitEnd, _) if self.has_ended[socket] => return self.set.on_end(at),
            _ => None,
        };
        frame.map_or(Ok(()), |frame| self.handle(frame))?;
        self.set.finish(None);
        Ok(())
    }

    /// Takes the next step of the script, unless that has to wait. Returns the frame to send, and its socket or `None` for the main one.
    fn act(&mut self, socket: usize) -> Option<(OnWire, Option<usize>)> {
        let (step, rest) = self.script.split_first()?;
        let open = |set: &SideSet<usize, Frame>| {
            let open = set.sides().iter().enumerate().filter(|(_, side)| side.is_open());
            open.min_by_key(|(_, side)| side.socket != socket).map(|(at, _)| at)
        };
        let choose = |set: &mut SideSet<usize, Frame>| open(set).map_or(Next::Main, Next::Side);

        let mut route = if *step == Step::Call { Route::Unordered } else { self.route };
        let before = replace(&mut self.script, rest);
        let (frame, next) = match step {
            Step::Call => (Frame::Call, self.set.next(&mut route, choose)),
            Step::Message => (Frame::Message(self.sent[1]), self.set.next(&mut route, choose)),
            Step::Keepalive => {
                let at = open(&self.set)?;
                self.set.sides_mut()[at].on_keepalive_sent();
                return Some(((Frame::Control(Control::Alive), None), Some(self.set.sides()[at].socket)));
            }
            Step::Fence => {
                let side = self.set.sides()[open(&self.set)?].number();
                let (fence, next) = self.set.plan_fence(route, choose)?;
                self.set.on_fence_sent();
                self.route =
                    if next == Next::Main { Route::Moving { side, fence } } else { Route::Returning { fence } };
                (Frame::Control(Control::Fence(fence)), next)
            }
        };

        self.set.on_sent(&mut route, next, LEN);
        self.route = if *step == Step::Message { route } else { self.route };
        let sent = match next {
            Next::Main => ((frame, None), None),
            Next::Side(at) => ((frame, None), Some(self.set.sides()[at].socket)),
            Next::Numbered { at, start } => ((frame, Some(start)), Some(self.set.sides()[at].socket)),
            Next::Full | Next::Wait => {
                self.script = before;
                return None;
            }
        };
        self.sent[0] += u64::from(*step == Step::Call);
        self.sent[1] += u64::from(*step == Step::Message);
        Some(sent)
    }
}

#[derive(Clone, Hash)]
struct Pair {
    /// The client and the server.
    ends: [End; 2],
    now: Instant,
    is_cut: [bool; 2],
    /// A socket has dropped another frame than a keepalive.
    has_lost_frames: bool,
    /// How many more times a socket may be cut or stopped.
    faults: u8,
}

impl Pair {
    /// The server has accepted the last of so many `sockets`, and the client does not know that yet.
    fn new(scripts: [&'static [Step]; 2], sockets: usize, faults: u8) -> Self {
        let now = Instant::now();
        let ends = [End::new(false, scripts[0], now), End::new(true, scripts[1], now)];
        let mut pair = Self { ends, now, is_cut: [false; 2], has_lost_frames: false, faults };
        for socket in 0..sockets {
            pair.ends[1].set.offer(TOKEN, true, false);
            pair.settle();
            let [client, server] = &mut pair.ends;
            client.set.on_dialled(client.set.open_offer().unwrap(), socket, now);
            server.set.adopt(&TOKEN, socket).unwrap();
        }
        for end in &mut pair.ends {
            end.set.on_control(Control::Flows { count: 2, is_ordered: false }).unwrap();
        }
        pair
    }

    /// Passes all control messages, and lets the readers answer them.
    fn settle(&mut self) {
        let events = [Event::Flush, Event::ReadMain, Event::ReadSide(0), Event::ReadSide(1)];
        for (at, event) in (0..20).flat_map(|round| events.map(|event| (round % 2, event))) {
            self.apply(at, event).unwrap();
        }
    }

    fn apply(&mut self, at: usize, event: Event) -> Result<(), Lost> {
        let [end, peer] = self.ends.get_disjoint_mut([at, 1 - at]).unwrap();
        let is_needed = |(frame, _): OnWire| frame != Frame::Control(Control::Alive);
        match event {
            Event::Act(socket) => match end.act(socket) {
                Some(((frame, _), None)) => peer.on_main.push_back(frame),
                Some((frame, Some(socket))) if self.is_cut[socket] => self.has_lost_frames |= is_needed(frame),
                Some((frame, Some(socket))) => peer.on_side[socket].push_back(frame),
                None => {}
            },
            Event::Flush => {
                peer.on_main.extend(end.set.unsent().front().copied().map(Frame::Control));
                end.set.on_control_sent();
            }
            Event::ReadMain => end.on_main.pop_front().map_or(Ok(()), |frame| end.handle(frame))?,
            Event::ReadSide(socket) => end.read_side(socket)?,
            Event::Notice(socket) => end.has_ended[socket] |= self.is_cut[socket],
            Event::Stop(socket) if self.faults > 0 && end.set.sides().iter().any(|side| side.socket == socket) => {
                self.faults -= 1;
                end.set.stop(|side| side.socket == socket);
            }
            Event::Cut(socket) if self.faults > 0 && !self.is_cut[socket] && end.find(socket).is_some() => {
                self.faults -= 1;
                self.is_cut[socket] = true;
            }
            Event::LoseLast(socket) if self.is_cut[socket] => {
                self.has_lost_frames |= end.on_side[socket].pop_back().is_some_and(is_needed);
            }
            Event::Stop(_) | Event::Cut(_) | Event::LoseLast(_) => {}
        }

        // Closing a socket drops what lies in it, in both directions.
        for Side { socket, .. } in end.set.remove_over(self.now) {
            let dropped = end.on_side[socket].drain(..).chain(peer.on_side[socket].drain(..));
            assert!(!dropped.into_iter().any(is_needed), "a socket closes with a frame under way");
            self.is_cut[socket] = true;
        }
        Ok(())
    }

    fn digest(&self) -> u64 {
        let mut hasher = DefaultHasher::new();
        self.hash(&mut hasher);
        hasher.finish()
    }

    /// Visits every state that can follow, and checks that some orders of events lose a frame, and others do not.
    fn explore(self) {
        use Event::*;
        let sockets = 0..self.ends[0].set.sides().len();
        let of_sockets = sockets.flat_map(|it| [Act(it), ReadSide(it), Notice(it), Stop(it), Cut(it), LoseLast(it)]);
        let events: Vec<_> = of_sockets.chain([Flush, ReadMain]).flat_map(|event| [(0, event), (1, event)]).collect();

        let mut seen = HashSet::from([self.digest()]);
        let mut open = vec![self];
        let mut breaks = 0;
        let mut survived = 0;
        while let Some(pair) = open.pop() {
            let (before, mut has_work) = (pair.digest(), false);
            for &(at, event) in &events {
                let mut next = pair.clone();
                if next.apply(at, event).is_err() {
                    assert!(next.has_lost_frames, "{event:?} ends the main connection, although nothing is lost");
                    has_work = true;
                    breaks += 1;
                    continue;
                }
                let digest = next.digest();
                let may_not_happen = match event {
                    Stop(_) | Cut(_) | LoseLast(_) => true,
                    Notice(socket) => pair.ends[1 - at].has_ended[socket],
                    _ => false,
                };
                has_work |= digest != before && !may_not_happen;
                open.extend(seen.insert(digest).then_some(next));
            }

            if !has_work {
                let [client, server] = &pair.ends;
                for (end, peer) in [(client, server), (server, client)] {
                    assert!(end.script.is_empty() && end.sent == peer.handled, "a frame is missing, and nobody knows");
                    assert!(end.set.sides().iter().all(|it| it.is_open() && !pair.is_cut[it.socket]), "a socket stays");
                }
                survived += usize::from(pair.is_cut.contains(&true));
            }
        }
        println!("{} states, {breaks} breaks, {survived} ends with a socket less", seen.len());
        assert!(breaks > 0 && survived > 0);
    }
}

#[test]
fn calls_around_keepalives_arrive_once_or_break_the_connection_whatever_happens() {
    Pair::new([&[], &[Step::Keepalive, Step::Call, Step::Keepalive]], 1, 2).explore();
}

#[test]
fn both_directions_end_whatever_happens() {
    Pair::new([&[Step::Call], &[Step::Call]], 1, 2).explore();
}

#[test]
fn a_stream_that_moves_and_returns_has_no_gap_whatever_happens() {
    use Step::{Fence, Message};
    Pair::new([&[Message, Fence, Message, Fence, Message], &[]], 1, 2).explore();
}

#[test]
fn a_spread_stream_has_no_gap_whatever_happens() {
    use Step::{Fence, Message};
    let mut pair = Pair::new([&[], &[Fence, Message, Message, Fence, Message]], 2, 1);
    pair.settle();
    pair.explore();
}

#[test]
fn a_spread_stream_returns_from_its_last_flow_whatever_happens() {
    let mut pair = Pair::new([&[Step::Fence, Step::Message, Step::Message], &[]], 2, 2);
    pair.settle();
    pair.apply(0, Event::Act(0)).unwrap();
    pair.settle();
    pair.explore();
}

/// The client's call has timed out on the first of two sockets, which passes nothing.
fn after_timeout() -> (Pair, OnWire) {
    let mut pair = Pair::new([&[Step::Call], &[]], 2, 0);
    pair.settle();
    pair.apply(0, Event::Act(0)).unwrap();
    let request = pair.ends[1].on_side[0].pop_front().unwrap();
    pair.ends[0].set.on_timeout(Side::may_have_frames);
    (pair, request)
}

#[test]
fn a_stalled_socket_is_blamed_once_and_none_opens_until_it_has_delivered() {
    let (mut pair, request) = after_timeout();
    let reviews = |pair: &mut Pair| [(); 3].map(|()| pair.ends[0].set.review(pair.now));
    assert_eq!(reviews(&mut pair), [false; 3], "the main connection has not answered");
    pair.settle();
    assert_eq!(reviews(&mut pair), [false, true, false]);

    pair.ends[1].set.offer(TOKEN, true, false);
    pair.settle();
    let client = &pair.ends[0].set;
    assert_eq!((client.sides().len(), client.open_count(), client.opens_at()), (1, 0, None));

    pair.ends[1].on_side[0].push_back(request);
    pair.settle();
    assert!(pair.ends[1].handled[0] == 1 && pair.ends[0].set.opens_at().is_some());
}

#[test]
fn a_stream_that_was_moving_to_a_stalled_socket_stays_on_the_main_connection() {
    let mut pair = Pair::new([&[], &[Step::Call, Step::Fence, Step::Message]], 1, 0);
    pair.settle();
    pair.apply(1, Event::Act(0)).unwrap();
    pair.ends[0].on_side[0].clear();
    pair.ends[0].set.on_timeout(|_| true);

    // The server's stream begins to move before the client's Stop arrives.
    for _ in 0..2 {
        pair.apply(1, Event::Act(0)).unwrap();
        pair.settle();
    }
    assert_eq!(pair.ends[0].handled, [0, 1]);
}

#[test]
fn a_slow_handler_gets_no_socket_blamed() {
    let (mut pair, request) = after_timeout();
    pair.ends[1].on_side[0].push_back(request);
    pair.settle();
    let client = &mut pair.ends[0].set;
    assert_eq!(([(); 3].map(|()| client.review(pair.now)), client.open_count()), ([false; 3], 1));
}

#[test]
fn a_socket_that_is_refused_or_never_accepted_fails_nothing_and_cannot_join_later() {
    for is_refused in [true, false] {
        let mut pair = Pair::new([&[], &[]], 0, 0);
        pair.ends[1].set.offer(TOKEN, true, false);
        pair.settle();
        let client = &mut pair.ends[0];
        client.set.on_dialled(client.set.open_offer().unwrap(), 0, pair.now);
        client.has_ended[0] = is_refused;
        client.set.review(if is_refused { pair.now } else { pair.now + JOIN_TIMEOUT });
        pair.settle();

        let [client, server] = &mut pair.ends;
        assert!(client.set.sides().is_empty() && server.set.adopt(&TOKEN, 0).is_err());
    }
}

#[test]
fn a_frame_that_the_planner_has_refused_is_not_lost() {
    let (mut pair, _) = after_timeout();
    pair.ends[1].set.sides_mut()[0].set_skipped(1);
    pair.settle();
    assert_eq!(pair.ends.map(|end| end.set.sides().len()), [1, 1]);
}

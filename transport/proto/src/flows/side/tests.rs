//! Both ends of a side connection, in every order of events that a short exchange allows.
//!
//! The side connection may be cut at any point, and then lose any tail of the frames under way. Each end may notice that at any later
//! point, which is a break, or never, which is a silence. The main connection may be full at any point.

use std::collections::HashSet;
use std::hash::{DefaultHasher, Hash, Hasher};

use super::*;

const LEN: u64 = 1000;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum Frame {
    Call(u64),
    /// The frame of a stream, with its place in the sequence.
    Numbered(u64),
    Keepalive,
}

impl Frame {
    fn range(self) -> Option<SeqRange> {
        let Self::Numbered(place) = self else { return None };
        Some(SeqRange::new(place * SeqRange::new(0, LEN).end, LEN))
    }
}

#[derive(Debug, Clone, Copy, Hash)]
enum OnMain {
    Message(Message),
    Plain(Frame),
    Again(Frame),
}

#[derive(Debug, Clone, Copy)]
enum Event {
    Send,
    Stop,
    Flush,
    Receipt,
    Repeat,
    ReadMain,
    ReadSide,
    /// These are faults, which need not happen.
    Cut,
    LoseLast,
    Notice,
}

use Event::*;

const WORK: [Event; 7] = [Send, Stop, Flush, Receipt, Repeat, ReadMain, ReadSide];
const FAULTS: [Event; 3] = [Cut, LoseLast, Notice];

#[derive(Clone, Hash)]
struct End {
    side: Side<Frame>,
    early: Early<Frame>,
    unsent: VecDeque<(u64, Message)>,
    script: &'static [Frame],
    /// How much of the script it has sent.
    sent: usize,
    /// The calls and the numbered frames that it has handled.
    handled: [u64; 2],
    /// What is on its way to this end.
    on_main: VecDeque<OnMain>,
    on_side: VecDeque<Frame>,
    /// Its socket reports the end after the frames in `on_side`.
    has_ended: bool,
}

impl End {
    fn new(side: Side<Frame>, script: &'static [Frame]) -> Self {
        let (early, unsent, on_main, on_side) = Default::default();
        Self { side, early, unsent, script, sent: 0, handled: [0; 2], on_main, on_side, has_ended: false }
    }

    fn handle(&mut self, frame: Frame) {
        let (kind, place) = match frame {
            Frame::Call(place) => (0, place),
            Frame::Numbered(place) => (1, place),
            Frame::Keepalive => return,
        };
        assert_eq!(place, self.handled[kind], "{frame:?} is doubled, or follows a gap");
        self.handled[kind] += 1;
    }

    fn has_all_of(&self, peer: &Self) -> bool {
        let needed = peer.script[..peer.sent].iter().filter(|frame| **frame != Frame::Keepalive).count();
        self.handled.iter().sum::<u64>() == needed as u64
    }

    fn read_side(&mut self) -> Result<(), Lost> {
        self.early.finish(None);
        match self.side.poll(&mut self.early, &mut self.unsent) {
            Next::Handle(frame) => self.handle(frame),
            Next::Read if !self.on_side.is_empty() => {
                let frame = self.on_side.pop_front().unwrap();
                let plain = self.side.on_frame(frame, frame.range(), &mut self.early, false)?;
                plain.into_iter().for_each(|frame| self.handle(frame));
            }
            Next::Read | Next::AwaitEnd if self.has_ended => self.side.on_end(true, &mut self.unsent)?,
            Next::Read | Next::AwaitEnd | Next::Wait => {}
        }
        Ok(())
    }

    /// Returns true if it closes the side connection.
    fn read_main(&mut self) -> Result<bool, Lost> {
        match self.on_main.pop_front() {
            // A side connection that is over has been removed, and its messages are ignored.
            Some(OnMain::Message(Message::Repeated { .. }) | OnMain::Again(_)) if self.side.is_over() => Err(Lost),
            Some(OnMain::Message(message)) => self.side.on_message(message, &mut self.unsent, &mut Vec::new()),
            Some(OnMain::Again(frame)) => {
                self.side.on_again(frame, frame.range().unwrap(), &mut self.early, false).map(|()| false)
            }
            Some(OnMain::Plain(frame)) => {
                self.handle(frame);
                Ok(false)
            }
            None => Ok(false),
        }
    }
}

#[derive(Clone, Hash)]
struct Pair {
    /// The client and the server.
    ends: [End; 2],
    /// How many frames the main connection takes in each direction.
    capacity: usize,
    is_cut: bool,
    has_lost_frames: bool,
}

impl Pair {
    fn new(scripts: [&'static [Frame]; 2], capacity: usize, repeats: bool) -> Self {
        let mut server = End::new(Side::joined(1, repeats), scripts[1]);
        server.unsent.add(1, Message::Joined);
        let ends = [End::new(Side::dialled(1, repeats, Instant::now()), scripts[0]), server];
        Self { ends, capacity, is_cut: false, has_lost_frames: false }
    }

    fn apply(&mut self, at: usize, event: Event) -> Result<(), Lost> {
        let [end, peer] = self.ends.get_disjoint_mut([at, 1 - at]).unwrap();
        let has_room = peer.on_main.len() < self.capacity;
        match event {
            Send if end.side.is_open() && !end.has_ended && end.sent < end.script.len() => {
                let frame = end.script[end.sent];
                end.sent += 1;
                match frame {
                    Frame::Keepalive => end.side.on_keepalive_sent(),
                    _ => end.side.on_sent(LEN, frame.range().is_some(), end.side.repeats().then_some(frame)),
                }
                peer.on_side.extend((!self.is_cut).then_some(frame));
                self.has_lost_frames |= self.is_cut && frame != Frame::Keepalive;
            }
            Stop => _ = end.side.stop(&mut end.unsent),
            Flush if has_room => peer.on_main.extend(end.unsent.pop_front().map(|(_, it)| OnMain::Message(it))),
            Receipt if has_room => {
                peer.on_main.extend(end.side.receipt().map(OnMain::Message));
                end.side.on_receipt_sent();
            }
            // Repeats follow the messages that wait. A sender learns only by trying that the main connection is full.
            Repeat if end.unsent.is_empty() => {
                let next = end.side.next_repeat().map(|repeat| match repeat {
                    super::Repeat::Plain(frame) => OnMain::Plain(*frame),
                    super::Repeat::Numbered(frame) => OnMain::Again(*frame),
                    super::Repeat::End(message) => OnMain::Message(message),
                });
                if let Some(next) = next.filter(|_| has_room) {
                    peer.on_main.push_back(next);
                    end.side.on_repeated(&mut Vec::new());
                }
            }
            ReadMain => {
                if end.read_main()? {
                    (end.has_ended, self.is_cut) = (true, true);
                }
            }
            ReadSide => end.read_side()?,
            Cut => self.is_cut = true,
            LoseLast if self.is_cut => {
                self.has_lost_frames |= end.on_side.pop_back().is_some_and(|frame| frame != Frame::Keepalive);
            }
            Notice => end.has_ended |= self.is_cut,
            Send | Flush | Receipt | Repeat | LoseLast => {}
        }
        Ok(())
    }

    /// Lets time pass when nothing else can happen. Returns false if the ends wait for ever.
    fn wait(&mut self) -> bool {
        let reading = Reading { drained_at: Some(0), ..Reading::default() };
        for end in &mut self.ends {
            // Without repeats, only the transport's keepalive ends a silence.
            let mut review = || end.side.review(&reading, Some(Stalls::default()), &mut end.unsent).is_lost;
            if !end.has_ended && ((0..20).any(|_| review()) || !end.side.repeats()) {
                end.has_ended = true;
                return self.is_cut;
            }
        }
        false
    }

    fn digest(&self) -> u64 {
        let mut hasher = DefaultHasher::new();
        self.hash(&mut hasher);
        hasher.finish()
    }

    /// Visits every state that can follow, and returns how many there are.
    fn explore(self) -> usize {
        let (mut seen, mut open) = (HashSet::from([self.digest()]), vec![self]);
        while let Some(mut pair) = open.pop() {
            let [client, server] = &pair.ends;
            for (end, peer) in [(client, server), (server, client)] {
                assert!(!end.side.is_delivered() || (peer.has_all_of(end) && end.side.kept() == 0), "an early Done");
            }

            let (before, mut has_work) = (pair.digest(), false);
            for (at, event) in WORK.into_iter().chain(FAULTS).flat_map(|event| [(0, event), (1, event)]) {
                let (mut next, is_fault) = (pair.clone(), matches!(event, Cut | LoseLast | Notice));
                if next.apply(at, event).is_err() {
                    assert!(!client.side.repeats() && next.has_lost_frames, "{event:?} ends the main connection");
                    has_work = true;
                    continue;
                }
                let digest = next.digest();
                has_work |= digest != before && !is_fault;
                open.extend(seen.insert(digest).then_some(next));
            }

            if !has_work && !pair.ends.iter().all(|end| end.side.is_over()) {
                assert!(pair.wait(), "the ends wait for each other");
                open.extend(seen.insert(pair.digest()).then_some(pair));
            }
        }
        seen.len()
    }
}

const CALLS: &[Frame] = &[Frame::Call(0), Frame::Keepalive, Frame::Call(1)];
const STREAM: &[Frame] = &[Frame::Numbered(0), Frame::Numbered(1)];
const MIXED: &[Frame] = &[Frame::Numbered(0), Frame::Call(0), Frame::Keepalive];

fn explore(scripts: [&'static [Frame]; 2], repeats: bool) {
    for capacity in [1, 2] {
        let states = Pair::new(scripts, capacity, repeats).explore();
        println!("{states} states with room for {capacity} frames on the main connection");
        assert!(states > 1000);
    }
}

#[test]
fn calls_around_a_keepalive_arrive_once_whatever_happens() {
    explore([&[], CALLS], true);
}

#[test]
fn a_stream_keeps_its_order_whatever_happens() {
    explore([STREAM, &[]], true);
}

#[test]
fn calls_and_a_stream_share_a_connection_whatever_happens() {
    explore([&[], MIXED], true);
}

#[test]
fn both_directions_end_whatever_happens() {
    explore([&[Frame::Call(0)], &[Frame::Numbered(0)]], true);
}

#[test]
fn without_repeats_only_a_lost_frame_ends_the_main_connection_whatever_happens() {
    explore([&[Frame::Call(0)], MIXED], false);
}

/// The number of the review at which a sender with a kept frame stops, if it does within 100.
fn stops_after(stalls: Option<Stalls>, reading: impl Fn(u64) -> Reading) -> Option<u64> {
    let (mut side, mut unsent) = (Side::joined(1, true), VecDeque::<(u64, Message)>::new());
    side.on_sent(LEN, false, Some(()));
    (1..100).find(|review| side.review(&reading(*review), stalls, &mut unsent).has_stopped)
}

#[test]
fn a_sender_suspects_a_stall_only_if_nothing_moves_and_ever_more_rarely() {
    let moving = |step, backlog| move |review| Reading { delivered: review * step, backlog, drained_at: None };
    let mut stalls = Stalls::default();
    assert_eq!(stops_after(Some(stalls), moving(10_000, LEN)), None, "a slow link");
    assert_eq!(stops_after(None, moving(0, LEN)), None, "an outage");
    assert_eq!(stops_after(Some(stalls), moving(50, LEN)), Some(17), "only heartbeats");
    assert_eq!(stops_after(Some(stalls), moving(10_000, 0)), Some(17), "a proxy that drops everything");

    for expected in [33, 65] {
        stalls.on_stop();
        assert_eq!(stops_after(Some(stalls), moving(0, 0)), Some(expected));
    }
    stalls.on_loss();
    assert_eq!(stops_after(Some(stalls), moving(0, 0)), Some(17));
}

#[test]
fn a_receiver_gives_up_only_if_it_reads_and_nothing_arrives() {
    let gives_up_after = |sent, drained_at: fn(u64) -> Option<u64>| {
        let (mut side, mut unsent) = (Side::<()>::joined(1, true), VecDeque::<(u64, Message)>::new());
        side.on_message(Message::Stop { sent }, &mut unsent, &mut Vec::new()).unwrap();
        let reading = |review| Reading { drained_at: drained_at(review), ..Reading::default() };
        (1..100).find(|review| side.review(&reading(*review), Some(Stalls::default()), &mut unsent).is_lost)
    };
    assert_eq!(gives_up_after(1, |_| Some(7)), Some(4));
    assert_eq!(gives_up_after(1, Some), None, "a slow link");
    assert_eq!(gives_up_after(1, |_| None), None, "its own backpressure");
    assert_eq!(gives_up_after(0, |_| Some(7)), None, "nothing is missing");
}

#[test]
fn a_frame_is_copied_once_and_only_after_it_has_left_the_queue() {
    let mut side = Side::joined(1, true);
    (0..4).for_each(|frame| side.on_sent(LEN, false, Some(frame)));
    assert_eq!(side.forget(|frame| *frame == 1), Some(1));
    for (queued, expected) in [(4, vec![]), (1, vec![0, 2]), (2, vec![]), (0, vec![3])] {
        assert_eq!(side.take_uncopied(queued).map(|frame| *frame).collect::<Vec<_>>(), expected);
    }
}

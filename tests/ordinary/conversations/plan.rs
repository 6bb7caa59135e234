//! What proptest draws: a server's settings, and rounds of conversations that run at the same time.

use std::time::Duration;

use proptest::collection::vec;
use proptest::option::weighted;
use proptest::prelude::*;
use proptest::sample::select;

use super::party::End;
use crate::sides::proxy::{Delay, Delays};

/// The life of a server and its client. Rounds share them, so that methods change their threads.
#[derive(Debug, Clone)]
pub struct Session {
    pub settings: Settings,
    pub rounds: Vec<Round>,
    /// It happens during the last round.
    pub stop: Option<Stop>,
}

#[derive(Debug, Clone, Copy, Default)]
pub struct Settings {
    pub limit: Option<Limit>,
    /// All methods of a server with workers are declared blocking, and it has at most so many.
    pub blocking: Option<usize>,
    /// The side connection opens during the rounds, and not before.
    pub is_cold: bool,
    /// A client over TCP uses `auto://`, and so ucrpc's own frames.
    pub is_native: bool,
    /// A server on the application's runtime is concurrent too.
    pub is_combined: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Limit {
    Calls(usize),
    CallsOf(&'static str, usize),
    Bytes(u64),
    Streams(usize),
}

#[derive(Debug, Clone, Copy)]
pub struct Stop {
    /// It begins when so many handlers of the round have started, or no further one does.
    pub after: usize,
    /// `None` is enough for all calls.
    pub grace: Option<Duration>,
}

#[derive(Debug, Clone)]
pub struct Round {
    /// Each runs so many times at once.
    pub conversations: Vec<(Conversation, usize)>,
    pub delays: Delays,
    /// If methods are declared blocking, the disk of the first conversation's method hangs.
    pub hangs: bool,
}

/// The leader sends its messages and ends the stream, while the follower writes too.
#[derive(Debug, Clone)]
pub struct Conversation {
    pub kind: Kind,
    pub leader: Leader,
    pub handler: Handler,
    pub attachment: usize,
    /// The lengths of the leader's messages.
    pub messages: Vec<usize>,
    /// Before the message with this number, the leader pauses for long enough to leave a side connection.
    pub pause: Option<usize>,
    pub end: End,
    /// The lengths of the follower's messages: one at the start, and one after each that it reads.
    pub answers: Vec<usize>,
    pub disturbance: Option<Disturbance>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// Its response counts as a stream of one message.
    Call,
    Bytes,
    Chat,
    Download,
    Upload,
}

impl Kind {
    pub fn method(self) -> &'static str {
        match self {
            Self::Call | Self::Bytes => "Echo",
            Self::Chat => "Chat",
            Self::Download => "List",
            Self::Upload => "Join",
        }
    }
}

/// The party that ends the stream.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Leader {
    Client,
    Server,
}

#[derive(Debug, Clone, Default)]
pub struct Handler {
    /// What it does before it opens its stream or answers.
    pub first: Vec<Step>,
    /// What it does for each of the first messages that it sends.
    pub later: Vec<Step>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Step {
    Yields,
    Awaits,
    Computes,
    /// It waits for its method's disk.
    Blocks,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Disturbance {
    /// The follower drops the stream after so many messages.
    Leaves(usize),
    /// The client drops its call or its stream after this time.
    Cancels(Duration),
    Deadline(Duration),
}

const SHAPES: &[(Kind, Leader)] = &[
    (Kind::Call, Leader::Server),
    (Kind::Call, Leader::Server),
    (Kind::Bytes, Leader::Client),
    (Kind::Bytes, Leader::Server),
    (Kind::Chat, Leader::Client),
    (Kind::Chat, Leader::Server),
    (Kind::Download, Leader::Server),
    (Kind::Upload, Leader::Client),
];

/// Lengths around those at which a message is copied, takes a side connection, causes feedback, is cut, or fills the window.
fn length() -> impl Strategy<Value = usize> {
    let usual = select(&[0_usize, 1, 4, 8, 16, 32, 64, 128, 256][..]);
    let kib = prop_oneof![40 => usual, 1 => select(&[1024_usize, 1088, 2048][..])];
    (kib, 0..120_usize).prop_map(|(kib, offset)| (kib * 1024 + offset).saturating_sub(100))
}

fn time() -> impl Strategy<Value = Duration> {
    prop_oneof![0..5_u64, 5..60_u64].prop_map(Duration::from_millis)
}

fn disturbance() -> impl Strategy<Value = Disturbance> {
    prop_oneof![
        (0..6_usize).prop_map(Disturbance::Leaves),
        time().prop_map(Disturbance::Cancels),
        time().prop_map(Disturbance::Deadline),
    ]
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    vec(select(&[Step::Yields, Step::Awaits, Step::Computes, Step::Blocks][..]), 0..4)
}

prop_compose! {
    fn conversation()(
        (kind, leader) in select(SHAPES),
        (first, later) in (steps(), weighted(0.3, steps())),
        attachment in prop_oneof![Just(0), length()],
        mut messages in vec(length(), 0..9),
        pause in weighted(0.01, 2..6_usize),
        end in select(&[End::Finish, End::Finish, End::Fail, End::Drop][..]),
        answers in prop_oneof![3 => vec(0..10_usize, 0..10), 1 => vec(length(), 0..6)],
        disturbance in weighted(0.4, disturbance()),
    ) -> Conversation {
        if kind == Kind::Call {
            messages.resize(usize::from(end == End::Finish), 0);
        }
        let handler = Handler { first, later: later.unwrap_or_default() };
        Conversation { kind, leader, handler, attachment, messages, pause, end, answers, disturbance }
    }
}

fn delay() -> impl Strategy<Value = Delay> {
    let millis = || select(&[0, 0, 1, 3][..]);
    (millis(), millis()).prop_map(|(up, down)| Delay { up, down })
}

prop_compose! {
    fn round()(
        first in (conversation(), prop_oneof![3 => Just(1), 1 => 16..24_usize]),
        others in vec((conversation(), Just(1)), 0..7),
        (main, side) in (delay(), delay()),
        hangs in proptest::bool::weighted(0.7),
        deadline in weighted(0.2, (20..100_u64).prop_map(Duration::from_millis)),
    ) -> Round {
        let mut conversations = [vec![first], others].concat();
        if hangs {
            conversations[0].0.handler.first.push(Step::Blocks);
        }

        // Some programs give all calls of a method the same deadline.
        let method = conversations[0].0.kind.method();
        for (conversation, _) in conversations.iter_mut().filter(|(it, _)| it.kind.method() == method) {
            conversation.disturbance = deadline.map(Disturbance::Deadline).or(conversation.disturbance);
        }
        Round { conversations, delays: Delays { main, side }, hangs }
    }
}

fn limit() -> impl Strategy<Value = Limit> {
    prop_oneof![
        (1..6_usize).prop_map(Limit::Calls),
        (select(SHAPES), 1..4_usize).prop_map(|((kind, _), max)| Limit::CallsOf(kind.method(), max)),
        (300_000..3_000_000_u64).prop_map(Limit::Bytes),
        (1..6_usize).prop_map(Limit::Streams),
    ]
}

prop_compose! {
    pub fn session()(
        limit in weighted(0.25, limit()),
        blocking in weighted(0.5, select(&[10, 16, 512][..])),
        (is_cold, is_native, is_combined) in (proptest::bool::weighted(0.2), any::<bool>(), any::<bool>()),
        rounds in vec(round(), 1..5),
        stop in weighted(0.6, (0..8_usize, weighted(0.2, time()))),
    ) -> Session {
        let settings = Settings { limit, blocking, is_cold, is_native, is_combined };
        Session { settings, rounds, stop: stop.map(|(after, grace)| Stop { after, grace }) }
    }
}

//! Sessions whose script begins its own faults, so that they hit a state which a fault in the first moments never meets.

use super::*;
use crate::sides::scene::MIB;

/// After this time without a call, a connection counts as idle, and its client has noticed if the server's heartbeats have stopped.
const IDLE: Duration = Duration::from_millis(7500);

/// More idle connections than a server sends frequent heartbeats on.
const MANY_IDLE: usize = 70;

/// More calls than a concurrent server queues. It then stops reading their connection.
const MANY_CALLS: usize = 1200;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Story {
    /// Handlers have run and have not answered, in calls of every marking.
    Unanswered,
    /// More calls than an ordered server keeps up with, and some that take several iterations of its loop to copy.
    Backlog,
    /// Large attachments in every kind of memory, during one fault after the other.
    Pages,
    /// Handlers wait for buffers that their earlier responses hold.
    SmallPool,
    /// A large call, next to traffic that never pauses.
    Crowd(RivalKind),
    /// The connection dies while it is idle, and then a burst of calls comes.
    Idle,
    /// A stream opens over TCP before the channel can move, and its commits go on afterwards.
    LeftBehind,
    /// The connection to which a channel has moved breaks while earlier calls are still on the old one.
    Fenced,
    /// RDMA falls silent behind a few short messages, and their commit comes when the channel has noticed.
    ShortLog,
    /// The client pauses while more responses wait for it than the server's memory allows.
    Unread,
    /// Attachments in every kind of memory trickle through the main connection, so that each write takes only a part.
    Trickle,
    /// The main connection breaks while the handler of a stream's opening call works.
    Opening,
    /// A side connection breaks again and again, under streams that are sending.
    Streams,
    /// Whole streams lie unread when others fill the `receive_quota`.
    Quota,
    /// The server stops while the first request of a connection is arriving.
    FirstRequest,
    /// Tasks of a server on tokio's runtime send short messages together, with pauses in between.
    Tokens,
}

const OFF_CARD: &[(Carrier, &[Story])] = {
    use {RivalKind::*, Story::*};
    &[
        (Carrier::Tcp, &[Idle, Idle, Pages, Pages, Pages, Unanswered, Unanswered, Unanswered, Unanswered]),
        (
            Carrier::Tcp,
            &[Crowd(Uploads), Crowd(Downloads), Crowd(Callers), Crowd(Callers), SmallPool, SmallPool, Backlog],
        ),
        (Carrier::SharedMemory, &[LeftBehind, Pages, Crowd(Uploads), Backlog]),
        (Carrier::Tcp, &[Unread, Trickle, Opening, Streams, Streams]),
        (Carrier::Tcp, &[Quota, Quota, FirstRequest, FirstRequest, Tokens]),
        (Carrier::SharedMemory, &[Quota, Tokens]),
    ]
};

const ON_CARD: &[(Carrier, &[Story])] = {
    use Story::*;
    &[(Carrier::Card, &[Idle, ShortLog, LeftBehind, Fenced, Pages, Pages, Unanswered, Tokens])]
};

/// A session that a story fills in.
struct Draft<'a> {
    carrier: Carrier,
    /// It counts up among equal rows, and from one rotation to the next.
    variant: u32,
    dice: &'a mut Dice,
    is_concurrent: bool,
    settings: Settings,
    round: Round,
}

impl Story {
    pub(super) fn all() -> impl Iterator<Item = (Carrier, Self)> {
        let groups = if on_card() { ON_CARD } else { OFF_CARD };
        groups.iter().flat_map(|(carrier, stories)| stories.iter().map(|story| (*carrier, *story)))
    }

    pub(super) fn trial(self, carrier: Carrier, variant: u32, dice: &mut Dice) -> Trial {
        let settings = Settings {
            is_native: dice.draw(any::<bool>()),
            has_region: dice.draw(any::<bool>()),
            retry: dice.pick(&[Retry::Never, Retry::NotStarted]),
            has_default_windows: true,
            has_relay: true,
            ..Settings::default()
        };
        let mut draft = Draft { carrier, variant, dice, is_concurrent: false, settings, round: Round::default() };
        match self {
            Self::Unanswered => draft.unanswered(),
            Self::Backlog => draft.backlog(),
            Self::Pages => draft.pages(),
            Self::SmallPool => draft.small_pool(),
            Self::Crowd(kind) => draft.crowd(kind),
            Self::Idle => draft.idle(),
            Self::LeftBehind => draft.left_behind(),
            Self::Fenced => draft.fenced(),
            Self::ShortLog => draft.short_log(),
            Self::Unread => draft.unread(),
            Self::Trickle => draft.trickle(),
            Self::Opening => draft.opening(),
            Self::Streams => draft.streams(),
            Self::Quota => draft.quota(),
            Self::FirstRequest => draft.first_request(),
            Self::Tokens => draft.tokens(),
        }

        let Draft { is_concurrent, settings, round, .. } = draft;
        let ports = usize::from(carrier == Carrier::Card);
        Trial {
            over: if self == Self::Tokens { carrier.hosted_server() } else { carrier.server(is_concurrent) },
            has_tls: false,
            ports,
            session: Session { settings, rounds: vec![round] },
        }
    }
}

impl Draft<'_> {
    fn act(&mut self, acts: impl IntoIterator<Item = Act>) {
        self.round.script.acts.extend(acts);
    }

    fn strike(&mut self, kind: FaultKind, lasts: Duration) -> &mut Fault {
        self.act([Act::Strike]);
        let faults = &mut self.round.script.faults;
        faults.push(Fault { kind, lasts, has_late_reads: false, has_late_close: false });
        faults.last_mut().unwrap()
    }

    fn party(&mut self) -> Party {
        self.dice.pick(&[Party::Client, Party::Server])
    }

    /// Takes the next of `values` for each variant.
    fn in_turn<T: Copy>(&self, values: &[T]) -> T {
        values[self.variant as usize % values.len()]
    }

    fn unanswered(&mut self) {
        use Retry::{Never, NotStarted, Retryable, When};
        // Only the default policy tells all markings apart.
        self.settings.retry = self.in_turn(&[NotStarted, Retryable, NotStarted, When(true), NotStarted, Never]);
        self.settings.work = Work::Awaits(5 * MOMENT);
        self.is_concurrent = self.dice.draw(chance(0.5));
        self.round.script.repeatable_every = 3;
        self.round.script.ways = vec![Way::default(), Way { is_unrepeatable: true, ..Way::default() }];

        let (reset, hole) = (FaultKind::Reset(Socket::Main, self.party()), FaultKind::BlackHole(Socket::Main));
        let second = if self.carrier == Carrier::Tcp { self.in_turn(&[reset, hole, reset, reset]) } else { reset };
        // During a crash, the later attempts of a call find no server, but its first has run.
        for (kind, lasts) in [(second, 3 * SILENCE), (FaultKind::Crash, 10 * MOMENT)] {
            self.act([Act::Put(3, 10), Act::Get(3, 10), Act::Sleep(MOMENT)]);
            self.strike(kind, lasts);
            self.act([Act::Join, Act::Repair, Act::Sleep(MOMENT), Act::Put(1, 10), Act::Join]);
        }
    }

    fn backlog(&mut self) {
        self.settings.work = Work::Blocks(Duration::from_millis(2));
        for _ in 0..20 {
            self.act([Act::Put(10, 0), Act::Sleep(Duration::from_millis(5))]);
        }
        self.act([Act::Get(4, 3 * MIB), Act::Put(2, 3 * MIB), Act::Put(10, 0)]);
        let party = self.party();
        self.strike(FaultKind::Pause(party), MOMENT);
    }

    fn pages(&mut self) {
        let is_tcp = self.carrier == Carrier::Tcp;
        self.is_concurrent = is_tcp || self.dice.draw(chance(0.5));
        self.settings.is_on_demand = self.variant.is_multiple_of(2);
        self.round.script.repeatable_every = self.dice.pick(&[0, 2]);
        self.round.delays.side = Delay { up: 1, down: 1 };

        // Each kind of memory comes first in one of the bursts, so that a fault catches its attachment halfway.
        let memories = [Memory::Buffer, Memory::List, Memory::Loan, Memory::Plain];
        let ways = self.dice.draw(vec(way(), 4)).into_iter().zip(memories);
        self.round.script.ways =
            ways.map(|(way, memory)| Way { memory, failure: None, timeout: None, payload: 0, ..way }).collect();
        for burst in 0..4 {
            let (party, len) = (self.party(), self.dice.pick(&[2 * MIB, 3 * MIB]));
            self.act([Act::Get(3, len), Act::Put(2, len), Act::Sleep(Duration::from_millis(15))]);
            match self.carrier {
                Carrier::Tcp if burst == 3 => match self.in_turn(&[0, 1, 2]) {
                    0 => self.strike(FaultKind::Stall(Socket::Side(0)), SILENCE),
                    1 => self.strike(FaultKind::BlackHole(Socket::Side(0)), SILENCE),
                    _ => self.strike(FaultKind::Crash, MOMENT),
                },
                Carrier::Tcp => self.strike(FaultKind::Reset(Socket::Side(0), party), MOMENT),
                Carrier::Card if burst == 3 => self.strike(FaultKind::Reset(Socket::Main, party), MOMENT),
                Carrier::Card | Carrier::SharedMemory => self.strike(FaultKind::Pause(party), MOMENT),
            };
            self.act((burst == 2).then_some(Act::Cancel));
            // The next side connection opens for these calls.
            self.act([
                Act::Join,
                Act::Repair,
                Act::Sleep(6 * MOMENT),
                Act::Get(4, FOR_SIDE),
                Act::Join,
                Act::Sleep(MOMENT),
            ]);
        }
    }

    fn small_pool(&mut self) {
        self.is_concurrent = true;
        self.settings.pool = Some(MIB);
        let is_blocking = self.variant.is_multiple_of(2);
        if is_blocking {
            self.settings.blocking = Some(16);
            self.settings.limit = Some(Limit::Calls(4));
        }
        let calls = if is_blocking { MANY_CALLS } else { 200 };
        self.act([Act::Get(4, FOR_SIDE), Act::Join, Act::Get(calls, FOR_SIDE), Act::Sleep(MOMENT / 4)]);
        let party = self.party();
        self.strike(FaultKind::Pause(party), MOMENT);
    }

    fn crowd(&mut self, kind: RivalKind) {
        // The call is larger than the send queue's limit. The receiver's window is too small to drain that queue in one go.
        let [sender, receiver] = [4 << 20, 512 << 10].map(|bytes| Windows { bytes: Some(bytes), ..Windows::default() });
        (self.settings.client_windows, self.settings.server_windows) =
            if kind == RivalKind::Downloads { (receiver, sender) } else { (sender, receiver) };
        let len = self.dice.draw(4 * MIB..9 * MIB / 2);
        let mut rivals = Rivals { kind, count: 16, len: 64 << 10, work: Duration::ZERO };
        let slow = Delay { up: 3, down: 3 };
        self.round.delays = Delays { main: slow, side: slow, lag: 0 };

        match kind {
            RivalKind::Uploads if self.carrier == Carrier::SharedMemory => {
                // No relay limits the rate here, so the server does. The client must not wait for the same thread.
                self.settings.dispatchers = Dispatchers::Own;
                rivals.work = Duration::from_millis(1);
            }
            RivalKind::Uploads => {}
            RivalKind::Downloads => self.is_concurrent = true,
            // With dispatchers of its own, the server offers no side connection to the large call.
            RivalKind::Callers => {
                self.is_concurrent = true;
                self.settings.dispatchers = Dispatchers::Own;
                rivals.count = 200;
            }
        }
        let large = if kind == RivalKind::Downloads { Act::Get(1, len) } else { Act::Put(1, len) };
        // On a busy machine, the rivals now and then leave a gap by accident.
        for _ in 0..3 {
            self.act([Act::Sleep(MOMENT), large, Act::Put(1, 10), Act::Join]);
        }
        self.round.rivals = Some(rivals);
    }

    fn idle(&mut self) {
        self.settings.retry = self.in_turn(&[Retry::Never, Retry::NotStarted]);
        (self.settings.is_native, self.settings.neighbours) = (true, MANY_IDLE);
        self.act([Act::Put(1, 10), Act::Join, Act::Sleep(IDLE)]);
        if self.carrier == Carrier::Card {
            self.strike(FaultKind::Cable { gives_up: true }, NEVER);
        } else {
            // As behind a load balancer that has forgotten the connection, the client learns of its end only later.
            self.strike(FaultKind::Reset(Socket::Main, Party::Server), NEVER).has_late_close = true;
        }
        self.act([Act::Put(20, 10), Act::Sleep(MOMENT), Act::Repair, Act::Put(20, 10)]);
    }

    fn left_behind(&mut self) {
        self.settings.is_cold = true;
        self.round.delays.main = Delay { up: 20, down: 0 };
        self.strike(FaultKind::Refusal, NEVER);
        self.act([Act::Put(1, 10), Act::Join, Act::Write(1, 10), Act::Repair]);
        for commit in 0..12 {
            let len = self.dice.draw(block());
            self.act([Act::Write(2, len), Act::Put(1, 0), Act::Sleep(2 * MOMENT)]);
            if commit == 9 {
                let kind = FaultKind::Pause(self.party());
                self.strike(kind, MOMENT);
            }
        }
    }

    fn fenced(&mut self) {
        self.settings.is_cold = true;
        self.settings.retry = Retry::Never;
        self.round.delays.main = Delay { up: 100, down: 0 };
        self.act([Act::Put(1, 10), Act::Put(1, 3 * MIB), Act::Put(1, 10), Act::Connected, Act::Put(20, 10)]);
        self.strike(FaultKind::Reset(Socket::Side(0), Party::Client), MOMENT);
        self.act([Act::Put(5, 10)]);
    }

    fn trickle(&mut self) {
        self.round.delays.main = Delay { up: 1, down: 1 };
        let memories = [Memory::Loan, Memory::List, Memory::Loan, Memory::Buffer];
        self.round.script.ways = memories.map(|memory| Way { memory, ..Way::default() }).into();
        let len = self.dice.draw(3 * MIB..5 * MIB);
        self.act([Act::Put(4, len), Act::Get(4, len), Act::Sleep(MOMENT / 4)]);
        let party = self.party();
        self.strike(FaultKind::Pause(party), MOMENT);
    }

    fn opening(&mut self) {
        self.settings.retry = self.in_turn(&[Retry::NotStarted, Retry::Retryable, Retry::When(true)]);
        self.settings.work = Work::Awaits(5 * MOMENT);
        self.round.script.repeatable_every = 1;
        self.act([Act::Write(1, 10), Act::Put(1, 10)]);

        // The script waits for its stream, so the round begins this fault, when the first handler has started.
        let kind = FaultKind::Reset(Socket::Main, self.party());
        self.round.fault = Some(Fault { kind, lasts: MOMENT, has_late_reads: false, has_late_close: false });
        (self.round.trouble_at, self.round.trouble_waits) = (100, SILENCE);
    }

    fn streams(&mut self) {
        self.is_concurrent = true;
        self.settings.flows = self.in_turn(&[0, 3]);
        self.round.delays.side = Delay { up: 2, down: 2 };
        for leader in [Leader::Client, Leader::Server] {
            let is_whole = |it: &Conversation| it.kind == Kind::Chat && it.disturbance.is_none();
            let stream = self.dice.draw(conversation().prop_filter("a whole stream", is_whole));
            let messages = self.dice.draw(vec(select(&[10, FOR_SIDE, FOR_SIDE, 600_000][..]), 60));
            self.round.conversations.push((Conversation { leader, messages, answers: Vec::new(), ..stream }, 1));
        }
        for _ in 0..3 {
            self.act([Act::Write(6, FOR_SIDE)]);
            let party = self.party();
            self.strike(FaultKind::Reset(Socket::Side(0), party), MOMENT);
            self.act([Act::Write(12, FOR_SIDE), Act::Sleep(6 * MOMENT), Act::Put(4, FOR_SIDE), Act::Join]);
        }
    }

    /// A stream that its leader finishes, and whose follower only reads.
    fn plain_stream(&mut self, kind: Kind, leader: Leader, messages: Vec<usize>) -> Conversation {
        let drawn = self.dice.draw(conversation());
        let (handler, answers) = Default::default();
        Conversation {
            kind,
            leader,
            messages,
            handler,
            answers,
            attachment: 0,
            end: End::Finish,
            disturbance: None,
            ..drawn
        }
    }

    fn quota(&mut self) {
        self.settings.dispatchers = Dispatchers::Own;
        self.settings.receive_quota = Some(2 * MIB as u64);
        let (leader, one_way) = self.in_turn(&[(Leader::Client, Kind::Upload), (Leader::Server, Kind::Download)]);

        // The streams with the most unread messages lose them first. Those have ended when the shorter ones go on, which need the whole quota.
        // All readers stall before that, because a connection waits for as long as any of them reads.
        for kind in [one_way, Kind::Chat, Kind::Bytes] {
            let len = self.dice.draw(20_000..25_000_usize);
            let long = Conversation { stall: 2 * SILENCE, ..self.plain_stream(kind, leader, vec![len; 20]) };
            let short = Conversation { messages: vec![len; 12], pause: Some(1), ..long.clone() };
            self.round.conversations.extend([(long, 1), (short, 3)]);
        }
    }

    fn first_request(&mut self) {
        self.settings.is_cold = true;
        self.settings.is_native = self.in_turn(&[false, true]);
        self.is_concurrent = self.dice.draw(chance(0.5));
        self.round.delays.main = Delay { up: 40, down: 0 };
        self.act([Act::Put(1, 3 * MIB), Act::Put(2, 10)]);

        // The relay needs 2 s for the first request.
        self.round.trouble = Some(Trouble::Stop { grace: None });
        (self.round.trouble_at, self.round.trouble_waits) = (100, 4 * MOMENT);
    }

    fn tokens(&mut self) {
        // Most pauses are longer than the lease of the server's loop.
        let pace = Duration::from_millis(self.dice.draw(4..10_u64));
        let messages = self.dice.draw(vec(prop_oneof![20 => 0..200_usize, 1 => block()], 150));
        let stream = Conversation { pace, ..self.plain_stream(Kind::Bytes, Leader::Server, messages) };
        self.round.conversations.push((stream, 8));

        for party in [Party::Server, Party::Client] {
            self.act([Act::Sleep(MOMENT), Act::Put(2, 10), Act::Get(2, 10), Act::Join]);
            self.strike(FaultKind::Pause(party), MOMENT / 2);
        }
    }

    fn unread(&mut self) {
        self.is_concurrent = true;
        self.settings.retry = Retry::NotStarted;
        self.settings.dispatchers = Dispatchers::Own;
        self.settings.limit = Some(Limit::Bytes(4 * MIB as u64));
        self.settings.work = Work::Awaits(2 * MOMENT);
        self.act([Act::Get(60, MIB), Act::Sleep(MOMENT)]);
        self.strike(FaultKind::Pause(Party::Client), SILENCE);
    }

    fn short_log(&mut self) {
        for _ in 0..3 {
            self.act([Act::Write(4, 100), Act::Put(1, 0), Act::Join]);
        }
        // All earlier transfers are over by then.
        self.act([Act::Sleep(5 * MOMENT)]);
        self.strike(FaultKind::Cable { gives_up: false }, SILENCE + 10 * MOMENT);
        let len = self.dice.pick(&[1, 100, 1000]);
        self.act([Act::Write(4, len), Act::Sleep(SILENCE + 3 * MOMENT), Act::Put(1, 0), Act::Join]);
    }
}

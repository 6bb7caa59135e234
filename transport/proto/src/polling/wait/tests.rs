//! Runs waits in simulated time, against servers, cards and schedulers that are given or drawn.

use super::*;
use crate::polling::{extended_spin::MAX_EXTENSION, idle::MISSES, recovery::LONGEST_WAIT};

const BUDGET: Duration = us(50);
const MIB: usize = 1 << 20;

/// How long a turn takes.
const TURN: Duration = us(1);

const fn us(count: u64) -> Duration {
    Duration::from_micros(count)
}

/// What happens during one call.
#[derive(Debug, Clone, Default)]
struct Call {
    /// When the answer comes.
    takes: Duration,
    /// Other input, and when it comes. The latest is first.
    input: Vec<(Duration, Progress)>,
    /// What an RDMA card moves from the start.
    bytes: usize,
    is_shared: bool,
    is_remote: bool,
    peer_needs_core: bool,
    /// How long the first offer of the core takes. The others take no time.
    first_offer: Duration,
}

impl Call {
    fn taking(takes: Duration) -> Self {
        Self { takes, ..Self::default() }
    }

    fn draw(rng: &mut fastrand::Rng, longest_us: u64) -> Self {
        let takes = rng.u64(..longest_us);
        let progress = |rng: &mut fastrand::Rng| if rng.bool() { Progress::Read } else { Progress::Transferred };
        let count = [0, 0, 3, 40][rng.usize(..4)];
        let mut input: Vec<_> = (0..count).map(|_| (us(rng.u64(..=takes)), progress(rng))).collect();
        input.sort_by_key(|(at, _)| std::cmp::Reverse(*at));

        Self {
            takes: us(takes),
            input,
            bytes: if rng.u8(..3) == 0 { rng.usize(64 << 10..3 * MIB) } else { 0 },
            is_shared: rng.bool(),
            is_remote: rng.bool(),
            peer_needs_core: rng.u8(..8) == 0,
            first_offer: us(if rng.u8(..40) == 0 { 3000 } else { rng.u64(..6) }),
        }
    }
}

/// Who has read an answer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum End {
    Caller,
    /// The caller has given up, and so many calls will not try.
    GaveBack(u32),
    Paused,
}

/// Takes the steps as `lend.rs` does, and checks each against what callers are promised.
struct World {
    now: Instant,
    demand: Demand,
    wait: Wait,
    lease_ends: Instant,
    /// When the first of the current turns without work ended.
    idle_since: Option<Instant>,
    /// The current wait has found a transfer.
    has_transfer: bool,
    has_deferred_wakes: bool,
    /// A wait has used up its budget, so later ones may belong to a trial.
    has_been_late: bool,
    misses: u32,
    /// The time of all turns so far.
    busy: Duration,
    /// When the last call first offered its core.
    offered_after: Option<Duration>,
}

impl World {
    fn new() -> Self {
        let now = Instant::now();
        let (demand, idle_since, has_transfer, has_deferred_wakes, misses, busy, offered_after) = Default::default();
        Self {
            now,
            demand,
            wait: Wait::new(now),
            lease_ends: now,
            idle_since,
            has_transfer,
            has_deferred_wakes,
            has_been_late: false,
            misses,
            busy,
            offered_after,
        }
    }

    fn call(&mut self, mut call: Call) -> End {
        let sent = self.now;
        (self.idle_since, self.has_transfer, self.offered_after) = (None, false, None);
        let mut end = (!self.demand.ask(|| true)).then_some(End::Paused);
        assert_eq!(self.demand.is_wanted(), end.is_none());

        let mut company = if call.is_shared { Company::Senders } else { Company::Alone };
        while end.is_none() {
            end = self.run(&mut call, sent, company);
            company = if call.is_shared { Company::Waiters } else { Company::Alone };
        }
        self.now = self.now.max(sent + call.takes);
        end.unwrap()
    }

    /// Returns `None` if the caller has yielded.
    fn run(&mut self, call: &mut Call, sent: Instant, company: Company) -> Option<End> {
        if let Some(time) = self.wait.renew_lease(self.now) {
            assert!(self.lease_ends <= self.now + LEASE, "the timer is set too often");
            self.lease_ends = self.now + time;
        }
        assert!(self.now + LEASE < self.lease_ends && self.lease_ends <= self.now + 2 * LEASE);

        assert_eq!(self.wait.yields_first(), std::mem::take(&mut self.has_deferred_wakes));
        assert!(!self.wait.yields_first(), "a leader yields once for a batch");

        let run = Run { began: self.now, budget: BUDGET, company, is_remote: call.is_remote };
        let mut step = Step::Turn;
        loop {
            let event = if step == Step::Turn { self.turn(call, sent) } else { self.offer(call, sent) };
            let new_bytes = || {
                self.has_transfer |= call.bytes > 0;
                std::mem::take(&mut call.bytes)
            };
            step = self.wait.next(&run, event, || self.now, new_bytes);
            self.check(&run, event, step);

            match step {
                Step::Turn | Step::OfferCore => {}
                Step::Leave(Outcome::Yield)
                    if call.is_shared && matches!(event, Event::Turned { progress: Progress::Read, .. }) =>
                {
                    self.wait.defer_wakes();
                    self.has_deferred_wakes = true;
                    return None;
                }
                Step::Leave(outcome) => return (outcome == Outcome::Done).then_some(End::Caller),
                Step::GiveBack { pause } => {
                    self.demand.pause(pause);
                    return Some(End::GaveBack(pause));
                }
            }
        }
    }

    fn turn(&mut self, call: &mut Call, sent: Instant) -> Event {
        self.now += TURN;
        self.busy += TURN;
        let is_answered = self.now >= sent + call.takes;
        let is_due = call.input.last().is_some_and(|(at, _)| self.now >= sent + *at);
        let input = if is_due { call.input.pop() } else { None };
        let progress =
            if is_answered { Progress::Read } else { input.map_or(Progress::Idle, |(_, progress)| progress) };
        Event::Turned { progress, is_answered, peer_needs_core: call.peer_needs_core }
    }

    fn offer(&mut self, call: &mut Call, sent: Instant) -> Event {
        self.offered_after.get_or_insert(self.now - sent);
        self.now += std::mem::take(&mut call.first_offer);
        Event::OfferedCore
    }

    fn check(&mut self, run: &Run, event: Event, step: Step) {
        let is_slice_over = self.now > run.began + TIME_SLICE;
        match event {
            Event::Turned { progress: Progress::Idle, .. } if run.company == Company::Senders => {
                assert_eq!(step, Step::Leave(Outcome::Yield));
            }
            Event::Turned { progress: Progress::Idle, peer_needs_core, .. } => {
                let waited = self.now - *self.idle_since.get_or_insert(self.now);
                self.check_idle_turn(waited, step);
                let limit = if run.is_remote { OFFER_AFTER_REMOTE } else { OFFER_AFTER };
                let must_offer = peer_needs_core || run.company != Company::Alone || waited >= limit;
                assert!(step != Step::Turn || !must_offer, "it keeps its core");
            }
            Event::Turned { progress, is_answered, .. } => {
                if self.idle_since.take().is_some() {
                    self.misses = 0;
                }
                self.has_transfer = false;
                assert_eq!(step == Step::Leave(Outcome::Done), is_answered);
                assert!(matches!(step, Step::Leave(_)) || (progress == Progress::Transferred && !is_slice_over));
            }
            Event::OfferedCore => match step {
                Step::GiveBack { pause } => {
                    assert!(pause > 0 && self.now > run.began + STALLED, "only a stall ends a wait here");
                    self.misses = MISSES;
                }
                Step::Turn => assert!(run.company == Company::Alone && !(self.has_transfer && is_slice_over)),
                _ => assert_eq!(step, Step::Leave(Outcome::Yield)),
            },
        }
    }

    fn check_idle_turn(&mut self, waited: Duration, step: Step) {
        let Step::GiveBack { pause } = step else {
            let extended_spin = if self.has_transfer { MAX_EXTENSION } else { Duration::ZERO };
            let limit = if self.has_been_late { LONGEST_WAIT * BUDGET } else { BUDGET + extended_spin };
            return assert!(waited < limit, "it spins after {waited:?}");
        };
        assert!(waited >= BUDGET, "it gives up after {waited:?}");
        self.has_been_late = true;
        self.misses += u32::from(!self.has_transfer);
        assert_eq!(pause > 0, !self.has_transfer && self.misses >= MISSES);
    }

    /// Repeats a call until one asks for the loop.
    fn call_after_pause(&mut self, call: &Call) -> End {
        std::iter::repeat_with(|| self.call(call.clone())).find(|end| *end != End::Paused).unwrap()
    }
}

#[test]
fn drawn_calls_keep_every_limit() {
    let mut ends = [0; 3];
    for seed in 0..200 {
        println!("seed {seed}");
        let (mut rng, mut world) = (fastrand::Rng::with_seed(seed), World::new());
        let longest_us = [10, 60, 200, 2000][rng.usize(..4)];
        let mut pause = 0;
        for _ in 0..200 {
            world.now += us(rng.u64(..longest_us));
            let end = world.call(Call::draw(&mut rng, longest_us));
            assert_eq!(end == End::Paused, pause > 0);
            match end {
                End::Caller => ends[0] += 1,
                End::GaveBack(calls) => (ends[1], pause) = (ends[1] + 1, calls),
                End::Paused => (ends[2], pause) = (ends[2] + 1, pause - 1),
            }
        }
    }
    assert!(ends.iter().all(|count| *count > 1000), "each kind of end is common: {ends:?}");
}

#[test]
fn a_slow_server_makes_spinning_rare_until_it_is_quick_again() {
    let mut world = World::new();
    let slow = Call::taking(us(500));
    let quick = Call::taking(us(10));
    let pauses = [0, 0, 0, 64, 256, 1024, 4096, 16_384, 16_384].map(End::GaveBack);
    assert_eq!(pauses.map(|_| world.call_after_pause(&slow)), pauses);
    assert!(world.busy < 10 * BUDGET);

    assert!((0..64).all(|_| world.call_after_pause(&quick) == End::Caller));
    assert_eq!([(); 4].map(|()| world.call_after_pause(&slow)), pauses[..4]);
}

#[test]
fn a_caller_reads_its_answer_after_a_transfer_of_up_to_one_mib_and_longer_ones_begin_no_pause() {
    // The card has 100 Gb/s, and the call takes 40 us besides.
    let upload = |bytes| Call { bytes, ..Call::taking(us(40 + bytes as u64 / 12_500)) };
    let mut world = World::new();
    for (bytes, end) in [(256 << 10, End::Caller), (MIB, End::Caller), (8 * MIB, End::GaveBack(0))] {
        assert!((0..100).all(|_| world.call(upload(bytes)) == end), "{bytes} bytes");
    }
    assert_eq!(world.call(upload(64)), End::Caller);
}

#[test]
fn a_caller_offers_its_core_at_once_while_that_runs_another_thread_and_pauses_if_it_keeps_the_core() {
    let mut world = World::new();
    let offers = [SWITCHED * 2, Duration::ZERO, Duration::ZERO].map(|first_offer| {
        world.call(Call { first_offer, ..Call::taking(us(10)) });
        world.offered_after
    });
    assert_eq!(offers, [TURN + OFFER_AFTER, TURN, TURN + OFFER_AFTER].map(Some));
    world.call(Call { is_remote: true, ..Call::taking(us(10)) });
    assert_eq!(world.offered_after, None);

    let stalled = Call { first_offer: STALLED * 3, ..Call::taking(us(10)) };
    let ends = [End::Caller, End::Caller, End::Caller, End::GaveBack(64), End::GaveBack(256)];
    assert_eq!(ends.map(|_| world.call_after_pause(&stalled)), ends);
}

#[test]
fn blocked_executors_begin_a_pause_only_if_they_cost_more_than_the_calls_between_them_save() {
    for (calls, pauses) in [(150, false), (50, true)] {
        let mut world = World::new();
        let mut round = || {
            let is_paused = (0..calls).any(|_| world.call(Call::taking(TURN)) == End::Paused);
            world.wait.lease_ended(&world.demand, true);
            assert!(!world.demand.is_wanted());
            is_paused
        };
        assert_eq!((0..100).any(|_| round()), pauses, "{calls} calls");
    }
}

#[test]
fn only_the_sole_caller_of_a_thread_runs_the_loop_at_once_and_only_for_a_time_slice() {
    let start = Instant::now();
    let runs_at_once = |begun, is_only, is_free, after| {
        let callers = Callers::new();
        (0..begun).for_each(|_| callers.begin(true));
        callers.lead(is_only, start);
        callers.may_run_at_once(|| is_free, || start + after).is_some()
    };
    assert!(runs_at_once(1, true, true, TURN));
    assert!(!runs_at_once(1, true, true, TIME_SLICE));
    assert!(!runs_at_once(2, true, true, TURN));
    assert!(!runs_at_once(1, false, true, TURN));
    assert!(!runs_at_once(1, true, false, TURN));
}

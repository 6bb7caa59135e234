use std::collections::VecDeque;

use super::*;

const TICK: Duration = Duration::from_millis(250);

/// A sender on a network with noise of 10 %. Rates are in MB/s.
struct World {
    growth: Growth,
    now: Instant,
    random: fastrand::Rng,
    open: usize,
    /// No more flows open.
    allowed: usize,
    flow: f64,
    card: f64,
    demand: f64,
    /// The bytes that wait for each busy flow.
    queue: u64,
    round_trip: Duration,
}

impl World {
    fn new(seed: u64, flow: f64, card: f64) -> Self {
        let (now, random) = (Instant::now(), fastrand::Rng::with_seed(seed));
        let (growth, round_trip) = (Growth::new(now), Duration::from_millis(2));
        Self {
            growth,
            now,
            random,
            open: 1,
            allowed: MAX_FLOWS,
            flow,
            card,
            demand: f64::MAX,
            queue: 2 << 20,
            round_trip,
        }
    }

    /// Returns the median and the highest number of flows.
    fn run(&mut self, seconds: usize) -> (usize, usize) {
        let mut counts = Vec::new();
        for _ in 0..4 * seconds {
            let capacity = self.card.min(self.flow * self.open as f64);
            let rate = 1e6 * capacity.min(self.demand) * (0.9 + 0.2 * self.random.f64());
            let busy = if self.demand > capacity { self.open } else { 0 };
            let round_trip = self.round_trip;
            let sample = Sample {
                open: self.open,
                busy,
                delivered: (rate * TICK.as_secs_f64()) as u64,
                backlog: (rate * round_trip.as_secs_f64()) as u64 + busy as u64 * self.queue,
                round_trip,
                is_changing: false,
            };

            self.now += TICK;
            self.growth.on_sample(&sample, self.now);
            self.open = self.growth.wanted().min(self.open + 4).min(self.allowed);
            counts.push(self.open);
        }
        counts.sort_unstable();
        (counts[counts.len() / 2], counts[counts.len() - 1])
    }
}

#[test]
fn all_flows_open_at_once_and_stay_only_if_they_double_the_rate() {
    for seed in 0..50 {
        let mut world = World::new(seed, 600.0, 12_000.0);
        assert!(world.run(1).1 > 1, "the trial begins within a second");
        assert_eq!(world.run(5), (16, 16));
        assert_eq!(World::new(seed, 600.0, 2400.0).run(600), (16, 16));
        assert_eq!(World::new(seed, 600.0, 900.0).run(600), (1, 16));
    }
}

#[test]
fn a_trial_goes_on_while_the_window_of_a_stream_allows_only_some_gain() {
    let mut world = World::new(1, 600.0, 900.0);
    assert_eq!(world.run(10), (16, 16));
    world.card = 12_000.0;
    assert_eq!(world.run(10), (16, 16));
}

#[test]
fn flows_that_add_nothing_are_open_for_at_most_a_fifth_of_the_first_minute() {
    // A full link may let only one flow open in a second.
    for (rate, per_second) in [(0.5, 16), (4.0, 1), (4.0, 16), (600.0, 16)] {
        let mut world = World::new(1, rate, rate);
        let has_flows = |_: &_| {
            world.allowed = world.open + per_second;
            world.run(1).1 > 1
        };
        let seconds = (0..60).filter(has_flows).count();
        assert!((1..=12).contains(&seconds), "{seconds} s at {rate} MB/s");
    }
}

#[test]
fn a_sender_that_does_not_wait_for_the_network_or_whose_peer_has_stopped_tries_nothing() {
    assert_eq!(World { demand: 500.0, ..World::new(1, 600.0, 12_000.0) }.run(60), (1, 1));
    assert_eq!(World::new(1, 0.0, 0.0).run(60), (1, 1));
}

#[test]
fn a_sender_tries_nothing_if_twice_its_rate_would_exceed_the_window() {
    let long =
        |flow| World { queue: 32 << 20, round_trip: Duration::from_millis(500), ..World::new(1, flow, 12_000.0) };
    assert_eq!(long(100.0).run(600), (1, 1));
    assert_eq!(long(50.0).run(600), (16, 16));
}

#[test]
fn flows_close_when_they_have_become_useless_and_return_when_they_help() {
    let mut world = World::new(1, 600.0, 12_000.0);
    for (demand, card, flows) in [(1e9, 12e3, 16), (700.0, 12e3, 1), (1e9, 12e3, 16), (1e9, 500.0, 1), (0.0, 12e3, 1)] {
        (world.demand, world.card) = (demand, card);
        assert_eq!(world.run(300).0, flows, "with a demand of {demand} on a card of {card}");
    }
}

#[test]
fn a_sender_keeps_the_flows_that_it_gets_and_takes_more_later() {
    let mut world = World { allowed: 3, ..World::new(1, 600.0, 12_000.0) };
    assert_eq!(world.run(3600), (3, 3));

    world.allowed = MAX_FLOWS;
    assert_eq!(world.run(600).0, MAX_FLOWS);
}

#[test]
fn a_trial_waits_for_flows_whose_offers_are_behind_a_slow_queue() {
    // The backlog takes 20 s.
    let mut world = World { allowed: 1, ..World::new(1, 0.1, 12_000.0) };
    world.run(5);
    for _ in 0..50 {
        world.run(1);
        assert_eq!(world.growth.wanted(), MAX_FLOWS);
    }
}

#[test]
fn no_connection_takes_all_places() {
    let fill = |places: &mut Places, most| (0..most).take_while(|held| places.take(*held)).count();
    let mut places = Places::new(16);
    assert_eq!([(); 6].map(|()| fill(&mut places, 15)), [8, 4, 2, 1, 1, 0]);

    let mut places = Places::new(usize::MAX);
    assert_eq!((0..100).map(|_| fill(&mut places, 2)).sum::<usize>(), 64);
    places.give_back(2);
    assert!(!places.take(0));
    places.give_back(1);
    assert_eq!(fill(&mut places, 15), 15);
}

#[test]
fn frames_keep_their_order_however_flows_readers_and_reports_lag() {
    const FRAMES: u32 = 500;
    for seed in 0..100 {
        let mut random = fastrand::Rng::with_seed(seed);
        let (mut sending, mut early) = (Sending::default(), Early::default());
        let (mut flows, mut reports) = (vec![VecDeque::new(); random.usize(1..6)], VecDeque::new());
        let (mut sent, mut handled) = (0, 0);

        for _ in 0..40_000 {
            let at = random.usize(..flows.len());
            match random.u8(..4) {
                0 if sent < FRAMES && sending.has_room() => {
                    let len = random.u64(..2 * WINDOW) >> random.u32(..28);
                    flows[at].push_back((SeqRange::new(sending.start(), len), sent));
                    sending.on_sent(len);
                    sent += 1;
                }
                1 => assert!(flows[at].pop_front().is_none_or(|(range, frame)| early.insert(at as u64, range, frame))),
                2 => {
                    early.finish(Some(at as u64));
                    reports.extend(early.poll_report());
                    if let Some(frame) = early.take(at as u64) {
                        assert_eq!((frame, early.due()), (handled, None), "seed {seed}");
                        handled += 1;
                    }
                }
                _ => reports.pop_front().into_iter().for_each(|report| sending.on_report(report)),
            }
        }
        assert_eq!(handled, FRAMES, "seed {seed}");
    }
}

#[test]
fn a_range_cannot_repeat_overlap_or_leave_the_window() {
    let mut early = Early::default();
    assert!(early.insert(1, SeqRange::new(0, 744), ()) && early.insert(2, SeqRange::new(2000, 744), ()));
    assert_eq!(early.take(1), Some(()));
    for start in [0, 999, 1001, 2000, 2999, WINDOW, u64::MAX] {
        assert!(!early.insert(1, SeqRange::new(start, 744), ()), "{start}");
    }
    for start in [1000, 3000, WINDOW - 1] {
        assert!(early.insert(1, SeqRange::new(start, 744), ()), "{start}");
    }
}

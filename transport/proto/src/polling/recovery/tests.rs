//! A lone caller and its server in simulated time, with drawn wake-up times.

use std::ops::Range;

use super::*;
use crate::polling::{
    spin::Spin,
    wait::{Company, Demand, Event, Progress, Run, Step, Wait},
};

const BUDGET: Duration = us(50);
const TURN: Duration = us(4);
const WIRE: Duration = us(4);

const fn us(count: u64) -> Duration {
    Duration::from_micros(count)
}

/// Who waits for a side's input.
#[derive(Debug, Clone, Copy)]
enum Waiter {
    Thread,
    /// A caller that borrows the loop, or a host.
    Task,
}

const PAIRS: [[Waiter; 2]; 4] = {
    use Waiter::{Task, Thread};
    [[Task, Thread], [Thread, Thread], [Task, Task], [Thread, Task]]
};

struct Side {
    waiter: Waiter,
    spin: Spin,
    wait: Wait,
    demand: Demand,
    /// When it has sent its last message.
    idle_from: Instant,
    spun: Duration,
}

impl Side {
    fn new(waiter: Waiter, now: Instant) -> Self {
        let (spin, demand, spun) = Default::default();
        Self { waiter, spin, wait: Wait::new(now), demand, idle_from: now, spun }
    }

    /// Returns true if it still spins when its input arrives.
    fn spins_until(&mut self, arrival: Instant, mut bytes: usize) -> bool {
        if !self.demand.ask(|| true) {
            return false;
        }

        let mut now = self.idle_from;
        while now < arrival && self.spins_on(now, || std::mem::take(&mut bytes)) {
            now += TURN;
        }
        self.spun += now - self.idle_from;

        if now >= arrival {
            self.spin.found_work(|| Duration::ZERO);
            self.step(now, Progress::Read, || 0);
        }
        self.spin.end();
        now >= arrival
    }

    fn spins_on(&mut self, now: Instant, new_bytes: impl FnOnce() -> usize) -> bool {
        if let Waiter::Thread = self.waiter {
            self.spin.idle += 1;
            return !self.spin.is_over(now, BUDGET, new_bytes, || Duration::ZERO);
        }

        let Step::GiveBack { pause } = self.step(now, Progress::Idle, new_bytes) else { return true };
        self.demand.pause(pause);
        false
    }

    fn step(&mut self, now: Instant, progress: Progress, new_bytes: impl FnOnce() -> usize) -> Step {
        let run = Run { began: now, budget: BUDGET, company: Company::Alone, is_remote: true };
        let turned = Event::Turned { progress, is_answered: progress == Progress::Read, peer_needs_core: false };
        self.wait.next(&run, turned, || now, new_bytes)
    }
}

#[derive(Debug, Clone, Default)]
struct Load {
    wake_us: Range<u64>,
    /// The share of the wake-ups that take up to 2 ms, because the host runs another guest.
    outliers: f64,
    handler: Duration,
    /// The caller's time between two calls.
    gap: Duration,
    /// What a card moves for each request.
    bytes: usize,
}

struct World {
    now: Instant,
    client: Side,
    server: Side,
    random: fastrand::Rng,
}

/// Shares of a run's time.
#[derive(Debug)]
struct Shares {
    /// That of the calls in which a side has slept.
    slow: f64,
    /// That in which the busier side has spun.
    spinning: f64,
}

impl World {
    fn new([client, server]: [Waiter; 2], seed: u64) -> Self {
        let now = Instant::now();
        Self {
            now,
            client: Side::new(client, now),
            server: Side::new(server, now),
            random: fastrand::Rng::with_seed(seed),
        }
    }

    fn run(&mut self, load: &Load, millis: u64) -> Shares {
        let began = self.now;
        let mut slow = Duration::ZERO;
        while self.now < began + Duration::from_millis(millis) {
            self.now += load.gap;
            self.client.idle_from = self.now;
            let sent = self.now;

            for (side, bytes, work) in [(&mut self.server, 0, load.handler), (&mut self.client, load.bytes, us(0))] {
                self.now += WIRE;
                if !side.spins_until(self.now, bytes) {
                    let is_outlier = load.outliers > 0.0 && self.random.f64() < load.outliers;
                    self.now += us(self.random.u64(if is_outlier { 400..2000 } else { load.wake_us.clone() }));
                }
                self.now += work;
                side.idle_from = self.now;
            }
            if self.now > sent + 2 * WIRE + load.handler {
                slow += self.now - sent;
            }
        }

        let spun = std::mem::take(&mut self.client.spun).max(std::mem::take(&mut self.server.spun));
        Shares { slow: slow.div_duration_f64(self.now - began), spinning: spun.div_duration_f64(self.now - began) }
    }
}

#[test]
fn both_sides_spin_again_soon_after_each_disturbance() {
    for seed in 0..16 {
        let pair = PAIRS[seed as usize % PAIRS.len()];
        let mut world = World::new(pair, seed);
        let least = world.random.u64(5..130);
        let bytes = [0, 16 << 10, 256 << 10][world.random.usize(..3)];
        let quick = Load { wake_us: least..least * 3 / 2, bytes, ..Load::default() };

        for _ in 0..3 {
            let disturbed =
                Load { handler: us(world.random.u64(..600)), gap: us(world.random.u64(..600)), ..quick.clone() };
            let millis = world.random.u64(1..40);
            world.run(&disturbed, millis);

            world.run(&quick, 150);
            let shares = world.run(&quick, 10);
            assert!(shares.slow == 0.0, "seed {seed}, {pair:?} after {millis} ms of {disturbed:?}: {shares:?}");
        }
    }
}

#[test]
fn both_sides_spin_again_although_a_few_wake_ups_are_very_late() {
    for seed in 0..24 {
        let pair = PAIRS[seed as usize % PAIRS.len()];
        let mut world = World::new(pair, seed);
        let quick = Load { wake_us: 100..150, outliers: 0.03, ..Load::default() };
        world.run(&Load { handler: us(600), gap: us(600), ..quick.clone() }, 40);

        world.run(&quick, 400);
        let shares = world.run(&quick, 2);
        assert!(shares.slow == 0.0, "seed {seed}, {pair:?} with {quick:?}: {shares:?}");
    }
}

#[test]
fn a_peer_that_is_really_slow_costs_little_spinning_until_it_is_quick_again() {
    for pair in PAIRS {
        let mut world = World::new(pair, 93);
        let quick = Load { wake_us: 60..80, ..Load::default() };
        let slow = Load { handler: us(80), gap: us(80), ..quick.clone() };
        world.run(&slow, 2000);
        let shares = world.run(&slow, 6400);
        assert!(shares.spinning < 0.015, "{pair:?}: {shares:?}");

        world.run(&quick, 3300);
        assert!(world.run(&quick, 10).slow == 0.0, "{pair:?}");
    }
}

#[test]
fn a_thousand_calls_a_second_get_neither_trials_nor_short_pauses() {
    for pair in PAIRS {
        let shares = World::new(pair, 93).run(&Load { wake_us: 60..80, gap: us(850), ..Load::default() }, 4000);
        assert!(shares.spinning < 0.0002, "{pair:?}: {shares:?}");
    }
}

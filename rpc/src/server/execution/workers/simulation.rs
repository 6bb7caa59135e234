//! Tests the pool's limit for saturated methods against drawn resources, service times and timeouts.

mod world;

use std::ops::Range;
use std::sync::{Arc, Condvar};
use std::time::{Duration, Instant};

use fastrand::Rng;

use self::world::{Load, MAX_AWAKE, Order, Phase, Pool, Spread, Stragglers, run};
use super::lanes::{Lanes, Stage};
use super::queue::{Done, Queue, Step};
use super::saturation::Due;

/// The loads last for so many timeouts.
const TIMEOUTS: u32 = 10;

fn seeds() -> Range<u64> {
    0..if std::env::var_os("UCRPC_LONG").is_some() { 60 } else { 9 }
}

/// Each order of magnitude is equally likely.
fn between(rng: &mut Rng, low: f64, high: f64) -> f64 {
    low * (high / low).powf(rng.f64())
}

fn draw_load(rng: &mut Rng) -> Load {
    Load {
        slots: usize::MAX / 2,
        order: rng.choice([Order::Fifo, Order::Random, Order::Barging, Order::Lifo]).unwrap(),
        spread: rng.choice([Spread::Fixed, Spread::Uniform, Spread::Exponential]).unwrap(),
        stage: rng.choice([Stage::New, Stage::Resumed]).unwrap(),
        timeout: Duration::from_secs_f64(between(rng, 0.5, 30.0)),
        patient: rng.choice([0.0, 0.0, 0.05]).unwrap(),
        hasty: rng.choice([0.0, 0.0, 0.2]).unwrap(),
        hits: rng.choice([0.0, 0.0, 0.7]).unwrap(),
        stragglers: None,
        phases: Vec::new(),
    }
}

/// A resource that gets so many `times` the calls that it can serve, from the start or after a quiet time.
fn draw_overload(rng: &mut Rng, times: f64) -> Load {
    let mut load = Load { slots: rng.choice([1, 2, 4, 8, 20]).unwrap(), ..draw_load(rng) };
    let calls_per_timeout = between(rng, 60.0, 300.0).max(5.0 * load.slots as f64);
    let capacity = calls_per_timeout / load.timeout.as_secs_f64();
    let service = Duration::from_secs_f64(load.slots as f64 / capacity);

    if rng.bool() {
        load.phases.push(Phase { lasts: 2 * load.timeout, rate: capacity / 2.0, service });
    }
    load.phases.push(Phase { lasts: TIMEOUTS * load.timeout, rate: capacity * times, service });
    load
}

/// The share of the resource's time that goes to calls which succeed, for each seed, in ascending order.
fn goodputs(times: f64, pool: Pool) -> Vec<f64> {
    let goodput = |seed| {
        let load = draw_overload(&mut Rng::with_seed(seed), times);
        let outcome = run(&load, pool, seed);
        assert_eq!(outcome.lost, 0, "seed {seed}: {load:?}");
        outcome.useful.div_duration_f64(TIMEOUTS * load.timeout) / load.slots as f64
    };

    let mut all: Vec<_> = seeds().map(goodput).collect();
    all.sort_by(f64::total_cmp);
    all
}

#[test]
fn a_saturated_resource_mostly_serves_calls_that_succeed() {
    for (times, of_half, of_four_fifths) in [(1.5, 0.85, 0.8), (3.0, 0.85, 0.8), (10.0, 0.65, 0.45)] {
        let all = goodputs(times, Pool::Limited);
        println!("{times} times: {all:.2?}");
        assert!(all[all.len() / 2] >= of_half && all[all.len() / 5] >= of_four_fifths);
    }

    let without = goodputs(3.0, Pool::Unlimited);
    assert!(without[without.len() / 2] < 0.6, "these loads need no limit: {without:.2?}");
}

/// What happens to a method whose handlers do not wait for each other.
#[derive(Debug, Clone, Copy)]
enum Change {
    Nothing,
    MoreCalls,
    SuddenlySlower,
    GraduallySlower,
    SomeCallsHang,
}

fn draw_healthy(rng: &mut Rng, change: Change) -> Load {
    let mut load = draw_load(rng);
    let longest = match load.spread {
        Spread::Fixed => 0.9,
        Spread::Uniform => 0.6,
        Spread::Exponential => 0.3,
    };
    let service = load.timeout.mul_f64(longest * (0.25 + 0.75 * rng.f64()));
    let threads = between(rng, 15.0, 100.0);
    let mut last = Phase { lasts: TIMEOUTS * load.timeout, rate: threads / service.as_secs_f64(), service };
    let before = Phase { lasts: 4 * load.timeout, ..last };

    match change {
        Change::Nothing => {}
        Change::MoreCalls => load.phases.push(Phase { rate: last.rate / between(rng, 2.0, 30.0), ..before }),
        Change::SuddenlySlower => {
            load.phases.push(Phase { service: service.div_f64(between(rng, 1.5, 30.0)), ..before });
        }
        Change::GraduallySlower => {
            let step = |tenths| Phase { lasts: load.timeout / 2, service: service * tenths / 10, ..last };
            load.phases = (1..10).map(step).collect();
        }
        Change::SomeCallsHang => {
            let have_timeout = rng.bool();
            let share = between(rng, 0.02, if have_timeout { 0.08 } else { 0.5 });
            let time = load.timeout.mul_f64(between(rng, 1.5, 8.0));
            load.stragglers = Some(Stragglers { share, time, have_timeout });
            last.service = load.timeout.mul_f64(between(rng, 0.0005, 0.05));
            last.rate = threads * (1.0 - load.hits) / (share * time.as_secs_f64() + last.service.as_secs_f64());
        }
    }

    load.phases.push(last);
    load
}

#[test]
fn a_method_that_more_threads_help_loses_hardly_a_call() {
    use Change::*;

    for change in [Nothing, MoreCalls, SuddenlySlower, GraduallySlower, SomeCallsHang] {
        let kept = |seed| {
            let load = draw_healthy(&mut Rng::with_seed(seed), change);
            let [with, without] = [Pool::Limited, Pool::Unlimited].map(|pool| run(&load, pool, seed));
            assert_eq!(with.lost, 0, "seed {seed}: {load:?}");
            with.answered as f64 / without.answered as f64
        };

        let mut all: Vec<_> = seeds().map(kept).collect();
        all.sort_by(f64::total_cmp);
        println!("{change:?}: {all:.2?}");
        // A limit can hit a method that has just slowed down to over half of its timeout. It then lifts within a few timeouts.
        assert!(all[all.len() / 5] >= 0.99 && all[0] >= 0.6);
    }
}

const TIMEOUT: Duration = Duration::from_secs(2);

/// Overloads a mutex until its lane is limited. That takes less than a [`TIMEOUT`]. Returns the time at which the last poll has
/// finished. The others never do, and a job is held back.
fn saturate(lanes: &mut Lanes<&'static str>, mut now: Instant) -> Instant {
    let mut running = std::collections::VecDeque::new();
    while !lanes.has_limited() {
        now += Duration::from_millis(20);
        lanes.advance(now);
        running.pop_front().into_iter().for_each(|class| lanes.finish(class));

        (0..3).for_each(|_| _ = lanes.push(0, Stage::Resumed, Some(Due::new(now + TIMEOUT, now)), "held"));
        running.extend(std::iter::from_fn(|| lanes.pop()).map(|(class, _)| class));
        assert!(lanes.running < 200, "the lane is not limited");
    }
    now
}

#[test]
fn a_limit_lifts_when_nothing_finishes_and_holds_back_no_other_jobs() {
    let began = Instant::now();
    let mut lanes = Lanes::new(512, began);
    let stalled = saturate(&mut lanes, began);
    let due = Some(Due::new(stalled + TIMEOUT, stalled));

    lanes.push(0, Stage::Resumed, None, "without a timeout");
    lanes.push(0, Stage::New, due, "another stage");
    lanes.push(1, Stage::Resumed, due, "another lane");
    let mut run_at = |time| {
        lanes.advance(stalled + time);
        std::iter::from_fn(|| lanes.pop()).map(|(_, job)| job).collect::<Vec<_>>()
    };

    assert_eq!(run_at(TIMEOUT / 5), ["another stage", "another lane"]);
    assert_eq!(run_at(TIMEOUT / 3).last(), Some(&"without a timeout"));
    assert_eq!(lanes.queued, 0);
}

/// Nothing wakes the thread, so it has to watch the time.
#[test]
fn an_idle_thread_takes_a_job_as_soon_as_its_limit_lifts() {
    // The lanes never see the time go back, because the thread only comes when the last poll has finished.
    let began = Instant::now();
    let mut lanes = Lanes::new(512, began);
    let stalled = saturate(&mut lanes, began);
    let sleepers = lanes.running;
    std::thread::sleep(stalled - Instant::now());

    let (queue, own) = (Queue::new(MAX_AWAKE, lanes), Arc::new(Condvar::new()));
    let mut done = Done::Started;
    let job = loop {
        done = match queue.next(&own, done) {
            Step::Run { job, .. } => break job,
            Step::Count { .. } => Done::Counted { sleepers, pause: Duration::ZERO },
            Step::End => panic!("the thread ends while a job waits"),
        };
    };

    // An idle thread otherwise looks again after 10 s.
    assert_eq!(job, "held");
    assert!((TIMEOUT / 4..4 * TIMEOUT).contains(&stalled.elapsed()), "{:?}", stalled.elapsed());
}

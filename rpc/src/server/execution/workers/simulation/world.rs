//! One method on the pool, in simulated time: the real lanes and the real overload control, with handlers that block on a resource.

use std::cmp::Reverse;
use std::collections::{BinaryHeap, VecDeque};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use fastrand::Rng;

use crate::server::admission::overload::{Booking, Executor, MethodKey, clock};
use crate::server::execution::workers::lanes::{Class, Key, Lanes, Stage};
use crate::server::execution::workers::saturation::Due;

/// The threads of a pool on two cores.
pub(super) const MAX_AWAKE: usize = 10;
const MAX_THREADS: usize = 512;

/// As often as an idle thread looks at jobs that a limit holds back.
const RECHECK: Duration = Duration::from_millis(10);

/// How long a call takes that finds its answer in a cache.
const HIT: Duration = Duration::from_millis(1);

const METHOD: MethodKey = MethodKey { service: 0, method: 0 };

/// Who gets a slot of the resource that becomes free.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) enum Order {
    Fifo,
    Random,
    /// A thread that arrives at that moment, as with a mutex of the standard library.
    Barging,
    /// The thread that has come last, as with such a mutex if new threads keep arriving.
    Lifo,
}

/// How the service times are distributed around their mean.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) enum Spread {
    Fixed,
    /// From half of the mean to one and a half.
    Uniform,
    Exponential,
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Phase {
    pub(super) lasts: Duration,
    /// Calls that use the resource, in each second.
    pub(super) rate: f64,
    pub(super) service: Duration,
}

/// Calls that block for long without using the resource, such as long polls or reads from a failing disk.
#[derive(Debug, Clone, Copy)]
pub(super) struct Stragglers {
    pub(super) share: f64,
    pub(super) time: Duration,
    pub(super) have_timeout: bool,
}

#[derive(Debug, Clone)]
pub(super) struct Load {
    /// How many handlers the resource serves at a time.
    pub(super) slots: usize,
    pub(super) order: Order,
    pub(super) spread: Spread,
    pub(super) stage: Stage,
    pub(super) timeout: Duration,
    /// The share of calls that have no timeout.
    pub(super) patient: f64,
    /// The share of calls that have only a part of it left.
    pub(super) hasty: f64,
    /// The share of calls that need no resource, and end after [`HIT`].
    pub(super) hits: f64,
    pub(super) stragglers: Option<Stragglers>,
    pub(super) phases: Vec<Phase>,
}

#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) enum Pool {
    /// As it is.
    Limited,
    /// The lanes learn no timeouts, so they set no limit.
    Unlimited,
}

#[derive(Debug, Default)]
pub(super) struct Outcome {
    /// Calls that have ended in time.
    pub(super) answered: usize,
    /// How long the resource has served them during the last phase.
    pub(super) useful: Duration,
    /// Calls without a timeout that never ended.
    pub(super) lost: usize,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Event {
    Arrives(usize),
    Served(usize),
    Expires(usize),
    Recheck,
}

struct Call {
    service: Duration,
    uses_resource: bool,
    timeout: Option<Duration>,
    state: State,
}

enum State {
    /// It has not arrived, or has ended.
    Absent,
    Queued {
        key: Key,
        booking: Option<Booking>,
        deadline: Option<Instant>,
    },
    Running {
        class: Class,
        booking: Option<Booking>,
        deadline: Option<Instant>,
        since: Instant,
    },
}

struct World<'a> {
    load: &'a Load,
    pool: Pool,
    rng: Rng,
    now: Instant,
    last_phase: std::ops::Range<Instant>,
    events: BinaryHeap<Reverse<(Instant, Event)>>,
    calls: Vec<Call>,
    lanes: Lanes<usize>,
    /// What the lanes tell overload control.
    share: Arc<Mutex<f64>>,
    executor: Arc<Executor>,
    free_slots: usize,
    blocked: VecDeque<usize>,
    outcome: Outcome,
}

/// The same seed gives the same calls to both kinds of pool.
pub(super) fn run(load: &Load, pool: Pool, seed: u64) -> Outcome {
    let now = Instant::now();
    let share = Arc::new(Mutex::new(MAX_AWAKE as f64));
    let mut world = World {
        load,
        pool,
        rng: Rng::with_seed(seed),
        now,
        last_phase: now..now,
        events: BinaryHeap::new(),
        calls: Vec::new(),
        lanes: Lanes::new(MAX_THREADS, now),
        share: share.clone(),
        executor: Executor::varying(move || *share.lock().unwrap()),
        free_slots: load.slots,
        blocked: VecDeque::new(),
        outcome: Outcome::default(),
    };
    load.phases.iter().for_each(|phase| world.draw_calls(phase));
    world.events.push(Reverse((now, Event::Recheck)));

    while let Some(Reverse((at, event))) = world.events.pop() {
        world.now = at;
        world.lanes.advance(at);
        clock::SIMULATED.set(Some(at));
        *world.share.lock().unwrap() = world.lanes.share(0, MAX_THREADS).min(MAX_AWAKE as f64);
        world.handle(event);
        world.start_jobs();
        world.grant_slots();
    }

    let lost = world.calls.iter().filter(|call| !matches!(call.state, State::Absent)).count();
    Outcome { lost, ..world.outcome }
}

impl World<'_> {
    fn exponential(&mut self, mean: Duration) -> Duration {
        mean.mul_f64(-(1.0 - self.rng.f64()).ln())
    }

    fn draw_calls(&mut self, phase: &Phase) {
        let gap = Duration::from_secs_f64((1.0 - self.load.hits) / phase.rate);
        self.last_phase = self.last_phase.end..self.last_phase.end + phase.lasts;

        let mut at = self.last_phase.start + self.exponential(gap);
        while at < self.last_phase.end {
            let call = self.draw_call(phase);
            self.events.push(Reverse((at, Event::Arrives(self.calls.len()))));
            self.calls.push(call);
            at += self.exponential(gap);
        }
    }

    fn draw_call(&mut self, phase: &Phase) -> Call {
        let timeout = (self.rng.f64() >= self.load.patient).then(|| self.draw_timeout());
        let call = Call { service: HIT, uses_resource: false, timeout, state: State::Absent };

        if let Some(stragglers) = self.load.stragglers.filter(|stragglers| self.rng.f64() < stragglers.share) {
            let timeout = timeout.filter(|_| stragglers.have_timeout);
            return Call { service: self.draw_service(stragglers.time), timeout, ..call };
        }
        if self.rng.f64() < self.load.hits {
            return call;
        }
        Call { service: self.draw_service(phase.service), uses_resource: true, ..call }
    }

    fn draw_timeout(&mut self) -> Duration {
        match self.rng.f64() < self.load.hasty {
            true => self.load.timeout.mul_f64(self.rng.f64()),
            false => self.load.timeout,
        }
    }

    fn draw_service(&mut self, mean: Duration) -> Duration {
        match self.load.spread {
            Spread::Fixed => mean,
            Spread::Uniform => mean.mul_f64(0.5 + self.rng.f64()),
            Spread::Exponential => self.exponential(mean),
        }
    }

    fn after(&mut self, time: Duration, event: Event) {
        self.events.push(Reverse((self.now + time, event)));
    }

    fn handle(&mut self, event: Event) {
        match event {
            Event::Arrives(call) => self.admit(call),
            Event::Served(call) => self.finish(call),
            // Only a job that has not started can be taken back.
            Event::Expires(call) => {
                if matches!(self.calls[call].state, State::Queued { key, .. } if self.lanes.remove(key).is_some()) {
                    self.calls[call].state = State::Absent;
                }
            }
            Event::Recheck if self.events.is_empty() && !self.lanes.has_limited() => {}
            Event::Recheck => self.after(RECHECK, Event::Recheck),
        }
    }

    fn admit(&mut self, call: usize) {
        let timeout = self.calls[call].timeout;
        if let Some(timeout) = timeout {
            if self.executor.admit(METHOD, (self.now, timeout), Duration::ZERO, self.now).is_err() {
                return;
            }
            self.after(timeout, Event::Expires(call));
        }

        let deadline = timeout.map(|timeout| self.now + timeout);
        let booking = self.executor.clone().book(METHOD, self.now, deadline);
        let due = deadline.filter(|_| self.pool == Pool::Limited).map(|deadline| Due::new(deadline, self.now));
        let key = self.lanes.push(0, self.load.stage, due, call);
        self.calls[call].state = State::Queued { key, booking, deadline };
    }

    fn start_jobs(&mut self) {
        while let Some((class, call)) = self.lanes.pop() {
            let state = std::mem::replace(&mut self.calls[call].state, State::Absent);
            let State::Queued { booking, deadline, .. } = state else { panic!("a job is taken twice") };
            if deadline.is_some_and(|at| at <= self.now) || booking.as_ref().is_some_and(Booking::is_too_late) {
                self.lanes.finish(class);
                continue;
            }

            self.calls[call].state = State::Running { class, booking, deadline, since: self.now };
            if !self.calls[call].uses_resource {
                self.after(self.calls[call].service, Event::Served(call));
            } else if self.load.order == Order::Barging && self.free_slots > 0 {
                self.occupy(call);
            } else {
                self.blocked.push_back(call);
            }
        }
    }

    fn grant_slots(&mut self) {
        while self.free_slots > 0 && !self.blocked.is_empty() {
            let next = match self.load.order {
                Order::Fifo | Order::Barging => 0,
                Order::Random => self.rng.usize(..self.blocked.len()),
                Order::Lifo => self.blocked.len() - 1,
            };
            let call = self.blocked.remove(next).unwrap();
            self.occupy(call);
        }
    }

    fn occupy(&mut self, call: usize) {
        self.free_slots -= 1;
        self.after(self.calls[call].service, Event::Served(call));
    }

    fn finish(&mut self, call: usize) {
        let state = std::mem::replace(&mut self.calls[call].state, State::Absent);
        let State::Running { class, booking, deadline, since } = state else { panic!("a job ends twice") };
        self.executor.add_work(self.now - since);
        if let Some(mut booking) = booking {
            booking.polled(self.now - since, true);
        }
        self.lanes.finish(class);

        let Call { service, uses_resource, .. } = self.calls[call];
        self.free_slots += usize::from(uses_resource);
        if deadline.is_none_or(|at| self.now < at) {
            self.outcome.answered += 1;
            if uses_resource && self.last_phase.contains(&self.now) {
                self.outcome.useful += service;
            }
        }
    }
}

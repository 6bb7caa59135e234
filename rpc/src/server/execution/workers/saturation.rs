//! Limits the threads of a method whose handlers only wait for each other, for example at a mutex or for a database's connections.
//!
//! Such handlers sleep, so the pool would start a thread for each call. The calls would then queue inside their handlers, where
//! nothing can drop them, and use the resource after their deadlines. With a limit they queue in their lane, where overload control
//! sheds them.
//!
//! **The rule** rests on Little's law: a poll that starts now takes as long as the running polls divided by the rate at which polls
//! finish. That estimate is also high for a moment when a healthy method gets a burst or a slower backend, and a limit would then
//! fail calls that can succeed. So there are two steps:
//!
//! 1. A method is *suspected* when the estimate grows from one sample to the next, and its polls have really become slower, or
//!    some finish while more and more others starve.
//! 2. It is *limited* when a poll starts that would miss its deadline by the estimate. From then on, it gets as many threads as
//!    keep the estimate at a fifth of the timeout, or somewhat above the usual time of a poll if that is longer.
//!
//! A limit that costs throughput is raised. It lifts when it has not been reached for a timeout, and when no poll finishes for a
//! while, because those that run may all wait for a job that it holds back.
//!
//! Calls without a timeout, or with a much longer one than is typical, lose nothing by waiting in their handlers. They are neither
//! counted nor held back. `simulation.rs` tests all this together with overload control.
//!
//! Simpler rules fail. A fixed number of threads starves handlers that sleep independently, and a limit on long polls
//! cuts a healthy slow method. A limit after the first missed deadline comes too late, because seconds of work then
//! wait inside handlers.

use std::time::{Duration, Instant};

use super::sample::{Finished, Sample, Sampler};

/// No limit is lower. It does not depend on the cores, because a mutex serves no more handlers on a large machine.
const MIN_THREADS: usize = 10;

/// Under a limit, a poll takes this share of the timeout. The rest is for the queue, and for polls that are unlucky at their lock.
const TARGET: f64 = 0.2;

/// A poll is slow if it takes so many times the usual. A limit allows that much, so that the resource always has work waiting.
const SLOW: f64 = 1.5;

/// A sample says something about saturation only if its estimate is at least this share of the timeout. So the last sample before
/// a backend slows down is not compared with the first one after it.
const BUSY: f64 = 0.4;

/// The time of the polls has grown if it is so many times that of the sample before.
const GROWN: f64 = 1.05;

/// A limit costs throughput if the rate has fallen to this share of its best. The rate of a sample is too noisy for a finer test.
const FALLEN: f64 = 0.6;

/// With each sample, the usual time may rise by this factor, and under a limit it falls by it. So no old value lasts.
const DRIFT: f64 = 1.02;

/// A limit lifts if no poll finishes for the timeout divided by this. The calls that it has held back then still have most of theirs.
const STALLED: u32 = 4;

/// Each call moves the typical timeout by at most its value divided by this, so that it follows the median.
const TIMEOUT_STEP: u32 = 16;

/// A call counts if its timeout is at most so many times the typical one.
const SIMILAR: u32 = 2;

/// When a job's call must end, and how much time it had when it came to the pool.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Due {
    deadline: Instant,
    timeout: Duration,
}

impl Due {
    pub(crate) fn new(deadline: Instant, since: Instant) -> Self {
        Self { deadline, timeout: deadline - since }
    }
}

/// A poll that counts.
#[derive(Debug, Clone, Copy)]
pub(super) struct Started {
    at: Instant,
    number: u64,
}

#[derive(Debug)]
enum State {
    Open,
    Suspected { rate: f64 },
    Limited(Limit),
}

#[derive(Debug)]
struct Limit {
    /// When it lifts, unless it is reached again.
    until: Instant,
    /// The polls that finish in a second, on average over the last samples.
    rate: f64,
    best_rate: f64,
    /// The polls that began until then say nothing about its effect.
    since: Instant,
}

/// The decision for the jobs of one lane at one stage.
#[derive(Debug)]
pub(super) struct Saturation {
    /// The typical timeout. Zero until a call with one has started.
    timeout: Duration,
    /// The polls that count.
    running: usize,
    started: u64,
    last_finish: Instant,
    sampler: Sampler,
    last_sample: Option<Sample>,
    /// How many seconds a poll takes that does not wait for others.
    usual: f64,
    state: State,
}

impl Saturation {
    pub(super) fn new(now: Instant) -> Self {
        Self {
            timeout: Duration::ZERO,
            running: 0,
            started: 0,
            last_finish: now,
            sampler: Sampler::new(now, 0),
            last_sample: None,
            usual: f64::INFINITY,
            state: State::Open,
        }
    }

    /// Returns true if there is a limit, whether or not it is reached.
    pub(super) fn has_limit(&self, now: Instant) -> bool {
        matches!(&self.state, State::Limited(limit) if now < limit.until)
    }

    /// Returns true if a job has to wait. One whose deadline has passed does not, because it only drops its handler, which may hold a lock.
    pub(super) fn holds(&self, due: Option<Due>, now: Instant) -> bool {
        self.is_at_limit(now) && !self.is_stalled(now) && due.is_some_and(|due| self.counts(due) && now < due.deadline)
    }

    fn counts(&self, due: Due) -> bool {
        due.timeout / SIMILAR <= self.timeout
    }

    fn is_stalled(&self, now: Instant) -> bool {
        now - self.last_finish > self.timeout / STALLED
    }

    fn is_at_limit(&self, now: Instant) -> bool {
        let State::Limited(limit) = &self.state else { return false };
        now < limit.until && self.running >= MIN_THREADS && self.running as f64 >= limit.rate * self.target()
    }

    /// How many seconds a poll should take under a limit.
    fn target(&self) -> f64 {
        (TARGET * self.timeout.as_secs_f64()).max(SLOW * self.usual)
    }

    /// Notes that a job gets a thread. Returns `None` if its poll does not count.
    pub(super) fn start(&mut self, due: Option<Due>, now: Instant) -> Option<Started> {
        let due = due.filter(|due| now < due.deadline)?;
        if self.is_stalled(now) {
            self.state = State::Open;
            self.last_sample = None;
        }

        self.follow(due.timeout);
        if !self.counts(due) {
            return None;
        }

        if self.running == 0 {
            self.sampler.skip_idle_time(now);
        }
        self.running += 1;
        self.started += 1;

        if let State::Suspected { rate } = self.state {
            // A call that had little time from the start proves nothing.
            let waited = due.timeout.saturating_sub(due.deadline - now);
            let is_late = self.running as f64 > rate * self.timeout.saturating_sub(waited).as_secs_f64();
            if is_late && self.running > MIN_THREADS {
                let until = now + self.timeout;
                self.state = State::Limited(Limit { until, rate, best_rate: rate, since: now });
            }
        }
        Some(Started { at: now, number: self.started })
    }

    fn follow(&mut self, timeout: Duration) {
        let step = self.timeout / TIMEOUT_STEP;
        self.timeout = match step.is_zero() {
            true => timeout,
            false => timeout.clamp(self.timeout - step, self.timeout.saturating_add(step)),
        };
    }

    /// Notes that a job's poll has returned.
    pub(super) fn finish(&mut self, started: Started, now: Instant) {
        let (was_at_limit, mut is_older) = (self.is_at_limit(now), false);
        self.running -= 1;
        self.last_finish = now;

        match &mut self.state {
            State::Limited(limit) if now >= limit.until => self.state = State::Open,
            State::Limited(limit) => {
                is_older = started.at <= limit.since;
                if was_at_limit {
                    limit.until = now + self.timeout;
                }
            }
            State::Open | State::Suspected { .. } => {}
        }

        let time = (now - started.at).as_secs_f64();
        let has_overtaken = self.started - started.number < self.running as u64 / 2;
        self.sampler.add(Finished { time, is_slow: time > SLOW * self.usual, has_overtaken, is_older }, self.timeout);
        if let Some(sample) = self.sampler.take(self.running, self.timeout, now) {
            self.adjust_limit(sample);
            self.judge(sample);
            self.last_sample = Some(sample);
        }
    }

    /// Decides whether a method without a limit is suspected.
    fn judge(&mut self, sample: Sample) {
        if matches!(self.state, State::Limited(_)) {
            return;
        }
        self.usual = sample.time.min(self.usual * DRIFT);
        let Some(last) = self.last_sample else { return };

        let timeout = self.timeout.as_secs_f64();
        let has_grown = last.estimate > BUSY * timeout && sample.estimate > last.estimate;
        let is_slower = sample.is_slow && sample.time > GROWN * last.time;
        let is_new = has_grown && (is_slower || sample.is_unfair);
        // Nothing grows any more once the lane has all threads that it may have.
        let lasts = matches!(self.state, State::Suspected { .. }) && sample.estimate > timeout;

        self.state = match is_new || lasts {
            true => State::Suspected { rate: sample.rate.max(last.rate) },
            false => State::Open,
        };
    }

    fn adjust_limit(&mut self, sample: Sample) {
        let (target, timeout) = (self.target(), self.timeout.as_secs_f64());
        let State::Limited(limit) = &mut self.state else { return };
        limit.rate = (limit.rate + sample.rate) / 2.0;

        if sample.has_older {
            self.usual /= DRIFT;
        } else if sample.time >= timeout {
            self.usual /= 2.0;
        } else if sample.time > target && limit.rate < FALLEN * limit.best_rate {
            // Fewer threads have not made the polls quicker, so they do not wait for each other.
            self.usual = sample.time;
            limit.best_rate = limit.rate;
        } else {
            self.usual /= DRIFT;
        }
        limit.best_rate = limit.best_rate.max(limit.rate);
    }
}

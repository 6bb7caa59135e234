//! Estimates how much work the admitted calls still need, from what earlier calls of their class have needed.

use std::time::{Duration, Instant};

use rustc_hash::FxHashMap;

/// The longest tick of the clock that measures polls.
pub(super) const TICK: Duration = Duration::from_millis(10);

/// Calls that are so many times cheaper than those in the backlog are not refused, because that would free almost no time.
const CHEAPER: f64 = 8.0;

/// The average cost of a class forgets half of its samples when they cover this much work. It keeps at least half of
/// [`MIN_SAMPLES`], because a single one is a whole number of ticks and says little.
const MEMORY: Duration = Duration::from_secs(1);
const MIN_SAMPLES: u32 = 16;

/// It also forgets at this number, so that it follows cheap handlers too.
const MAX_SAMPLES: u32 = 4096;

/// A sample counts as at most so many times the average, because the process may have been paused during that call.
const OUTLIER: u32 = 8;

/// Even a trivial poll can span a tick, so samples up to this are never cut.
const TWO_TICKS: Duration = TICK.saturating_mul(2);

/// Identifies a method within the process.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) struct MethodKey {
    pub(crate) service: usize,
    pub(crate) method: usize,
}

/// Calls that are expected to need about the same work. The timeout tells a long poll from a quick call of the same method.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
struct Class {
    method: MethodKey,
    magnitude: u32,
}

/// One step is a factor of four.
fn magnitude(timeout: Duration) -> u32 {
    let millis = timeout.as_secs().saturating_mul(1000).saturating_add(timeout.subsec_millis().into());
    millis.max(1).ilog2() / 2
}

/// A point in time, and how long handlers had worked by then.
#[derive(Debug, Clone, Copy)]
pub(super) struct Mark {
    pub(super) at: Instant,
    pub(super) worked: Duration,
    sampled: Duration,
}

/// The time that calls of a class spend in polls.
#[derive(Debug, Default)]
pub(super) struct Work {
    /// That of the class.
    magnitude: u32,
    pub(super) running: u32,
    /// What the running calls have had so far.
    pub(super) done: Duration,
    /// The number of recent calls, and what they needed together.
    samples: u32,
    sampled: Duration,
    pub(super) abandoned: Option<Abandoned>,
}

/// How calls of a class have ended since one was [abandoned](super::Executor::abandoned).
#[derive(Debug, Clone, Copy)]
pub(super) struct Abandoned {
    pub(super) since: Mark,
    /// Only calls that began later count, so one caller that drops many calls at once proves nothing.
    pub(super) calls: u64,
    pub(super) finished: u64,
}

impl Work {
    /// What a call needs on average.
    #[inline]
    pub(super) fn cost(&self) -> Duration {
        self.sampled / self.samples.max(1)
    }

    /// What the running calls still need.
    fn left(&self) -> Duration {
        self.cost().saturating_mul(self.running).saturating_sub(self.done)
    }

    /// Adds what a call has needed to the average. Returns how much of that counts.
    #[inline]
    pub(super) fn sample(&mut self, mut worked: Duration) -> Duration {
        if self.samples >= MIN_SAMPLES / 2 && worked > TWO_TICKS {
            worked = worked.min((OUTLIER * self.cost()).max(TWO_TICKS));
        }
        self.samples += 1;
        self.sampled += worked;
        let forgets = self.samples >= MAX_SAMPLES || (self.samples >= MIN_SAMPLES && self.sampled >= MEMORY);
        if forgets && self.samples.is_multiple_of(2) {
            self.samples /= 2;
            self.sampled /= 2;
        }
        worked
    }
}

/// The work of one executor.
#[derive(Debug, Default)]
pub(super) struct Backlog {
    /// A class keeps its index, so a booking needs only one lookup.
    pub(super) classes: Vec<Work>,
    /// A peer can only choose among a few magnitudes for each method, so a fast hash is safe.
    indices: FxHashMap<Class, usize>,
    /// The time of all polls so far.
    pub(super) worked: Duration,
    /// The part of that which has gone into the costs of the classes.
    pub(super) sampled: Duration,
}

impl Backlog {
    /// The index of a call's class, which is added if it is new.
    #[inline]
    pub(super) fn class(&mut self, method: MethodKey, timeout: Duration) -> usize {
        let class = Class { method, magnitude: magnitude(timeout) };
        *self.indices.entry(class).or_insert_with(|| {
            self.classes.push(Work { magnitude: class.magnitude, ..Work::default() });
            self.classes.len() - 1
        })
    }

    #[inline]
    pub(super) fn mark(&self, at: Instant) -> Mark {
        Mark { at, worked: self.worked, sampled: self.sampled }
    }

    /// How many calls it has.
    pub(super) fn calls(&self) -> u32 {
        self.classes.iter().map(|work| work.running).sum()
    }

    /// How many handlers have worked at a time, on average.
    pub(super) fn busy_threads(&self, since: Mark, now: Instant) -> f64 {
        (self.worked - since.worked).div_duration_f64((now - since.at).max(TICK))
    }

    /// How fast the backlog was worked off, in threads. That is less than were busy if some have starved at an unfair lock,
    /// because the costs leave out such outliers.
    pub(super) fn effective_threads(&self, since: Mark, now: Instant) -> f64 {
        (self.sampled - since.sampled).div_duration_f64((now - since.at).max(TICK)).min(self.busy_threads(since, now))
    }

    /// The classes that delay calls of this magnitude. Work with a much longer timeout may be spread over all that time.
    fn competing(&self, magnitude: u32) -> impl Iterator<Item = &Work> {
        self.classes.iter().filter(move |work| work.magnitude <= magnitude + 1)
    }

    /// Returns true if no work delays calls with this timeout.
    pub(super) fn is_empty_for(&self, timeout: Duration) -> bool {
        self.competing(magnitude(timeout)).all(|work| work.running == 0 || work.cost().is_zero())
    }

    /// The work that a call of this class waits for. It is zero for a class that is so cheap that refusing it would not help.
    pub(super) fn ahead_of(&self, class: usize) -> Duration {
        let others = || self.competing(self.classes[class].magnitude);
        let left: Duration = others().map(Work::left).sum();
        let weighted: f64 = others().map(|work| work.left().as_secs_f64() * work.cost().as_secs_f64()).sum();
        let cost = self.classes[class].cost().as_secs_f64();
        if CHEAPER * cost * left.as_secs_f64() > weighted { left } else { Duration::ZERO }
    }
}

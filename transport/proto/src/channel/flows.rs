//! How many TCP connections, or *flows*, carry the large frames of one connection.
//!
//! Clouds cap the rate of each flow, and so does a socket's buffer on a long link. A sender cannot tell that from a full link, so it tries:
//! when bytes have waited for the network for half a second, it opens all flows, and keeps them if the rate doubles. It closes them
//! again when they have long been of little use.

mod pause;
mod places;
mod sequence;
pub mod sides;
#[cfg(test)]
mod tests;

use std::time::{Duration, Instant};

pub use self::pause::Pause;
pub use self::places::Places;
use self::sequence::WINDOW;
pub use self::sequence::{Early, Sending, SeqRange};

/// The most flows of one connection.
pub const MAX_FLOWS: usize = 16;

/// A rate is measured for this time and for [`ROUND_TRIPS`], in which a window that limits it would grow. With fewer than
/// [`PERIOD_BYTES`], that takes [`SLOW_PERIOD`], because a few packets would distort it.
const PERIOD: Duration = Duration::from_millis(200);
const ROUND_TRIPS: u32 = 10;
const PERIOD_BYTES: u64 = 512 << 10;
const SLOW_PERIOD: Duration = Duration::from_millis(950);

/// The network is the limit if so many bytes wait, beyond those that the link itself holds.
pub const BACKLOG: u64 = 256 << 10;

/// A rate that grows by less than this factor from one period to the next is steady.
const STEADY: f64 = 1.25;

/// New flows have this time, and at least [`TRIAL_PERIODS`], to show their gain, because TCP's windows and those of streams must grow
/// first. Two periods in a row must show it, because acknowledgements may come in bursts.
const TRIAL_TIME: Duration = Duration::from_secs(2);
const TRIAL_PERIODS: u32 = 6;

/// A trial is judged as soon as the flows have multiplied by this factor. On a full link, the others would take long to open.
const ENOUGH: usize = 4;

/// A trial waits so long for each further flow. Its messages pass the main connection's queue up to so many times, which is added.
const OPEN_TIMEOUT: Duration = Duration::from_secs(20);
const QUEUE_PASSES: u32 = 3;

/// The pause after a trial without a gain doubles between these.
const FIRST_BACKOFF: Duration = Duration::from_secs(16);
const MAX_BACKOFF: Duration = Duration::from_secs(256);

/// The pause lasts at least this many times as long as the trial. So flows that add nothing are open for a small part of the time.
const BACKOFF_TRIALS: u32 = 10;

/// Flows close if the mean rate of this time has less than half of their gain.
const USELESS_AFTER: Duration = Duration::from_secs(10);

/// What a sender sees of its connections, a few times a second.
#[derive(Debug, Clone, Copy)]
pub struct Sample {
    /// The flows that take frames, at least 1.
    pub open: usize,
    /// The connections that have a [`BACKLOG`]. The main one may be among them.
    pub busy: usize,
    /// The bytes that the peer's host has acknowledged since the last sample, and those that it still has to.
    pub delivered: u64,
    pub backlog: u64,
    /// The shortest round trip, or zero if it is unknown.
    pub round_trip: Duration,
    /// Frames are still on connections that get no more, so the rate says nothing about the open ones.
    pub is_changing: bool,
}

/// The bytes that have been delivered since a certain time.
#[derive(Clone, Copy)]
struct Period {
    since: Instant,
    bytes: u64,
    least_backlog: u64,
}

impl Period {
    fn new(since: Instant) -> Self {
        Self { since, bytes: 0, least_backlog: u64::MAX }
    }

    /// Returns the length of the period so far.
    fn add(&mut self, sample: &Sample, now: Instant) -> Duration {
        self.bytes += sample.delivered;
        self.least_backlog = self.least_backlog.min(sample.backlog);
        now.saturating_duration_since(self.since)
    }
}

/// Before a trial, `flows` connections have delivered `rate` bytes a second.
#[derive(Clone, Copy)]
struct Baseline {
    flows: usize,
    rate: f64,
    at: Instant,
    /// How long the backlog takes at that rate. It may all end up on the first flow, and hold up the others.
    drain: Duration,
}

impl Baseline {
    /// What `open` flows must add to the rate: as much again, or half of what they could add if only a few have opened.
    fn gain(self, open: usize) -> f64 {
        let added = open.saturating_sub(self.flows).max(1) as f64 / self.flows as f64;
        self.rate * (added / 2.0).min(1.0)
    }
}

/// The periods that have been measured with new flows.
#[derive(Clone, Copy)]
struct Trial {
    base: Baseline,
    until: Instant,
    periods: u32,
    bytes: u64,
    time: Duration,
    last_rate: f64,
}

impl Trial {
    fn new(base: Baseline, now: Instant) -> Self {
        Self { base, until: now + base.drain + TRIAL_TIME, periods: 0, bytes: 0, time: Duration::ZERO, last_rate: 0.0 }
    }

    /// Adds a period, and returns whether the `open` flows are worth keeping. `None` if it is too early to say.
    ///
    /// A stream sends in bursts until its window has grown, so the mean counts too. If that shows some gain, the trial goes on.
    fn judge(&mut self, bytes: u64, time: Duration, open: usize, now: Instant) -> Option<bool> {
        let rate = bytes as f64 / time.as_secs_f64();
        let steady = rate.min(std::mem::replace(&mut self.last_rate, rate));
        (self.periods, self.bytes, self.time) = (self.periods + 1, self.bytes + bytes, self.time + time);
        let mean = self.bytes as f64 / self.time.as_secs_f64();

        let is_due = self.periods >= TRIAL_PERIODS && now >= self.until;
        if steady.max(if is_due { mean } else { 0.0 }) >= self.base.rate + self.base.gain(open) {
            return Some(true);
        }
        let is_promising = mean >= STEADY * self.base.rate && now < self.until + OPEN_TIMEOUT;
        (is_due && !is_promising).then_some(false)
    }
}

#[derive(Clone, Copy)]
enum Phase {
    /// The sender wants no flows. `limit` is the rate of the last period, if the network has limited it.
    Single {
        limit: Option<f64>,
    },
    Opening {
        base: Baseline,
        until: Instant,
    },
    Trying(Trial),
    Keeping {
        base: Baseline,
    },
}

/// Decides how many flows a sender wants.
pub struct Growth {
    open: usize,
    phase: Phase,
    period: Period,
    backoff: Duration,
    retry_at: Instant,
}

impl Growth {
    pub fn new(now: Instant) -> Self {
        let phase = Phase::Single { limit: None };
        Self { open: 0, phase, period: Period::new(now), backoff: FIRST_BACKOFF, retry_at: now }
    }

    pub fn wanted(&self) -> usize {
        if matches!(self.phase, Phase::Single { .. }) { 1 } else { MAX_FLOWS }
    }

    pub fn on_sample(&mut self, sample: &Sample, now: Instant) {
        let was_open = std::mem::replace(&mut self.open, sample.open);
        if let Phase::Opening { base, until } = self.phase {
            let until = if sample.open > was_open { until.max(now + OPEN_TIMEOUT) } else { until };
            self.phase = if sample.open < MAX_FLOWS.min(ENOUGH * base.flows) && now < until {
                Phase::Opening { base, until }
            } else {
                Phase::Trying(Trial::new(base, now))
            };
        } else if !sample.is_changing && (sample.open == was_open || matches!(self.phase, Phase::Trying(_))) {
            return self.measure(sample, now);
        } else if let Phase::Single { limit } = &mut self.phase {
            *limit = None;
        }
        self.period = Period::new(now);
    }

    fn measure(&mut self, sample: &Sample, now: Instant) {
        let time = self.period.add(sample, now);
        let least = match self.phase {
            Phase::Keeping { .. } => USELESS_AFTER,
            _ if self.period.bytes < PERIOD_BYTES => SLOW_PERIOD,
            _ => PERIOD,
        };
        if time < least.max(ROUND_TRIPS * sample.round_trip) {
            return;
        }

        let period = std::mem::replace(&mut self.period, Period::new(now));
        let rate = period.bytes as f64 / time.as_secs_f64();
        self.phase = match self.phase {
            Phase::Single { limit } => self.consider_trial(limit, rate, period.least_backlog, sample, now),
            // A stream's whole window may be queued on the first flow. The others have had no chance until that has drained.
            Phase::Trying(Trial { base, .. })
                if sample.busy == 1
                    && sample.open > 1
                    && now < base.at + QUEUE_PASSES * base.drain + OPEN_TIMEOUT / 2 =>
            {
                Phase::Trying(Trial::new(base, now))
            }
            Phase::Trying(mut trial) => match trial.judge(period.bytes, time, sample.open, now) {
                None => Phase::Trying(trial),
                Some(true) => {
                    self.backoff = FIRST_BACKOFF;
                    Phase::Keeping { base: trial.base }
                }
                Some(false) => {
                    self.backoff = self.backoff.max(BACKOFF_TRIALS * (now - trial.base.at)).min(MAX_BACKOFF);
                    self.retry_at = now + self.backoff;
                    self.backoff *= 2;
                    Phase::Single { limit: None }
                }
            },
            Phase::Keeping { base } if rate < base.rate + base.gain(sample.open) / 2.0 => Phase::Single { limit: None },
            phase @ (Phase::Opening { .. } | Phase::Keeping { .. }) => phase,
        };
    }

    /// Begins a trial if the network has limited two periods in a row, the first of them to the rate `before`.
    fn consider_trial(
        &self,
        before: Option<f64>,
        rate: f64,
        least_backlog: u64,
        sample: &Sample,
        now: Instant,
    ) -> Phase {
        let on_link = rate * sample.round_trip.as_secs_f64();
        let is_limited = rate > 0.0 && least_backlog as f64 >= STEADY * on_link + BACKLOG as f64;
        let flows = sample.open.max(sample.busy);

        // Streams have at most `WINDOW` under way on all flows. A hopeless trial is costly, because the slow start of each
        // new flow holds up a stream.
        let can_double = flows < MAX_FLOWS && 2.0 * on_link <= WINDOW as f64;

        // A rate that rises by itself would be taken for a gain. After a burst of acknowledgements, a real gain would be missed.
        match before.filter(|before| is_limited && rate < STEADY * before && *before < STEADY * rate) {
            Some(before) if can_double && now >= self.retry_at => {
                let drain = Duration::from_secs_f64((sample.backlog as f64 / rate).min(MAX_BACKOFF.as_secs_f64()));
                let until = now + OPEN_TIMEOUT + QUEUE_PASSES * drain;
                Phase::Opening { base: Baseline { flows, rate: (rate + before) / 2.0, at: now, drain }, until }
            }
            _ => Phase::Single { limit: is_limited.then_some(rate) },
        }
    }
}

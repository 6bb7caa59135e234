//! Measures how long the polls of a lane take, and how many finish, for [`Saturation`](super::saturation::Saturation).
//!
//! Quick polls count only in proportion to their time. They may be hits in a cache, or calls that were shed, and would hide the polls
//! that wait for the resource.

use std::time::{Duration, Instant};

/// A poll counts in full if it takes at least this share of the timeout.
const FULL_POLL: f64 = 1.0 / 32.0;

/// A sample has at least so many polls. More would be less noisy, but each call that starts meanwhile adds to the queue at the resource.
const POLLS: f64 = 8.0;

/// Polls that start together also finish together, so a sample lasts for at least this share of their time. Beyond a quarter
/// of the timeout, a quick decision matters more.
const SPAN: f64 = 0.5;

/// Slow polls matter only if they are at least this share of all. Otherwise a limit would hold back more calls than it could save.
const SLOW_SHARE: f64 = 1.0 / 8.0;

/// Polls starve if the running ones grow by this share of those that finish. A few that hang at a failing disk add less.
const STARVED_SHARE: f64 = 0.25;

/// A poll that has returned.
#[derive(Debug, Clone, Copy)]
pub(super) struct Finished {
    /// In seconds.
    pub(super) time: f64,
    pub(super) is_slow: bool,
    /// It has overtaken most of those that still run.
    pub(super) has_overtaken: bool,
    /// It began before the current limit.
    pub(super) is_older: bool,
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Sample {
    /// The mean time of the polls, in seconds.
    pub(super) time: f64,
    /// How many have finished in a second.
    pub(super) rate: f64,
    /// How many seconds a new poll would take at that rate.
    pub(super) estimate: f64,
    /// Most polls were slow, not just a few with a failing disk.
    pub(super) is_slow: bool,
    /// Most have overtaken a growing number of others, as at an unfair lock.
    pub(super) is_unfair: bool,
    /// Some began before the current limit.
    pub(super) has_older: bool,
}

#[derive(Debug)]
pub(super) struct Sampler {
    began: Instant,
    /// How many polls ran then.
    running: usize,
    count: u64,
    /// This and the next three sums are weighted.
    polls: f64,
    slow: f64,
    overtaking: f64,
    time: f64,
    has_older: bool,
}

impl Sampler {
    pub(super) fn new(began: Instant, running: usize) -> Self {
        Self { began, running, count: 0, polls: 0.0, slow: 0.0, overtaking: 0.0, time: 0.0, has_older: false }
    }

    /// Call this when a poll starts while no other one runs.
    pub(super) fn skip_idle_time(&mut self, now: Instant) {
        if self.count == 0 {
            self.began = now;
        }
    }

    pub(super) fn add(&mut self, poll: Finished, timeout: Duration) {
        let weight = (poll.time / (FULL_POLL * timeout.as_secs_f64())).min(1.0);
        self.count += 1;
        self.polls += weight;
        self.time += weight * poll.time;
        self.has_older |= poll.is_older;

        if poll.is_slow {
            self.slow += weight;
        }
        if poll.has_overtaken {
            self.overtaking += weight;
        }
    }

    /// Ends the sample if it is complete.
    pub(super) fn take(&mut self, running: usize, timeout: Duration, now: Instant) -> Option<Sample> {
        if self.polls < POLLS {
            return None;
        }
        let (time, elapsed) = (self.time / self.polls, (now - self.began).as_secs_f64());
        if elapsed < SPAN * time.min(timeout.as_secs_f64() / 4.0) {
            return None;
        }

        let ended = std::mem::replace(self, Self::new(now, running));
        let (rate, count) = (ended.polls / elapsed, ended.count as f64);
        let added = running.saturating_sub(ended.running) as f64;
        Some(Sample {
            time,
            rate,
            estimate: running as f64 / rate,
            is_slow: ended.slow > ended.polls / 2.0 && ended.slow >= SLOW_SHARE * count,
            is_unfair: ended.overtaking > ended.polls / 2.0 && added >= STARVED_SHARE * count,
            has_older: ended.has_older,
        })
    }
}

//! Recognises a *burst*: one caller makes calls back to back, while the loop's other users only wait.
//!
//! Those users are quiet streams and slow calls. Arming the loop for them after each call would take longer than the call, and the next
//! call reads their input anyway. After the last call of a burst, they wait for the lease to end.

use std::time::{Duration, Instant};

use crate::queue::handover::Completed;

/// Calls count as a burst once they have gone on for as long as its end can delay the others.
const MIN_LENGTH: Duration = Duration::from_millis(2);

#[derive(Debug, Default)]
pub(super) struct Burst(Option<Series>);

/// Calls that have followed each other closely.
#[derive(Debug, Clone, Copy)]
struct Series {
    first_at: Instant,
    last_at: Instant,
    last: Completed,
}

impl Burst {
    /// Notes a call that has its answer, and returns true if it belongs to a burst, whose answers are at most `max_gap` apart.
    pub(super) fn note(&mut self, now: Instant, max_gap: Duration, call: Completed) -> bool {
        let first_at = match self.0 {
            Some(series) if call.follows(&series.last) && now <= series.last_at + max_gap => series.first_at,
            _ => now,
        };
        self.0 = Some(Series { first_at, last_at: now, last: call });

        now >= first_at + MIN_LENGTH
    }

    pub(super) fn end(&mut self) {
        self.0 = None;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MAX_GAP: Duration = Duration::from_micros(100);

    /// The numbers of the calls, out of 60, that belong to a burst.
    fn in_burst(gap: Duration, call: impl Fn(u64) -> Completed) -> Vec<u64> {
        let mut burst = Burst::default();
        let start = Instant::now();
        (0..60).filter(|&n| burst.note(start + gap * n as u32, MAX_GAP, call(n))).collect()
    }

    fn leader(id: u64) -> Completed {
        Completed { waiter: Some(id), newest_waiter: id, others: 1 }
    }

    #[test]
    fn only_calls_that_follow_each_other_closely_become_a_burst() {
        assert_eq!(in_burst(MAX_GAP, leader), Vec::from_iter(20..60));
        assert_eq!(in_burst(MAX_GAP, |_| Completed { waiter: None, ..leader(7) }), Vec::from_iter(20..60));
        assert!(in_burst(MAX_GAP * 2, leader).is_empty());
    }

    #[test]
    fn two_active_callers_make_no_burst() {
        assert!(in_burst(MAX_GAP, |n| leader(2 * n)).is_empty());
        assert!(in_burst(MAX_GAP, |n| Completed { newest_waiter: n + 1, ..leader(n) }).is_empty());
        assert!(in_burst(MAX_GAP, |n| Completed { waiter: None, ..leader(n) }).is_empty());
    }

    #[test]
    fn a_waiter_that_comes_or_leaves_ends_a_burst() {
        let calls = in_burst(MAX_GAP, |n| Completed { others: n / 30, ..leader(n) });
        assert_eq!(calls, Vec::from_iter((20..30).chain(50..60)));
    }
}

//! How a caller with a borrowed loop waits, and what counts as a miss. In a pause of the [policy](super::idle), callers leave
//! the loop to its thread.
//!
//! Unlike a dispatcher's thread (`spin.rs`), a caller cannot sleep without making its answer cross threads. So it offers its core to
//! other threads while it spins, since one of them may be the server. That is expensive only if a thread keeps the core.

use std::time::{Duration, Instant};

use super::{
    idle::{OF_CALLERS, SpinPolicy},
    overtime::{Overtime, Verdict},
};

/// A lone caller spins for this long before it first offers its core. Most answers over shared memory are there by then.
const YIELD_AFTER: Duration = Duration::from_micros(5);

/// A yield that takes longer has run another thread.
const SWITCHED: Duration = Duration::from_micros(3);

/// A yield that takes longer has given a whole time slice to another thread.
const STALLED: Duration = Duration::from_millis(1);

/// About what a turn with work saves because it runs on the caller's thread, in microseconds.
const SAVED_US: u32 = 20;

/// Callers pause when stalls have cost this much more than their turns have saved, in microseconds. A few stalls prove nothing:
/// with more busy threads than cores, the dispatcher's thread would have them too.
const MAX_LOSS_US: u32 = 10_000;

/// What a caller does after a turn without work.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Next {
    Spin,
    YieldCore,
    /// Returns the loop, and so many calls will not borrow it.
    GiveBack(u32),
}

#[derive(Debug, Default)]
pub(super) struct Waits {
    /// When the loop last had work, while a caller waits.
    idle_since: Option<Instant>,
    /// The last yield has run another thread.
    shares_core: bool,
    policy: SpinPolicy,
    overtime: Overtime,
    loss_us: u32,
}

impl Waits {
    /// Ends the current wait without judging it.
    #[inline]
    pub(super) fn reset(&mut self) {
        self.idle_since = None;
        self.overtime.end();
    }

    /// Notes a turn with work. Returns true if it has ended a wait.
    #[inline]
    pub(super) fn found_work(&mut self) -> bool {
        let has_waited = self.idle_since.take().is_some();
        if has_waited {
            self.policy.hit();
            self.overtime.found_work();
        }
        self.loss_us = self.loss_us.saturating_sub(SAVED_US);
        has_waited
    }

    /// Notes a turn without work. `is_crowded` says that other threads are likely to need this core.
    #[inline]
    pub(super) fn idle(
        &mut self,
        now: Instant,
        budget: Duration,
        is_crowded: bool,
        new_bytes: impl FnOnce() -> usize,
    ) -> Next {
        let waited = self.idle_since.map_or(Duration::ZERO, |since| now.saturating_duration_since(since));
        self.idle_since.get_or_insert(now);
        let verdict = if waited < budget { Verdict::Spin } else { self.overtime.judge(waited, budget, new_bytes) };
        if verdict != Verdict::Spin {
            self.reset();
            Next::GiveBack(if verdict == Verdict::Miss { self.policy.miss(&OF_CALLERS).unwrap_or(0) } else { 0 })
        } else if is_crowded || self.shares_core || waited >= YIELD_AFTER {
            Next::YieldCore
        } else {
            Next::Spin
        }
    }

    /// Notes how long a yield took. Returns the length of a pause, if one begins.
    pub(super) fn yielded(&mut self, took: Duration) -> Option<u32> {
        self.shares_core = took > SWITCHED;
        if took > STALLED { self.stalled(took) } else { None }
    }

    /// Notes that nobody has run the loop for so long, although callers waited. Returns the length of a pause, if one begins.
    pub(super) fn stalled(&mut self, time: Duration) -> Option<u32> {
        self.loss_us = (u128::from(self.loss_us) + time.as_micros()).min(MAX_LOSS_US.into()) as u32;
        (self.loss_us == MAX_LOSS_US).then(|| self.policy.pause(&OF_CALLERS))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BUDGET: Duration = Duration::from_micros(50);

    fn miss(waits: &mut Waits) -> Next {
        let start = Instant::now();
        waits.idle(start, BUDGET, false, || 0);
        waits.idle(start + BUDGET, BUDGET, false, || 0)
    }

    #[test]
    fn a_slow_server_makes_spinning_rare_until_it_is_quick_again() {
        let mut waits = Waits::default();
        let pauses = [0, 0, 0, 64, 256, 1024, 4096, 16_384, 16_384].map(Next::GiveBack);
        assert_eq!(pauses.map(|_| miss(&mut waits)), pauses);
        for _ in 0..64 {
            waits.idle(Instant::now(), BUDGET, false, || 0);
            assert!(waits.found_work() && !waits.found_work());
        }
        assert_eq!([(); 4].map(|()| miss(&mut waits)), pauses[..4]);
    }

    #[test]
    fn a_caller_yields_at_once_while_that_runs_another_thread_and_pauses_if_it_keeps_the_core() {
        let (mut waits, start) = (Waits::default(), Instant::now());
        assert_eq!(
            [start, start + YIELD_AFTER].map(|now| waits.idle(now, BUDGET, false, || 0)),
            [Next::Spin, Next::YieldCore]
        );
        for (took, next) in [(SWITCHED * 2, Next::YieldCore), (Duration::ZERO, Next::Spin)] {
            assert_eq!(waits.yielded(took), None);
            waits.found_work();
            assert_eq!(waits.idle(start, BUDGET, false, || 0), next);
        }
        assert_eq!([(); 5].map(|()| waits.yielded(STALLED * 3)), [None, None, None, Some(64), Some(256)]);
    }

    #[test]
    fn stalls_begin_a_pause_only_if_they_cost_more_than_the_turns_between_them_save() {
        for (turns, pauses) in [(200, false), (100, true)] {
            let mut waits = Waits::default();
            let mut round = || {
                (0..turns).for_each(|_| _ = waits.found_work());
                waits.stalled(STALLED * 3).is_some()
            };
            assert_eq!((0..100).any(|_| round()), pauses, "{turns} turns");
        }
    }
}

//! Tells hits from misses while an adaptive dispatcher's thread spins. In a pause of the [policy](super::idle), it sleeps at once.
//!
//! The argument `off_core` reads a clock that runs only while the thread does not.

use std::time::{Duration, Instant};

use super::{
    extended_spin::Verdict,
    idle::{FIRST_PAUSE, MISSES, OF_THREAD, SpinPolicy},
    recovery::Recovery,
};

/// A spinning thread looks at the clock far more often than this, unless the kernel runs another thread in its place.
const PREEMPTED: Duration = Duration::from_micros(100);

/// Work that came while the thread was off its core for so long came from a thread that needed this core.
const OFF_CORE: Duration = Duration::from_micros(3);

/// The turns without work since the last one with work, and what earlier waits have shown.
#[derive(Debug)]
pub struct Spin {
    pub idle: u32,
    since: Option<Instant>,
    /// The last time that was read since then.
    looked: Option<Instant>,
    policy: SpinPolicy,
    recovery: Recovery,
    /// How many of the next waits sleep at once, or go without a check.
    skip: u32,
    /// What `off_core` has read when this wait began, if it is checked whether its spinning pays.
    checked: Option<Duration>,
}

impl Default for Spin {
    fn default() -> Self {
        let (policy, recovery) = Default::default();
        Self { idle: 0, since: None, looked: None, policy, recovery, skip: FIRST_PAUSE, checked: None }
    }
}

impl Spin {
    #[inline]
    pub fn end(&mut self) {
        (self.idle, self.since, self.looked, self.checked) = (0, None, None, None);
        self.recovery.end();
    }

    /// Work has come while it was spinning.
    pub fn found_work(&mut self, off_core: impl FnOnce() -> Duration) {
        self.recovery.found_work();
        if let Some(began) = self.checked.take() {
            self.judge(off_core().saturating_sub(began));
        }
    }

    /// Work came while it was spinning. In that time, other threads have had this core for so long.
    fn judge(&mut self, off_core: Duration) {
        if off_core >= OFF_CORE {
            self.skip = self.policy.miss(&OF_THREAD).unwrap_or(self.skip);
        } else if self.idle > 1 {
            // What the first look finds proves nothing: the peer may have taken this core, and answered, before the wait began.
            self.policy.hit();
        }
    }

    /// Returns true if the dispatcher should sleep now. A thread that spins while others need its core uses up its share
    /// of it, and then waits for milliseconds when it has work. `new_bytes` is for [`Recovery::judge`].
    pub fn is_over(
        &mut self,
        now: Instant,
        budget: Duration,
        new_bytes: impl FnOnce() -> usize,
        off_core: impl FnOnce() -> Duration,
    ) -> bool {
        if self.idle == 1 && self.begin(off_core) {
            return true;
        }
        let since = *self.since.get_or_insert(now);
        // The first time was read before the last work, which may have taken long.
        let preempted = now != since
            && self.looked.replace(now).is_some_and(|last| now.saturating_duration_since(last) > PREEMPTED);
        if preempted {
            self.skip = self.policy.pause(&OF_THREAD);
            return true;
        }

        let waited = now.saturating_duration_since(since);
        if waited < budget {
            return false;
        }
        let verdict = self.recovery.judge(now, waited, budget, new_bytes);
        if verdict == Verdict::Miss {
            self.skip = self.policy.miss(&OF_THREAD).map_or(self.skip, |pause| self.recovery.shorten(pause));
        }
        verdict != Verdict::Spin
    }

    /// Begins a wait. Returns true if it should sleep at once.
    #[inline]
    fn begin(&mut self, off_core: impl FnOnce() -> Duration) -> bool {
        let skips = self.skip > 0;
        self.skip = self.skip.saturating_sub(1);
        if self.policy.misses() >= MISSES && skips {
            return true;
        }
        // Reading the thread's own clock is a system call, so while spinning pays, few waits do it.
        if self.policy.misses() > 0 || !skips {
            self.skip = FIRST_PAUSE;
            self.checked = Some(off_core());
        }
        false
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BUDGET: Duration = Duration::from_millis(1);

    /// Waits that are so far apart get no trial.
    const APART: Duration = Duration::from_secs(60);

    /// Asks at each of these times, in microseconds after `start`, during one wait.
    fn wait(spin: &mut Spin, start: Instant, times: &[u64]) -> Vec<bool> {
        spin.end();
        let ask = |us: &u64| {
            spin.idle += 1;
            spin.is_over(start + Duration::from_micros(*us), BUDGET, || 0, || Duration::ZERO)
        };
        times.iter().map(ask).collect()
    }

    /// How many waits sleep at once before one spins.
    fn pause(spin: &mut Spin, start: Instant) -> u32 {
        let sleeps_at_once = |_: &u32| wait(spin, start, &[0]) == [true];
        (0..10_000).take_while(sleeps_at_once).count() as u32
    }

    #[test]
    fn an_undisturbed_dispatcher_spins_for_its_budget() {
        let (mut spin, start) = (Spin::default(), Instant::now());
        // The work before the third time took 800 us.
        assert_eq!(wait(&mut spin, start, &[0, 0, 800, 890, 980, 1000]), [false, false, false, false, false, true]);
    }

    #[test]
    fn a_running_transfer_extends_a_wait_and_is_no_miss() {
        let (mut spin, mut start) = (Spin::default(), Instant::now());
        for _ in 0..MISSES {
            start += APART;
            assert_eq!(wait(&mut spin, start, &[0]), [false]);
            let ends_wait = |us: &u64| {
                spin.idle += 1;
                spin.is_over(start + Duration::from_micros(*us), BUDGET, || 1 << 20, || Duration::ZERO)
            };
            assert_eq!((1..).find(ends_wait), Some(1083));
        }
        assert_eq!(pause(&mut spin, start), 0);
    }

    #[test]
    fn a_preempted_dispatcher_does_not_spin_for_a_while() {
        let (mut spin, start) = (Spin::default(), Instant::now());
        assert_eq!(wait(&mut spin, start, &[0, 5, 10, 210]), [false, false, false, true]);
        assert_eq!(pause(&mut spin, start), FIRST_PAUSE);
    }

    #[test]
    fn spinning_in_vain_becomes_rare_and_comes_back_when_it_pays() {
        let (mut spin, mut start) = (Spin::default(), Instant::now());
        let looks: Vec<u64> = (0..=12).map(|n| n * 90).collect();
        for _ in 0..MISSES {
            start += APART;
            assert_eq!(wait(&mut spin, start, &looks), looks.iter().map(|us| *us >= 1000).collect::<Vec<_>>());
        }
        let mut pauses = Vec::new();
        for _ in 0..6 {
            start += APART;
            pauses.push(pause(&mut spin, start));
            // `pause` has begun to spin.
            spin.idle += 1;
            assert!(spin.is_over(start + BUDGET, BUDGET, || 0, || Duration::ZERO));
        }
        assert_eq!(pauses, [64, 128, 256, 512, 1024, 1024]);
        pause(&mut spin, start);
        spin.judge(Duration::ZERO);
        assert_eq!(pause(&mut spin, start), FIRST_PAUSE, "that work was waiting already");
        spin.idle += 1;
        spin.judge(Duration::ZERO);
        assert_eq!(pause(&mut spin, start), 0, "it spins again");
    }

    #[test]
    fn work_that_came_while_another_thread_had_the_core_does_not_count() {
        let (mut spin, start) = (Spin::default(), Instant::now());
        for _ in 0..MISSES {
            assert_eq!(wait(&mut spin, start, &[0]), [false]);
            spin.checked = Some(Duration::ZERO);
            spin.found_work(|| OFF_CORE);
        }
        assert_eq!(pause(&mut spin, start), FIRST_PAUSE);
    }
}

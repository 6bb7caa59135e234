//! Decides whether a method of a concurrent server runs on the pool.
//!
//! Each method has a leaky bucket. A slow poll adds its time, and a quick one takes its time out. The method runs on the pool while
//! the bucket holds more than [`SLOW_LEVEL`], that is, while it spends most of its time in slow polls. So a quick method stays in place
//! although its thread sometimes loses the CPU. Polls on the pool count too, so a method returns by itself. All times are nanoseconds.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

/// A poll that takes longer is slow. Handing a call to a worker and its response back takes about as long.
const SLOW_POLL: u64 = 50_000;

/// A quick poll takes out at least this, so that a trivial method returns soon. One poll of 5 ms in 1,000 still outweighs it.
const LEAK: u64 = 2_000;

/// One poll adds at most this, so a single outlier moves no method that has been quick.
const SLOW_LEVEL: u64 = 5_000_000;

/// A full bucket outlasts up to 10,000 quick polls, and so bridges the gaps between rare slow ones.
const CAPACITY: u64 = 5 * SLOW_LEVEL;

/// A method begins on the pool, and needs this many quick polls to leave it. So one that is always slow never holds a dispatcher.
const PROBATION: u64 = 16;

/// One such poll in a bucket's number. They count above the level, so a first call that fills a cache is an outlier like any other.
const POLL_OWED: u64 = 1 << 32;

/// The bucket of one method. While it is empty, quick polls only read it, so dispatchers do not contend for its cache line.
#[derive(Debug)]
#[repr(align(64))]
pub(super) struct Slowness(AtomicU64);

impl Default for Slowness {
    fn default() -> Self {
        Self(AtomicU64::new(PROBATION * POLL_OWED))
    }
}

impl Slowness {
    #[inline]
    pub(super) fn is_slow(&self) -> bool {
        self.0.load(Relaxed) > SLOW_LEVEL
    }

    /// Counts a poll.
    #[inline]
    pub(super) fn record(&self, nanos: u64) {
        _ = self.0.fetch_update(Relaxed, Relaxed, |now| {
            let level = now % POLL_OWED;
            let owed = now - level;
            let next = match nanos {
                0..=SLOW_POLL => owed.saturating_sub(POLL_OWED) + level.saturating_sub(nanos.max(LEAK)),
                _ => owed + CAPACITY.min(level + nanos.min(SLOW_LEVEL)),
            };
            (next != now).then_some(next)
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const QUICK: u64 = 1_000;
    const MS: u64 = 1_000_000;

    /// How many quick polls it takes until the method runs in place.
    fn polls_to_return(method: &Slowness) -> usize {
        (0..).take_while(|_| method.is_slow()).map(|_| method.record(QUICK)).count()
    }

    fn long_quick() -> Slowness {
        let method = Slowness::default();
        (0..10_000).for_each(|_| method.record(QUICK));
        method
    }

    #[test]
    fn a_method_begins_on_the_pool_and_leaves_it_if_it_is_quick() {
        assert_eq!(polls_to_return(&Slowness::default()), 16);
    }

    #[test]
    fn a_slow_first_call_does_not_keep_a_quick_method_on_the_pool() {
        let method = Slowness::default();
        method.record(100 * MS);
        assert_eq!(polls_to_return(&method), 16);
    }

    #[test]
    fn one_outlier_moves_nothing_and_the_second_does() {
        let method = long_quick();
        method.record(60_000 * MS);
        assert!(!method.is_slow());
        method.record(5 * MS);
        assert!(method.is_slow());
    }

    #[test]
    fn however_slow_a_method_has_been_it_returns() {
        let method = long_quick();
        (0..1000).for_each(|_| method.record(1000 * MS));
        assert_eq!(polls_to_return(&method), 10_000);
    }

    #[test]
    fn a_quick_method_stays_in_place_on_a_thread_that_loses_its_cpu_for_a_third_of_the_time() {
        let method = long_quick();
        for _ in 0..100 {
            (0..200).for_each(|_| method.record(20_000));
            method.record(2 * MS);
            assert!(!method.is_slow());
        }
    }

    #[test]
    fn one_slow_poll_in_a_thousand_keeps_a_method_on_the_pool_and_one_in_ten_thousand_does_not() {
        for (one_in, share_on_pool) in [(1000, 0.95..=1.0), (10_000, 0.0..=0.1)] {
            let (method, mut random) = (long_quick(), fastrand::Rng::with_seed(1));
            let on_pool = (0..1_000_000).filter(|_| {
                method.record(if random.u32(..one_in) == 0 { 5 * MS } else { QUICK });
                method.is_slow()
            });
            let share = on_pool.count() as f64 / 1e6;
            assert!(share_on_pool.contains(&share), "1 in {one_in}: {share}");
        }
    }
}

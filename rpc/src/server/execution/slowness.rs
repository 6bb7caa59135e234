//! Decides whether a method of a concurrent server runs on the pool.
//!
//! Each method has a leaky bucket. A slow poll adds its time, and a quick one takes its time out. The method runs on the pool while
//! the bucket holds more than [`SLOW_LEVEL`], that is, while it spends most of its time in slow polls. So a quick method stays in place
//! although its thread sometimes loses the CPU. Polls on the pool count too, so a method returns by itself. All times are nanoseconds.
//!
//! A poll that is longer than [`STALL`] is a stall. The first one is only remembered, because the process may have been paused. If
//! another follows before quick polls have taken as much time, it counts with its real length.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use crate::load::HandlerLoad;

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

/// The period of a CPU quota. A thread that is throttled or preempted seldom waits for longer.
const STALL: u64 = 100_000_000;

/// Stalls fill a bucket up to this, which outlasts 250,000 quick polls.
const MAX_STALL: u64 = 500_000_000;

/// A poll of a stream may take [`SLOW_POLL`] for each of at most so many messages: a burst in each direction.
const MAX_MESSAGES: u32 = 64;

/// The bucket of a method that never leaves the pool.
const PINNED: u64 = u64::MAX;

/// The bucket of one method. While it is empty, quick polls only read it, so dispatchers do not contend for its cache line.
#[derive(Debug)]
#[repr(align(64))]
pub(in crate::server) struct Slowness {
    bucket: AtomicU64,
    /// What quick polls have not yet made up for of the last stall.
    stall: AtomicU64,
}

impl Default for Slowness {
    fn default() -> Self {
        Self { bucket: AtomicU64::new(PROBATION * POLL_OWED), stall: AtomicU64::new(0) }
    }
}

impl Slowness {
    #[inline]
    pub(in crate::server) fn is_slow(&self) -> bool {
        self.bucket.load(Relaxed) > SLOW_LEVEL
    }

    /// Keeps the method on the pool. Returns false if that was so before.
    pub(in crate::server) fn pin(&self) -> bool {
        self.bucket.swap(PINNED, Relaxed) != PINNED
    }

    /// Returns true if a poll of this length need not be recorded.
    #[inline]
    pub(in crate::server) fn stays_empty(&self, nanos: u64) -> bool {
        nanos <= SLOW_POLL && self.bucket.load(Relaxed) == 0 && self.stall.load(Relaxed) == 0
    }

    /// Counts a poll that has handled so many messages.
    pub(in crate::server) fn record(&self, nanos: u64, messages: u32) {
        // Tokens bypass a relay's task, so its few polls open and end streams. On a busy host those are slow, and a worker adds to that.
        let nanos = if messages >= HandlerLoad::RELAYED { nanos.min(SLOW_POLL) } else { nanos };
        if nanos <= SLOW_POLL * u64::from(messages.clamp(1, MAX_MESSAGES)) {
            let leak = nanos.max(LEAK);
            _ = self.stall.try_update(Relaxed, Relaxed, |left| (left > 0).then(|| left.saturating_sub(leak)));
            return self.update(|owed, level| owed.saturating_sub(POLL_OWED) + level.saturating_sub(leak));
        }

        // The first calls may all wait for a cache to fill.
        let is_stall = nanos > STALL && self.bucket.load(Relaxed) < POLL_OWED;
        if is_stall && self.stall.swap(nanos.min(MAX_STALL), Relaxed) > 0 {
            self.update(|owed, level| owed + MAX_STALL.min(level + nanos));
        } else {
            self.update(|owed, level| owed + CAPACITY.min(level + nanos.min(SLOW_LEVEL)).max(level));
        }
    }

    /// `change` gets the two parts of the bucket's number.
    fn update(&self, change: impl Fn(u64, u64) -> u64) {
        _ = self.bucket.try_update(Relaxed, Relaxed, |now| {
            let level = now % POLL_OWED;
            (now != PINNED).then(|| change(now - level, level)).filter(|next| *next != now)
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
        (0..).take_while(|_| method.is_slow()).map(|_| method.record(QUICK, 1)).count()
    }

    fn long_quick() -> Slowness {
        let method = Slowness::default();
        (0..10_000).for_each(|_| method.record(QUICK, 1));
        method
    }

    #[test]
    fn a_method_begins_on_the_pool_and_leaves_it_if_it_is_quick() {
        assert_eq!(polls_to_return(&Slowness::default()), 16);
    }

    #[test]
    fn a_slow_first_call_does_not_keep_a_quick_method_on_the_pool() {
        let method = Slowness::default();
        method.record(100 * MS, 1);
        assert_eq!(polls_to_return(&method), 16);
    }

    #[test]
    fn one_outlier_moves_nothing_and_the_second_does() {
        let method = long_quick();
        method.record(60_000 * MS, 1);
        assert!(!method.is_slow());
        method.record(5 * MS, 1);
        assert!(method.is_slow());
    }

    #[test]
    fn however_slow_a_method_has_been_it_returns() {
        let method = long_quick();
        (0..1000).for_each(|_| method.record(1000 * MS, 1));
        assert_eq!(polls_to_return(&method), 247_500);
    }

    #[test]
    fn rare_stalls_keep_a_method_on_the_pool_if_they_are_most_of_its_time() {
        for (quick_polls, expected) in [(4000, 2), (100_000, 2), (200_000, 5)] {
            let method = long_quick();
            let mut in_place = 0;
            for _ in 0..5 {
                in_place += u32::from(!method.is_slow());
                method.record(300 * MS, 1);
                (0..quick_polls).for_each(|_| method.record(QUICK, 1));
            }
            assert_eq!(in_place, expected, "{quick_polls}");
        }
    }

    #[test]
    fn a_stream_is_judged_by_its_time_for_each_message() {
        for (nanos, messages, is_slow) in
            [(MS, 32, false), (MS, 10, true), (10 * MS, 10_000, true), (10 * MS, HandlerLoad::RELAYED, false)]
        {
            let method = long_quick();
            (0..100).for_each(|_| method.record(nanos, messages));
            assert_eq!(method.is_slow(), is_slow, "{messages} in {nanos} ns");
        }
    }

    #[test]
    fn a_quick_method_stays_in_place_on_a_thread_that_loses_its_cpu_for_a_third_of_the_time() {
        let method = long_quick();
        for _ in 0..100 {
            (0..200).for_each(|_| method.record(20_000, 1));
            method.record(2 * MS, 1);
            assert!(!method.is_slow());
        }
    }

    #[test]
    fn one_slow_poll_in_a_thousand_keeps_a_method_on_the_pool_and_one_in_ten_thousand_does_not() {
        for (one_in, share_on_pool) in [(1000, 0.95..=1.0), (10_000, 0.0..=0.1)] {
            let (method, mut random) = (long_quick(), fastrand::Rng::with_seed(1));
            let on_pool = (0..1_000_000).filter(|_| {
                method.record(if random.u32(..one_in) == 0 { 5 * MS } else { QUICK }, 1);
                method.is_slow()
            });
            let share = on_pool.count() as f64 / 1e6;
            assert!(share_on_pool.contains(&share), "1 in {one_in}: {share}");
        }
    }
}

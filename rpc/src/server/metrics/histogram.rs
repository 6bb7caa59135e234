//! Histograms of durations.
//!
//! A bucket is at most 12.5 % wide, from 1 us to 16 s. Recording takes no lock. Threads mostly have counters of their
//! own, so that they do not compete for cache lines.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use crate::shard::Sharded;

/// Buckets for each power of two, as a power of two.
const STEPS: u32 = 3;
/// The last bucket has everything from 2^24 us (16.8 s) on.
const BUCKETS: usize = ((24 - STEPS as usize + 1) << STEPS) + 1;

/// The bucket of a duration in microseconds.
fn bucket(us: u64) -> usize {
    let power = us.max(1).ilog2();
    if power < STEPS {
        return us as usize;
    }
    let shift = power - STEPS;
    // The leading bits are 1xxx. The first bucket of the next power follows 0xxx of this one.
    let place = ((shift as usize) << STEPS) + (us >> shift) as usize;
    place.min(BUCKETS - 1)
}

/// Where a bucket ends, in microseconds.
fn end_of(bucket: usize) -> u64 {
    let shift = (bucket >> STEPS).saturating_sub(1);
    ((bucket - (shift << STEPS) + 1) as u64) << shift
}

#[repr(align(128))]
struct Shard {
    buckets: [AtomicU64; BUCKETS],
    nanos: AtomicU64,
}

/// A histogram that any thread adds to. It takes memory from its first use on.
#[derive(Default)]
pub(in crate::server) struct Recorder(Sharded<Box<Shard>>);

impl Recorder {
    pub(in crate::server) fn record(&self, took: Duration) {
        let new = || Box::new(Shard { buckets: [const { AtomicU64::new(0) }; BUCKETS], nanos: AtomicU64::new(0) });
        let shard = self.0.own(new);
        shard.buckets[bucket(took.as_micros() as u64)].fetch_add(1, Relaxed);
        shard.nanos.fetch_add(took.as_nanos() as u64, Relaxed);
    }

    pub(in crate::server) fn is_used(&self) -> bool {
        self.0.iter().next().is_some()
    }

    pub(in crate::server) fn snapshot(&self) -> Histogram {
        let mut all = Histogram::default();
        self.add_to(&mut all);
        all
    }

    pub(in crate::server) fn add_to(&self, all: &mut Histogram) {
        for shard in self.0.iter() {
            all.total += Duration::from_nanos(shard.nanos.load(Relaxed));
            all.counts.iter_mut().zip(&shard.buckets).for_each(|(sum, bucket)| *sum += bucket.load(Relaxed));
        }
    }
}

/// How many calls took how long.
#[derive(Debug, Clone)]
pub struct Histogram {
    counts: [u64; BUCKETS],
    total: Duration,
}

impl Default for Histogram {
    fn default() -> Self {
        Self { counts: [0; BUCKETS], total: Duration::ZERO }
    }
}

impl Histogram {
    /// How many calls it contains.
    pub fn count(&self) -> u64 {
        self.counts.iter().sum()
    }

    /// How long they took together.
    pub fn total(&self) -> Duration {
        self.total
    }

    /// Takes out the calls of an earlier snapshot.
    pub(in crate::server) fn subtract(&mut self, earlier: &Self) {
        self.total = self.total.saturating_sub(earlier.total);
        self.counts.iter_mut().zip(&earlier.counts).for_each(|(now, then)| *now = now.saturating_sub(*then));
    }

    /// Calls in each bucket, with the bucket's upper limit. The last one has no limit.
    pub fn buckets(&self) -> impl Iterator<Item = (Duration, u64)> + '_ {
        let end = |at| if at + 1 == BUCKETS { Duration::MAX } else { Duration::from_micros(end_of(at)) };
        self.counts.iter().enumerate().map(move |(at, count)| (end(at), *count))
    }

    /// How long the fastest calls took at most, for a part of them between 0 and 1: `0.99` is the 99th percentile. Up to
    /// 12.5 % more than the truth, and [`Duration::MAX`] above 16 s.
    pub fn quantile(&self, part: f64) -> Duration {
        let rank = ((self.count() as f64 * part).ceil() as u64).max(1);
        let mut seen = 0;
        let found = self.buckets().find(|(_, count)| {
            seen += count;
            seen >= rank
        });
        found.map_or(Duration::ZERO, |(end, _)| end)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn buckets_follow_each_other_and_are_narrow() {
        let mut end = 0;
        for at in 0..BUCKETS - 1 {
            assert_eq!(bucket(end), at, "{end} us begins a bucket");
            let next = end_of(at);
            assert_eq!(bucket(next - 1), at, "{end} to {next} us");
            assert!(next - end == 1 || (next - end) * 8 <= end, "{end} to {next} us is too wide");
            end = next;
        }
        assert_eq!((end, bucket(end), bucket(u64::MAX)), (1 << 24, BUCKETS - 1, BUCKETS - 1));
    }
}

//! The memory that windows may have beyond their defaults. The counters order nothing, so they are relaxed.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

/// A reserve is one part in so many of the quota that it extends.
const QUOTA_PART: u64 = 4;

/// One connection may borrow one part in so many of a reserve.
const CONNECTION_PART: u64 = 2;

/// A longer round counts as this long, so that growth never queues more than two seconds of data.
const LONGEST_ROUND: Duration = Duration::from_secs(1);

/// Within a host, shorter rounds come from scheduling, and a larger window would only leave the processor's caches.
const SHORTEST_PROXIED_ROUND: Duration = Duration::from_millis(20);

/// The budget for growth that belongs to one quota.
#[derive(Debug, Default)]
pub struct Reserve {
    limit: u64,
    lent: AtomicU64,
}

#[cfg(all(debug_assertions, not(test)))]
impl Drop for Reserve {
    fn drop(&mut self) {
        let left = *self.lent.get_mut();
        assert!(left == 0, "windows have not returned {left} bytes to their reserve");
    }
}

impl Reserve {
    pub fn beside(quota: u64) -> Arc<Self> {
        Arc::new(Self { limit: quota / QUOTA_PART, lent: AtomicU64::new(0) })
    }

    /// By how much the quota may be exceeded now, so that growth takes nothing from it. That is twice the loans, because a last
    /// message exceeds its window, and data costs more than its length.
    #[inline]
    pub fn headroom(&self) -> u64 {
        2 * self.lent.load(Relaxed)
    }
}

/// Where the other end of a TCP socket is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Distance {
    /// It may still be a proxy for a distant peer.
    SameHost,
    Network,
}

/// What the windows of one connection share.
#[derive(Debug)]
pub struct Account {
    reserve: Arc<Reserve>,
    distance: Distance,
    borrowed: AtomicU64,
    /// In nanoseconds. A stream with a measurement of its own would take the queue of earlier ones for distance.
    shortest_round: AtomicU64,
}

#[cfg(all(debug_assertions, not(test)))]
impl Drop for Account {
    fn drop(&mut self) {
        let left = *self.borrowed.get_mut();
        assert!(left == 0, "windows have not returned {left} bytes to their connection");
    }
}

impl Account {
    pub fn new(reserve: Arc<Reserve>, distance: Distance) -> Arc<Self> {
        Arc::new(Self { reserve, distance, borrowed: AtomicU64::new(0), shortest_round: AtomicU64::new(0) })
    }

    /// Takes up to `count` units, and returns how many there were.
    pub(super) fn borrow(&self, count: u64, unit: u64) -> u64 {
        let allowed = take(&self.borrowed, self.reserve.limit / CONNECTION_PART, count, unit);
        let lent = take(&self.reserve.lent, self.reserve.limit, allowed, unit);
        self.borrowed.fetch_sub((allowed - lent) * unit, Relaxed);
        lent
    }

    pub(super) fn give_back(&self, bytes: u64) {
        self.reserve.lent.fetch_sub(bytes, Relaxed);
        self.borrowed.fetch_sub(bytes, Relaxed);
    }

    /// While no window has grown, a round replaces the earlier ones, because the path may have changed.
    pub(super) fn on_round(&self, time: Duration) {
        let nanos = time.min(LONGEST_ROUND).as_nanos() as u64;
        if self.borrowed.load(Relaxed) == 0 {
            self.shortest_round.store(nanos, Relaxed);
        } else {
            self.shortest_round.fetch_min(nanos, Relaxed);
        }
    }

    /// The delay that a window has to cover.
    pub(super) fn delay(&self) -> Duration {
        let round = Duration::from_nanos(self.shortest_round.load(Relaxed));
        if self.distance == Distance::SameHost && round < SHORTEST_PROXIED_ROUND { Duration::ZERO } else { round }
    }
}

/// Adds as many of `count` units to `used` as `limit` allows, and returns their number.
fn take(used: &AtomicU64, limit: u64, count: u64, unit: u64) -> u64 {
    let mut taken = 0;
    let _ = used.try_update(Relaxed, Relaxed, |used| {
        taken = count.min((limit - used) / unit);
        Some(used + taken * unit)
    });
    taken
}

//! How many bytes of holes may be pinned.

use std::{collections::VecDeque, time::Duration};

use super::region::{PATIENCE, REGION, Usage};

/// Holes that even a full cgroup allows: a region that is being filled, and two spare ones.
pub(super) const LEAST: usize = 3 * REGION;

/// Holes that are allowed however little is lent.
const BASE: usize = 4 * REGION;

/// Holes may also take this fraction of the lent bytes. Those are up to a quarter more than the data, which makes 1.5 times in all.
pub(super) const FRACTION: usize = 5;

/// Buffers that come and go need a choice of holes. They get as many bytes as were returned at a time up to this, and half as many beyond.
const FOR_CHURN: usize = 64 << 20;

/// The lent bytes during some time.
#[derive(Debug, Clone, Copy, Default)]
struct Demand {
    peak: usize,
    /// The most by which they have fallen between two ticks.
    fall: usize,
}

impl Demand {
    fn max(self, other: Self) -> Self {
        Self { peak: self.peak.max(other.peak), fall: self.fall.max(other.fall) }
    }
}

#[derive(Debug, Default)]
pub(super) struct Limit {
    current: Demand,
    /// The demand before each tick within [`PATIENCE`].
    earlier: VecDeque<(Duration, Demand)>,
    /// What the cgroup leaves for runs and holes together. Unlike its headroom, unpinning does not change this.
    room: Option<usize>,
}

impl Limit {
    pub(super) fn on_lent(&mut self, lent: usize) {
        self.current = self.current.max(Demand { peak: lent, fall: self.current.peak.saturating_sub(lent) });
    }

    pub(super) fn on_tick(&mut self, now: Duration, usage: Usage, headroom: Option<usize>) {
        self.earlier.retain(|(at, _)| now < *at + PATIENCE);
        self.earlier.push_back((now, self.current));
        self.current = Demand { peak: usage.lent, fall: 0 };
        self.room = headroom.map(|headroom| headroom.saturating_add(usage.lent + usage.holes));
    }

    /// The limit for all holes once the lent bytes no longer change.
    pub(super) fn at_rest(lent: usize) -> usize {
        BASE + lent / FRACTION
    }

    /// The limit for the holes of sparse regions. It includes what the recent peak would need again.
    pub(super) fn of_sparse(&self, lent: usize, dense_holes: usize) -> usize {
        let Demand { peak, fall } = self.earlier.iter().fold(self.current, |most, (_, demand)| most.max(*demand));
        BASE + (peak / FRACTION).saturating_sub(dense_holes) + (peak - lent) + fall.min(FOR_CHURN).max(fall / 2)
    }

    /// The limit for all holes that leaves as much of the cgroup's memory unused as they take.
    pub(super) fn of_cgroup(&self, lent: usize) -> usize {
        self.room.map_or(usize::MAX, |room| LEAST.max(room.saturating_sub(lent) / 2))
    }
}

//! Decides where the pool's buffers lie, and which of its regions are pinned for RDMA.
//!
//! A device pins a region as a whole, and kept bytes cannot move. So the *holes* of a pinned region are resident, while data in any
//! other region costs a copy each time that it is sent. The policy bounds the holes, and saves what copies it can within that bound:
//!
//! - New data fills pinned holes first, then those of other regions, and only then a new region.
//! - A dense region stays pinned until another one needs its locked memory, or a cgroup its holes.
//! - Sparse regions are unpinned when they are idle, or when their holes exceed [the limit](limit). The one that has been sparse for
//!   longest goes first, because new data evidently does not fit into it. The emptiest one is often that which is being filled.
//! - A region is pinned again once as many bytes as it has were copied from it. A sparse one rests first, and needs room for its holes.
//!
//! Regions are named by their first address, and must not touch. A step takes logarithmic time, for each hole of its region at most.
//!
//! Moving the data that the application keeps out of its region would avoid the holes, but would cost every transfer a copy.

mod limit;
mod region;
mod table;
#[cfg(test)]
mod tests;

use std::{ops::Range, time::Duration};

pub use self::region::{Kind, PATIENCE, REGION, Reason, SHARED_UP_TO, State, Usage, Use};
use self::{
    limit::Limit,
    table::{Entry, Holes, Order, Table},
};

/// After this time without a transfer, a region gives its locked memory to any transfer that waits.
pub const QUIET: Duration = Duration::from_secs(4);

/// New regions displace so many empty ones between two ticks. Beyond that, transfers of different lengths are taking turns.
const MOST_SWAPS: usize = 8;

/// The regions of a process.
#[derive(Debug, Default)]
pub struct Policy {
    table: Table,
    limit: Limit,
    /// The time of the last tick, which is exact enough for all events.
    now: Duration,
    /// How many regions were unpinned since then that were empty, but not quiet.
    swaps: usize,
}

impl Policy {
    /// Advances the time. `headroom` is how many more bytes the process may make resident, if that is limited.
    pub fn on_tick(&mut self, now: Duration, headroom: Option<usize>) {
        self.now = now;
        self.swaps = 0;
        self.limit.on_tick(now, self.usage(), headroom);
        while let Some(region) = self.table.first_if(Order::Resting, |entry| entry.changed + PATIENCE <= now) {
            self.table.change(region, |entry| entry.state = State::Rested);
        }
    }

    /// Adds a region, whose first `run` bytes are lent.
    pub fn on_mapped(&mut self, region: Range<usize>, kind: Kind, run: usize) {
        self.table.insert(region.clone(), kind);
        self.lend(region.start, region.start..region.start + run);
    }

    /// Lends `len` bytes, and returns their address. `None` if that needs a new region.
    pub fn take(&mut self, len: usize) -> Option<usize> {
        let fitting = |holes| self.table.holes(holes).at_least(len);
        let hole = match Kind::of_run(len) {
            Kind::Long => fitting(Holes::PinnedLong).next(),
            Kind::Shared => fitting(Holes::PinnedShared)
                .next()
                .or_else(|| fitting(Holes::Open).next())
                // The longest hole gets the most out of another registration.
                .or_else(|| fitting(Holes::Rested).next_back()),
        }?;
        self.lend(self.table.region_of(hole.start), hole.start..hole.start + len);
        Some(hole.start)
    }

    fn lend(&mut self, region: usize, run: Range<usize>) {
        let entry = self.table.lend(region, run);
        if entry.state == State::Rested {
            self.set_state(region, State::Open);
        }
        if entry.used != self.now {
            self.on_used(region);
        }
        self.limit.on_lent(self.usage().lent);
    }

    /// Takes a run back. A region that is empty and not pinned is forgotten, and the caller unmaps it.
    pub fn give(&mut self, region: usize, run: Range<usize>) {
        self.table.give(region, run);
        self.limit.on_lent(self.usage().lent);
    }

    /// Notes that a transfer uses the region. Once between two ticks is enough.
    pub fn on_used(&mut self, region: usize) {
        let turn = self.table.next_turn();
        self.table.change(region, |entry| {
            entry.used = self.now;
            entry.used_turn = turn;
        });
    }

    /// Returns a reason if a transfer that has found no registration should wait for one. Otherwise it is copied.
    pub fn reason_to_pin(&self, region: usize, purpose: Use) -> Option<Reason> {
        let entry = self.table.get(region)?;
        match (entry.state, purpose) {
            (State::Open, _) => Some(Reason::New),
            (State::Pinning, Use::Kept(_)) if entry.reason == Reason::Copies => None,
            (State::Pinning | State::Pinned, _) => Some(entry.reason),
            (State::Refused, _) if entry.changed == self.now => None,
            (_, Use::Buffer) => Some(Reason::Buffer),
            (_, Use::Kept(len)) => (len > entry.len / 2 && self.may_pin_again(entry)).then_some(Reason::MostOfKept),
        }
    }

    /// Notes that kept bytes are copied. Returns true if their region should be pinned for later transfers.
    pub fn on_copied(&mut self, region: usize, len: usize) -> bool {
        let Some(entry) = self.table.get(region) else { return false };
        let copied = entry.copied.saturating_add(len);
        let is_due = copied >= entry.len && self.may_pin_again(entry);
        self.table.change(region, |entry| entry.copied = if is_due { 0 } else { copied });
        is_due
    }

    /// Holes may fill only half of each limit here, so that the region is not soon unpinned again.
    fn may_pin_again(&self, entry: &Entry) -> bool {
        if entry.is_resident() || entry.changed == self.now {
            return false;
        }

        let Usage { lent, holes, .. } = self.usage();
        let holes = holes + entry.free();
        if entry.is_dense() {
            return entry.is_full() || holes <= self.limit.of_cgroup(lent) / 2;
        }
        entry.state != State::Resting && holes <= Limit::at_rest(lent).min(self.limit.of_cgroup(lent)) / 2
    }

    /// The registration of a region begins. [`on_pinned`](Self::on_pinned) or [`drain`](Self::drain) must follow.
    pub fn on_pinning(&mut self, region: usize, reason: Reason) {
        self.table.change(region, |entry| entry.reason = reason);
        self.set_state(region, State::Pinning);
    }

    pub fn on_pinned(&mut self, region: usize) {
        self.on_used(region);
        self.set_state(region, State::Pinned);
    }

    /// Lends nothing more from a region until [`on_unpinned`](Self::on_unpinned) or [`on_refused`](Self::on_refused).
    pub fn drain(&mut self, region: usize) {
        self.set_state(region, State::Draining);
    }

    /// A draining region has lost its registration, and the pages of its holes.
    pub fn on_unpinned(&mut self, region: usize) {
        self.swaps += usize::from(self.awaits_next_transfer(region));
        self.set_state(region, State::Resting);
    }

    /// The same for a region whose registration has failed.
    pub fn on_refused(&mut self, region: usize) {
        let is_for_kept = self.table.get(region).is_some_and(Entry::is_for_kept);
        self.set_state(region, if is_for_kept { State::Resting } else { State::Refused });
    }

    fn set_state(&mut self, region: usize, state: State) {
        self.table.change(region, |entry| {
            entry.state = state;
            entry.changed = self.now;
            entry.copied = 0;
        });
    }

    /// The next region to drain, while there are too many holes. Those of draining regions do not count, or a silent peer could
    /// leave no room for the others' transfers.
    pub fn excess(&self) -> Option<usize> {
        let totals = self.table.totals();
        let lent = totals.usage.lent;
        let is_short = totals.sparse_holes + totals.dense_holes > self.limit.of_cgroup(lent);
        let allowed = if is_short { limit::LEAST } else { self.limit.of_sparse(lent, totals.dense_holes) };

        if totals.sparse_holes > allowed {
            return self.table.ordered(Order::Sparse).next();
        }
        self.table.ordered(Order::DenseByHoles).next_back().filter(|_| is_short)
    }

    /// The next sparse region to unpin because nothing has used it.
    pub fn idle(&self) -> Option<usize> {
        self.unused_for(PATIENCE, Order::SparseByUse)
    }

    /// The empty regions whose place a new long one takes, because they were too short for its run. So a few transfers of different
    /// sizes take the memory of the largest one.
    pub fn replaced_by(&self, region: usize) -> Vec<usize> {
        let Some(new) = self.table.get(region).filter(|it| it.kind == Kind::Long && it.reason == Reason::New) else {
            return Vec::new();
        };
        let mut left = new.len;
        let fits = |empty: &usize| {
            left = left.saturating_sub(self.table.get(*empty).map_or(0, |entry| entry.len));
            left > 0
        };
        self.table.ordered(Order::EmptyLong).take_while(fits).collect()
    }

    /// The next region to give up its locked memory. If it has a transfer, [`on_used`](Self::on_used) moves on to another.
    pub fn displaced_for(&self, reason: Reason) -> Option<usize> {
        match reason {
            Reason::Reservation => self.table.ordered(Order::ByUse).next(),
            Reason::New => {
                self.table.ordered(Order::ByUse).find(|it| self.swaps < MOST_SWAPS || !self.awaits_next_transfer(*it))
            }
            Reason::Buffer | Reason::MostOfKept => {
                self.unused_for(QUIET, Order::ByUse).or_else(|| self.table.ordered(Order::KeptByUse).next())
            }
            Reason::Copies => self.unused_for(PATIENCE, Order::ByUse),
        }
    }

    fn awaits_next_transfer(&self, region: usize) -> bool {
        self.table.get(region).is_some_and(|entry| entry.free() == entry.len && self.now < entry.used + QUIET)
    }

    fn unused_for(&self, time: Duration, order: Order) -> Option<usize> {
        self.table.first_if(order, |entry| entry.used + time <= self.now)
    }

    /// The draining regions, latest first.
    pub fn draining(&self) -> impl Iterator<Item = usize> {
        self.table.ordered(Order::Draining).rev()
    }

    /// `None` if the region is forgotten.
    pub fn state(&self, region: usize) -> Option<State> {
        self.table.get(region).map(|entry| entry.state)
    }

    /// Returns true if the region is pinned, and has no run.
    pub fn is_empty(&self, region: usize) -> bool {
        self.table.get(region).is_some_and(|entry| entry.state == State::Pinned && entry.free() == entry.len)
    }

    pub fn holes_of(&self, region: usize) -> Vec<Range<usize>> {
        self.table.holes_of(region)
    }

    pub fn count_pinned(&self) -> usize {
        self.table.ordered(Order::ByUse).len()
    }

    /// How many shared regions are pinned and empty.
    pub fn count_spare(&self) -> usize {
        self.table.ordered(Order::EmptyShared).len()
    }

    pub fn usage(&self) -> Usage {
        self.table.totals().usage
    }
}

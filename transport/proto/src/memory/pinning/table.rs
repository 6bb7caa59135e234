//! The regions and their holes, with the indexes and sums that spare the policy any search.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
    time::Duration,
};

use super::{
    limit::FRACTION,
    region::{Kind, Reason, State, Usage},
};
use crate::memory::free_ranges::FreeRanges;

/// The lists of holes. All holes of a region are in the same one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Holes {
    PinnedShared,
    PinnedLong,
    Open,
    Rested,
    /// Nothing is lent from these.
    Closed,
}

/// The indexes of regions. [`Entry::key`] says which regions each has, and in what order.
#[derive(Debug, Clone, Copy)]
pub(super) enum Order {
    ByUse,
    KeptByUse,
    SparseByUse,
    Sparse,
    DenseByHoles,
    EmptyShared,
    EmptyLong,
    Draining,
    Resting,
}

impl Order {
    const ALL: [Self; 9] = [
        Self::ByUse,
        Self::KeptByUse,
        Self::SparseByUse,
        Self::Sparse,
        Self::DenseByHoles,
        Self::EmptyShared,
        Self::EmptyLong,
        Self::Draining,
        Self::Resting,
    ];
}

/// One region. A *turn* is a number that orders events, of which many have the same time.
#[derive(Debug, Clone, Copy)]
pub(super) struct Entry {
    pub(super) len: usize,
    pub(super) kind: Kind,
    lent: usize,
    runs: usize,
    pub(super) state: State,
    /// When it got that state.
    pub(super) changed: Duration,
    /// The bytes that were copied from it since.
    pub(super) copied: usize,
    /// When it got that state, or was last dense or empty while it was pinned.
    turn: u64,
    /// Why it was last pinned.
    pub(super) reason: Reason,
    pub(super) used: Duration,
    pub(super) used_turn: u64,
}

impl Entry {
    pub(super) fn free(&self) -> usize {
        self.len - self.lent
    }

    /// Returns true if unpinning would gain next to nothing.
    pub(super) fn is_full(&self) -> bool {
        self.free() <= self.len / 16
    }

    /// Three runs of 2 MiB and a page leave a quarter of their region free. That counts as dense too, because no fourth one fits.
    pub(super) fn is_dense(&self) -> bool {
        let is_packed = self.kind == Kind::Shared && self.free() <= self.len / 4 && self.free() * self.runs < self.lent;
        is_packed || self.free() <= self.lent / FRACTION
    }

    /// Returns true if its holes have pages.
    pub(super) fn is_resident(&self) -> bool {
        matches!(self.state, State::Pinning | State::Pinned | State::Draining)
    }

    pub(super) fn is_for_kept(&self) -> bool {
        matches!(self.reason, Reason::MostOfKept | Reason::Copies)
    }

    fn holes(&self) -> Holes {
        match (self.state, self.kind) {
            (State::Pinning, _) if self.is_for_kept() => Holes::Closed,
            (State::Pinned, Kind::Shared) => Holes::PinnedShared,
            (State::Pinned | State::Pinning, Kind::Long) => Holes::PinnedLong,
            (State::Open | State::Pinning | State::Refused, Kind::Shared) => Holes::Open,
            (State::Rested, Kind::Shared) if !self.is_dense() => Holes::Rested,
            _ => Holes::Closed,
        }
    }

    #[inline]
    fn key(&self, order: Order) -> Option<u64> {
        let is_pinned = self.state == State::Pinned;
        match order {
            Order::ByUse => (is_pinned || self.state == State::Draining).then_some(self.used_turn),
            Order::KeptByUse => (is_pinned && self.is_for_kept()).then_some(self.used_turn),
            Order::SparseByUse => (is_pinned && !self.is_dense()).then_some(self.used_turn),
            Order::Sparse => (is_pinned && !self.is_dense()).then_some(self.turn),
            Order::DenseByHoles => (is_pinned && self.is_dense() && !self.is_full()).then_some(self.free() as u64),
            Order::EmptyShared => (is_pinned && self.lent == 0 && self.kind == Kind::Shared).then_some(0),
            Order::EmptyLong => (is_pinned && self.lent == 0 && self.kind == Kind::Long).then_some(self.len as u64),
            Order::Draining => (self.state == State::Draining).then_some(self.turn),
            Order::Resting => (self.state == State::Resting).then_some(self.turn),
        }
    }
}

#[derive(Debug, Default)]
pub(super) struct Totals {
    pub(super) usage: Usage,
    /// The holes of the regions that are [`State::Pinned`].
    pub(super) sparse_holes: usize,
    pub(super) dense_holes: usize,
}

impl Totals {
    /// Calls `apply` with each sum that the entry is a part of, and that part.
    fn count(&mut self, entry: &Entry, apply: impl Fn(&mut usize, usize)) {
        apply(&mut self.usage.lent, entry.lent);
        if entry.is_resident() {
            apply(&mut self.usage.pinned, entry.len);
            apply(&mut self.usage.holes, entry.free());
        }
        if entry.state == State::Pinned {
            apply(if entry.is_dense() { &mut self.dense_holes } else { &mut self.sparse_holes }, entry.free());
        }
    }
}

#[derive(Debug, Default)]
pub(super) struct Table {
    entries: BTreeMap<usize, Entry>,
    holes: [FreeRanges; Holes::Closed as usize + 1],
    orders: [BTreeSet<(u64, usize)>; Order::ALL.len()],
    totals: Totals,
    turns: u64,
}

impl Table {
    pub(super) fn insert(&mut self, region: Range<usize>, kind: Kind) {
        let entry = Entry {
            len: region.len(),
            kind,
            lent: 0,
            runs: 0,
            state: State::Open,
            changed: Duration::ZERO,
            copied: 0,
            turn: 0,
            reason: Reason::New,
            used: Duration::ZERO,
            used_turn: 0,
        };
        self.entries.insert(region.start, entry);
        self.totals.usage.mapped += entry.len;
        self.holes[entry.holes() as usize].give(region);
    }

    /// Returns the region as it was before.
    pub(super) fn lend(&mut self, region: usize, run: Range<usize>) -> Entry {
        let before = self.entries[&region];
        let was_free = self.holes[before.holes() as usize].take(&run);
        assert!(was_free, "runs never overlap");
        self.change(region, |entry| {
            entry.lent += run.len();
            entry.runs += 1;
        });
        before
    }

    pub(super) fn give(&mut self, region: usize, run: Range<usize>) {
        self.holes[self.entries[&region].holes() as usize].give(run.clone());
        self.change(region, |entry| {
            entry.lent -= run.len();
            entry.runs -= 1;
        });
    }

    /// Changes a region, unless it is forgotten, and updates all that depends on it.
    pub(super) fn change(&mut self, region: usize, change: impl FnOnce(&mut Entry)) {
        let turn = self.next_turn();
        let Some(entry) = self.entries.get_mut(&region) else { return };
        let old = *entry;
        change(entry);
        if entry.state != old.state || (old.state == State::Pinned && (old.is_dense() || old.lent == 0)) {
            entry.turn = turn;
        }
        let new = *entry;
        let stays = new.lent > 0 || new.is_resident();

        self.totals.count(&old, |sum, part| *sum -= part);
        self.totals.count(&new, |sum, part| *sum += part);

        for order in Order::ALL {
            let index = &mut self.orders[order as usize];
            let key = new.key(order).filter(|_| stays);
            if key != old.key(order) {
                if let Some(old) = old.key(order) {
                    index.remove(&(old, region));
                }
                index.extend(key.map(|key| (key, region)));
            }
        }

        if !stays {
            self.holes[old.holes() as usize].take(&(region..region + old.len));
            self.totals.usage.mapped -= old.len;
            self.entries.remove(&region);
        } else if new.holes() != old.holes() {
            for hole in self.holes_within(region, &old) {
                self.holes[old.holes() as usize].take(&hole);
                self.holes[new.holes() as usize].give(hole);
            }
        }
    }

    pub(super) fn next_turn(&mut self) -> u64 {
        self.turns += 1;
        self.turns
    }

    pub(super) fn get(&self, region: usize) -> Option<&Entry> {
        self.entries.get(&region)
    }

    pub(super) fn region_of(&self, hole: usize) -> usize {
        *self.entries.range(..=hole).next_back().expect("a hole lies in a region").0
    }

    pub(super) fn holes(&self, holes: Holes) -> &FreeRanges {
        &self.holes[holes as usize]
    }

    pub(super) fn holes_of(&self, region: usize) -> Vec<Range<usize>> {
        self.get(region).map_or_else(Vec::new, |entry| self.holes_within(region, entry))
    }

    fn holes_within(&self, region: usize, entry: &Entry) -> Vec<Range<usize>> {
        self.holes(entry.holes()).within(region..region + entry.len).collect()
    }

    pub(super) fn ordered(&self, order: Order) -> impl DoubleEndedIterator<Item = usize> + ExactSizeIterator {
        self.orders[order as usize].iter().map(|(_, region)| *region)
    }

    pub(super) fn first_if(&self, order: Order, is_due: impl FnOnce(&Entry) -> bool) -> Option<usize> {
        self.ordered(order).next().filter(|region| is_due(&self.entries[region]))
    }

    pub(super) fn totals(&self) -> &Totals {
        &self.totals
    }
}

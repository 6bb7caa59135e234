//! A process that obeys the policy in simulated time, and keeps its own account of the pages.

use std::{
    collections::{BTreeMap, VecDeque},
    time::Duration,
};

use crate::memory::pinning::{Kind, Policy, REGION, Reason, State, Use};

const PAGE: usize = 4096;
const TICK: Duration = Duration::from_secs(2);

/// Regions begin at multiples of this.
const SPACING: usize = 1 << 30;

#[derive(Clone, Copy)]
pub(super) struct Block {
    at: usize,
    pub(super) len: usize,
}

impl Block {
    pub(super) fn region(self) -> usize {
        self.at / SPACING * SPACING
    }
}

/// The pool's default size class.
fn class_of(len: usize) -> usize {
    let payload = len - PAGE;
    payload.next_multiple_of(PAGE.max(payload.next_power_of_two() / 8)) + PAGE
}

#[derive(Default)]
struct Region {
    len: usize,
    lent: usize,
    is_pinned: bool,
    pins: usize,
}

#[derive(Default)]
pub(super) struct Host {
    pub(super) policy: Policy,
    regions: BTreeMap<usize, Region>,
    /// The end of each run, and the number of references to it.
    runs: BTreeMap<usize, (usize, usize)>,
    mappings: usize,
    in_flight: VecDeque<Block>,
    now: Duration,
    last_tick: Duration,
    /// How many transfers are in flight at once.
    pub(super) depth: usize,
    pub(super) cgroup: Option<usize>,
    pub(super) lockable: Option<usize>,
    /// The bytes of all transfers, of their copies, and of all registrations.
    pub(super) moved: usize,
    pub(super) copied: usize,
    pub(super) registered: usize,
    pub(super) most_in_flight: usize,
    /// The most registrations that one region has had.
    pub(super) most_pins: usize,
}

impl Host {
    pub(super) fn new(depth: usize) -> Self {
        Self { depth, ..Self::default() }
    }

    pub(super) fn resident(&self) -> usize {
        let resident = self.regions.values().map(|it| if it.is_pinned { it.len } else { it.lent }).sum();
        let usage = self.policy.usage();
        assert_eq!(usage.lent + usage.holes, resident);
        resident
    }

    pub(super) fn receive(&mut self, len: usize) -> Block {
        let run = class_of(len);
        let at = self.policy.take(run).unwrap_or_else(|| self.map(run));
        assert!(self.runs.range(..at + run).next_back().is_none_or(|(_, (end, _))| *end <= at), "runs overlap");
        self.runs.insert(at, (at + run, 1));

        let block = Block { at, len };
        let region = self.regions.get_mut(&block.region()).unwrap();
        assert!(at + run <= block.region() + region.len);
        region.lent += run;
        if !self.transfer(block, Use::Buffer) {
            self.copied += len;
        }
        block
    }

    pub(super) fn send(&mut self, block: Block) {
        if self.transfer(block, Use::Kept(block.len)) {
            return;
        }
        self.copied += block.len;
        if self.policy.on_copied(block.region(), block.len) {
            self.pin(block.region(), Reason::Copies);
        }
        let staging = self.receive(block.len);
        self.free(staging);
    }

    pub(super) fn free(&mut self, block: Block) {
        let (end, references) = self.runs.get_mut(&block.at).unwrap();
        *references -= 1;
        if *references == 0 {
            self.regions.get_mut(&block.region()).unwrap().lent -= *end - block.at;
            self.policy.give(block.region(), block.at..*end);
            self.runs.remove(&block.at);
            self.unmap_if_forgotten(block.region());
        }
    }

    pub(super) fn finish_transfers(&mut self, left: usize) {
        while self.in_flight.len() > left {
            let block = self.in_flight.pop_front().unwrap();
            self.free(block);
        }
    }

    pub(super) fn pass(&mut self, time: Duration) {
        self.now += time;
        while self.last_tick + TICK <= self.now {
            self.last_tick += TICK;
            self.policy.on_tick(self.last_tick, self.cgroup.map(|limit| limit.saturating_sub(self.resident())));
            while let Some(region) = self.policy.idle() {
                self.unpin(region);
            }
            self.trim();
        }
    }

    fn map(&mut self, run: usize) -> usize {
        self.mappings += 1;
        let at = self.mappings * SPACING;
        let kind = Kind::of_run(run);
        let len = if kind == Kind::Shared { REGION } else { run };
        self.regions.insert(at, Region { len, ..Region::default() });
        self.policy.on_mapped(at..at + len, kind, run);
        at
    }

    fn unmap_if_forgotten(&mut self, region: usize) {
        let Region { lent, is_pinned, .. } = self.regions[&region];
        assert_eq!(self.policy.state(region).is_some(), lent > 0 || is_pinned);
        if lent == 0 && !is_pinned {
            self.regions.remove(&region);
        }
    }

    fn transfer(&mut self, block: Block, purpose: Use) -> bool {
        let region = block.region();
        let was_pinned = self.policy.state(region) == Some(State::Pinned);
        if !was_pinned && !self.policy.reason_to_pin(region, purpose).is_some_and(|reason| self.pin(region, reason)) {
            return false;
        }

        self.policy.on_used(region);
        self.moved += block.len;
        self.runs.get_mut(&block.at).unwrap().1 += 1;
        self.in_flight.push_back(block);
        self.most_in_flight = self.most_in_flight.max(self.in_flight.iter().map(|block| block.len).sum());
        if !was_pinned {
            self.trim();
        }
        self.finish_transfers(self.depth - 1);
        true
    }

    fn pin(&mut self, region: usize, reason: Reason) -> bool {
        self.policy.on_pinning(region, reason);
        for empty in self.policy.replaced_by(region) {
            self.unpin(empty);
        }
        while self.lockable.is_some_and(|most| self.policy.usage().pinned > most) {
            if !(0..=self.depth).any(|_| self.policy.displaced_for(reason).is_some_and(|other| self.unpin(other))) {
                self.policy.drain(region);
                self.policy.on_refused(region);
                return false;
            }
        }

        self.policy.on_pinned(region);
        let region = self.regions.get_mut(&region).unwrap();
        assert!(!std::mem::replace(&mut region.is_pinned, true));
        region.pins += 1;
        self.most_pins = self.most_pins.max(region.pins);
        self.registered += region.len;
        true
    }

    fn trim(&mut self) {
        while let Some(region) = self.policy.excess() {
            self.policy.drain(region);
        }
        for region in self.policy.draining().collect::<Vec<_>>() {
            self.unpin(region);
        }
    }

    fn unpin(&mut self, region: usize) -> bool {
        if self.in_flight.iter().any(|block| block.region() == region) {
            self.policy.on_used(region);
            return false;
        }

        self.policy.drain(region);
        let own = self.regions.get_mut(&region).unwrap();
        assert_eq!(self.policy.holes_of(region).iter().map(|hole| hole.len()).sum::<usize>(), own.len - own.lent);
        assert!(std::mem::take(&mut own.is_pinned));
        self.policy.on_unpinned(region);
        self.unmap_if_forgotten(region);
        true
    }
}

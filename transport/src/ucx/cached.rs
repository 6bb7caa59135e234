//! Counts the application's memory that UCX's registration cache may keep pinned.
//!
//! The cache keeps a registration after its transfer, so that a reused buffer is registered once. It merges ranges that
//! overlap, and does not tell what it holds. So this file has the ranges that were given to it, merged in the same way.
//! Each stays charged to the budget until the cache was told to drop it.

use std::{
    collections::BTreeMap,
    ops::Range,
    sync::Arc,
    time::{Duration, Instant},
};

use crate::memory::locked::Charge;

/// How long a range must be unused before it makes room for another. If the buffers in use exceed the budget, some of them
/// stay registered and the others are copied. That is cheaper than registering each in turn.
const STALE: Duration = Duration::from_secs(1);

/// The least time between two searches for stale ranges, which visit all of them.
const SWEEP_INTERVAL: Duration = Duration::from_millis(100);

/// UCX's cache aligns ranges to this many bytes before it compares them.
const ALIGNMENT: usize = 16;

struct Entry {
    end: usize,
    used: Instant,
    /// Transfers that use the range hold a clone.
    charge: Arc<Charge>,
}

/// Ranges of addresses that do not overlap, by their start.
#[derive(Default)]
pub(super) struct Cached {
    entries: BTreeMap<usize, Entry>,
    swept: Option<Instant>,
}

impl Cached {
    /// Records that `range` is about to be registered. Calls `charge` if the cache will pin more, and returns `None` if that
    /// refuses. The caller holds the result during its transfer.
    pub(super) fn admit(
        &mut self,
        range: &Range<usize>,
        now: Instant,
        charge: impl FnOnce(&Range<usize>) -> Option<Charge>,
    ) -> Option<Arc<Charge>> {
        let range = range.start / ALIGNMENT * ALIGNMENT..range.end.next_multiple_of(ALIGNMENT);
        let before_end = self.entries.range(..range.end).rev();
        let overlapping = before_end.take_while(|(_, entry)| entry.end > range.start);
        let merged =
            overlapping.fold(range.clone(), |all, (start, entry)| all.start.min(*start)..all.end.max(entry.end));
        if let Some(entry) = self.entries.get_mut(&merged.start).filter(|entry| entry.end == merged.end) {
            entry.used = now;
            return Some(entry.charge.clone());
        }
        let charge = Arc::new(charge(&merged)?);
        while let Some((&start, _)) = self.entries.range(merged.clone()).next() {
            self.entries.remove(&start);
        }
        self.entries.insert(merged.start, Entry { end: merged.end, used: now, charge: charge.clone() });
        Some(charge)
    }

    /// Gives stale ranges back to the budget. `evict` must remove a range from UCX's cache. Returns whether there were any.
    pub(super) fn sweep(&mut self, now: Instant, mut evict: impl FnMut(Range<usize>)) -> bool {
        if self.swept.is_some_and(|swept| now.saturating_duration_since(swept) < SWEEP_INTERVAL) {
            return false;
        }
        self.swept = Some(now);
        let before = self.entries.len();
        self.entries.retain(|start, entry| {
            let is_stale = Arc::strong_count(&entry.charge) == 1 && now.saturating_duration_since(entry.used) >= STALE;
            if is_stale {
                evict(*start..entry.end);
            }
            !is_stale
        });
        self.entries.len() < before
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::memory::locked::{Budget, Use};

    /// Returns what was charged for a range, and the charge. The budget has 2,100 bytes for the application.
    fn bed() -> impl Fn(&mut Cached, Range<usize>, Instant) -> (usize, Option<Arc<Charge>>) {
        let budget: &'static Budget = Box::leak(Box::new(Budget::new(6400)));
        move |cached, range, now| {
            let mut charged = 0;
            let held = cached.admit(&range, now, |merged| {
                charged = merged.len();
                budget.charge(Use::Application, charged as u64)
            });
            (charged, held)
        }
    }

    #[test]
    fn a_reused_range_is_charged_once_and_overlapping_ones_are_merged() {
        let (admit, mut cached, now) = (bed(), Cached::default(), Instant::now());
        for (range, charged) in
            [(160..320, 160), (160..320, 0), (200..300, 0), (320..480, 160), (310..330, 320), (100..170, 384)]
        {
            let (found, held) = admit(&mut cached, range.clone(), now);
            assert_eq!((found, held.is_some()), (charged, true), "{range:?}");
        }
        assert_eq!(cached.entries.len(), 1);
        assert!(admit(&mut cached, 1600..3312, now).1.is_some(), "the merged ranges are no longer charged");
    }

    #[test]
    fn only_ranges_that_nobody_uses_make_room() {
        let (admit, mut cached, start) = (bed(), Cached::default(), Instant::now());
        let _in_flight = admit(&mut cached, 0..640, start);
        for range in [640..1280, 1280..1920] {
            admit(&mut cached, range, start);
        }
        assert!(admit(&mut cached, 1920..2560, start).1.is_none());
        assert!(!cached.sweep(start, |range| panic!("{range:?} was just used")));
        let (later, mut evicted) = (start + STALE, Vec::new());
        admit(&mut cached, 1280..1920, later);
        assert!(cached.sweep(later, |range| evicted.push((range.start, range.end))));
        assert_eq!(evicted, [(640, 1280)]);
        assert!(admit(&mut cached, 1920..2560, later).1.is_some());
    }
}

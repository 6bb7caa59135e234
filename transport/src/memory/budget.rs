//! Budgets for what all connections of the process share: its memory mappings, and its [idle] buffers of shared memory.
//!
//! Linux allows a process `vm.max_map_count` mappings, and each buffer of shared memory is one. At the limit, every `mmap`
//! fails, also the allocator's.

pub(crate) mod idle;
pub(crate) mod others;
pub(crate) mod reserve;

use std::sync::atomic::{AtomicUsize, Ordering};

use once_cell::race::OnceBox;

/// Linux's default for `vm.max_map_count`.
const DEFAULT_MAX_MAPPINGS: usize = 65_530;

fn max_mappings() -> usize {
    static MAX: OnceBox<usize> = OnceBox::new();
    *MAX.get_or_init(|| {
        let text = std::fs::read_to_string("/proc/sys/vm/max_map_count").unwrap_or_default();
        Box::new(text.trim().parse().unwrap_or(DEFAULT_MAX_MAPPINGS))
    })
}

/// Mappings that shared memory leaves free for the allocator and for threads, each of which takes about six.
const SPARE_MAPPINGS: usize = 1024;

/// All mappings of shared memory. Above this budget, connections make do with the buffers that they have, and new ones use TCP.
pub(crate) static MAPPINGS: Budget =
    Budget::new(|| (max_mappings() / 2).min(max_mappings().saturating_sub(others::count() + SPARE_MAPPINGS)));

/// Adapts [`MAPPINGS`] to what the rest of the process has mapped. Most calls only read the clock.
pub(crate) fn review_mappings() {
    others::recount(MAPPINGS.used.load(Ordering::Relaxed));
}

/// Returns true if [`MAPPINGS`] is exceeded, or the [reserve] is spent. A process that is short maps nothing new, so only this notices
/// when the shortage is over.
pub(crate) fn is_still_short_of_mappings() -> bool {
    if MAPPINGS.is_exceeded() {
        review_mappings();
    }
    MAPPINGS.is_exceeded() || !reserve::hold()
}

/// The mappings of peers' buffers that the application has got bytes of. It may keep them beyond their connection, so they get
/// at most half of [`MAPPINGS`].
pub(crate) static LENT_MAPPINGS: Budget = Budget::new(|| DEFAULT_MAX_MAPPINGS.min(max_mappings()) / 4);

/// The bytes by which those buffers are larger than the data in them.
pub(crate) static LENT_SLACK: Budget = Budget::new(|| 64 << 20);

/// A counter with a limit. It orders nothing.
pub(crate) struct Budget {
    used: AtomicUsize,
    limit: fn() -> usize,
}

impl Budget {
    const fn new(limit: fn() -> usize) -> Self {
        Self { used: AtomicUsize::new(0), limit }
    }

    /// Counts an amount, even beyond the limit.
    pub(crate) fn count(&'static self, amount: usize) -> Share {
        self.used.fetch_add(amount, Ordering::Relaxed);
        Share { budget: self, amount }
    }

    /// Counts an amount if it fits.
    pub(crate) fn take(&'static self, amount: usize) -> Option<Share> {
        let share = self.count(amount);
        (!self.is_exceeded()).then_some(share)
    }

    pub(crate) fn is_exceeded(&self) -> bool {
        self.used.load(Ordering::Relaxed) > (self.limit)()
    }
}

/// An amount that counts against a budget until this is dropped.
pub(crate) struct Share {
    budget: &'static Budget,
    amount: usize,
}

impl Drop for Share {
    fn drop(&mut self) {
        self.budget.used.fetch_sub(self.amount, Ordering::Relaxed);
    }
}

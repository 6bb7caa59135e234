//! A counter that tasks can wait on, at no cost to those who change it while nobody waits.
//!
//! The mark of a waiter is a bit of the counter itself. So a subtraction either sees the mark and wakes the waiter, or comes before
//! it, and the waiter sees the subtraction and all that its thread did earlier. `tests/models.rs` checks this file with loom.

use std::sync::atomic::Ordering::{AcqRel, Acquire};

use super::sync::{AtomicU64, Notify};

const HAS_WAITERS: u64 = 1 << 63;

#[derive(Default)]
pub(super) struct Counter {
    word: AtomicU64,
    changed: Notify,
}

impl Counter {
    pub(super) fn get(&self) -> u64 {
        self.word.load(Acquire) & !HAS_WAITERS
    }

    /// Adds what `amount` makes of the value, or fails if that is `None`. Returns the value before.
    pub(super) fn add_with(&self, amount: impl Fn(u64) -> Option<u64>) -> Result<u64, u64> {
        let value = |word| word & !HAS_WAITERS;
        let update = |word| Some(word + amount(value(word))?);
        self.word.try_update(AcqRel, Acquire, update).map(value).map_err(value)
    }

    /// Subtracts an amount, which may be zero, and lets all waiters check again.
    #[inline]
    pub(super) fn sub(&self, amount: u64) {
        if self.word.fetch_sub(amount, AcqRel) & HAS_WAITERS != 0 {
            self.wake();
        }
    }

    #[cold]
    fn wake(&self) {
        // In this order, a waiter whose mark is cleared here is also woken.
        self.word.fetch_and(!HAS_WAITERS, AcqRel);
        self.changed.notify_waiters();
    }

    /// Calls `check`, and again after each subtraction, until it has a result.
    pub(super) async fn until<T>(&self, mut check: impl FnMut() -> Option<T>) -> T {
        loop {
            let changed = self.changed.notified();
            self.word.fetch_or(HAS_WAITERS, AcqRel);
            if let Some(result) = check() {
                return result;
            }
            changed.await;
        }
    }
}

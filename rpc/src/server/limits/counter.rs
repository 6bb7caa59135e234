//! A counter that tasks can wait on, at no cost to those who change it while nobody waits.
//!
//! The mark of a waiter is a bit of the counter itself. So a subtraction either sees the mark and wakes the waiter, or comes before
//! it, and the waiter sees the subtraction and all that its thread did earlier. `tests/models.rs` checks this file with loom.

use std::sync::atomic::Ordering::{AcqRel, Acquire, Relaxed};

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

    /// Returns the value before.
    #[inline]
    pub(super) fn add(&self, amount: u64) -> u64 {
        self.word.fetch_add(amount, Relaxed) & !HAS_WAITERS
    }

    /// Adds what `amount` makes of the value, and returns that.
    pub(super) fn add_with(&self, amount: impl Fn(u64) -> u64) -> u64 {
        let update = |word| Some(word + amount(word & !HAS_WAITERS));
        let (Ok(before) | Err(before)) = self.word.fetch_update(Relaxed, Relaxed, update);
        amount(before & !HAS_WAITERS)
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

    /// Calls `check` with the value, and again after each subtraction, until it has a result.
    pub(super) async fn until<T>(&self, mut check: impl FnMut(u64) -> Option<T>) -> T {
        loop {
            let changed = self.changed.notified();
            if let Some(result) = check(self.word.fetch_or(HAS_WAITERS, AcqRel) & !HAS_WAITERS) {
                return result;
            }
            changed.await;
        }
    }
}

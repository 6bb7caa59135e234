//! Permits for running calls and for the bytes of their requests.
//!
//! One counter has all permits that are granted. Far from the limit, each shard takes a batch of them, and its calls then take and
//! return permits without touching that counter. When a batch does not fit any more, all shards return their spare permits and
//! close. Calls then use the counter itself, so a call is refused only if the running ones really leave no room. The shards open
//! again when the load is far from the limit.
//!
//! Batches move, and shards open and close, only under one lock. `tests/models.rs` checks this file with loom.

use std::sync::PoisonError;
use std::sync::atomic::Ordering::{AcqRel, Acquire};

use crossbeam_utils::CachePadded;

use super::counter::Counter;
use super::sync::{AtomicU64, Mutex, MutexGuard};

/// One call in a word that counts calls and bytes, so that one addition does both.
const CALL: u64 = 1 << 40;

/// The word of a shard that takes no permits. It is negative as a signed number.
const CLOSED: u64 = 1 << 63;

/// What a shard takes when it runs out. It keeps what its calls return, so it needs few batches.
const BATCH: Load = Load { calls: 16, bytes: 256 << 10 };

/// Whatever the limit is, batches end here, so that spare permits cannot overflow a word.
const MAX_BATCHED: Load = Load { calls: 1 << 20, bytes: CALL / 4 };

/// A number of calls, and the bytes of their requests.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Load {
    pub(crate) calls: u64,
    pub(crate) bytes: u64,
}

impl Load {
    #[inline]
    pub(super) fn word(self) -> u64 {
        self.calls * CALL + self.bytes
    }

    pub(super) fn of(word: u64) -> Self {
        Self { calls: word / CALL, bytes: word % CALL }
    }

    pub(super) fn plus(self, other: Self) -> Self {
        Self { calls: self.calls + other.calls, bytes: self.bytes + other.bytes }
    }

    pub(super) fn is_within(self, limit: Self) -> bool {
        self.calls <= limit.calls && self.bytes <= limit.bytes
    }
}

pub(super) struct Permits<const SHARDS: usize> {
    granted: Counter,
    /// Granted permits that no call has, or [`CLOSED`].
    spare: Box<[CachePadded<AtomicU64>; SHARDS]>,
    are_shards_open: Mutex<bool>,
}

impl<const SHARDS: usize> Default for Permits<SHARDS> {
    fn default() -> Self {
        let spare = Box::new(std::array::from_fn(|_| AtomicU64::new(CLOSED).into()));
        Self { granted: Counter::default(), spare, are_shards_open: Mutex::new(false) }
    }
}

impl<const SHARDS: usize> Permits<SHARDS> {
    /// Takes permits, through a shard if one is given. The error has the load that leaves no room for them.
    pub(super) fn take(&self, shard: Option<usize>, wanted: Load, limit: Load) -> Result<(), Load> {
        match shard.map(|shard| (shard, self.take_spare(shard, wanted))) {
            Some((_, Ok(_))) => Ok(()),
            Some((shard, Err(spare))) if spare != CLOSED => self.take_with_batch(shard, wanted, limit),
            _ => self.take_directly(wanted, limit),
        }
    }

    /// Takes permits that a shard has. Returns its word in both cases.
    #[inline(always)]
    pub(super) fn take_spare(&self, shard: usize, wanted: Load) -> Result<u64, u64> {
        let word = wanted.word();
        let take = |spare: u64| (spare as i64 >= word as i64 && spare % CALL >= wanted.bytes).then(|| spare - word);
        self.spare[shard].try_update(AcqRel, Acquire, take)
    }

    /// Returns permits, which may be none. That lets all waiters check again, unless an open shard keeps them.
    #[inline(always)]
    pub(super) fn give(&self, shard: Option<usize>, permits: Load) {
        let word = permits.word();
        let keep = |spare| (spare != CLOSED).then(|| spare + word);
        if shard.is_none_or(|shard| self.spare[shard].try_update(AcqRel, Acquire, keep).is_err()) {
            self.granted.sub(word);
        }
    }

    #[cold]
    fn take_with_batch(&self, shard: usize, wanted: Load, limit: Load) -> Result<(), Load> {
        let mut are_open = self.lock();
        if *are_open && self.grant(wanted.plus(BATCH), batched(limit)).is_ok() {
            self.spare[shard].fetch_add(BATCH.word(), AcqRel);
            return Ok(());
        }
        self.close(&mut are_open);
        self.grant(wanted, limit).map(drop)
    }

    #[inline(never)]
    fn take_directly(&self, wanted: Load, limit: Load) -> Result<(), Load> {
        let Ok(load) = self.grant(wanted, limit) else {
            // Shards may have spare permits.
            let mut are_open = self.lock();
            self.close(&mut are_open);
            return self.grant(wanted, limit).map(drop);
        };
        // With this distance, many calls come between an opening and the next closing.
        let Load { calls, bytes } = load.plus(Load::of(BATCH.word() * SHARDS as u64));
        if (Load { calls: 2 * calls, bytes: 2 * bytes }).is_within(batched(limit)) {
            self.open();
        }
        Ok(())
    }

    /// Takes as many bytes as are left of `limit`, but at most `most`.
    pub(super) fn take_rest(&self, most: u64, limit: u64) -> u64 {
        let mut are_open = self.lock();
        self.close(&mut are_open);
        let rest = |word| limit.saturating_sub(Load::of(word).bytes).min(most);
        let (Ok(before) | Err(before)) = self.granted.add_with(|word| Some(rest(word)));
        rest(before)
    }

    /// Returns what was granted before, in both cases.
    fn grant(&self, wanted: Load, limit: Load) -> Result<Load, Load> {
        let fits = |word| Load::of(word).plus(wanted).is_within(limit).then(|| wanted.word());
        self.granted.add_with(fits).map(Load::of).map_err(Load::of)
    }

    fn open(&self) {
        let mut are_open = self.lock();
        if !std::mem::replace(&mut *are_open, true) {
            self.spare.iter().for_each(|spare| _ = spare.swap(0, AcqRel));
            // A waiter relies on closed shards, and closes them again if it still finds no room.
            self.granted.sub(0);
        }
    }

    fn close(&self, are_open: &mut bool) {
        if std::mem::take(are_open) {
            self.granted.sub(self.spare.iter().map(|spare| spare.swap(CLOSED, AcqRel)).sum());
        }
    }

    /// Calls `attempt`, and again whenever permits were returned, until it has a result. An attempt without one must have failed
    /// to [take](Self::take) permits, or wait for a [`give`](Self::give) that names no shard.
    pub(super) async fn until<T>(&self, attempt: impl FnMut() -> Option<T>) -> T {
        self.granted.until(attempt).await
    }

    /// The permits that calls have.
    pub(super) fn in_use(&self) -> Load {
        let are_open = self.lock();
        let spare = Load::of(if *are_open { self.spare.iter().map(|spare| spare.load(Acquire)).sum() } else { 0 });
        let granted = Load::of(self.granted.get());
        Load { calls: granted.calls.saturating_sub(spare.calls), bytes: granted.bytes.saturating_sub(spare.bytes) }
    }

    fn lock(&self) -> MutexGuard<'_, bool> {
        self.are_shards_open.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn batched(limit: Load) -> Load {
    Load { calls: limit.calls.min(MAX_BATCHED.calls), bytes: limit.bytes.min(MAX_BATCHED.bytes) }
}

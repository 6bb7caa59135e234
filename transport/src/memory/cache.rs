//! Freed runs that still have their pages, by size class.

use std::sync::atomic::{AtomicUsize, Ordering};

use super::{
    PAGE,
    region::{Reuse, Run},
};
use crate::{lock::Mutex, proto::pinning::SHARED_UP_TO};

/// Bytes that a cache keeps over all classes, unless a single class asks for more.
pub(super) const CACHED: usize = 256 << 20;

/// A cache takes runs of pinned regions only up to this many bytes. They save no page faults, but only the lock of the arena.
const CACHED_PINNED: usize = 8 << 20;

/// A miss does not shrink a cache below this fraction of the bytes that it has recently missed.
const MISSED_FRACTION: usize = 8;

/// One size class of a pool.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SizeClass {
    /// Size of each buffer, bytes.
    pub size: usize,
    /// How many free buffers to keep for reuse.
    pub keep: usize,
}

/// Each number of pages up to 36 KiB, and then four classes for each doubling up to 64 MiB. Those have one page more, because
/// messages are often a power of two plus a header.
pub(super) fn default_classes() -> Vec<SizeClass> {
    let large = (15..26).flat_map(|shift| (5..=8).map(move |quarters| (quarters << (shift - 2)) + PAGE));
    let sizes = (1..=9).map(|pages| pages * PAGE).chain(large);
    sizes.map(|size| SizeClass { size, keep: (CACHED / 2 / size).clamp(2, 256) }).collect()
}

/// The index of a size class in its cache.
#[derive(Clone, Copy)]
pub(super) struct Class(usize);

#[derive(Default)]
struct FreeList {
    /// The run that was returned last is lent first, because it may still be in the processor's caches.
    runs: Vec<Run>,
    /// So many of the first runs have not been used since the last [`Cache::trim`].
    unused: usize,
}

/// Nobody waits for the locks. Each is free except for a few nanoseconds, and a forked child may find it taken for ever.
pub(super) struct Cache {
    /// By size.
    classes: Vec<(SizeClass, Mutex<FreeList>)>,
    bytes: AtomicUsize,
    max_bytes: usize,
    /// Bytes of the large runs that were not in the cache. Each [`trim`](Self::trim) halves the sum.
    missed: AtomicUsize,
}

impl Cache {
    pub(super) fn new(classes: &[SizeClass]) -> Self {
        let mut classes: Vec<_> = classes.iter().filter(|c| c.size > 0).map(|c| (*c, Mutex::default())).collect();
        classes.sort_by_key(|(class, _)| class.size);
        let max_bytes = classes.iter().map(|(class, _)| class.size.saturating_mul(class.keep)).fold(CACHED, usize::max);
        Self { classes, bytes: AtomicUsize::new(0), max_bytes, missed: AtomicUsize::new(0) }
    }

    /// The smallest class for `len` bytes, and its size.
    pub(super) fn class_of(&self, len: usize) -> Option<(Class, usize)> {
        let index = self.classes.partition_point(|(class, _)| class.size < len);
        self.classes.get(index).map(|(class, _)| (Class(index), class.size))
    }

    pub(super) fn take(&self, Class(index): Class) -> Option<Run> {
        let (class, free) = &self.classes[index];
        let mut free = free.try_lock()?;
        let run = free.runs.pop()?;
        free.unused = free.unused.min(free.runs.len());
        self.bytes.fetch_sub(class.size, Ordering::Relaxed);
        Some(run).filter(|run| !run.is_inherited() && run.region().reuse() != Reuse::Never)
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes.load(Ordering::Relaxed)
    }

    /// Notes that a run of `size` bytes was not in the cache. If it is large, frees about as many bytes of other large runs.
    ///
    /// So a few transfers of different sizes take the memory of the largest one, not of one in each class. Steady traffic of
    /// mixed sizes misses until the cache may hold all of its classes, and nothing is freed here while it does not miss.
    pub(super) fn on_miss(&self, size: usize) {
        if size <= SHARED_UP_TO {
            return;
        }
        let missed = self.missed.fetch_add(size, Ordering::Relaxed).saturating_add(size);
        let goal = self.bytes.load(Ordering::Relaxed).saturating_sub(size).max(missed / MISSED_FRACTION);
        let large = self.classes.partition_point(|(class, _)| class.size <= SHARED_UP_TO);
        for class in (large..self.classes.len()).map(Class) {
            while self.bytes.load(Ordering::Relaxed) > goal && self.take(class).is_some() {
                std::hint::spin_loop()
            }
        }
    }

    /// Keeps a run, or frees it if enough are kept.
    pub(super) fn put(&self, Class(index): Class, run: Run) {
        let (class, free) = &self.classes[index];
        let max_bytes = match run.region().reuse() {
            Reuse::Freely => self.max_bytes,
            Reuse::Sparingly if class.size <= SHARED_UP_TO => CACHED_PINNED,
            Reuse::Sparingly | Reuse::Never => return,
        };
        let has_room = self.bytes.load(Ordering::Relaxed).saturating_add(class.size) <= max_bytes;
        if let Some(mut free) = free.try_lock().filter(|free| has_room && free.runs.len() < class.keep) {
            self.bytes.fetch_add(class.size, Ordering::Relaxed);
            free.runs.push(run);
        }
    }

    /// Frees the runs that nobody has needed since the last call.
    pub(super) fn trim(&self) {
        self.missed.store(self.missed.load(Ordering::Relaxed) / 2, Ordering::Relaxed);
        for (class, free) in &self.classes {
            let Some(mut free) = free.try_lock() else { continue };
            let unused = free.unused;
            let unused: Vec<_> = free.runs.drain(..unused).collect();
            free.unused = free.runs.len();
            // Their pages are returned without the lock.
            drop(free);
            self.bytes.fetch_sub(class.size * unused.len(), Ordering::Relaxed);
        }
    }
}

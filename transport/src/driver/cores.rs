//! Keeps the dispatchers of a process from spinning on more than half of its cores.
//!
//! A dispatcher usually does not yield while it spins, so a thread that waits behind it may wait for a whole time slice. With a dispatcher on
//! every core, that happens to the threads that would bring them work.

use std::{
    num::NonZero,
    sync::atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed},
    time::{Duration, Instant},
};

use crate::memory::per_process::PerProcess;

/// For how long dispatchers yield while they spin, after one too many has woken up. That one may soon sleep again only because the
/// thread that brings it work waits behind another.
const AFTERMATH: Duration = Duration::from_millis(1);

/// The dispatchers that share some cores. The atomics only guide their waiting, and order no memory.
struct Cores {
    awake: AtomicUsize,
    /// While more dispatchers are awake, none of them spins.
    most: usize,
    epoch: Instant,
    /// The end of the last [`AFTERMATH`], in nanoseconds since `epoch`.
    crowded_until: AtomicU64,
}

impl Cores {
    fn new(count: usize, epoch: Instant) -> Self {
        Self { awake: AtomicUsize::new(0), most: (count / 2).max(1), epoch, crowded_until: AtomicU64::new(0) }
    }

    #[inline]
    fn nanos(&self, at: Instant) -> u64 {
        at.saturating_duration_since(self.epoch).as_nanos() as u64
    }
}

/// Counts a dispatcher as awake, until it is dropped.
pub(super) struct Awake<'a>(&'a Cores);

impl Awake<'static> {
    pub(super) fn in_process() -> Self {
        static CORES: PerProcess<Cores> = PerProcess::new(|| {
            Cores::new(std::thread::available_parallelism().map_or(1, NonZero::get), Instant::now())
        });
        Awake::on(CORES.get(), Instant::now)
    }
}

impl<'a> Awake<'a> {
    fn on(cores: &'a Cores, now: impl FnOnce() -> Instant) -> Self {
        if cores.awake.fetch_add(1, Relaxed) >= cores.most {
            cores.crowded_until.store(cores.nanos(now() + AFTERMATH), Relaxed);
        }
        Self(cores)
    }

    #[inline]
    pub(super) fn is_crowded(&self) -> bool {
        self.0.awake.load(Relaxed) > self.0.most
    }

    /// Returns true during an [`AFTERMATH`].
    #[inline]
    pub(super) fn was_crowded(&self, now: Instant) -> bool {
        self.0.nanos(now) < self.0.crowded_until.load(Relaxed)
    }
}

impl Drop for Awake<'_> {
    fn drop(&mut self) {
        self.0.awake.fetch_sub(1, Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dispatchers_may_spin_while_they_take_at_most_half_of_the_cores() {
        let start = Instant::now();
        let (soon, later) = (start + AFTERMATH / 2, start + AFTERMATH);
        for (count, most) in [(1, 1), (2, 1), (3, 1), (4, 2), (64, 32)] {
            let cores = Cores::new(count, start);
            let first: Vec<_> = (0..most).map(|_| Awake::on(&cores, || start)).collect();
            assert!(!first[0].is_crowded() && !first[0].was_crowded(start), "{count} cores");

            let further = Awake::on(&cores, || start);
            assert!(first[0].is_crowded() && further.is_crowded(), "{count} cores");
            drop(first);
            assert!(!further.is_crowded() && further.was_crowded(soon) && !further.was_crowded(later), "{count} cores");
        }
    }
}

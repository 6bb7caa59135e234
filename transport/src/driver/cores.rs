//! Keeps the dispatchers of a process from spinning on more than half of its cores.
//!
//! A dispatcher does not yield while it spins, so a thread that waits behind it may wait for a whole time slice. With a dispatcher on
//! every core, that happens to the threads that would bring them work.

use std::{
    num::NonZero,
    sync::atomic::{AtomicUsize, Ordering::Relaxed},
};

use crate::memory::per_process::PerProcess;

/// The dispatchers that share some cores. The count only guides their waiting, and orders no memory.
struct Cores {
    awake: AtomicUsize,
    /// While more dispatchers are awake, none of them spins.
    most: usize,
}

impl Cores {
    fn new(count: usize) -> Self {
        Self { awake: AtomicUsize::new(0), most: (count / 2).max(1) }
    }
}

/// Counts a dispatcher as awake, until it is dropped.
pub(super) struct Awake<'a>(&'a Cores);

impl Awake<'static> {
    pub(super) fn in_process() -> Self {
        static CORES: PerProcess<Cores> =
            PerProcess::new(|| Cores::new(std::thread::available_parallelism().map_or(1, NonZero::get)));
        Awake::on(CORES.get())
    }
}

impl<'a> Awake<'a> {
    fn on(cores: &'a Cores) -> Self {
        cores.awake.fetch_add(1, Relaxed);
        Self(cores)
    }

    #[inline]
    pub(super) fn is_crowded(&self) -> bool {
        self.0.awake.load(Relaxed) > self.0.most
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
        for (count, most) in [(1, 1), (2, 1), (3, 1), (4, 2), (64, 32)] {
            let cores = Cores::new(count);
            let first: Vec<_> = (0..most).map(|_| Awake::on(&cores)).collect();
            assert!(!first[0].is_crowded(), "{count} cores");

            let further = Awake::on(&cores);
            assert!(first[0].is_crowded() && further.is_crowded(), "{count} cores");
            drop(first);
            assert!(!further.is_crowded(), "{count} cores");
        }
    }
}

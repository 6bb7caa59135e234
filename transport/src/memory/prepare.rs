//! Faults in and registers the regions that RDMA cards use, on threads of their own.
//!
//! That takes about 2 ms for 8 MiB, for which all connections of a dispatcher would wait. So only the body that needs the region
//! waits. A store that keeps what it receives fills region after region, and gets the next ones prepared before it needs them. Spare
//! regions are unpinned like all idle ones, and then return to the system.

use std::sync::{
    Arc, OnceLock,
    atomic::{AtomicUsize, Ordering::Relaxed},
};

use super::{
    budget::reserve,
    per_process::PerProcess,
    reclaim,
    region::{Handle, REGION, Region, Run},
    registration::{self, Registrar, Use},
};
use crate::{blocking::BlockingPool, lock::Mutex};

/// One thread faults in about 30 Gb/s.
const THREADS: usize = 4;

/// How many empty regions a growing store has ahead of it.
const SPARES: usize = 2;

/// A store counts as growing once it has begun to fill this many regions within two ticks. Steady traffic often needs two.
const GROWING_FROM: u32 = 3;

static STATE: PerProcess<State> = PerProcess::new(|| State {
    threads: BlockingPool::on_demand("ucrpc-pin", THREADS),
    growth: Mutex::default(),
    coming: AtomicUsize::new(0),
});

struct State {
    threads: BlockingPool,
    growth: Mutex<Growth>,
    /// Spare regions that are being prepared.
    coming: AtomicUsize,
}

/// How many regions have begun to fill without a pause, and the tick of the last one.
#[derive(Default)]
struct Growth {
    regions: u32,
    tick: u64,
}

impl Growth {
    /// Notes that a region begins to fill, and returns true if more will probably follow.
    fn on_region(&mut self, tick: u64) -> bool {
        self.regions = if tick > self.tick + 1 { 1 } else { self.regions.saturating_add(1) };
        self.tick = tick;
        self.regions >= GROWING_FROM
    }
}

/// The work on a region that a body waits for. Once it is done, this keeps the region registered.
pub(crate) struct Preparation(Arc<OnceLock<Option<Handle>>>);

impl Preparation {
    /// Returns true if the region is registered, or cannot be.
    pub(crate) fn is_done(&self) -> bool {
        self.0.get().is_some()
    }
}

/// Prepares a region to receive a body, and then calls the function that `waker` makes. Returns `None` if the body need not wait. That
/// includes the case that there is no thread to be had, in which its fetch registers the region.
pub(super) fn begin<W: FnOnce() + Send + 'static>(
    region: &Arc<Region>,
    registrar: &Arc<dyn Registrar>,
    waker: impl FnOnce() -> W,
) -> Option<Preparation> {
    let job = Job { purpose: Use::Buffer, faults_in: true };
    let preparation = start(region, registrar, job, waker);
    if region.begins_to_fill() && STATE.get().growth.lock().on_region(registration::now()) {
        add_spares(registrar);
    }
    preparation
}

/// Does the same for a region that a card will read.
pub(super) fn begin_to_send<W: FnOnce() + Send + 'static>(
    region: &Arc<Region>,
    registrar: &Arc<dyn Registrar>,
    purpose: Use,
    waker: impl FnOnce() -> W,
) -> Option<Preparation> {
    // If the budget refuses the buffer for a long copy, nobody needs its pages.
    let faults_in = region.memory().len() < 2 * REGION;
    start(region, registrar, Job { purpose, faults_in }, waker)
}

#[derive(Clone, Copy)]
struct Job {
    purpose: Use,
    /// The registration would fault the pages in too, but under locks that dispatchers and forks need.
    faults_in: bool,
}

#[inline]
fn start<W: FnOnce() + Send + 'static>(
    region: &Arc<Region>,
    registrar: &Arc<dyn Registrar>,
    job: Job,
    waker: impl FnOnce() -> W,
) -> Option<Preparation> {
    if !registration::is_due(region, job.purpose) {
        return None;
    }

    let wake = waker();
    let region = region.clone();
    let registrar = registrar.clone();
    let result = Arc::new(OnceLock::new());
    let awaited = Arc::downgrade(&result);

    let work = move || {
        if awaited.strong_count() == 0 {
            return;
        }
        let handle = register(&region, &*registrar, job);
        if let Some(result) = awaited.upgrade() {
            _ = result.set(handle);
            // The woken thread often preempts this one, whose reference would then count as a transfer in flight.
            drop(result);
            wake();
        }
    };
    spawn(work).then_some(Preparation(result))
}

fn register(region: &Arc<Region>, registrar: &dyn Registrar, job: Job) -> Option<Handle> {
    let is_due = registration::is_due(region, job.purpose);
    if is_due && job.faults_in {
        region.fault_in();
    }

    let handle = reclaim::unless_exiting(|| registration::handle(region, registrar, job.purpose)).flatten();
    if is_due && handle.is_none() {
        drop(region.take_free_runs());
    }
    handle
}

fn add_spares(registrar: &Arc<dyn Registrar>) {
    let state = STATE.get();
    let missing = SPARES.saturating_sub(Region::count_empty() + state.coming.load(Relaxed));

    for _ in 0..missing {
        let registrar = registrar.clone();
        state.coming.fetch_add(1, Relaxed);
        let job = move || {
            // When the run is dropped, its region is free for others if it is registered, and is unmapped otherwise.
            if let Some(run) = Run::in_new_region(REGION) {
                run.region().fault_in();
                reclaim::unless_exiting(|| registration::add_spare(run.region(), &*registrar));
            }
            state.coming.fetch_sub(1, Relaxed);
        };
        if !spawn(job) {
            state.coming.fetch_sub(1, Relaxed);
        }
    }
}

/// Returns true if no spare region is being prepared.
#[cfg(all(test, not(loom)))]
pub(super) fn is_idle() -> bool {
    STATE.get().coming.load(std::sync::atomic::Ordering::SeqCst) == 0
}

/// Returns false if the job will not run.
fn spawn(job: impl FnOnce() + Send + 'static) -> bool {
    reserve::allows_thread() && STATE.get().threads.spawn(job).is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_regions_that_fill_without_a_pause_are_growth() {
        let mut growth = Growth::default();
        let verdicts = [0, 0, 1, 2, 2, 4, 6, 7, 7].map(|tick| growth.on_region(tick));
        assert_eq!(verdicts, [false, false, true, true, true, false, false, false, true]);
    }
}

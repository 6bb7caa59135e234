//! Faults in and registers the regions that RDMA cards use, on threads of their own.
//!
//! That takes about 2 ms for 8 MiB, for which all connections of a dispatcher would wait. So only the body that needs the region
//! waits. A store that keeps what it receives fills region after region, and gets the next ones prepared before it needs them. Spare
//! regions are unpinned like all sparse ones, and then return to the system.

use std::sync::{
    Arc, OnceLock,
    atomic::{AtomicUsize, Ordering::Relaxed},
};

use super::{
    budget::reserve,
    per_process::PerProcess,
    reclaim,
    region::{Handle, Region, Run, with_policy},
    registration::{self, Claim, Registrar},
};
use crate::{
    blocking::BlockingPool,
    lock::Mutex,
    proto::pinning::{Kind, REGION, Reason, Use},
};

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
    tick: u32,
}

impl Growth {
    /// Notes that a region begins to fill, and returns true if more will probably follow.
    fn on_region(&mut self, tick: u32) -> bool {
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
/// includes the case that there is no thread to be had, in which it is copied.
pub(super) fn begin<W: FnOnce() + Send + 'static>(
    region: &Arc<Region>,
    registrar: impl Registrar + Clone + 'static,
    waker: impl FnOnce() -> W,
) -> Option<Preparation> {
    let preparation = due(region, &registrar, Use::Buffer)
        .and_then(|reason| start(region, Arc::new(registrar.clone()), Job { reason, faults_in: true }, waker()));
    if region.begins_to_fill() && STATE.get().growth.lock().on_region(registration::now()) {
        add_spares(&(Arc::new(registrar) as _));
    }
    preparation
}

/// Does the same for a region that a card will read.
pub(super) fn begin_to_send<W: FnOnce() + Send + 'static>(
    region: &Arc<Region>,
    registrar: impl Registrar + 'static,
    purpose: Use,
    waker: impl FnOnce() -> W,
) -> Option<Preparation> {
    let reason = due(region, &registrar, purpose)?;
    start(region, Arc::new(registrar), Job::to_send(region, reason), waker())
}

/// Returns a reason if a transfer should wait for a registration.
#[inline]
pub(super) fn due(region: &Region, registrar: &impl Registrar, purpose: Use) -> Option<Reason> {
    match registration::find(region, purpose) {
        Some(handle) => registrar.must_join(&handle).then_some(Reason::Buffer),
        None => registration::reason_to_pin(region, purpose),
    }
}

/// Notes that a transfer is copied, and has its region pinned for later ones if that is due.
#[cold]
pub(super) fn on_copied(region: &Arc<Region>, registrar: &Arc<dyn Registrar>, purpose: Use) {
    let reason = match purpose {
        Use::Buffer => registration::reason_to_pin(region, purpose),
        Use::Kept(len) => with_policy(|policy| policy.on_copied(region.address(), len)).then_some(Reason::Copies),
    };
    let Some(job) = reason.map(|reason| Job::to_send(region, reason)) else { return };

    let region = Arc::downgrade(region);
    let registrar = registrar.clone();
    spawn(move || {
        drop(region.upgrade().and_then(|region| job.run(&region, &*registrar)));
        reclaim::unless_exiting(registration::trim);
    });
}

/// Has another thread unpin regions while the process `is_short` of locked memory.
pub(crate) fn unpin_while(is_short: impl Fn() -> bool + Send + 'static) {
    spawn(move || {
        reclaim::unless_exiting(|| {
            let mut claim = Claim::new();
            while is_short() && claim.unpin_oldest() {}
        });
    });
}

#[derive(Clone, Copy)]
struct Job {
    reason: Reason,
    /// The registration would fault the pages in too, but under locks that dispatchers and forks need.
    faults_in: bool,
}

impl Job {
    fn to_send(region: &Region, reason: Reason) -> Self {
        // If the budget refuses the buffer for a long copy, nobody needs its pages.
        Self { reason, faults_in: region.memory().len() < 2 * REGION }
    }

    fn run(self, region: &Region, registrar: &dyn Registrar) -> Option<Handle> {
        reclaim::unless_exiting(|| {
            registration::pin(region, registrar, self.reason, self.faults_in).inspect(|handle| registrar.join(handle))
        })?
    }
}

#[cold]
fn start(
    region: &Arc<Region>,
    registrar: Arc<dyn Registrar>,
    job: Job,
    wake: impl FnOnce() + Send + 'static,
) -> Option<Preparation> {
    let region = region.clone();
    let result = Arc::new(OnceLock::new());
    let awaited = Arc::downgrade(&result);

    let work = move || {
        if awaited.strong_count() == 0 {
            return;
        }
        let handle = job.run(&region, &*registrar);
        if let Some(result) = awaited.upgrade() {
            _ = result.set(handle);
            // The woken thread often preempts this one, whose reference would then count as a transfer in flight.
            drop(result);
            wake();
        }
        reclaim::unless_exiting(registration::trim);
    };
    spawn(work).then_some(Preparation(result))
}

fn add_spares(registrar: &Arc<dyn Registrar>) {
    let state = STATE.get();
    let missing = SPARES.saturating_sub(with_policy(|policy| policy.count_spare()) + state.coming.load(Relaxed));

    for _ in 0..missing {
        let registrar = registrar.clone();
        state.coming.fetch_add(1, Relaxed);
        let job = move || {
            // When the run is dropped, its region is free for others if it is registered, and is unmapped otherwise.
            if let Some(run) = Run::in_new_region(REGION, Kind::Shared) {
                run.region().fault_in();
                reclaim::unless_exiting(|| registration::add_spare(run.region(), &*registrar));
            }
            state.coming.fetch_sub(1, Relaxed);
            reclaim::unless_exiting(registration::trim);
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

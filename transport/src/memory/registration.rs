//! Registers whole regions with an RDMA device, and unpins those that transfers no longer use.
//!
//! Received data stays where it has arrived, so a store fills region after region. When the process may lock no more memory, a
//! new region takes the place of the oldest registered one. Each region can do that only once, so that two of them do not keep
//! displacing each other. Transfers in a region without registration pay a copy.

use std::{
    any::Any,
    collections::VecDeque,
    ptr::NonNull,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

use super::{
    per_process::PerProcess,
    region::{Handle, Region},
};
use crate::lock::Mutex;

/// A region is unpinned after this many calls of [`tick`] without a transfer. Registering takes milliseconds, so a program that
/// pauses between its calls should not pay for it each time.
pub(super) const IDLE_TICKS: u64 = 15;

/// The registered regions, oldest first. No region is locked while this lock is held.
static REGISTERED: PerProcess<Mutex<VecDeque<Arc<Region>>>> = PerProcess::new(Mutex::default);

static TICKS: AtomicU64 = AtomicU64::new(0);

/// Registers memory with a device. The `ucx` module implements it.
pub(crate) trait Registrar: Send + Sync {
    /// Registers `memory`, which must not move until the returned value is dropped. Returns `None` if no device needs
    /// registration, or if the memory cannot be pinned.
    fn register(&self, memory: NonNull<[u8]>) -> Option<Box<dyn Any + Send + Sync>>;
}

/// Why a transfer needs a region.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Use {
    /// For a buffer of the pool, which later transfers will use again.
    Buffer,
    /// To send data that the application has kept. That does not justify pinning a region a second time.
    Kept,
}

/// Returns true if `bytes` are in a region. Such memory is registered with its region, or not at all.
pub(crate) fn is_pooled(bytes: &[u8]) -> bool {
    Region::of(bytes).is_some()
}

/// The region's registration, which is made if necessary. The transfer must hold it until its end.
pub(super) fn handle(region: &Arc<Region>, registrar: &dyn Registrar, purpose: Use) -> Option<Handle> {
    let now = TICKS.load(Ordering::Relaxed);
    let mut pinning = region.pinning.lock();
    let asked = pinning.asked.replace(now);
    // After a failure, the next attempt waits for the next tick.
    if pinning.handle.is_some() || asked.is_some_and(|asked| asked == now || purpose == Use::Kept) {
        return pinning.handle.clone();
    }
    loop {
        // The region is mapped for as long as `REGISTERED` has it.
        pinning.handle = registrar.register(region.memory()).map(Handle::from);
        if let Some(handle) = pinning.handle.clone() {
            drop(pinning);
            REGISTERED.get().lock().push_back(region.clone());
            return Some(handle);
        }
        drop(pinning);
        if asked.is_some() || !unpin_oldest() {
            return None;
        }
        pinning = region.pinning.lock();
        if pinning.handle.is_some() {
            return pinning.handle.clone();
        }
    }
}

/// Unpins the oldest region that has no transfer in flight. Returns `false` if there is none.
pub(crate) fn unpin_oldest() -> bool {
    (0..count()).any(|_| visit(|_| true))
}

/// Unpins the regions that have been idle for [`IDLE_TICKS`].
pub(super) fn tick() {
    let now = TICKS.fetch_add(1, Ordering::Relaxed) + 1;
    for _ in 0..count() {
        visit(|asked| asked + IDLE_TICKS <= now);
    }
}

fn count() -> usize {
    REGISTERED.get().lock().len()
}

/// Unpins the first region of the list if the tick of its last use `is_due`, or moves it to the end. Returns whether it was unpinned.
fn visit(is_due: impl FnOnce(u64) -> bool) -> bool {
    let Some(region) = REGISTERED.get().lock().pop_front() else { return false };
    let mut pinning = region.pinning.lock();
    let is_due = pinning.asked.is_some_and(is_due);
    // Clones are made only under the lock. `get_mut` also orders the end of the last transfer before what follows.
    if !is_due || pinning.handle.as_mut().and_then(Arc::get_mut).is_none() {
        drop(pinning);
        REGISTERED.get().lock().push_back(region);
        return false;
    }
    pinning.handle = None;
    let free = region.take_free_runs();
    drop(pinning);
    drop(free);
    true
}

//! Registers whole regions with an RDMA device, and unpins those that transfers no longer use.
//!
//! Received data stays where it has arrived, so a store fills region after region. When the process may lock no more memory, a
//! new region takes the place of the oldest registered one. A region that is registered again displaces only those that are quiet
//! or serve kept data, so that two busy ones do not keep displacing each other, and kept data does not use up what transfers
//! need. Transfers in a region without registration pay a copy.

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
    fork,
    per_process::PerProcess,
    priority,
    region::{Handle, Pinning, Region},
};
use crate::lock::Mutex;

/// A region is unpinned after this many calls of [`tick`] without a transfer. Registering takes milliseconds, so a program that
/// pauses between its calls should not pay for it each time.
pub(super) const IDLE_TICKS: u64 = 15;

/// After this many calls of [`tick`] without a transfer, a region gives way to any other. Two include one whole interval.
pub(super) const QUIET_TICKS: u64 = 2;

/// A spare region displaces another only if this many are registered. Among fewer, even the oldest may still be busy.
const SPARE_DISPLACES_FROM: usize = 8;

/// The registered regions, oldest first. No region is locked while this lock is held.
static REGISTERED: PerProcess<Mutex<VecDeque<Arc<Region>>>> = PerProcess::new(Mutex::default);

static TICKS: AtomicU64 = AtomicU64::new(0);

/// Registers memory with a device. The `ucx` module implements it.
pub(crate) trait Registrar: Send + Sync {
    /// Registers `memory`, which must not move until the returned value is dropped. Returns `None` if no device needs
    /// registration, or if the memory cannot be pinned.
    fn register(&self, memory: NonNull<[u8]>) -> Option<Box<dyn Any + Send + Sync>>;

    /// A number that differs between registrars which cannot use each other's registrations.
    fn id(&self) -> usize;
}

/// Why a transfer needs a region.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Use {
    /// For a buffer of the pool, which later transfers will use again.
    Buffer,
    /// To send kept data that is most of the region. A copy would cost about as much time as registering the region again, and
    /// a second buffer of that size.
    MostOfKept,
    /// To send less of the kept data. That does not justify pinning a region a second time.
    PartOfKept,
}

impl Use {
    pub(super) fn of_kept(bytes: &[u8], region: &Region) -> Self {
        if bytes.len() > region.memory().len() / 2 { Self::MostOfKept } else { Self::PartOfKept }
    }
}

/// The number of the current tick.
pub(super) fn now() -> u64 {
    TICKS.load(Ordering::Relaxed)
}

/// Returns true if [`handle`] would register the region, or wait for another thread that does.
pub(super) fn is_due(region: &Region, purpose: Use) -> bool {
    if region.is_being_pinned.load(Ordering::Relaxed) {
        return true;
    }
    let pinning = region.pinning.lock();
    pinning.handle.is_none() && pinning.asked.is_none_or(|asked| asked != now() && purpose != Use::PartOfKept)
}

/// The region's registration, which is made if necessary. The transfer must hold it until its end.
pub(super) fn handle(region: &Arc<Region>, registrar: &dyn Registrar, purpose: Use) -> Option<Handle> {
    let now = now();
    let mut pinning = region.pinning.lock();
    if pinning.asked.is_none() {
        drop(pinning);
        unpin_empty(region.memory().len());
        pinning = region.pinning.lock();
    }
    let asked = pinning.asked.replace(now);
    // After a failure or a displacement, the next attempt waits for the next tick.
    if pinning.handle.is_some() || asked.is_some_and(|asked| asked == now || purpose == Use::PartOfKept) {
        return pinning.handle.clone();
    }
    let is_new = asked.is_none();
    let mut claim = Claim::default();
    loop {
        pinning.handle = pin(region, registrar);
        if let Some(handle) = pinning.handle.clone() {
            pinning.is_for_kept = !is_new && purpose != Use::Buffer;
            drop(pinning);
            REGISTERED.get().lock().push_back(region.clone());
            return Some(handle);
        }
        drop(pinning);
        if !claim.displace(is_new) {
            return None;
        }
        pinning = region.pinning.lock();
        if pinning.handle.is_some() {
            return pinning.handle.clone();
        }
    }
}

/// Registers a region that no transfer needs yet, if there is room for it.
pub(super) fn add_spare(region: &Arc<Region>, registrar: &dyn Registrar) {
    let _permission = priority::Spare::acquire();
    let make_room = || count() >= SPARE_DISPLACES_FROM && unpin_first(|_| true);
    let Some(handle) = pin(region, registrar).or_else(|| make_room().then(|| pin(region, registrar))?) else { return };

    *region.pinning.lock() = Pinning { handle: Some(handle), asked: Some(now()), is_for_kept: false };
    REGISTERED.get().lock().push_back(region.clone());
}

/// The caller must put the region into [`REGISTERED`], which keeps it mapped.
fn pin(region: &Region, registrar: &dyn Registrar) -> Option<Handle> {
    let memory = region.memory();
    region.is_being_pinned.store(true, Ordering::Relaxed);
    let registration = fork::register_inheritable(memory, || registrar.register(memory));
    region.is_being_pinned.store(false, Ordering::Relaxed);
    registration.map(Handle::from)
}

/// Makes room in the locked memory, which no spare region takes until this is dropped.
#[derive(Default)]
pub(crate) struct Claim(Option<priority::Urgent>);

impl Claim {
    /// Unpins one region for another, which `is_new` if this is the first attempt to register it. Returns `false` if none gives way.
    pub(super) fn displace(&mut self, is_new: bool) -> bool {
        self.0.get_or_insert_with(priority::Urgent::acquire);
        let now = now();
        unpin_first(|other| is_new || other.is_for_kept || is_idle(other, QUIET_TICKS, now))
    }

    /// Unpins the oldest region that has no transfer in flight. Returns `false` if there is none.
    pub(crate) fn unpin_oldest(&mut self) -> bool {
        self.displace(true)
    }
}

/// Unpins about `bytes` of empty regions, which returns them to the system. They were too short for the run that a new region was
/// mapped for, and that region takes their place.
fn unpin_empty(mut bytes: usize) {
    while let Some(empty) = (bytes > 0).then(Region::find_empty).flatten() {
        bytes = bytes.saturating_sub(empty.memory().len());
        let mut registered = REGISTERED.get().lock();
        let index = registered.iter().rposition(|region| Arc::ptr_eq(region, &empty));
        let region = index.and_then(|index| registered.remove(index));
        drop(registered);
        if !region.is_some_and(|region| unpin(region, |_| true)) {
            return;
        }
    }
}

fn unpin_first(is_due: impl Fn(&Pinning) -> bool) -> bool {
    (0..count()).any(|_| visit(&is_due))
}

/// Unpins the regions that have been idle for [`IDLE_TICKS`].
pub(super) fn tick() {
    let now = TICKS.fetch_add(1, Ordering::Relaxed) + 1;
    for _ in 0..count() {
        visit(|pinning| is_idle(pinning, IDLE_TICKS, now));
    }
}

fn is_idle(pinning: &Pinning, ticks: u64, now: u64) -> bool {
    pinning.asked.is_some_and(|asked| asked + ticks <= now)
}

fn count() -> usize {
    REGISTERED.get().lock().len()
}

/// Calls [`unpin`] for the first region of the list.
fn visit(is_due: impl FnOnce(&Pinning) -> bool) -> bool {
    let first = REGISTERED.get().lock().pop_front();
    first.is_some_and(|region| unpin(region, is_due))
}

/// Unpins a region that was taken from the list if it `is_due` and has no transfer in flight, or puts it back at the end.
/// Returns whether it was unpinned.
fn unpin(region: Arc<Region>, is_due: impl FnOnce(&Pinning) -> bool) -> bool {
    let mut pinning = region.pinning.lock();
    // Clones are made only under the lock. `get_mut` also orders the end of the last transfer before what follows.
    let is_in_flight = pinning.handle.as_mut().and_then(Arc::get_mut).is_none();
    if is_in_flight {
        // A region is idle only from the end of its last transfer on, however long that takes.
        pinning.asked = Some(TICKS.load(Ordering::Relaxed));
    }
    if is_in_flight || !is_due(&pinning) {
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

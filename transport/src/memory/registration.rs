//! Registers whole regions with an RDMA device and unpins them, as [the policy](crate::proto::pinning) says.
//!
//! Both take milliseconds. So dispatchers call only [`find`], and no lock that they need is held during a call to the device.

use std::{
    any::Any,
    ptr::NonNull,
    sync::{
        Arc,
        atomic::{AtomicU32, AtomicU64, Ordering},
    },
    time::Duration,
};

use super::{
    fork,
    per_process::PerProcess,
    priority,
    region::{Handle, Region, Reuse, with_policy},
};
use crate::{
    lock::Mutex,
    proto::pinning::{Policy, Reason, State, Use},
};

/// The time between two calls of [`tick`].
pub(super) const TICK: Duration = Duration::from_secs(2);

/// A spare region displaces another only if this many are registered. Among fewer, even the oldest may still be busy.
const SPARE_DISPLACES_FROM: usize = 8;

/// Between two ticks, only so many of the draining regions are looked at. Silent peers may hold any number of them.
const LATEST_DRAINING: usize = 16;

/// Held from the choice of a region until it is unpinned. Lock this after a region's `registering`, and before its `pinning`.
static UNPINNING: PerProcess<Mutex<()>> = PerProcess::new(Mutex::default);

/// How many regions have been unpinned.
static UNPINNED: AtomicU64 = AtomicU64::new(0);

static TICKS: AtomicU32 = AtomicU32::new(0);

/// Registers memory with a device. The `ucx` module implements it.
pub(crate) trait Registrar: Send + Sync {
    /// Registers `memory`, which must not move until the returned value is dropped. Returns `None` if no device needs
    /// registration, or if the memory cannot be pinned.
    fn register(&self, memory: NonNull<[u8]>) -> Option<Box<dyn Any + Send + Sync>>;

    /// A number that differs between registrars which cannot use each other's registrations.
    fn id(&self) -> usize;

    /// Returns true if another registrar has made this registration, and [`join`](Self::join) is due.
    fn must_join(&self, _: &Handle) -> bool {
        false
    }

    /// Adds this registrar's devices to a registration, if that is due.
    fn join(&self, _: &Handle) {}
}

/// The number of the current tick.
pub(super) fn now() -> u32 {
    TICKS.load(Ordering::Relaxed)
}

/// The region's registration, if it has one. The transfer must hold it until its end.
pub(super) fn find(region: &Region, purpose: Use) -> Option<Handle> {
    if region.is_inherited() {
        return None;
    }
    let mut pinning = region.pinning.lock();
    // A region with popular data would otherwise never be without a transfer.
    if purpose != Use::Buffer && region.reuse() == Reuse::Never {
        return None;
    }

    let handle = pinning.handle.clone()?;
    let now = now();
    if std::mem::replace(&mut pinning.used, now) != now {
        with_policy(|policy| policy.on_used(region.address()));
    }
    Some(handle)
}

/// Returns a reason if a transfer for which [`find`] had nothing should wait for [`pin`].
pub(super) fn reason_to_pin(region: &Region, purpose: Use) -> Option<Reason> {
    with_policy(|policy| policy.reason_to_pin(region.address(), purpose)).filter(|_| !region.is_inherited())
}

/// Registers the region, unless another thread has just tried that, and returns its registration.
pub(super) fn pin(region: &Region, registrar: &dyn Registrar, reason: Reason, faults_in: bool) -> Option<Handle> {
    let _registering = region.registering.lock();
    if let Some(handle) = find(region, Use::Buffer) {
        return Some(handle);
    }
    if with_policy(|policy| policy.state(region.address())) == Some(State::Draining) {
        drop(UNPINNING.get().lock());
    }
    reason_to_pin(region, Use::Buffer)?;
    region.begin_pinning(reason)?;

    for empty in with_policy(|policy| policy.replaced_by(region.address())) {
        unpin_next(|policy| policy.is_empty(empty).then_some(empty));
    }
    if faults_in {
        region.fault_in();
    }

    let mut claim = Claim::new();
    let mut handle = register(region, registrar);
    while handle.is_none() && claim.displace(reason) {
        handle = register(region, registrar);
    }
    end_pinning(region, handle.clone());
    handle
}

/// Registers a new region that no transfer needs yet, if there is room for it.
pub(super) fn add_spare(region: &Region, registrar: &dyn Registrar) {
    let _permission = priority::Spare::acquire();
    region.begin_pinning(Reason::New);
    let make_room = || with_policy(|policy| policy.count_pinned()) >= SPARE_DISPLACES_FROM && displace(Reason::New);
    end_pinning(region, register(region, registrar).or_else(|| make_room().then(|| register(region, registrar))?));
}

fn register(region: &Region, registrar: &dyn Registrar) -> Option<Handle> {
    let memory = region.memory();
    fork::register_inheritable(memory, || registrar.register(memory)).map(Handle::from)
}

fn end_pinning(region: &Region, handle: Option<Handle>) {
    if handle.is_some() {
        let mut pinning = region.pinning.lock();
        pinning.handle = handle;
        region.tell(Policy::on_pinned);
    } else {
        let _unpinning = UNPINNING.get().lock();
        region.return_holes(Policy::on_refused);
    }
}

/// Makes room in the locked memory, which no spare region takes until this is dropped.
pub(crate) struct Claim {
    urgent: Option<priority::Urgent>,
    /// [`UNPINNED`] before the last attempt to lock memory.
    unpinned: u64,
}

impl Claim {
    /// Call this before the first attempt.
    pub(crate) fn new() -> Self {
        Self { urgent: None, unpinned: UNPINNED.load(Ordering::SeqCst) }
    }

    /// Unpins one region. Returns `false` if none gives way, and no other thread has made room meanwhile.
    pub(super) fn displace(&mut self, reason: Reason) -> bool {
        self.urgent.get_or_insert_with(priority::Urgent::acquire);
        displace(reason);
        let unpinned = UNPINNED.load(Ordering::SeqCst);
        std::mem::replace(&mut self.unpinned, unpinned) != unpinned
    }

    /// Does the same with any region that has no transfer in flight, beginning with the least recently used.
    pub(crate) fn unpin_oldest(&mut self) -> bool {
        self.displace(Reason::Reservation)
    }
}

fn displace(reason: Reason) -> bool {
    let attempts = 0..=with_policy(|policy| policy.count_pinned());
    attempts.map_while(|_| unpin_next(|policy| policy.displaced_for(reason))).any(|is_unpinned| is_unpinned)
}

/// Advances the policy's time, and unpins what is then due. `headroom` is that of the process's cgroup.
pub(super) fn tick(headroom: Option<usize>) {
    with_policy(|policy| policy.on_tick(TICK * (TICKS.fetch_add(1, Ordering::Relaxed) + 1), headroom));
    while unpin_next(Policy::idle).is_some() {}
    unpin_excess(usize::MAX);
}

/// Restores the limit on holes after a registration. A cache can replace all of its data many times between two ticks.
pub(super) fn trim() {
    unpin_excess(LATEST_DRAINING);
}

fn unpin_excess(draining: usize) {
    for address in with_policy(|policy| policy.draining().take(draining).collect::<Vec<_>>()) {
        unpin_next(|policy| (policy.state(address) == Some(State::Draining)).then_some(address));
    }

    loop {
        let _unpinning = UNPINNING.get().lock();
        let Some(region) = Region::chosen(Policy::excess) else { return };
        region.tell(Policy::drain);
        unpin(&region);
    }
}

/// Calls [`unpin`] if the policy chooses a region.
fn unpin_next(choose: impl FnOnce(&Policy) -> Option<usize>) -> Option<bool> {
    let _unpinning = UNPINNING.get().lock();
    Region::chosen(choose).map(|region| unpin(&region))
}

/// Returns false if the region has a transfer in flight. The caller holds [`UNPINNING`].
fn unpin(region: &Region) -> bool {
    let mut pinning = region.pinning.lock();
    // A first clone is made only under the lock. `get_mut` also orders the end of the last transfer before what follows.
    let Some(handle) = pinning.handle.take_if(|handle| Arc::get_mut(handle).is_some()) else {
        // A region is idle only from the end of its last transfer on, however long that takes.
        region.tell(Policy::on_used);
        return false;
    };
    region.tell(Policy::drain);
    drop(pinning);

    drop(handle);
    UNPINNED.fetch_add(1, Ordering::SeqCst);
    region.return_holes(Policy::on_unpinned);
    true
}

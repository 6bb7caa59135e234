//! Registers memory that the application owns as one region.
//!
//! Such a region may have gigabytes, so the thread of [`reclaim`] registers it, and transfers are copied until it has done so.
//! The region then stays registered until its owner drops it. It may displace the pool's regions, and they never displace it.

use std::{
    ptr::NonNull,
    sync::{Arc, OnceLock, mpsc},
    time::{Duration, Instant},
};

use super::{
    per_process::PerProcess,
    reclaim,
    region::{Adoption, Attempt, Handle, Region},
    registration::{self, Registrar},
};
use crate::{
    lock::Mutex,
    proto::pinning::{Reason, Use},
};

/// The least time between two attempts to register a region. Each may pin all of it before it fails, and UCX logs errors for each.
pub(super) const RETRY: Duration = Duration::from_secs(30);

static FIRST_REGISTRAR: PerProcess<OnceLock<Arc<dyn Registrar>>> = PerProcess::new(OnceLock::new);

/// Makes transfers find the registration of some memory by its address, until this value is dropped.
pub(crate) struct Adopted(Option<Arc<Region>>);

impl Adopted {
    /// Memory that lies in a region already goes on using that region's registration.
    ///
    /// # Safety
    /// `memory` stays mapped until the returned value has been dropped.
    pub(crate) unsafe fn new(memory: NonNull<[u8]>) -> Self {
        let region = Region::adopt(memory, Adoption::default());
        if let (Some(region), Some(registrar)) = (&region, first_registrar()) {
            handle(region, registrar);
        }
        Self(region)
    }

    /// For memory that may never be sent over RDMA, or only once. Its first transfer treats it like any other, and its second one
    /// starts the registration.
    ///
    /// # Safety
    /// As for [`new`](Self::new).
    pub(crate) unsafe fn on_reuse(memory: NonNull<[u8]>) -> Self {
        Self(Region::adopt(memory, Adoption { awaits_use: true, ..Adoption::default() }))
    }

    pub(super) fn is_registered(&self) -> bool {
        let adoption = self.0.as_ref().and_then(|region| region.adoption.as_ref());
        adoption.is_some_and(|adoption| adoption.lock().attempts.iter().any(|attempt| attempt.handle.is_some()))
    }
}

impl Drop for Adopted {
    fn drop(&mut self) {
        // A forked child must not call UCX, and may find the locks taken for ever.
        let Some(region) = self.0.take().filter(|region| !region.is_inherited()) else { return };
        let Some(adoption) = &region.adoption else { return };
        region.disown();
        let mut ending = adoption.lock();
        ending.has_ended = true;
        if ending.attempts.is_empty() {
            return;
        }
        drop(ending);
        // This waits for a registration that is under way. No transfer has a handle, because each keeps the owner alive.
        let has_exited = reclaim::pause();
        let attempts = std::mem::take(&mut adoption.lock().attempts);
        if *has_exited { std::mem::forget(attempts) } else { drop(attempts) }
    }
}

/// Blocks until the registrations that have been started have succeeded or failed, but for at most `limit`.
pub fn wait_for_registrations(limit: Duration) {
    let (done, is_done) = mpsc::channel();
    reclaim::submit(move || _ = done.send(()));
    _ = is_done.recv_timeout(limit);
}

/// The registrar with which the process began to use RDMA.
pub(super) fn first_registrar() -> Option<&'static Arc<dyn Registrar>> {
    FIRST_REGISTRAR.get().get()
}

/// Notes that the process uses RDMA. The first call starts to register the regions that have waited for that.
pub(super) fn on_registrar(registrar: &Arc<dyn Registrar>) {
    if FIRST_REGISTRAR.get().set(registrar.clone()).is_ok() {
        let is_due =
            |region: &&Arc<Region>| region.adoption.as_ref().is_some_and(|adoption| !adoption.lock().awaits_use);
        Region::all().iter().filter(is_due).for_each(|region| drop(handle(region, registrar)));
    }
}

/// How a device gets at memory for which no pool has a registration.
pub(crate) enum Found {
    /// By the registration of an adopted region. The transfer must hold it until its end.
    Registered(Handle),
    /// By a copy. The memory is registered with its region, or not at all.
    Unregistered,
    /// The memory is in no region that is meant to be registered.
    Outside,
}

/// The registration of the adopted region that has `bytes`, if this registrar has made one.
pub(crate) fn registration(bytes: &[u8], registrar: &impl Registrar) -> Option<Handle> {
    let region = Region::of(bytes).filter(|_| !bytes.is_empty())?;
    existing(region.adoption.as_ref()?, registrar)
}

/// The same for any region, because looking for each kind in turn would take the arena's lock several times.
pub(crate) fn registration_to_send(bytes: &[u8], registrar: &impl Registrar) -> Option<Handle> {
    let region = Region::of(bytes).filter(|_| !bytes.is_empty())?;
    match &region.adoption {
        Some(adoption) => existing(adoption, registrar),
        None => registration::find(&region, Use::Kept(bytes.len())),
    }
}

#[inline]
fn existing(adoption: &Mutex<Adoption>, registrar: &impl Registrar) -> Option<Handle> {
    let mut adoption = adoption.lock();
    if adoption.has_ended {
        return None;
    }
    adoption.attempt_of(registrar.id())?.handle.clone()
}

/// Looks for the region that has `bytes`, and has it registered for later transfers if it is an adopted one.
pub(crate) fn find(bytes: &[u8], registrar: impl Registrar + 'static) -> Found {
    let Some(region) = Region::of(bytes) else { return Found::Outside };
    if region.adoption.as_ref().is_some_and(|adoption| std::mem::take(&mut adoption.lock().awaits_use)) {
        return Found::Outside;
    }
    handle(&region, &(Arc::new(registrar) as _)).map_or(Found::Unregistered, Found::Registered)
}

/// The registration of an adopted region. If it has none, this starts an attempt, unless the last one was recent.
fn handle(region: &Arc<Region>, registrar: &Arc<dyn Registrar>) -> Option<Handle> {
    let mut adoption = region.adoption.as_ref().map(Mutex::lock).filter(|adoption| !adoption.has_ended)?;
    let is_new = match adoption.attempt_of(registrar.id()) {
        Some(attempt) if attempt.handle.is_some() || attempt.at.elapsed() < RETRY => return attempt.handle.clone(),
        Some(attempt) => {
            attempt.at = Instant::now();
            false
        }
        None => {
            adoption.attempts.push(Attempt { registrar: registrar.id(), at: Instant::now(), handle: None });
            true
        }
    };
    drop(adoption);
    let (region, registrar) = (region.clone(), registrar.clone());
    reclaim::submit(move || register(&region, &*registrar, is_new));
    None
}

/// Runs on the thread of [`reclaim`], for which the owner waits before it frees the memory.
fn register(region: &Region, registrar: &dyn Registrar, is_new: bool) {
    let Some(adoption) = &region.adoption else { return };
    let is_needed = |adoption: &mut Adoption| {
        !adoption.has_ended && adoption.attempt_of(registrar.id()).is_some_and(|attempt| attempt.handle.is_none())
    };
    if !is_needed(&mut adoption.lock()) {
        return;
    }
    let mut claim = registration::Claim::new();
    loop {
        if let Some(handle) = registrar.register(region.memory()) {
            if let Some(attempt) = adoption.lock().attempt_of(registrar.id()) {
                attempt.handle = Some(handle.into());
            }
            return;
        }
        if !claim.displace(if is_new { Reason::Reservation } else { Reason::Buffer }) {
            let bytes = region.memory().len();
            return log!(
                warn,
                bytes,
                "a region cannot be registered for rdma, so its transfers are copied: see ulimit -l"
            );
        }
    }
}

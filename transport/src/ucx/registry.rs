//! Registers memory with the RDMA devices of a context, within the budget of locked memory.
//!
//! UCX gets the memory of a transfer either with a registration that was made here, or in a form that it only copies
//! ([`copying`]). So a registration never fails inside UCX.

use std::{
    any::Any,
    mem,
    ops::Range,
    ptr::{self, NonNull},
    sync::Arc,
    time::{Duration, Instant},
};

use ucx_sys::{self as sys, Ucx};

use super::{cached::Cached, copying, status};
use crate::{
    error::{Error, ErrorKind},
    lock::Mutex,
    memory::{
        self, Handle, PoolBuf, Registrar,
        adopted::{self, Found},
        locked::{self, Budget, Charge, Use},
    },
};

/// How long the application's memory is copied after a device has refused a registration. UCX logs errors for each attempt.
const PAUSE: Duration = Duration::from_secs(1);

/// How UCX gets at the memory of an operation.
pub(super) enum Access {
    /// As it likes, because it will not register the memory.
    Plain,
    /// By the registration of a region. A pool buffer keeps it alive, and for other memory the operation does.
    Region { memh: sys::ucp_mem_h, _frozen: Option<Handle> },
    /// By a registration for this operation.
    Registered(Registration),
    /// By copying, with this datatype.
    Copying(sys::ucp_datatype_t),
}

impl Access {
    pub(super) fn is_copying(&self) -> bool {
        matches!(self, Self::Copying(_))
    }
}

/// What a context has to register memory for.
#[derive(Debug, Clone, Copy)]
pub(super) struct Needs {
    /// The number of RDMA devices. Each pins the memory on its own.
    pub(super) devices: u64,
    /// The bytes that a worker pins.
    pub(super) worker_size: u64,
    /// True if UCX may register the payload of an eager message.
    pub(super) for_eager: bool,
}

/// The registrations of a context that has RDMA devices.
pub(crate) struct Registry {
    ucx: &'static Ucx,
    context: sys::ucp_context_h,
    pub(super) needs: Needs,
    budget: Option<&'static Budget>,
    copying: sys::ucp_datatype_t,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// Stays empty without a budget.
    cached: Cached,
    /// When a device last refused a registration.
    refused: Option<Instant>,
}

// SAFETY: the context is made with `mt_workers_shared`, so UCX locks it for registrations.
unsafe impl Send for Registry {}
// SAFETY: as above.
unsafe impl Sync for Registry {}

impl Registry {
    /// `context` must never be destroyed.
    pub(super) fn new(
        ucx: &'static Ucx,
        context: sys::ucp_context_h,
        needs: Needs,
        budget: Option<&'static Budget>,
    ) -> Result<Self, Error> {
        Ok(Self { ucx, context, needs, budget, copying: copying::datatype(ucx)?, state: Mutex::default() })
    }

    /// Reserves the locked memory of a worker, if there is a limit. Idle registrations make room for it.
    ///
    /// # Errors
    /// [`ErrorKind::Limit`] if the budget has no room for it.
    pub(super) fn reserve_worker(&self) -> Result<Option<Charge>, Error> {
        let Some(budget) = self.budget else { return Ok(None) };
        self.state.lock().cached.sweep(Instant::now(), |range| self.evict(&range));
        let bytes = self.needs.worker_size;
        loop {
            match budget.reserve_worker(bytes, locked::pinned()) {
                Err(_) if budget.could_fit_worker(bytes) && memory::unpin_oldest() => {}
                charge => return charge.map(Some).map_err(|text| Error::new(ErrorKind::Limit, text)),
            }
        }
    }

    /// Decides how UCX gets at a pool buffer.
    pub(super) fn access_buffer(&'static self, buf: &PoolBuf) -> Access {
        let Some(region) = buf.registration() else { return self.copying() };
        self.in_region(region, None).unwrap_or_else(|| self.alone(buf))
    }

    /// Decides how UCX gets at any other memory. `region` is the registration of its region, if it is frozen pool memory.
    pub(super) fn access(&'static self, bytes: &[u8], region: Option<Handle>) -> Access {
        match region.map_or_else(|| adopted::find(bytes, self), Found::Registered) {
            Found::Registered(region) => {
                self.in_region(&*region, Some(region.clone())).unwrap_or_else(|| self.alone(bytes))
            }
            Found::Unregistered => self.copying(),
            Found::Outside => self.alone(bytes),
        }
    }

    /// Like [`access`](Self::access), but only for memory of a registered region.
    pub(super) fn registered(&'static self, bytes: &[u8], region: Option<Handle>) -> Option<Access> {
        let Found::Registered(region) = region.map_or_else(|| adopted::find(bytes, self), Found::Registered) else {
            return None;
        };
        self.in_region(&*region, Some(region.clone()))
    }

    fn copying(&self) -> Access {
        Access::Copying(self.copying)
    }

    /// Returns `None` for the registration of another context, which is not valid here.
    fn in_region(&'static self, region: &(dyn Any + Send + Sync), frozen: Option<Handle>) -> Option<Access> {
        let known = region.downcast_ref::<Registration>().filter(|known| ptr::eq(known.registry, self))?;
        Some(Access::Region { memh: known.memh, _frozen: frozen })
    }

    /// Registers memory for one operation, if that is possible. Registering a buffer again only finds it in UCX's cache.
    fn alone(&'static self, bytes: &[u8]) -> Access {
        let registration = is_writable(bytes).then(|| self.map(bytes.into(), Use::Application)).flatten();
        registration.map_or(self.copying(), Access::Registered)
    }

    fn map(&'static self, memory: NonNull<[u8]>, purpose: Use) -> Option<Registration> {
        let (start, now) = (memory.addr().get(), Instant::now());
        let range = start..start + memory.len();
        let mut state = self.state.lock();
        // The pool has pauses of its own, and may have just unpinned another region.
        if purpose == Use::Application && state.refused.is_some_and(|at| now.saturating_duration_since(at) < PAUSE) {
            return None;
        }
        let charge = match self.budget {
            Some(budget) => Some(self.charge(budget, &mut state.cached, &range, purpose, now)?),
            None => None,
        };
        drop(state);
        // SAFETY: integers and pointers: zero is valid.
        let mut params: sys::ucp_mem_map_params_t = unsafe { mem::zeroed() };
        params.field_mask = u64::from(
            sys::UCP_MEM_MAP_PARAM_FIELD_ADDRESS
                | sys::UCP_MEM_MAP_PARAM_FIELD_LENGTH
                | sys::UCP_MEM_MAP_PARAM_FIELD_MEMORY_TYPE,
        );
        params.address = memory.as_ptr().cast();
        params.length = memory.len();
        params.memory_type = sys::UCS_MEMORY_TYPE_HOST;
        let mut memh = ptr::null_mut();
        // SAFETY: the memory stays in place until the registration is dropped: the owner of a region promises that, and
        // an operation drops its access before its buffer.
        let status = unsafe { self.ucx.ucp_mem_map(self.context, &params, &mut memh) };
        if let Err(error) = status::check(self.ucx, "registering memory", status) {
            log!(warn, %error, bytes = memory.len(), "memory is copied, because an rdma device has refused it: see ulimit -l");
            // The cache would remember the failure.
            self.evict(&range);
            self.state.lock().refused = Some(now);
            return None;
        }
        let counters = memory::counters();
        let counter = if purpose == Use::Region { &counters.registrations } else { &counters.single_registrations };
        counter.add_shared(1);
        Some(Registration { registry: self, memh, region: (purpose == Use::Region).then_some(range), _charge: charge })
    }

    fn charge(
        &self,
        budget: &'static Budget,
        cached: &mut Cached,
        range: &Range<usize>,
        purpose: Use,
        now: Instant,
    ) -> Option<Arc<Charge>> {
        let page = rustix::param::page_size();
        let pages = |range: &Range<usize>| (range.end.div_ceil(page) - range.start / page) as u64;
        let charge = |range: &Range<usize>| budget.charge(purpose, pages(range) * page as u64 * self.needs.devices);
        let attempt = |cached: &mut Cached| {
            if purpose == Use::Region { charge(range).map(Arc::new) } else { cached.admit(range, now, charge) }
        };
        attempt(cached).or_else(|| cached.sweep(now, |range| self.evict(&range)).then(|| attempt(cached))?)
    }

    /// Removes a range from UCX's registration cache. Handles that are in use stay valid. The others are deregistered
    /// before UCX registers anything else.
    fn evict(&self, range: &Range<usize>) {
        if let Some(report_unmapped) = self.ucx.ucm_vm_munmap() {
            // SAFETY: this only tells the caches to forget the addresses. It does not touch the memory.
            unsafe { report_unmapped(ptr::without_provenance_mut(range.start), range.len()) };
        }
    }
}

impl Registrar for &'static Registry {
    fn register(&self, memory: NonNull<[u8]>) -> Option<Box<dyn Any + Send + Sync>> {
        Some(Box::new(self.map(memory, Use::Region)?))
    }

    fn id(&self) -> usize {
        ptr::from_ref::<Registry>(self).addr()
    }
}

/// Memory that is registered with UCX.
pub(super) struct Registration {
    registry: &'static Registry,
    pub(super) memh: sys::ucp_mem_h,
    /// The addresses, if this is a region. UCX's cache must not keep it pinned when its charge has ended.
    region: Option<Range<usize>>,
    _charge: Option<Arc<Charge>>,
}

// SAFETY: the context's locks cover registration (`mt_workers_shared`); the handle itself is only passed along.
unsafe impl Send for Registration {}
// SAFETY: as above.
unsafe impl Sync for Registration {}

impl Drop for Registration {
    fn drop(&mut self) {
        if let Some(range) = &self.region {
            self.registry.evict(range);
        }
        // SAFETY: mapped in `map`, unmapped once; operations that used it are over, because they own it or its buffer.
        let status = unsafe { self.registry.ucx.ucp_mem_unmap(self.registry.context, self.memh) };
        if status != sys::ucs_status_t::UCS_OK {
            log!(warn, status = status.0, "ucx did not unmap memory");
        }
    }
}

/// Returns true if the memory begins in a writable mapping. UCX registers all memory for writing, which fails for constants,
/// read-only files and a peer's shared memory. Trying it would fill the log with UCX's errors.
fn is_writable(memory: &[u8]) -> bool {
    let skipped = memory.as_ptr().align_offset(align_of::<u32>());
    let Some(word) = memory.get(skipped..).and_then(|rest| rest.get(..size_of::<u32>())) else { return false };
    let or_zero = libc::FUTEX_OP(libc::FUTEX_OP_OR, 0, libc::FUTEX_OP_CMP_EQ, 0);
    let operation = libc::FUTEX_WAKE_OP | libc::FUTEX_PRIVATE_FLAG;
    // SAFETY: the kernel ORs zero into an aligned word atomically, which changes no bit, or fails with EFAULT if the page is
    // read-only. Nobody waits on that word.
    unsafe { libc::syscall(libc::SYS_futex, word.as_ptr(), operation, 0, 0_usize, word.as_ptr(), or_zero) >= 0 }
}

#[cfg(test)]
mod tests {
    use super::{super::Context, *};
    use crate::config::Lanes;

    /// A registry for two devices. Mapping memory works without any.
    fn registry(limit: u64) -> &'static Registry {
        let context = Context::get(Lanes::All).expect("this test needs UCX");
        let needs = Needs { devices: 2, worker_size: 0, for_eager: true };
        let budget = Box::leak(Box::new(Budget::new(limit)));
        Box::leak(Box::new(Registry::new(context.ucx, context.handle, needs, Some(budget)).expect("a datatype")))
    }

    #[test]
    fn regions_are_charged_for_each_device_until_they_are_dropped() {
        let (registry, other, memory) = (registry(16 << 20), registry(0), vec![7_u8; 4 << 20]);
        for _ in 0..3 {
            let regions: Vec<_> = memory.chunks(1 << 20).map_while(|region| registry.register(region.into())).collect();
            assert_eq!(regions.len(), 3, "7 MiB are for transfers");
            let knows = |by: &'static Registry| by.in_region(&*regions[0], None).is_some();
            assert!(knows(registry) && !knows(other));
        }
    }

    #[test]
    fn memory_that_is_read_only_or_beyond_the_budget_is_copied() {
        static CONSTANT: [u8; 64] = [7; 64];
        let (registry, heap) = (registry(16 << 20), vec![7_u8; 3 << 20]);
        let is_registered = |memory| matches!(registry.access(memory, None), Access::Registered(_));
        assert!(!is_registered(&CONSTANT) && !is_registered(&heap) && !is_registered(&heap[1..3]));
        assert!((0..10).all(|_| is_registered(&heap[1..2 << 20])));
        assert!(heap.iter().all(|byte| *byte == 7));
    }
}

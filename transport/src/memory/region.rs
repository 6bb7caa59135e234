//! Large anonymous mappings, and the runs of pages that are cut from them.
//!
//! A few large regions need few mappings and few registrations, however many buffers the application keeps. A free run has no
//! pages, unless its region is registered: the device would go on using the old ones.
//!
//! Memory that others own can be adopted as a region, so that transfers find its registration in the same way. It has no runs.

use std::{
    any::Any,
    collections::BTreeMap,
    ops::Range,
    ptr::{self, NonNull},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Instant,
};

use rustix::mm::{Advice, MapFlags, ProtFlags};

use super::{PAGE, free::FreeRanges, per_process::PerProcess};
use crate::{lock::Mutex, queue::Process};

/// Bytes of a region. One registration then serves hundreds of buffers, and several fit into a small memlock limit.
pub(super) const REGION: usize = 8 << 20;
/// A longer run gets a region of its own length, because it would leave too much of a shared one unused.
pub(super) const SHARED_UP_TO: usize = REGION / 3;

/// [`Region::find_empty`] looks at so many of the longest free runs, because it holds the lock of the arena.
const EMPTY_AMONG: usize = 64;

/// Pages are faulted in by steps of this many bytes, because other threads cannot map memory or start during one.
const FAULT_STEP: usize = 512 << 10;

static ARENA: PerProcess<Mutex<Arena>> = PerProcess::new(Mutex::default);

/// What a device made of a region. Dropping the last reference undoes the registration.
pub(crate) type Handle = Arc<dyn Any + Send + Sync>;

/// The registration of a region, and its last use. Lock this before the arena.
#[derive(Default)]
pub(super) struct Pinning {
    /// Each transfer in flight has a clone.
    pub(super) handle: Option<Handle>,
    /// The tick in which a transfer last asked for the handle. `None` before the first request.
    pub(super) asked: Option<u64>,
    /// The region was registered again only to send data that the application has kept.
    pub(super) is_for_kept: bool,
}

/// The registrations of an adopted region.
#[derive(Default)]
pub(super) struct Adoption {
    /// One for each UCX context that has asked.
    pub(super) attempts: Vec<Attempt>,
    /// The owner is about to free the memory.
    pub(super) has_ended: bool,
    /// No transfer has used the region, and it is registered only when one has.
    pub(super) awaits_use: bool,
}

/// The last attempt to register an adopted region with one registrar.
pub(super) struct Attempt {
    pub(super) registrar: usize,
    pub(super) at: Instant,
    /// `None` while the attempt is under way, and after its failure.
    pub(super) handle: Option<Handle>,
}

impl Adoption {
    pub(super) fn attempt_of(&mut self, registrar: usize) -> Option<&mut Attempt> {
        self.attempts.iter_mut().find(|attempt| attempt.registrar == registrar)
    }
}

/// One mapping, or adopted memory. The last page of a mapping is never lent, so that free runs of two regions never touch.
pub(super) struct Region {
    base: NonNull<u8>,
    /// Bytes without the last page.
    len: usize,
    process: Process,
    pub(super) pinning: Mutex<Pinning>,
    /// A thread holds that lock while a device registers the region.
    pub(super) is_being_pinned: AtomicBool,
    /// A card has been asked to receive into the region.
    has_received: AtomicBool,
    /// An adopted region has this, and does not use `pinning`.
    pub(super) adoption: Option<Mutex<Adoption>>,
}

// SAFETY: a mapping belongs to the process, not to a thread. Its bytes are reached only through runs, which do not overlap.
unsafe impl Send for Region {}
// SAFETY: as above.
unsafe impl Sync for Region {}

impl Region {
    pub(super) fn map(len: usize) -> Option<Self> {
        let (access, mapped) = (ProtFlags::READ | ProtFlags::WRITE, len.checked_add(system_page())?);
        // SAFETY: the kernel chooses an address that is free.
        let base = unsafe { rustix::mm::mmap_anonymous(ptr::null_mut(), mapped, access, MapFlags::PRIVATE) }.ok()?;
        Some(Self::at(NonNull::new(base.cast())?, len, None))
    }

    fn at(base: NonNull<u8>, len: usize, adoption: Option<Mutex<Adoption>>) -> Self {
        let (is_being_pinned, has_received) = Default::default();
        Self { base, len, process: Process::this(), pinning: Mutex::default(), is_being_pinned, has_received, adoption }
    }

    /// Makes `memory` a region until [`disown`](Self::disown) is called. Returns `None` if it is empty, or lies in a region.
    pub(super) fn adopt(memory: NonNull<[u8]>, adoption: Adoption) -> Option<Arc<Self>> {
        let (start, mut arena) = (memory.addr().get(), ARENA.get().lock());
        if memory.is_empty() || arena.region_of(start..start + 1).is_some() {
            return None;
        }
        let region = Arc::new(Self::at(memory.cast(), memory.len(), Some(Mutex::new(adoption))));
        arena.regions.insert(start, region.clone());
        Some(region)
    }

    /// Forgets the address of an adopted region.
    pub(super) fn disown(&self) {
        ARENA.get().lock().regions.remove(&self.address());
    }

    pub(super) fn all() -> Vec<Arc<Self>> {
        ARENA.get().lock().regions.values().cloned().collect()
    }

    /// The region that contains all of `bytes`.
    pub(super) fn of(bytes: &[u8]) -> Option<Arc<Self>> {
        let start = bytes.as_ptr().addr();
        ARENA.get().lock().region_of(start..start + bytes.len()).cloned()
    }

    /// A region in which nothing is lent or cached. Only its registration keeps such a region mapped.
    pub(super) fn find_empty() -> Option<Arc<Self>> {
        ARENA.get().lock().empty_regions().next().cloned()
    }

    /// How many such regions there are.
    pub(super) fn count_empty() -> usize {
        ARENA.get().lock().empty_regions().count()
    }

    /// Notes that a card will receive into the region. Returns true the first time, unless the region is for a single run.
    pub(super) fn begins_to_fill(&self) -> bool {
        self.len == REGION && !self.has_received.load(Relaxed) && !self.has_received.swap(true, Relaxed)
    }

    /// Gives the region all of its pages. That does nothing before Linux 5.14, or if memory is short.
    pub(super) fn fault_in(&self) {
        for at in (0..self.len).step_by(FAULT_STEP).filter(|_| !cfg!(miri)) {
            let len = FAULT_STEP.min(self.len - at);
            // SAFETY: the pages are inside the mapping, and this changes none of their bytes.
            let _ = unsafe { rustix::mm::madvise(self.base.add(at).as_ptr().cast(), len, Advice::LinuxPopulateWrite) };
        }
    }

    fn address(&self) -> usize {
        self.base.addr().get()
    }

    /// Returns true if this process has inherited the region from the one that it was forked from.
    #[inline]
    pub(super) fn is_inherited(&self) -> bool {
        !self.process.is_this()
    }

    /// All memory of the region, with the last page of a mapping.
    pub(super) fn memory(&self) -> NonNull<[u8]> {
        NonNull::slice_from_raw_parts(self.base, self.len + if self.adoption.is_some() { 0 } else { system_page() })
    }

    /// Takes the free runs of a region that has pages, but no registration. Dropping them returns their pages.
    pub(super) fn take_free_runs(self: &Arc<Self>) -> Vec<Run> {
        let mut arena = ARENA.get().lock();
        let inside: Vec<_> = arena.free.within(self.address()..self.address() + self.len).collect();
        inside.into_iter().filter(|free| arena.free.take(free)).map(|free| self.run(free)).collect()
    }

    fn run(self: &Arc<Self>, addresses: Range<usize>) -> Run {
        Run { region: self.clone(), at: addresses.start - self.address(), len: addresses.len() }
    }

    /// Returns the whole pages of the system among `len` bytes from `at` on. They read as zeroes afterwards.
    ///
    /// # Safety
    /// The bytes are inside the mapping, nobody uses them, and the region has no registration.
    unsafe fn discard(&self, at: usize, len: usize) {
        let page = system_page();
        let (start, end) = (at.next_multiple_of(page), (at + len) / page * page);
        if start < end {
            // It fails for memory that the application has locked, and the pages then stay.
            // SAFETY: by contract.
            let _ = unsafe {
                rustix::mm::madvise(self.base.add(start).as_ptr().cast(), end - start, Advice::LinuxDontNeed)
            };
        }
    }
}

impl Drop for Region {
    fn drop(&mut self) {
        if self.adoption.is_some() {
            return;
        }
        // SAFETY: the mapping of `map`. Every run and the list of registered regions hold a reference, so nobody uses it.
        let unmapped = unsafe { rustix::mm::munmap(self.base.as_ptr().cast(), self.memory().len()) };
        if let Err(error) = unmapped {
            // The kernel merges neighbouring mappings. Cutting one out takes another, and the process may have none left.
            debug_assert_eq!(error, rustix::io::Errno::NOMEM);
            // SAFETY: the region is still mapped, and nobody uses it or has it registered, as above.
            unsafe { self.discard(0, self.memory().len()) };
        }
    }
}

/// Returns true if `bytes` lie in a `MemoryRegion`.
pub(crate) fn is_adopted(bytes: &[u8]) -> bool {
    !bytes.is_empty() && Region::of(bytes).is_some_and(|region| region.adoption.is_some())
}

/// Returns true if `bytes` lie in a region that a device has registered.
pub(crate) fn is_registered(bytes: &[u8]) -> bool {
    Region::of(bytes).is_some_and(|region| match &region.adoption {
        Some(adoption) => adoption.lock().attempts.iter().any(|attempt| attempt.handle.is_some()),
        None => !region.is_being_pinned.load(Relaxed) && region.pinning.lock().handle.is_some(),
    })
}

fn system_page() -> usize {
    rustix::param::page_size()
}

/// Whole pages of a region, which belong to this value alone.
pub(super) struct Run {
    region: Arc<Region>,
    at: usize,
    len: usize,
}

impl Run {
    /// Takes at least `len` bytes. Returns `None` if the system has no memory.
    pub(super) fn new(len: usize) -> Option<Self> {
        let len = len.max(1).checked_next_multiple_of(PAGE)?;
        if let Some(run) = ARENA.get().lock().take(len) {
            return Some(run);
        }
        Self::in_new_region(len)
    }

    /// Maps a region, and takes its first `len` bytes, which are whole pages.
    pub(super) fn in_new_region(len: usize) -> Option<Self> {
        let size = if len <= SHARED_UP_TO { REGION } else { len.checked_next_multiple_of(system_page())? };
        let region = Arc::new(Region::map(size)?);
        let mut arena = ARENA.get().lock();
        if len < size {
            arena.free.give(region.address() + len..region.address() + size);
        }
        arena.regions.insert(region.address(), region.clone());
        arena.mapped += size;
        Some(Self { region, at: 0, len })
    }

    fn address(&self) -> usize {
        self.region.address() + self.at
    }

    pub(super) fn region(&self) -> &Arc<Region> {
        &self.region
    }

    /// Returns true if this process has inherited the run from the one that it was forked from.
    #[inline]
    pub(super) fn is_inherited(&self) -> bool {
        self.region.is_inherited()
    }

    #[inline]
    pub(super) fn bytes(&self) -> &[u8] {
        // SAFETY: the bytes are inside the mapping, which the kernel has initialised, and no other run has them.
        unsafe { std::slice::from_raw_parts(self.region.base.add(self.at).as_ptr(), self.len) }
    }

    #[inline]
    pub(super) fn bytes_mut(&mut self) -> &mut [u8] {
        // SAFETY: as in `bytes`, and `self` is borrowed by `&mut`.
        unsafe { std::slice::from_raw_parts_mut(self.region.base.add(self.at).as_ptr(), self.len) }
    }
}

impl Drop for Run {
    fn drop(&mut self) {
        if self.is_inherited() {
            return;
        }
        // Nobody registers the region while its pages change.
        let pinning = self.region.pinning.lock();
        let is_pinned = pinning.handle.is_some();
        if !is_pinned {
            // SAFETY: the bytes are this run's, which ends here, and the region has no registration.
            unsafe { self.region.discard(self.at, self.len) };
        }
        let mut arena = ARENA.get().lock();
        let free = arena.free.give(self.address()..self.address() + self.len);
        if free.len() == self.region.len && !is_pinned {
            arena.free.take(&free);
            arena.regions.remove(&self.region.address());
            arena.mapped -= self.region.len;
        }
    }
}

/// Bytes of all regions that are not adopted, and of all runs.
pub(super) fn usage() -> (usize, usize) {
    let arena = ARENA.get().lock();
    (arena.mapped, arena.mapped - arena.free.bytes())
}

/// The regions of the process, and their free runs. Each operation takes logarithmic time.
#[derive(Default)]
struct Arena {
    /// By address.
    regions: BTreeMap<usize, Arc<Region>>,
    /// The addresses of the free runs.
    free: FreeRanges,
    mapped: usize,
}

impl Arena {
    fn region_of(&self, addresses: Range<usize>) -> Option<&Arc<Region>> {
        let (_, region) = self.regions.range(..=addresses.start).next_back()?;
        (addresses.end <= region.address() + region.len).then_some(region)
    }

    fn empty_regions(&self) -> impl Iterator<Item = &Arc<Region>> {
        let long = self.free.at_least(SHARED_UP_TO + 1).rev().take(EMPTY_AMONG);
        long.filter_map(|free| self.regions.get(&free.start).filter(|region| region.len == free.len()))
    }

    /// Cuts a run from the shortest free one that is long enough.
    fn take(&mut self, len: usize) -> Option<Run> {
        let start = self.free.at_least(len).next()?.start;
        let addresses = start..start + len;
        self.free.take(&addresses);
        Some(self.region_of(addresses.clone()).expect("a free run lies in a region").run(addresses))
    }
}

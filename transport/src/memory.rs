//! The buffer pool: size classes, a quota for each purpose, and optional registration with a device.
//!
//! Every buffer is an allocation of its own with a stable address, so this file needs no `unsafe`. The pool keeps freed
//! buffers for reuse, up to a limit for each class: a fresh large buffer costs a page fault per 4 KiB, which takes
//! longer than receiving into it.

use std::{
    any::Any,
    fmt,
    ops::{Deref, DerefMut},
    sync::{
        Arc, Mutex, OnceLock,
        atomic::{AtomicU64, Ordering},
    },
};

use bytes::Bytes;

/// Alignment of pool buffers of at least this size, bytes. `O_DIRECT` and DMA engines need it.
pub(crate) const PAGE: usize = 4096;

/// Where messages begin in a page, bytes. At the start of a page, sending one on would be a slow copy (`shm/copy.rs`), because the
/// kernel puts it behind a short header, also at the start of a page.
const MESSAGE_AT: usize = PAGE / 2;

/// From this size on, bytes, [`AlignedBuf::new`] first asks whether there is so much memory.
const HUGE: usize = 64 << 20;

fn can_allocate(size: usize) -> bool {
    let mut tried = Vec::<u8>::new();
    let done = tried.try_reserve_exact(size).is_ok();
    // Otherwise the compiler may leave out the allocation, and take it for a success.
    std::hint::black_box(&tried);
    done
}

/// Where a message should begin in `memory`: at less than [`PAGE`].
#[inline]
pub(crate) fn message_start(memory: &[u8]) -> usize {
    byte_of_page(memory, MESSAGE_AT)
}

/// Where byte `at` of a page is in `memory`. Less than [`PAGE`].
fn byte_of_page(memory: &[u8], at: usize) -> usize {
    (memory.as_ptr().align_offset(PAGE) + at) % PAGE
}

/// Memory at an aligned address, for example for `O_DIRECT`. Moving the value does not change the address.
pub struct AlignedBuf {
    memory: Box<[u8]>,
    start: usize,
    len: usize,
}

impl AlignedBuf {
    /// Allocates `len` zeroed bytes at an address that is a multiple of `align`.
    ///
    /// # Panics
    /// If `align` is not a power of two, or if there is not so much memory.
    pub fn new(len: usize, align: usize) -> Self {
        assert!(align.is_power_of_two(), "alignment {align} is not a power of two");
        let spare = if align > 16 { align } else { 16 };
        let size = len.checked_add(spare).expect("length overflows");
        // `vec!` ends the process if it gets no memory, and handlers may use a length that their client has sent.
        assert!(size < HUGE || can_allocate(size), "no memory for a buffer of {len} bytes");
        let memory = vec![0_u8; size].into_boxed_slice();
        let start = memory.as_ptr().align_offset(align).min(spare);
        Self { memory, start, len }
    }

    /// Shortens the buffer to `len` bytes. Does nothing if it is shorter already.
    pub fn truncate(&mut self, len: usize) {
        self.len = self.len.min(len);
    }

    /// Reuses the buffer for `len` bytes that begin at byte `at` of a page. It must have been allocated with the alignment
    /// of a page, or `at` must be `None`.
    fn reuse(&mut self, len: usize, at: Option<usize>) {
        if let Some(at) = at {
            self.start = byte_of_page(&self.memory, at);
        }
        debug_assert!(self.start + len <= self.memory.len());
        self.len = len;
    }
}

impl Deref for AlignedBuf {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        &self.memory[self.start..self.start + self.len]
    }
}

impl DerefMut for AlignedBuf {
    fn deref_mut(&mut self) -> &mut [u8] {
        &mut self.memory[self.start..self.start + self.len]
    }
}

impl AsRef<[u8]> for AlignedBuf {
    fn as_ref(&self) -> &[u8] {
        self
    }
}

impl fmt::Debug for AlignedBuf {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "AlignedBuf({} bytes)", self.len)
    }
}

/// Registers memory with a device. The `ucx` module implements it.
pub(crate) trait Registrar: Send + Sync {
    /// Registers `memory`, which must not move until the returned value is dropped. Returns `None` if no device needs
    /// registration.
    fn register(&self, memory: &[u8]) -> Option<Box<dyn Any + Send + Sync>>;
}

/// One size class of a pool.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SizeClass {
    /// Size of each buffer, bytes.
    pub size: usize,
    /// How many free buffers to keep for reuse.
    pub keep: usize,
}

/// What a pool buffer is used for. Each purpose has its own quota, so that neither can starve the other.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Purpose {
    /// Receiving bodies.
    Receive,
    /// Sending bodies, and the copies that join their pieces.
    Send,
}

/// Configuration of a [`Pool`].
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct PoolConfig {
    /// The size classes, in any order. Default: 4 KiB x 256, 64 KiB x 128, 256 KiB x 32, 1 MiB x 64, 8 MiB x 4 (at
    /// most 114 MiB kept). All but the first have 4 KiB more, because messages are often a power of two plus a header.
    pub classes: Vec<SizeClass>,
    /// Bytes that may be in use for receiving. Default: 1 GiB. Peers that announce frames without sending them can hold
    /// at most half of it; the other half is for data that has arrived. To keep this promise, set at least four times
    /// the largest frame.
    pub receive_quota: u64,
    /// Bytes that may be in use for sending. Default: 1 GiB.
    pub send_quota: u64,
}

impl Default for PoolConfig {
    fn default() -> Self {
        let class = |size, keep| SizeClass { size: size + PAGE, keep };
        Self {
            classes: vec![
                class(0, 256),
                class(64 << 10, 128),
                class(256 << 10, 32),
                class(1 << 20, 64),
                class(8 << 20, 4),
            ],
            receive_quota: 1 << 30,
            send_quota: 1 << 30,
        }
    }
}

/// The quota for this purpose is used up.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("{purpose:?} quota exceeded: {wanted} bytes wanted, {in_use} of {quota} in use")]
pub struct QuotaExceeded {
    /// The purpose whose quota is used up.
    pub purpose: Purpose,
    /// Bytes that were asked for.
    pub wanted: u64,
    /// Bytes in use.
    pub in_use: u64,
    /// The quota, bytes.
    pub quota: u64,
}

/// How memory for an unfinished frame was reserved. Each kind may use half of the quota, so that neither can block the
/// other.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Arriving {
    /// Reserved for the whole length that the peer announced.
    Announced,
    /// Grown step by step, as the data arrived.
    Grown,
}

/// First reservation for a part that grows, bytes.
const FIRST_ROOM: usize = 64 << 10;

struct ClassList {
    class: SizeClass,
    /// The buffer that was returned last is lent first, because it may still be in the processor's caches.
    free: Mutex<Vec<Slab>>,
}

/// Nobody waits for the lock. It is free except for a few nanoseconds, and a forked child may find it taken for ever.
impl ClassList {
    fn take(&self) -> Option<Slab> {
        self.free.try_lock().ok()?.pop()
    }

    /// Keeps a buffer, or returns it if enough are kept.
    fn put(&self, slab: Slab) -> Option<Slab> {
        match self.free.try_lock() {
            Ok(mut free) if free.len() < self.class.keep => {
                free.push(slab);
                None
            }
            _ => Some(slab),
        }
    }
}

/// A buffer's memory and its registration. The registration is declared first, because it must be dropped before the
/// memory.
struct Slab {
    registration: OnceLock<Option<Box<dyn Any + Send + Sync>>>,
    memory: AlignedBuf,
}

struct PoolInner {
    classes: Vec<ClassList>,
    quota: [u64; 2],
    in_use: [AtomicU64; 2],
    /// The part of the receive memory in use that belongs to unfinished frames, indexed by [`Arriving`].
    arriving: [AtomicU64; 2],
    refused: AtomicU64,
    /// How often a frame could not continue because other unfinished frames held the memory.
    crowded: AtomicU64,
    registrar: OnceLock<Arc<dyn Registrar>>,
}

/// A pool of reusable buffers. Clones share the same buffers, and any thread may use them.
#[derive(Clone)]
pub struct Pool(Arc<PoolInner>);

/// Counters of a [`Pool`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct PoolStats {
    /// Bytes lent out for receiving.
    pub receive_in_use: u64,
    /// Bytes lent out for sending.
    pub send_in_use: u64,
    /// Requests that were refused because a quota was used up.
    pub refused: u64,
}

impl Pool {
    /// Makes a pool. It allocates buffers only when they are needed.
    pub fn new(config: &PoolConfig) -> Self {
        let mut classes: Vec<_> = config.classes.iter().filter(|c| c.size > 0).copied().collect();
        classes.sort_by_key(|c| c.size);
        let list = |class: SizeClass| ClassList { class, free: Mutex::default() };
        Self(Arc::new(PoolInner {
            classes: classes.into_iter().map(list).collect(),
            quota: [config.receive_quota, config.send_quota],
            in_use: [AtomicU64::new(0), AtomicU64::new(0)],
            arriving: [AtomicU64::new(0), AtomicU64::new(0)],
            refused: AtomicU64::new(0),
            crowded: AtomicU64::new(0),
            registrar: OnceLock::new(),
        }))
    }

    /// Lends a buffer of exactly `len` bytes. Its content is arbitrary: zeroes, or whatever it held last.
    ///
    /// Buffers larger than the largest class are allocated and freed each time.
    ///
    /// # Errors
    /// [`QuotaExceeded`]. Nothing is allocated then.
    pub fn get(&self, len: usize, purpose: Purpose) -> Result<PoolBuf, QuotaExceeded> {
        let class = self.class_of(len, purpose);
        self.charge(self.size_of(len, class), purpose)?;
        Ok(self.lend(len, class, purpose, None, 0))
    }

    /// Reserves memory for part of a frame: `have` of its `len` bytes have arrived. It reserves the whole length if all
    /// announced parts together fit into half of the quota. Otherwise it reserves twice `have`, so that a peer can only
    /// occupy memory by sending data. Bodies begin at the start of a page, and messages do not.
    pub(crate) fn make_room(&self, have: usize, len: usize, is_body: bool) -> Option<PoolBuf> {
        let class = self.class_of(len, Purpose::Receive);
        let at = if is_body { 0 } else { MESSAGE_AT };
        let room = self.try_room(len, class, Arriving::Announced, at).or_else(|| {
            // A growing part may end up needing its full length, which must fit into its half of the quota.
            let may_grow = len as u64 <= self.quota(Purpose::Receive) / 2;
            // No size class: the next class may be sixteen times as large.
            may_grow.then(|| self.try_room(FIRST_ROOM.max(2 * have).min(len), None, Arriving::Grown, at))?
        });
        if room.is_none() {
            self.0.refused.fetch_add(1, Ordering::Relaxed);
            if self.is_crowded() {
                self.0.crowded.fetch_add(1, Ordering::Relaxed);
            }
        }
        room
    }

    fn try_room(&self, len: usize, class: Option<usize>, kind: Arriving, at: usize) -> Option<PoolBuf> {
        let (size, part) = (self.size_of(len, class), &self.0.arriving[kind as usize]);
        let before = part.fetch_add(size, Ordering::Relaxed);
        // A part that is alone may use more than its half, since it blocks nobody.
        let fits = before == 0 || before.saturating_add(size) <= self.quota(Purpose::Receive) / 2;
        if !fits || !self.try_charge(size, Purpose::Receive) {
            part.fetch_sub(size, Ordering::Relaxed);
            return None;
        }
        Some(self.lend(len, class, Purpose::Receive, Some(kind), at))
    }

    /// Whether unfinished frames hold so much memory that other frames may have to wait.
    pub(crate) fn is_crowded(&self) -> bool {
        let arriving: u64 = self.0.arriving.iter().map(|part| part.load(Ordering::Relaxed)).sum();
        arriving > 0 && arriving >= self.quota(Purpose::Receive) / 4
    }

    /// How often a frame could not continue because other unfinished frames held the memory.
    pub(crate) fn crowded(&self) -> u64 {
        self.0.crowded.load(Ordering::Relaxed)
    }

    /// The size class for `len` bytes. A class larger than the whole quota is not used: it would refuse a buffer that
    /// fits.
    fn class_of(&self, len: usize, purpose: Purpose) -> Option<usize> {
        let class = self.0.classes.iter().position(|c| c.class.size >= len)?;
        (self.0.classes[class].class.size as u64 <= self.quota(purpose)).then_some(class)
    }

    fn size_of(&self, len: usize, class: Option<usize>) -> u64 {
        class.map_or(len, |class| self.0.classes[class].class.size) as u64
    }

    /// Lends memory that is already charged to the quota, from byte `at` of a page on.
    fn lend(
        &self,
        len: usize,
        class: Option<usize>,
        purpose: Purpose,
        arriving: Option<Arriving>,
        at: usize,
    ) -> PoolBuf {
        let charged = self.size_of(len, class);
        let has_pages = charged as usize >= PAGE;
        let reused = class.and_then(|class| self.0.classes[class].take());
        let mut slab = reused.unwrap_or_else(|| Slab {
            registration: OnceLock::new(),
            memory: AlignedBuf::new(charged as usize, if has_pages { PAGE } else { 64 }),
        });
        slab.memory.reuse(len, has_pages.then_some(at));
        PoolBuf(Box::new(Loan { slab: Some(slab), class, charged, purpose, arriving, pool: self.clone() }))
    }

    /// The quota of a purpose, bytes.
    pub(crate) fn quota(&self, purpose: Purpose) -> u64 {
        self.0.quota[purpose as usize]
    }

    /// The pool's counters.
    pub fn stats(&self) -> PoolStats {
        PoolStats {
            receive_in_use: self.0.in_use[0].load(Ordering::Relaxed),
            send_in_use: self.0.in_use[1].load(Ordering::Relaxed),
            refused: self.0.refused.load(Ordering::Relaxed),
        }
    }

    /// Sets the device registration for this pool's memory. Only the first call has an effect.
    pub(crate) fn set_registrar(&self, registrar: Arc<dyn Registrar>) {
        let _ = self.0.registrar.set(registrar);
    }

    fn charge(&self, bytes: u64, purpose: Purpose) -> Result<(), QuotaExceeded> {
        if self.try_charge(bytes, purpose) {
            return Ok(());
        }
        self.0.refused.fetch_add(1, Ordering::Relaxed);
        let in_use = self.0.in_use[purpose as usize].load(Ordering::Relaxed);
        Err(QuotaExceeded { purpose, wanted: bytes, in_use, quota: self.quota(purpose) })
    }

    fn try_charge(&self, bytes: u64, purpose: Purpose) -> bool {
        let quota = self.quota(purpose);
        let add = |in_use: u64| in_use.checked_add(bytes).filter(|sum| *sum <= quota);
        // Relaxed: the counter bounds memory, it orders nothing.
        self.0.in_use[purpose as usize].fetch_update(Ordering::Relaxed, Ordering::Relaxed, add).is_ok()
    }
}

impl fmt::Debug for Pool {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Pool").field(&self.stats()).finish()
    }
}

/// A buffer that a [`Pool`] has lent out. It returns to the pool when it, or the last `Bytes` made from it, is dropped.
pub struct PoolBuf(
    // Boxed to keep frames small: they are moved often and seldom contain a pool buffer.
    Box<Loan>,
);

struct Loan {
    slab: Option<Slab>,
    class: Option<usize>,
    charged: u64,
    purpose: Purpose,
    /// Set until the frame is complete.
    arriving: Option<Arriving>,
    pool: Pool,
}

impl Loan {
    /// Ends the reservation for an unfinished frame: the frame is complete, or was given up.
    fn arrived(&mut self) {
        if let Some(kind) = self.arriving.take() {
            self.pool.0.arriving[kind as usize].fetch_sub(self.charged, Ordering::Relaxed);
        }
    }
}

impl PoolBuf {
    /// Shortens the buffer to `len` bytes. Does nothing if it is shorter already.
    pub fn truncate(&mut self, len: usize) {
        self.slab_mut().memory.truncate(len);
    }

    /// Makes the buffer an immutable, shared `Bytes`, without copying.
    pub fn freeze(mut self) -> Bytes {
        self.0.arrived();
        Bytes::from_owner(self)
    }

    /// The device registration of this memory, made on first use. `None` if no device needs one.
    pub(crate) fn registration(&self) -> Option<&(dyn Any + Send + Sync)> {
        let slab = self.slab();
        let make = || self.0.pool.0.registrar.get().and_then(|r| r.register(&slab.memory.memory));
        slab.registration.get_or_init(make).as_deref()
    }

    fn slab(&self) -> &Slab {
        self.0.slab.as_ref().expect("slab is taken only in drop")
    }

    fn slab_mut(&mut self) -> &mut Slab {
        self.0.slab.as_mut().expect("slab is taken only in drop")
    }
}

impl Drop for Loan {
    fn drop(&mut self) {
        self.arrived();
        let slab = self.slab.take();
        if let (Some(class), Some(slab)) = (self.class, slab) {
            drop(self.pool.0.classes[class].put(slab));
        }
        self.pool.0.in_use[self.purpose as usize].fetch_sub(self.charged, Ordering::Relaxed);
    }
}

impl Deref for PoolBuf {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        &self.slab().memory
    }
}

impl DerefMut for PoolBuf {
    fn deref_mut(&mut self) -> &mut [u8] {
        &mut self.slab_mut().memory
    }
}

impl AsRef<[u8]> for PoolBuf {
    fn as_ref(&self) -> &[u8] {
        self
    }
}

impl fmt::Debug for PoolBuf {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "PoolBuf({} bytes)", self.len())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn small() -> Pool {
        let classes = vec![SizeClass { size: 4096, keep: 2 }, SizeClass { size: 65536, keep: 1 }];
        Pool::new(&PoolConfig { classes, receive_quota: 128 << 10, send_quota: 4096 })
    }

    #[test]
    fn buffers_are_reused_and_aligned() {
        let pool = small();
        let first = pool.get(100, Purpose::Receive).unwrap();
        let address = first.as_ptr();
        assert_eq!((address as usize % PAGE, first.len()), (0, 100));
        drop(first);
        let second = pool.get(4096, Purpose::Receive).unwrap();
        assert_eq!((second.as_ptr(), second.len()), (address, 4096));
    }

    #[test]
    fn messages_and_bodies_begin_at_different_places_of_the_same_memory() {
        let pool = Pool::new(&PoolConfig::default());
        for is_body in [true, false, true] {
            let mut room = pool.make_room(0, (64 << 10) + PAGE, is_body).unwrap();
            assert_eq!(room.as_ptr() as usize % PAGE, if is_body { 0 } else { MESSAGE_AT });
            room.fill(1);
        }
        // Smaller buffers have no page of their own.
        assert_eq!(small().make_room(0, 100, false).unwrap().len(), 100);
    }

    #[test]
    fn quotas_are_separate_and_return_to_zero() {
        let pool = small();
        let send = pool.get(1, Purpose::Send).unwrap();
        assert_eq!(pool.get(1, Purpose::Send).unwrap_err().in_use, 4096);
        let receive = pool.get(65_537, Purpose::Receive).unwrap();
        assert!(pool.get(65_536, Purpose::Receive).is_err());
        let shared = receive.freeze();
        let again = shared.slice(5..9);
        drop((send, shared));
        assert_eq!(pool.stats().receive_in_use, 65_537);
        drop(again);
        assert_eq!(pool.stats(), PoolStats { receive_in_use: 0, send_in_use: 0, refused: 2 });
    }

    #[test]
    fn announced_bytes_leave_room_for_arriving_bytes() {
        let pool = Pool::new(&PoolConfig { classes: vec![], receive_quota: 8 << 20, send_quota: 0 });
        let announced: Vec<_> =
            std::iter::from_fn(|| pool.make_room(0, 1 << 20, true)).take_while(|room| room.len() == 1 << 20).collect();
        assert_eq!(announced.len(), 4, "half of the quota");
        // An honest peer's part grows with the data that has arrived, until it is complete.
        let mut honest = pool.make_room(0, 1 << 20, true).unwrap();
        while honest.len() < 1 << 20 {
            let larger = pool.make_room(honest.len(), 1 << 20, true).unwrap();
            assert_eq!(larger.len(), 2 * honest.len());
            honest = larger;
        }
        let complete = honest.freeze();
        assert_eq!(pool.0.arriving[Arriving::Grown as usize].load(Ordering::Relaxed), 0);
        drop((announced, complete));
        assert_eq!((pool.stats(), pool.crowded()), (PoolStats::default(), 0));
    }

    #[test]
    fn a_buffer_that_no_memory_is_left_for_is_a_panic_and_not_the_end_of_the_process() {
        for len in [1 << 62, usize::MAX] {
            assert!(std::panic::catch_unwind(|| AlignedBuf::new(len, 4096)).is_err());
        }
        assert_eq!(AlignedBuf::new(HUGE, 4096).len(), HUGE);
    }

    #[test]
    fn aligned_buffers_keep_their_address_when_moved() {
        for align in [1, 8, 64, 512, 4096, 1 << 16] {
            let buf = AlignedBuf::new(33, align);
            let address = buf.as_ptr() as usize;
            let moved = Box::new(buf);
            assert_eq!((moved.as_ptr() as usize, address % align), (address, 0));
        }
    }
}

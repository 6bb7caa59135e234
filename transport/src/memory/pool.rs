//! The buffer pool: runs of pages that count against a quota, and return to a cache.

use std::{
    fmt,
    ops::{Deref, DerefMut, Range},
    sync::{Arc, OnceLock},
    time::Instant,
};

use bytes::Bytes;
use ucrpc_proto::__private::window::Reserve;

use super::{
    LARGE, MESSAGE_AT, adopted,
    cache::{Cache, Class, SizeClass, default_classes},
    denial::Denial,
    per_process::PerProcess,
    prepare::{self, Preparation},
    quota::{Arriving, Charge, PoolStats, Purpose, Quota, QuotaExceeded},
    reclaim,
    region::{Handle, Region, Run},
    registration::{self, Registrar},
};
use crate::proto::pinning::Use;

/// First reservation for a part that grows, bytes.
const FIRST_ROOM: usize = 64 << 10;

/// Configuration of a [`Pool`].
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct PoolConfig {
    /// The size classes, in any order. Default: 4 KiB to 64 MiB, and at most 25 % apart from 16 KiB on. A pool keeps at most
    /// 256 MiB of free buffers, or as much as its largest class asks for. It frees those that were not used for 2 to 4 s.
    /// Unless traffic is heavy, a new buffer of 3 MiB or more takes the place of free ones of other such sizes. Of memory that is
    /// pinned for RDMA, it keeps 8 MiB, and shares the rest with the other pools.
    pub classes: Vec<SizeClass>,
    /// Bytes of received data that may be arriving, or waiting for the application. Data that the application has taken does
    /// not count. Default: 1 GiB. Peers that announce frames without sending them can hold at most half of it; the other half
    /// is for data that has arrived. To keep this promise, set at least four times the largest frame.
    ///
    /// Over RDMA, the frames of silent peers leave this quota for a second one of the same size. Their buffers may be a quarter larger.
    ///
    /// Over TCP, default windows may together grow by a quarter of this quota, which they do not take from it. Those of one connection
    /// may grow by an eighth. The windows of streams, those of connections and the credit of tonic's tunnel each have such a budget.
    ///
    /// The quota rises by twice that growth while it lasts, so growth fails no stream even if all readers stop at once. A reader that
    /// stops keeps what was under way. An idle window shrinks within seconds, but that of a paused peer stays until it answers or its
    /// connection ends.
    pub receive_quota: u64,
    /// Bytes that may be in use for sending. Default: 1 GiB.
    pub send_quota: u64,
}

impl Default for PoolConfig {
    fn default() -> Self {
        Self { classes: default_classes(), receive_quota: 1 << 30, send_quota: 1 << 30 }
    }
}

struct PoolInner {
    cache: Arc<Cache>,
    quota: Arc<Quota>,
    denial: Denial,
    registrar: OnceLock<Arc<dyn Registrar>>,
}

/// A pool of reusable buffers. Clones share the same buffers, and any thread may use them.
#[derive(Clone)]
pub struct Pool(Arc<PoolInner>);

/// The bytes that a buffer takes, and the class that it returns to.
#[derive(Clone, Copy)]
struct Size {
    bytes: usize,
    class: Option<Class>,
}

impl Pool {
    /// Makes a pool. It allocates buffers only when they are needed.
    pub fn new(config: &PoolConfig) -> Self {
        let cache = Arc::new(Cache::new(&config.classes));
        let quota = Arc::new(Quota::new(config.receive_quota, config.send_quota));
        reclaim::watch(&cache, &quota);
        Self(Arc::new(PoolInner { cache, quota, denial: Denial::default(), registrar: OnceLock::new() }))
    }

    /// Lends a buffer of exactly `len` bytes, which begins on a page. Its content is arbitrary: zeroes, or whatever it held
    /// last. It counts against the quota until it is dropped, or until the application receives it in a frame.
    ///
    /// Buffers larger than the largest class are allocated and freed each time.
    ///
    /// # Errors
    /// [`QuotaExceeded`], also if the system has no memory. Nothing is allocated then.
    pub fn get(&self, len: usize, purpose: Purpose) -> Result<PoolBuf, QuotaExceeded> {
        let (size, quota) = (self.size_of(len, purpose), &self.0.quota);
        let buf = quota.charge(size.bytes as u64, purpose).and_then(|charge| self.lend(len, size, Some(charge), 0));
        buf.ok_or_else(|| quota.refuse(size.bytes as u64, purpose))
    }

    /// Lends a buffer for a copy that a transfer can do without. Such copies leave half of the send quota to the application.
    pub(crate) fn get_for_staging(&self, len: usize) -> Option<PoolBuf> {
        let bytes = self.size_of(len, Purpose::Send).bytes as u64;
        if self.stats().send_in_use + bytes > self.quota(Purpose::Send) / 2 {
            return None;
        }
        self.get(len, Purpose::Send).ok()
    }

    /// Lends a buffer that counts against no quota, for data that the application owns or that another limit bounds. Its pool
    /// belongs to the process, because any thread may need one. Returns `None` if the system has no memory.
    pub(crate) fn uncounted(len: usize) -> Option<PoolBuf> {
        let pool = Self::of_process();
        pool.lend(len, pool.size_of(len, Purpose::Send), None, 0)
    }

    /// The pool of [`uncounted`](Self::uncounted) buffers.
    pub(crate) fn of_process() -> &'static Self {
        static POOL: PerProcess<Pool> = PerProcess::new(|| Pool::new(&PoolConfig::default()));
        POOL.get()
    }

    /// Reserves memory for part of a frame: `have` of its `len` bytes have arrived. It reserves the whole length if all
    /// announced parts together fit into half of the quota. Otherwise it reserves twice `have`, so that a peer can only
    /// occupy memory by sending data. Bodies begin at the start of a page, and messages do not.
    pub(crate) fn make_room(&self, have: usize, len: usize, is_body: bool) -> Option<PoolBuf> {
        let at = if is_body { 0 } else { MESSAGE_AT };
        let reserve = |len, size: Size, kind| {
            self.lend(len, size, Some(self.0.quota.charge_arriving(size.bytes as u64, kind)?), at)
        };
        let room = reserve(len, self.size_of(len, Purpose::Receive), Arriving::Announced).or_else(|| {
            // A growing part may end up needing its full length, which must fit into its half of the quota.
            let may_grow = len as u64 <= self.quota(Purpose::Receive) / 2;
            // It has no size class, because the next one may be much larger.
            let bytes = FIRST_ROOM.max(2 * have).min(len);
            may_grow.then(|| reserve(bytes, Size { bytes, class: None }, Arriving::Grown))?
        });
        if room.is_none() {
            self.0.quota.refuse_arriving();
        }
        room
    }

    /// A class larger than the whole quota is not used: it would refuse a buffer that fits.
    fn size_of(&self, len: usize, purpose: Purpose) -> Size {
        match self.0.cache.class_of(len) {
            Some((class, bytes)) if bytes as u64 <= self.quota(purpose) => Size { bytes, class: Some(class) },
            _ => Size { bytes: len, class: None },
        }
    }

    /// Lends `len` bytes from byte `at` of a page on, or from its start if the class has no room for that.
    fn lend(&self, len: usize, size: Size, charge: Option<Charge>, at: usize) -> Option<PoolBuf> {
        let fresh = || {
            self.0.cache.on_miss(size.bytes);
            self.0.denial.new_run(size.bytes).inspect(|_| reclaim::start())
        };
        let Some(run) = size.class.and_then(|class| self.0.cache.take(class)).or_else(fresh) else {
            charge.into_iter().for_each(|charge| self.0.quota.release(charge));
            return None;
        };
        let at = if at + len <= run.bytes().len() { at } else { 0 };
        Some(PoolBuf(Box::new(Loan {
            run: Some(run),
            range: at..at + len,
            class: size.class,
            counted: charge.map_or(Counted::No, Counted::Here),
            handle: OnceLock::new(),
            pool: self.clone(),
        })))
    }

    /// The application takes these bytes of a frame. If they are in a buffer of this pool, that leaves the quota.
    #[inline]
    pub(crate) fn taken(&self, bytes: &[u8]) {
        if bytes.len() >= LARGE {
            self.0.quota.dequeue(bytes.as_ptr());
        }
    }

    /// The budget for windows that grow.
    pub(crate) fn reserve(&self) -> Arc<Reserve> {
        self.0.quota.reserve.clone()
    }

    /// See [`Quota::set_aside`].
    pub(super) fn set_aside(&self, old: u64, new: u64) -> u64 {
        self.0.quota.set_aside(old, new)
    }

    /// Returns true if unfinished frames hold so much memory that other frames may have to wait.
    pub(crate) fn is_crowded(&self) -> bool {
        self.0.quota.is_crowded()
    }

    /// How often a frame could not continue because other unfinished frames held the memory.
    pub(crate) fn crowded(&self) -> u64 {
        self.0.quota.crowded()
    }

    /// Notes that a body of `len` bytes has found no memory. Returns whether waiting for some is of no use.
    pub(crate) fn is_exhausted(&self, len: usize, now: Instant) -> bool {
        let bytes = self.size_of(len, Purpose::Receive).bytes;
        self.0.denial.is_final(bytes, now) || self.0.quota.is_exhausted(bytes as u64, now)
    }

    /// Returns true if it is the system that has no memory for a buffer, and not the quota.
    pub(crate) fn is_denied(&self) -> bool {
        self.0.denial.lasts()
    }

    /// The quota of a purpose, bytes.
    #[doc(hidden)]
    pub fn quota(&self, purpose: Purpose) -> u64 {
        self.0.quota.limit(purpose)
    }

    /// The pool's counters.
    pub fn stats(&self) -> PoolStats {
        self.0.quota.stats()
    }

    /// Returns true if both are clones of one pool.
    pub(crate) fn is(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }

    /// Sets the device registration for this pool's memory. Only the first call has an effect.
    pub(crate) fn set_registrar(&self, registrar: Arc<dyn Registrar>) {
        adopted::on_registrar(&registrar);
        let _ = self.0.registrar.set(registrar);
    }

    /// A pool that belongs to no dispatcher uses the registrar of the process.
    fn registrar(&self) -> Option<&Arc<dyn Registrar>> {
        self.0.registrar.get().or(adopted::first_registrar())
    }

    /// The device registration of `bytes`, if they were frozen from a buffer of any pool and its region is registered. A
    /// transfer must hold the value until its end.
    pub(crate) fn registration_of(&self, bytes: &[u8]) -> Option<Handle> {
        self.find(&region_of(bytes)?, Use::Kept(bytes.len()))
    }

    /// Does the same for a part of a buffer that is about to receive.
    pub(crate) fn registration_for_receiving(&self, bytes: &[u8]) -> Option<Handle> {
        self.find(&region_of(bytes)?, Use::Buffer)
    }

    fn find(&self, region: &Arc<Region>, purpose: Use) -> Option<Handle> {
        let registrar = self.registrar()?;
        let handle = registration::find(region, purpose);
        if handle.is_none() {
            prepare::on_copied(region, registrar, purpose);
        }
        handle
    }

    /// Returns true if the region of `bytes` should be registered before they are sent.
    pub(crate) fn would_register(bytes: &[u8], registrar: &impl Registrar) -> bool {
        region_of(bytes).is_some_and(|region| prepare::due(&region, registrar, Use::Kept(bytes.len())).is_some())
    }

    /// Has another thread do that, which then calls the function that `waker` makes.
    pub(crate) fn prepare_to_send<W: FnOnce() + Send + 'static>(
        bytes: &[u8],
        registrar: impl Registrar + 'static,
        waker: impl FnOnce() -> W,
    ) -> Option<Preparation> {
        prepare::begin_to_send(&region_of(bytes)?, registrar, Use::Kept(bytes.len()), waker)
    }

    /// Does the same for a part of a buffer that is about to receive.
    pub(crate) fn prepare_to_receive<W: FnOnce() + Send + 'static>(
        bytes: &[u8],
        registrar: impl Registrar + Clone + 'static,
        waker: impl FnOnce() -> W,
    ) -> Option<Preparation> {
        prepare::begin(&region_of(bytes)?, registrar, waker)
    }

    /// Returns true if `bytes` lie in a buffer of any pool.
    pub(crate) fn has(bytes: &[u8]) -> bool {
        region_of(bytes).is_some()
    }
}

/// The region of `bytes`, if they are memory of a pool.
fn region_of(bytes: &[u8]) -> Option<Arc<Region>> {
    Region::of(bytes).filter(|region| region.adoption.is_none())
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
    /// Taken only in `drop`.
    run: Option<Run>,
    range: Range<usize>,
    class: Option<Class>,
    counted: Counted,
    /// Keeps the region registered while a transfer may use the buffer.
    handle: OnceLock<Handle>,
    pool: Pool,
}

/// Where the charge of a buffer is.
enum Counted {
    No,
    Here(Charge),
    /// With the quota, unless the application has taken the bytes.
    Queued,
}

impl Loan {
    #[inline]
    fn run(&self) -> &Run {
        self.run.as_ref().expect("taken only in drop")
    }

    fn leave_quota(&mut self) {
        match std::mem::replace(&mut self.counted, Counted::No) {
            Counted::Here(charge) => self.pool.0.quota.release(charge),
            // A forked child may find the lock of the queue taken for ever.
            Counted::Queued if !self.run().is_inherited() => self.pool.0.quota.dequeue(self.run().bytes().as_ptr()),
            Counted::Queued | Counted::No => {}
        }
    }
}

impl PoolBuf {
    /// Shortens the buffer to `len` bytes. Does nothing if it is shorter already.
    pub fn truncate(&mut self, len: usize) {
        self.0.range.end = self.0.range.start + len.min(self.len());
    }

    /// Makes the buffer an immutable, shared `Bytes`, without copying.
    pub fn freeze(mut self) -> Bytes {
        if let Counted::Here(charge) = &mut self.0.counted {
            self.0.pool.0.quota.arrived(charge);
        }
        self.freeze_unfinished()
    }

    /// Like [`freeze`](Self::freeze), for the head of a frame whose body is still to come. Until the application takes the frame,
    /// the pool counts the head as part of an unfinished one.
    pub(crate) fn freeze_unfinished(mut self) -> Bytes {
        let loan = &mut *self.0;
        // Kept data does not keep its region pinned.
        loan.handle.take();
        loan.counted = match std::mem::replace(&mut loan.counted, Counted::No) {
            Counted::Here(charge) if charge.purpose == Purpose::Send => Counted::Here(charge),
            Counted::Here(charge) if loan.range.len() >= LARGE => {
                loan.pool.0.quota.enqueue(loan.run().bytes(), charge);
                Counted::Queued
            }
            // The window of its connection bounds a short frame, in whatever memory it arrives.
            Counted::Here(charge) => {
                loan.pool.0.quota.release(charge);
                Counted::No
            }
            other => other,
        };
        Bytes::from_owner(self)
    }

    /// The application takes this buffer, which leaves the quota.
    pub(crate) fn taken(&mut self) {
        self.0.handle.take();
        self.0.leave_quota();
    }

    /// Has another thread register this buffer's region, if it needs that before a card can receive into it. That thread then calls
    /// the function that `waker` makes.
    pub(crate) fn prepare<W: FnOnce() + Send + 'static>(
        &self,
        registrar: impl Registrar + Clone + 'static,
        waker: impl FnOnce() -> W,
    ) -> Option<Preparation> {
        prepare::begin(self.0.run().region(), registrar, waker)
    }

    /// Does the same before a card reads this buffer.
    pub(crate) fn prepare_to_send<W: FnOnce() + Send + 'static>(
        &self,
        registrar: impl Registrar + 'static,
        waker: impl FnOnce() -> W,
    ) -> Option<Preparation> {
        prepare::begin_to_send(self.0.run().region(), registrar, Use::Buffer, waker)
    }

    /// The device registration of this buffer's region. `None` if no device needs one, or the region is not pinned.
    pub(crate) fn registration(&self) -> Option<Handle> {
        let handle = self.0.pool.find(self.0.run().region(), Use::Buffer)?;
        self.0.handle.get_or_init(|| handle.clone());
        Some(handle)
    }
}

impl Drop for Loan {
    fn drop(&mut self) {
        #[cfg(all(feature = "__card", debug_assertions, not(miri)))]
        super::card::given_back(self.run().bytes());
        self.leave_quota();
        self.handle.take();
        if let (Some(class), Some(run)) = (self.class, self.run.take()) {
            self.pool.0.cache.put(class, run);
        }
    }
}

impl Deref for PoolBuf {
    type Target = [u8];

    #[inline]
    fn deref(&self) -> &[u8] {
        &self.0.run().bytes()[self.0.range.clone()]
    }
}

impl DerefMut for PoolBuf {
    #[inline]
    fn deref_mut(&mut self) -> &mut [u8] {
        let Loan { run, range, .. } = &mut *self.0;
        &mut run.as_mut().expect("taken only in drop").bytes_mut()[range.clone()]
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

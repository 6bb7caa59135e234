//! Memory that the application registers once, and the buffers that it cuts from it.

use std::{
    fmt,
    future::poll_fn,
    ops::{Deref, DerefMut, Range},
    ptr::NonNull,
    sync::Arc,
    task::Poll,
};

use bytes::Bytes;

use super::{
    adopted::Adopted,
    foreign::Owner,
    fork,
    region::Region,
    waiters::{Arrival, Cut, Waiters, Want},
};
use crate::{Error, ErrorKind, Result, lock::Mutex, outcome::Completion, proto::free_ranges::FreeRanges};

/// Memory that is registered with the RDMA devices once, however many transfers use it.
///
/// A region lends out [`RegionBuf`]s, which never overlap. Receive into one, or fill it, [`freeze`](RegionBuf::freeze) it and
/// send the `Bytes`, or any slice of them. Over RDMA, the device then reads or writes the region directly. On the other
/// transports, and in a process without RDMA, a region is ordinary memory.
///
/// ```
/// use ucrpc_transport::MemoryRegion;
///
/// let region = MemoryRegion::new(1 << 20)?;
/// let mut block = region.try_take(4096..8192)?;
/// block.fill(7);
/// let attachment = block.freeze();
/// assert!(region.try_take(0..5000).is_err(), "a part of it is lent");
/// drop(attachment);
/// assert_eq!(region.try_take(0..5000)?[4096], 7);
/// # Ok::<(), ucrpc_transport::Error>(())
/// ```
///
/// A range returns to the region when its buffer, or the last `Bytes` made from it, is dropped. A transfer owns its buffer until
/// it has completed or its connection has ended, even if its call was dropped or has expired. So a late transfer never touches
/// a range that you have back. [`take`](Self::take) and [`alloc`](Self::alloc) wait for that.
///
/// The transport may drop a request's attachment a moment after the response has arrived. So use `take` and not `try_take` for a
/// range that you have just sent. After a call that failed, a range that was to receive may hold a part of the attachment.
///
/// A range or a length that does not fit into the region returns an error and does not panic, so you can pass in values from a peer.
///
/// A background thread registers the region as soon as the process uses RDMA, which pins all of its pages. Until then, or if
/// that fails, transfers are copied. Clones share the same memory, and any thread may use them. Whoever drops the last clone or
/// buffer deregisters and frees the memory, and waits for a registration that is under way.
///
/// A transfer between two registered regions needs no further registration and no copy. The exception is a body that [is sent
/// eagerly](crate::ConnectionConfig::rendezvous_from), which always passes through UCX's own buffers.
///
/// After a registration has failed, ucrpc logs a warning, and a transfer starts another attempt at most every 30 s. Regions share
/// their part of the limit on locked memory with the pool, and take precedence over the pool's idle buffers.
#[derive(Clone)]
pub struct MemoryRegion(Arc<Inner>);

struct Inner {
    /// It comes before the owner, because the registration must end first.
    adopted: Adopted,
    memory: NonNull<[u8]>,
    /// Use [`MemoryRegion::with_state`].
    state: Mutex<State>,
    _owner: Owner,
}

// SAFETY: the owner is `Send`, and is only ever dropped. The bytes are reached only through buffers, which do not overlap.
unsafe impl Send for Inner {}
// SAFETY: as above.
unsafe impl Sync for Inner {}

/// The owner of a region that was allocated.
struct Anonymous {
    mapping: Region,
    len: usize,
}

impl AsMut<[u8]> for Anonymous {
    fn as_mut(&mut self) -> &mut [u8] {
        // SAFETY: the kernel has initialised the mapping, which has at least `len` bytes and belongs to this value alone.
        unsafe { std::slice::from_raw_parts_mut(self.mapping.memory().as_ptr().cast(), self.len) }
    }
}

struct State {
    /// Offsets in the region.
    free: FreeRanges,
    waiters: Waiters<Completion<RegionBuf>>,
}

impl MemoryRegion {
    /// Allocates a region of `len` zeros, which begins on a page.
    ///
    /// # Errors
    /// [`ErrorKind::System`] if there is not so much memory.
    pub fn new(len: usize) -> Result<Self> {
        let missing = || Error::new(ErrorKind::System, format!("no memory for a region of {len} bytes"));
        Ok(Self::from_owner(Anonymous { mapping: Region::map(len).ok_or_else(missing)?, len }))
    }

    /// Makes a region of the memory of `owner`, for example a mapped file or huge pages. `as_mut` is called once.
    ///
    /// The memory must be writable, because UCX registers all memory for writing. So map a file that you only send as a private,
    /// writable copy (`map_copy` in the crate memmap2). Registering it gives the process its own copy of every page, so the file
    /// must fit into memory.
    ///
    /// A shared mapping stays shared with a forked child. There, even a frozen buffer changes when the parent reuses its range.
    ///
    /// `owner` is dropped when the region and all of its buffers are gone.
    pub fn from_owner(owner: impl AsMut<[u8]> + Send + 'static) -> Self {
        let (owner, memory) = Owner::new(owner);
        let mut state = State { free: FreeRanges::aligned(super::PAGE), waiters: Waiters::default() };
        state.free.give(0..memory.len());
        // SAFETY: `Inner` drops this value before the owner.
        let adopted = unsafe { Adopted::new(memory) };
        Self(Arc::new(Inner { adopted, memory, state: state.into(), _owner: owner }))
    }

    /// The size of the region, bytes.
    pub fn size(&self) -> usize {
        self.0.memory.len()
    }

    /// Returns true if the region has been registered with the RDMA devices. That never happens in a process without RDMA.
    pub fn is_registered(&self) -> bool {
        self.0.adopted.is_registered()
    }

    /// Where in the region `bytes` begin. Returns `None` unless all of them lie in it.
    pub fn offset_of(&self, bytes: &[u8]) -> Option<usize> {
        let offset = bytes.as_ptr().addr().checked_sub(self.0.memory.addr().get())?;
        (offset + bytes.len() <= self.size()).then_some(offset)
    }

    /// Lends this range of the region, with the content that it had last. Waits until no part of it is lent.
    ///
    /// # Errors
    /// [`ErrorKind::Invalid`] if the range is not inside the region.
    ///
    /// # Cancel safety
    /// Dropping the future takes nothing from the region.
    pub async fn take(&self, range: Range<usize>) -> Result<RegionBuf> {
        self.wait_for(Want::Range(range)).await
    }

    /// Like [`take`](Self::take), but does not wait.
    ///
    /// # Errors
    /// Also [`ErrorKind::Busy`] if a part of the range is lent.
    pub fn try_take(&self, range: Range<usize>) -> Result<RegionBuf> {
        self.try_lend(&Want::Range(range))
    }

    /// Lends any `len` bytes whose offset is a multiple of 4 KiB, with the content that they had last. Waits until there is
    /// room. Memory that returns goes to the oldest request that fits, so a short one may overtake a long one. A request for a
    /// large buffer can therefore wait for as long as small ones keep the region occupied.
    ///
    /// # Errors
    /// [`ErrorKind::Invalid`] if the whole region is shorter.
    ///
    /// # Cancel safety
    /// Dropping the future takes nothing from the region.
    pub async fn alloc(&self, len: usize) -> Result<RegionBuf> {
        self.wait_for(Want::Length(len)).await
    }

    /// Like [`alloc`](Self::alloc), but does not wait.
    ///
    /// # Errors
    /// Also [`ErrorKind::Busy`] if there is no room now.
    pub fn try_alloc(&self, len: usize) -> Result<RegionBuf> {
        self.try_lend(&Want::Length(len))
    }

    fn check(&self, want: &Want) -> Result<()> {
        let size = self.size();
        let text = match want {
            Want::Range(range) if range.start > range.end || range.end > size => {
                format!("the range {range:?} is not inside a region of {size} bytes")
            }
            Want::Length(len) if *len > size => format!("{len} bytes do not fit into a region of {size}"),
            _ => return Ok(()),
        };
        Err(Error::new(ErrorKind::Invalid, text))
    }

    /// A forked child that drops a buffer must find the lock free.
    fn with_state<T>(&self, change: impl FnOnce(&mut State) -> T) -> T {
        let _delay = fork::delay();
        change(&mut self.0.state.lock())
    }

    fn try_lend(&self, want: &Want) -> Result<RegionBuf> {
        self.check(want)?;
        let cut = self.with_state(|state| want.cut(&mut state.free));
        let busy = || Error::new(ErrorKind::Busy, "this memory of the region is in use: try again later");
        cut.map(|cut| RegionBuf { region: self.clone(), cut }).ok_or_else(busy)
    }

    async fn wait_for(&self, want: Want) -> Result<RegionBuf> {
        self.check(&want)?;
        let found = self.with_state(|state| {
            if let Some(cut) = want.cut(&mut state.free) {
                return Ok(cut);
            }
            let (done, outcome) = Completion::new("nobody waits for the buffer");
            let arrival = state.waiters.push(want, done);
            Err((outcome, Waiting { region: self, arrival }))
        });
        let (outcome, _waiting) = match found {
            Ok(cut) => return Ok(RegionBuf { region: self.clone(), cut }),
            Err(waiting) => waiting,
        };
        poll_fn(|cx| {
            outcome.waker.register(cx.waker());
            outcome.result.lock().take().map_or(Poll::Pending, Poll::Ready)
        })
        .await
    }

    /// Takes a range back, and lends its memory to those who wait for it.
    fn give_back(&self, range: Range<usize>) {
        let served = self.with_state(|State { free, waiters }| {
            let grown = free.give(range);
            waiters.serve(free, &grown)
        });
        // Waking a task may drop it, and the buffers that it has. So the lock has been released.
        served.into_iter().for_each(|(done, cut)| done.complete(Ok(RegionBuf { region: self.clone(), cut })));
    }
}

impl fmt::Debug for MemoryRegion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "MemoryRegion({} bytes)", self.size())
    }
}

/// Removes a waiter whose future is dropped.
struct Waiting<'a> {
    region: &'a MemoryRegion,
    arrival: Arrival,
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        // The waiter is dropped after the lock has been released.
        let _waiter = self.region.with_state(|state| state.waiters.remove(self.arrival));
    }
}

/// A range of a [`MemoryRegion`] that nobody else has. It returns to the region when it, or the last `Bytes` made from it, is dropped.
pub struct RegionBuf {
    region: MemoryRegion,
    cut: Cut,
}

impl RegionBuf {
    /// Shortens the buffer to `len` bytes. Does nothing if it is shorter already. The whole range stays lent.
    pub fn truncate(&mut self, len: usize) {
        self.cut.len = self.cut.len.min(len);
    }

    /// Makes the buffer an immutable, shared `Bytes`, without copying. It and its slices use the region's registration.
    pub fn freeze(self) -> Bytes {
        Bytes::from_owner(self)
    }

    fn memory(&self) -> *mut [u8] {
        let start = self.region.0.memory.as_ptr().cast::<u8>().wrapping_add(self.cut.range.start);
        std::ptr::slice_from_raw_parts_mut(start, self.cut.len)
    }
}

impl Drop for RegionBuf {
    fn drop(&mut self) {
        if !self.cut.range.is_empty() {
            #[cfg(all(feature = "__card", debug_assertions, not(miri)))]
            super::card::given_back(self);
            self.region.give_back(self.cut.range.clone());
        }
    }
}

impl Deref for RegionBuf {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        // SAFETY: the range is inside the region, which this buffer keeps alive, and no other buffer has any of it.
        unsafe { &*self.memory() }
    }
}

impl DerefMut for RegionBuf {
    fn deref_mut(&mut self) -> &mut [u8] {
        // SAFETY: as in `deref`, and `self` is borrowed by `&mut`.
        unsafe { &mut *self.memory() }
    }
}

impl AsRef<[u8]> for RegionBuf {
    fn as_ref(&self) -> &[u8] {
        self
    }
}

impl fmt::Debug for RegionBuf {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "RegionBuf({} bytes at {})", self.cut.len, self.cut.range.start)
    }
}

#[cfg(all(test, not(loom)))]
mod tests {
    use std::{
        pin::Pin,
        task::{Context, Waker},
        time::Duration,
    };

    use rustix::time::{ClockId, clock_gettime};

    use super::*;

    /// None of these requests fills the region, and no two fit together. A walk over all for each buffer would take minutes.
    #[test]
    #[cfg_attr(miri, ignore = "needs the thread's CPU time")]
    fn serving_many_waiters_takes_linear_time() {
        const WAITERS: usize = 20_000;
        let cpu_time = || Duration::try_from(clock_gettime(ClockId::ThreadCPUTime)).expect("not negative");
        let (region, cx) = (&MemoryRegion::new(1 << 20).expect("memory"), &mut Context::from_waker(Waker::noop()));
        let ask = async |number: usize| match number % 3 {
            0 => region.alloc(1_000_000).await,
            1 => region.alloc(1_000_000 - number).await,
            _ => region.take(5..1_000_000).await,
        };
        let first = region.try_alloc(1_000_000).expect("room");
        let mut waiting: Vec<Pin<Box<_>>> = (0..WAITERS).map(|number| Box::pin(ask(number))).collect();
        assert!(waiting.iter_mut().all(|request| request.as_mut().poll(cx).is_pending()));
        let began = cpu_time();
        drop(first);
        for (number, mut request) in waiting.into_iter().enumerate() {
            std::assert_matches!(request.as_mut().poll(cx), Poll::Ready(Ok(_)), "request {number} is the oldest");
            assert!(cpu_time() - began < Duration::from_secs(10), "only {number} requests have been served");
        }
    }
}

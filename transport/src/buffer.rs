//! The memory that a body is received into: one buffer, or a list of them.

use std::{
    future::Future,
    pin::Pin,
    sync::{Arc, Weak},
    task::{Context, Poll},
};

use atomic_waker::AtomicWaker;
use bytes::{Bytes, BytesMut};

use crate::{
    lock::{Mutex, MutexGuard},
    memory::{AlignedBuf, ForeignBuf, PoolBuf, RegionBuf, is_adopted},
    queue::Process,
};

/// Memory to receive a body into, or to send it from.
#[derive(Debug)]
#[non_exhaustive]
pub enum RecvBuf {
    /// A buffer from a [`crate::Pool`], registered with the device if the device needs that.
    Pool(PoolBuf),
    /// Aligned memory that the application provides, for `O_DIRECT` and DMA.
    Aligned(AlignedBuf),
    /// Ordinary memory that the application provides.
    Bytes(BytesMut),
    /// A range of a [`crate::MemoryRegion`], which is registered with the device once.
    Region(RegionBuf),
    /// Memory of any other owner: see [`RecvBuf::from_owner`].
    Foreign(ForeignBuf),
    #[doc(hidden)]
    Borrowed(BorrowedBuf),
}

impl RecvBuf {
    /// Makes a buffer of the memory of `owner`, for example a mapped file or an array of another language. `as_mut` is called once.
    ///
    /// Unlike [`MemoryRegion::from_owner`](crate::MemoryRegion::from_owner), this registers nothing, so it is cheap enough for
    /// each call. RDMA treats the memory like that of a `Vec`, unless it lies in a region. A shared mapping stays shared with a
    /// forked child.
    ///
    /// `owner` is dropped with the buffer, or with the last `Bytes` made from it. That may happen on a dispatcher's thread.
    pub fn from_owner(owner: impl AsMut<[u8]> + Send + 'static) -> Self {
        Self::Foreign(ForeignBuf::new(owner))
    }

    /// Length of the buffer, bytes. A body must fit into it.
    #[inline]
    pub fn len(&self) -> usize {
        self.as_slice().len()
    }

    /// Returns true if the buffer has no bytes.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// The buffer's bytes.
    #[inline]
    pub fn as_slice(&self) -> &[u8] {
        match self {
            Self::Pool(buf) => buf,
            Self::Aligned(buf) => buf,
            Self::Bytes(buf) => buf,
            Self::Region(buf) => buf,
            Self::Foreign(buf) => buf,
            Self::Borrowed(buf) => buf.get(),
        }
    }

    /// The buffer's bytes, writable. Moving the value does not change their address.
    #[inline]
    pub fn as_mut_slice(&mut self) -> &mut [u8] {
        match self {
            Self::Pool(buf) => buf,
            Self::Aligned(buf) => buf,
            Self::Bytes(buf) => buf,
            Self::Region(buf) => buf,
            Self::Foreign(buf) => buf,
            Self::Borrowed(buf) => buf.get_mut(),
        }
    }

    /// Shortens the buffer to `len` bytes. Does nothing if it is shorter already.
    pub fn truncate(&mut self, len: usize) {
        match self {
            Self::Pool(buf) => buf.truncate(len),
            Self::Aligned(buf) => buf.truncate(len),
            Self::Bytes(buf) => buf.truncate(len),
            Self::Region(buf) => buf.truncate(len),
            Self::Foreign(buf) => buf.truncate(len),
            Self::Borrowed(buf) => buf.truncate(len),
        }
    }

    /// Returns true if the buffer is a range of a region.
    pub(crate) fn is_region(&self) -> bool {
        match self {
            Self::Borrowed(buf) => buf.is_region(),
            other => matches!(other, Self::Region(_)),
        }
    }

    /// The application takes this buffer, which leaves the quota if it is one of a pool.
    pub(crate) fn leave_quota(&mut self) {
        if let Self::Pool(buf) = self {
            buf.taken();
        }
    }

    /// Like [`freeze`](Self::freeze), for the head of a frame whose body is still to come. Until the application takes the
    /// frame, the pool counts the head as part of an unfinished frame.
    pub(crate) fn freeze_unfinished(self) -> Bytes {
        match self {
            Self::Pool(buf) => buf.freeze_unfinished(),
            other => other.freeze(),
        }
    }

    /// Makes the buffer immutable and shared, without copying.
    #[inline]
    pub fn freeze(self) -> Bytes {
        match self {
            Self::Pool(buf) => buf.freeze(),
            Self::Aligned(buf) => Bytes::from_owner(buf),
            Self::Bytes(buf) => buf.freeze(),
            Self::Region(buf) => buf.freeze(),
            Self::Foreign(buf) => Bytes::from_owner(buf),
            Self::Borrowed(buf) => buf.freeze(),
        }
    }
}

impl std::ops::Deref for RecvBuf {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        self.as_slice()
    }
}

impl AsRef<[u8]> for RecvBuf {
    fn as_ref(&self) -> &[u8] {
        self
    }
}

impl From<PoolBuf> for RecvBuf {
    fn from(buf: PoolBuf) -> Self {
        Self::Pool(buf)
    }
}

impl From<AlignedBuf> for RecvBuf {
    fn from(buf: AlignedBuf) -> Self {
        Self::Aligned(buf)
    }
}

impl From<RegionBuf> for RecvBuf {
    fn from(buf: RegionBuf) -> Self {
        Self::Region(buf)
    }
}

impl From<BytesMut> for RecvBuf {
    fn from(buf: BytesMut) -> Self {
        Self::Bytes(buf)
    }
}

/// Does not copy.
impl From<Vec<u8>> for RecvBuf {
    fn from(buf: Vec<u8>) -> Self {
        Self::Bytes(Bytes::from(buf).into())
    }
}

type Home = Mutex<Option<RecvBuf>>;

/// A buffer that returns to its [`Lender`] at its full length if the transfer into it breaks off, or if nothing uses it.
#[derive(Debug)]
pub struct BorrowedBuf {
    /// Only freezing and dropping take it.
    buf: Option<Box<RecvBuf>>,
    len: usize,
    home: Weak<Home>,
}

/// Gets the buffer back that it has lent.
#[derive(Debug)]
pub struct Lender(Arc<Home>);

impl Lender {
    /// Wraps `buf` for a transfer.
    pub fn lend(buf: RecvBuf) -> (Self, RecvBuf) {
        let home = Arc::default();
        let borrowed = BorrowedBuf { len: buf.len(), buf: Some(Box::new(buf)), home: Arc::downgrade(&home) };
        (Self(home), RecvBuf::Borrowed(borrowed))
    }

    /// The buffer, if its borrower has dropped it.
    pub fn take_back(&self) -> Option<RecvBuf> {
        self.0.lock().take()
    }
}

impl BorrowedBuf {
    fn get(&self) -> &[u8] {
        self.buf.as_ref().map_or_default(|buf| &buf.as_slice()[..self.len])
    }

    fn get_mut(&mut self) -> &mut [u8] {
        self.buf.as_mut().map_or_default(|buf| &mut buf.as_mut_slice()[..self.len])
    }

    fn truncate(&mut self, len: usize) {
        self.len = self.len.min(len);
    }

    fn is_region(&self) -> bool {
        self.buf.as_deref().is_some_and(RecvBuf::is_region)
    }

    fn freeze(mut self) -> Bytes {
        self.buf.take().map_or_default(|mut buf| {
            buf.truncate(self.len);
            buf.freeze()
        })
    }
}

impl Drop for BorrowedBuf {
    fn drop(&mut self) {
        if let Some(buf) = self.buf.take()
            && let Some(home) = self.home.upgrade()
        {
            *home.lock() = Some(*buf);
        }
    }
}

/// Buffers that take one body, one after the other. Dropping the list returns them to their owner, at their full lengths.
#[derive(Debug)]
pub struct RecvList {
    shared: Arc<SharedList>,
    room: usize,
    /// UCX may write to the buffers only if one lies in a region.
    is_revocable: bool,
}

/// What a list shares with its owner.
#[derive(Debug)]
struct SharedList {
    state: Mutex<ListState>,
    returned: AtomicWaker,
    process: Process,
}

#[derive(Debug)]
struct ListState {
    buffers: Vec<RecvBuf>,
    user: User,
}

/// Who may write to the buffers of a list.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum User {
    /// It writes only under the lock.
    Transport,
    /// It writes at any time, until the list is dropped.
    Ucx,
    Owner,
}

impl RecvList {
    /// Makes a list, and the future that has its buffers when it has been dropped.
    pub fn lend(buffers: Vec<RecvBuf>) -> (Self, ReturnedList) {
        let room = buffers.iter().map(RecvBuf::len).sum();
        let state = ListState { buffers, user: User::Transport }.into();
        let shared = Arc::new(SharedList { state, returned: AtomicWaker::new(), process: Process::this() });
        (Self { shared: shared.clone(), room, is_revocable: false }, ReturnedList(shared))
    }

    /// Does the same for an owner that prefers a copy to waiting for UCX: see [`ReturnedList::take_back`].
    pub fn lend_revocably(buffers: Vec<RecvBuf>) -> (Self, ReturnedList) {
        let (mut list, returned) = Self::lend(buffers);
        list.is_revocable = true;
        (list, returned)
    }

    /// Length of all buffers together, bytes.
    pub fn room(&self) -> usize {
        self.room
    }
}

impl Drop for RecvList {
    fn drop(&mut self) {
        self.shared.state.lock().user = User::Owner;
        self.shared.returned.wake();
    }
}

/// The future that [`RecvList::lend`] returns. Dropping it frees the buffers as soon as possible.
#[must_use = "futures do nothing unless awaited"]
pub struct ReturnedList(Arc<SharedList>);

impl ReturnedList {
    /// Makes the future ready now, unless UCX writes to the buffers. The rest of the body is discarded.
    pub fn take_back(&self) {
        if let Some(mut state) = self.lock().filter(|state| state.user == User::Transport) {
            state.user = User::Owner;
        }
    }

    /// Returns `None` if a thread that does not exist in this process had the lock at a fork.
    fn lock(&self) -> Option<MutexGuard<'_, ListState>> {
        if self.0.process.is_this() { Some(self.0.state.lock()) } else { self.0.state.try_lock() }
    }

    fn take(&self) -> Option<Vec<RecvBuf>> {
        self.lock().filter(|state| state.user == User::Owner).map(|mut state| std::mem::take(&mut state.buffers))
    }
}

impl Future for ReturnedList {
    type Output = Vec<RecvBuf>;

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        self.0.returned.register(cx.waker());
        self.take().map_or(Poll::Pending, Poll::Ready)
    }
}

impl Drop for ReturnedList {
    fn drop(&mut self) {
        self.take_back();
        drop(self.take());
    }
}

/// The memory of a [`Target`].
pub(crate) enum Buffers {
    One(RecvBuf),
    List(RecvList),
}

impl Buffers {
    fn lock(&mut self) -> Locked<'_> {
        match self {
            Self::One(buf) => Locked::One(buf),
            Self::List(list) => Locked::List(list.shared.state.lock()),
        }
    }
}

/// Buffers that their owner cannot take back at the moment.
enum Locked<'a> {
    One(&'a mut RecvBuf),
    List(MutexGuard<'a, ListState>),
}

impl Locked<'_> {
    /// The buffers from `index` on, or none if their owner has taken them back.
    fn starting_at(&mut self, index: usize) -> &mut [RecvBuf] {
        match self {
            Self::One(buf) => &mut std::slice::from_mut(*buf)[index..],
            Self::List(state) if state.user == User::Owner => &mut [],
            Self::List(state) => &mut state.buffers[index..],
        }
    }
}

/// The memory for the bytes of a body that have not arrived. Its owner waits while this exists, so drop it soon.
pub(crate) struct Missing<'a> {
    buffers: Locked<'a>,
    index: usize,
    /// Bytes that have arrived in the buffer at `index`.
    skipped: usize,
    left: usize,
}

impl Missing<'_> {
    /// The memory for no more than `most` bytes. No slice is empty, and there is none if the owner has taken the memory back.
    pub(crate) fn slices(&mut self, most: usize) -> impl Iterator<Item = &mut [u8]> {
        let (mut skipped, mut left) = (self.skipped, most.min(self.left));
        let slices = self.buffers.starting_at(self.index).iter_mut().map_while(move |buf| {
            let rest = &mut buf.as_mut_slice()[std::mem::take(&mut skipped)..];
            let (len, is_needed) = (rest.len().min(left), left > 0);
            left -= len;
            is_needed.then_some(&mut rest[..len])
        });
        slices.filter(|slice| !slice.is_empty())
    }
}

/// The memory for one body, and how much of the body has arrived in it.
pub(crate) struct Target {
    buffers: Buffers,
    len: usize,
    filled: usize,
    /// The buffer that takes the next byte, and how many bytes of the body are in the buffers before it.
    index: usize,
    before: usize,
}

impl Target {
    /// # Errors
    /// Returns the length of `buffers` if a body of `len` bytes does not fit into them.
    pub(crate) fn new(mut buffers: Buffers, len: u64) -> Result<Self, usize> {
        let room = match &buffers {
            Buffers::One(buf) => buf.len(),
            Buffers::List(list) => list.room,
        };
        let len = usize::try_from(len).ok().filter(|len| *len <= room).ok_or(room)?;
        if let Buffers::One(buf) = &mut buffers {
            buf.truncate(len);
        }
        Ok(Self { buffers, len, filled: 0, index: 0, before: 0 })
    }

    /// Length of the body, bytes.
    pub(crate) fn len(&self) -> usize {
        self.len
    }

    /// How many bytes of the body have not arrived.
    pub(crate) fn left(&self) -> usize {
        self.len - self.filled
    }

    pub(crate) fn missing(&mut self) -> Missing<'_> {
        let (skipped, left) = (self.filled - self.before, self.left());
        Missing { buffers: self.buffers.lock(), index: self.index, skipped, left }
    }

    /// Counts bytes that were written to the [missing](Self::missing) memory.
    pub(crate) fn advance(&mut self, len: usize) {
        self.filled += len;
        for buf in self.buffers.lock().starting_at(self.index) {
            if self.before + buf.len() > self.filled {
                break;
            }
            (self.index, self.before) = (self.index + 1, self.before + buf.len());
        }
    }

    /// Takes up to `most` more bytes of the body, and returns how many. `copy` fills a slice with those from an offset among them on.
    /// If the owner has taken the memory back, the bytes are skipped.
    pub(crate) fn fill(&mut self, most: usize, mut copy: impl FnMut(usize, &mut [u8])) -> usize {
        let mut at = 0;
        for slice in self.missing().slices(most) {
            copy(at, slice);
            at += slice.len();
        }
        let taken = most.min(self.left());
        self.advance(taken);
        taken
    }

    /// Takes the next bytes of the body, and returns how many of `bytes` belong to it.
    pub(crate) fn write(&mut self, bytes: &[u8]) -> usize {
        self.fill(bytes.len(), |at, slice| slice.copy_from_slice(&bytes[at..][..slice.len()]))
    }

    /// Keeps the memory from its owner until this is dropped, so that UCX can write to it. Returns false if the owner does not allow that.
    pub(crate) fn pin(&mut self) -> bool {
        let Buffers::List(list) = &self.buffers else { return true };
        let mut state = list.shared.state.lock();
        if state.user == User::Transport && (!list.is_revocable || state.buffers.iter().any(|buf| is_adopted(buf))) {
            state.user = User::Ucx;
        }
        state.user == User::Ucx
    }

    /// Calls `write` while the owner cannot take the memory back, unless it has done so already.
    pub(crate) fn while_lent(&self, write: impl FnOnce()) {
        let Buffers::List(list) = &self.buffers else { return write() };
        let state = list.shared.state.lock();
        if state.user != User::Owner {
            write();
        }
    }

    pub(crate) fn is_list(&self) -> bool {
        matches!(self.buffers, Buffers::List(_))
    }

    /// The buffer, if it is one of a pool.
    pub(crate) fn pool_buffer(&self) -> Option<&PoolBuf> {
        if let Buffers::One(RecvBuf::Pool(buf)) = &self.buffers { Some(buf) } else { None }
    }

    /// The buffer, unless this is a list. That returns to its owner.
    pub(crate) fn into_buffer(self) -> Option<RecvBuf> {
        if let Buffers::One(buf) = self.buffers { Some(buf) } else { None }
    }
}

/// For a body that is as long as the buffer.
impl From<RecvBuf> for Target {
    fn from(buf: RecvBuf) -> Self {
        Self { len: buf.len(), buffers: Buffers::One(buf), filled: 0, index: 0, before: 0 }
    }
}

#[cfg(test)]
mod tests {
    use std::task::Waker;

    use proptest::{collection::vec, prelude::*, test_runner::RngSeed};

    use super::*;

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(12), ..ProptestConfig::default() })]

        #[test]
        fn a_body_fills_a_list_however_it_is_cut(lengths in vec(0..9_usize, 0..12), body in vec(1..=255_u8, 0..40), step in 1..20_usize) {
            let (list, mut returned) = RecvList::lend(lengths.iter().map(|len| vec![0; *len].into()).collect());
            let (mut expected, cx) = (vec![0; list.room()], &mut Context::from_waker(Waker::noop()));
            match Target::new(Buffers::List(list), body.len() as u64) {
                Err(room) => prop_assert!(room == expected.len() && room < body.len()),
                Ok(mut target) => {
                    for bytes in [&body[..], &[255; 3]].concat().chunks(step) {
                        let left = target.left();
                        prop_assert_eq!(target.write(bytes), bytes.len().min(left));
                    }
                    prop_assert!(target.left() == 0 && Pin::new(&mut returned).poll(cx).is_pending());
                    expected[..body.len()].copy_from_slice(&body);
                }
            }
            let Poll::Ready(buffers) = Pin::new(&mut returned).poll(cx) else { panic!("the list was dropped") };
            prop_assert_eq!(buffers.iter().map(RecvBuf::len).collect::<Vec<_>>(), lengths);
            prop_assert_eq!(buffers.iter().map(RecvBuf::as_slice).collect::<Vec<_>>().concat(), expected);
        }
    }

    #[test]
    fn the_rest_of_a_body_is_discarded_when_its_list_is_taken_back() {
        let (list, mut returned) = RecvList::lend_revocably(vec![vec![0; 2].into(), vec![0; 4].into()]);
        let mut target = Target::new(Buffers::List(list), 5).expect("it fits");
        assert_eq!(target.write(&[1; 3]), 3);
        returned.take_back();
        assert_eq!(target.write(&[2; 1]), 1);
        assert_eq!(target.missing().slices(9).count(), 0);
        assert!(!target.pin());
        let Poll::Ready(buffers) = Pin::new(&mut returned).poll(&mut Context::from_waker(Waker::noop())) else {
            panic!("it was taken back")
        };
        assert_eq!((target.write(&[2; 3]), target.left()), (1, 0));
        assert_eq!(buffers.iter().map(RecvBuf::as_slice).collect::<Vec<_>>(), [&[1, 1][..], &[1, 0, 0, 0]]);
    }

    /// Its bytes would move with it.
    struct Inline {
        bytes: [u8; 8],
        _alive: Arc<()>,
    }

    impl AsMut<[u8]> for Inline {
        fn as_mut(&mut self) -> &mut [u8] {
            &mut self.bytes
        }
    }

    #[test]
    fn foreign_bytes_stay_in_place_and_keep_their_owner_alive() {
        let alive = Arc::new(());
        let mut buf = RecvBuf::from_owner(Inline { bytes: [1; 8], _alive: alive.clone() });
        let place = buf.as_ptr();
        buf.truncate(3);
        buf.truncate(5);
        buf.as_mut_slice()[1] = 2;
        let frozen = buf.freeze();
        assert_eq!((&frozen[..], frozen.as_ptr()), (&[1, 2, 1][..], place));
        assert_eq!(Arc::strong_count(&alive), 2);
        drop(frozen);
        assert_eq!(Arc::strong_count(&alive), 1);
    }
}

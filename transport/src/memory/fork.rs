//! What a forked child inherits: every byte that the application holds, and none of the dispatchers' sockets.
//!
//! The C library calls the handlers of this module around each `fork`. It does not for `posix_spawn` and `vfork`, whose children
//! only run another program.
//!
//! | before the fork | in the child | for |
//! |---|---|---|
//! | If bytes lie in a peer's memory, a witness is mapped. | It shows that the child lives. | [`Inheritable`] |
//! | Memory that the kernel leaves out is copied. | The copy takes its place. | [`LeftOut`] |
//! | Other threads leave their critical sections. | | [`delay`] |
//! | | Descriptors are replaced with dead ones. | [`Uninherited`] |
//!
//! The copies come first, because dispatchers wait only from the third row on. In the child, the handler neither allocates nor
//! waits for a lock.
//!
//! A child finds every lock as it was at the fork, perhaps taken by a thread that it does not have. So a global lock is either taken
//! only under [`delay`], or lies in a [`PerProcess`]. A global value that is computed once uses `once_cell::race`, which has no lock.
//!
//! A child keeps the shared memory of its parent's connections mapped until it exits or runs another program.

mod children;
mod descriptors;
mod pinned;
mod snapshot;

use std::{
    cell::Cell,
    io,
    mem::{self, ManuallyDrop},
    ops::{Deref, DerefMut},
    os::fd::{AsFd, AsRawFd, BorrowedFd, RawFd},
    ptr::NonNull,
    sync::{
        Arc, PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard,
        atomic::{AtomicU64, Ordering},
    },
};

pub(crate) use descriptors::Resident;
use once_cell::race::OnceBool;

use self::{
    children::{Children, WitnessMapping},
    descriptors::Descriptors,
    snapshot::Snapshot,
};
use super::per_process::PerProcess;
use crate::{
    lock::{Mutex, MutexGuard},
    queue::Process,
};

/// A thread holds this for the whole of its fork, so forks take turns. Lock it before [`GATE`].
static SNAPSHOTS: Mutex<Vec<Snapshot>> = Mutex::new(Vec::new());
/// A thread that forks is the writer.
static GATE: RwLock<()> = RwLock::new(());
/// Locked only under [`GATE`].
static DESCRIPTORS: Mutex<Descriptors> = Mutex::new(Descriptors::new());
static CHILDREN: PerProcess<Mutex<Children>> = PerProcess::new(Mutex::default);
/// Grows by one when a fork begins and when it ends, so it is odd in between.
static EPOCH: AtomicU64 = AtomicU64::new(0);

/// The locks that a thread holds while it forks. Parent and child each release their own copy.
struct Forking {
    _gate: RwLockWriteGuard<'static, ()>,
    snapshots: MutexGuard<'static, Vec<Snapshot>>,
    witness: Option<WitnessMapping>,
}

thread_local! {
    /// It has no destructor, so a thread that is ending can still fork.
    static FORKING: Cell<Option<ManuallyDrop<Forking>>> = const { Cell::new(None) };
}

/// Threads that race here each install the handlers. Only one copy of each handler acts in a fork.
#[inline]
fn install_handlers() {
    static INSTALL: OnceBool = OnceBool::new();
    INSTALL.get_or_init(|| {
        // Its first use installs a handler too, which must not happen inside of ours.
        Process::this();
        // SAFETY: the handlers do not unwind, and `in_child` makes only async-signal-safe calls.
        unsafe { libc::pthread_atfork(Some(before), Some(in_parent), Some(in_child)) };
        true
    });
}

extern "C" fn before() {
    if let Some(begun) = FORKING.take() {
        return FORKING.set(Some(begun));
    }
    let mut snapshots = SNAPSHOTS.lock();
    let mut children = CHILDREN.get().lock();
    // Under that lock, a fork that has begun has its witness.
    let witness = children.add(EPOCH.fetch_add(1, Ordering::Relaxed) + 1);
    drop(children);

    snapshots.iter_mut().for_each(Snapshot::take);
    let gate = GATE.write().unwrap_or_else(PoisonError::into_inner);
    FORKING.set(Some(ManuallyDrop::new(Forking { _gate: gate, snapshots, witness })));
}

extern "C" fn in_parent() {
    let Some(Forking { _gate: gate, mut snapshots, witness }) = FORKING.take().map(ManuallyDrop::into_inner) else {
        return;
    };
    drop((gate, witness));
    EPOCH.fetch_add(1, Ordering::Relaxed);
    snapshots.iter_mut().for_each(Snapshot::discard);
}

extern "C" fn in_child() {
    let Some(mut forking) = FORKING.take().map(ManuallyDrop::into_inner) else { return };
    EPOCH.fetch_add(1, Ordering::Relaxed);
    mem::forget(forking.witness.take());
    // From now on this is private memory, which later forks pass on by themselves.
    forking.snapshots.drain(..).for_each(Snapshot::put_in_place);
    DESCRIPTORS.lock().replace_with_dead();
}

/// Makes forks wait until the guard is dropped. So a child finds a lock free if it is only ever taken under this.
///
/// A thread must not have two guards at once, and must not run the application's code while it has one.
pub(crate) fn delay() -> RwLockReadGuard<'static, ()> {
    install_handlers();
    GATE.read().unwrap_or_else(PoisonError::into_inner)
}

/// Runs `register`, which pins a private mapping for an RDMA device, and lets children inherit the mapping all the same. Each fork
/// then copies all of it. `register` runs under [`delay`].
pub(crate) fn register_inheritable<T>(mapping: NonNull<[u8]>, register: impl FnOnce() -> T) -> T {
    let _delay = delay();
    let registration = register();
    pinned::pass_on(mapping);
    registration
}

/// A moment between the forks of a process.
#[derive(Clone, Copy)]
pub(crate) struct Epoch {
    count: u64,
    process: Process,
}

impl Epoch {
    #[inline]
    pub(crate) fn now() -> Self {
        install_handlers();
        Self { count: EPOCH.load(Ordering::Relaxed), process: Process::this() }
    }

    fn is_during_fork(self) -> bool {
        self.count % 2 == 1
    }

    /// Returns true if a child may have inherited what has existed since this moment.
    #[inline]
    pub(crate) fn has_forked(self) -> bool {
        self.is_during_fork() || self.count != EPOCH.load(Ordering::Relaxed)
    }

    /// Returns true if this process is such a child.
    #[inline]
    pub(crate) fn is_inherited(self) -> bool {
        !self.process.is_this()
    }
}

/// Bytes in memory that another process will write again when we are done with it. It knows nothing of our children.
pub(crate) struct Inheritable {
    since: Epoch,
    _counted: Arc<()>,
}

impl Inheritable {
    /// `None` if a fork is under way, for which that is too late.
    pub(crate) fn new() -> Option<Self> {
        install_handlers();
        let children = CHILDREN.get().lock();
        let bytes = Self { since: Epoch::now(), _counted: children.loans.clone() };
        if children.needs_review() {
            release_due(children);
        }
        (!bytes.since.is_during_fork()).then_some(bytes)
    }

    /// This process is done with the bytes. Runs `release` as soon as no child can read them either.
    #[inline]
    pub(crate) fn release(self, release: impl FnOnce() + Send + 'static) {
        if !self.since.has_forked() {
            return release();
        }

        let mut children = CHILDREN.get().lock();
        children.withhold(self.since.count..EPOCH.load(Ordering::Relaxed) + 1, Box::new(release));
        release_due(children);
    }
}

/// Releases what children that have ended could read. Nothing reports their end, so the timers of connections call this.
pub(crate) fn review_children() {
    let children = CHILDREN.get().lock();
    if children.needs_review() {
        release_due(children);
    }
}

fn release_due(mut children: MutexGuard<'_, Children>) {
    let due = children.take_due();
    // A release may close a connection's socket, which waits for forks.
    drop(children);
    due.into_iter().for_each(|release| release());
}

/// A shared mapping that the kernel leaves out of a child. For as long as this value exists, a child gets a private copy instead.
pub(crate) struct LeftOut {
    address: usize,
    process: Process,
}

impl LeftOut {
    /// # Safety
    /// `memory` is a mapping of all of `file` with `MADV_DONTFORK`. Both stay as they are until this value has been dropped.
    pub(crate) unsafe fn new(memory: NonNull<[u8]>, file: BorrowedFd<'_>) -> Self {
        install_handlers();
        // SAFETY: by contract, and `drop` removes the snapshot.
        SNAPSHOTS.lock().push(unsafe { Snapshot::of(memory, file) });
        Self { address: memory.addr().get(), process: Process::this() }
    }

    /// Gives children zeros instead of a copy.
    pub(crate) fn wipe_on_fork(&self) {
        SNAPSHOTS.lock().iter_mut().filter(|snapshot| snapshot.address() == self.address).for_each(Snapshot::wipe);
    }

    /// Returns true if the memory is a child's copy, and so no longer that of the file.
    pub(crate) fn is_copy(&self) -> bool {
        !self.process.is_this()
    }
}

impl Drop for LeftOut {
    fn drop(&mut self) {
        SNAPSHOTS.lock().retain(|snapshot| snapshot.address() != self.address);
    }
}

/// The owner of a descriptor that a child must not keep open. There, the number refers to a socket that is connected to nothing.
#[derive(Debug)]
pub(crate) struct Uninherited<T: AsRawFd>(ManuallyDrop<T>);

impl<T: AsRawFd> Uninherited<T> {
    /// Opens a descriptor, without a moment at which a child could inherit it. `open` runs under [`delay`].
    pub(crate) fn open(open: impl FnOnce() -> io::Result<T>) -> io::Result<Self> {
        let _delay = delay();
        open().map(Self::listed)
    }

    /// Does the same for two.
    pub(crate) fn open_pair(open: impl FnOnce() -> io::Result<(T, T)>) -> io::Result<(Self, Self)> {
        let _delay = delay();
        open().map(|(one, other)| (Self::listed(one), Self::listed(other)))
    }

    fn listed(owner: T) -> Self {
        DESCRIPTORS.lock().add(owner.as_raw_fd());
        Self(ManuallyDrop::new(owner))
    }

    /// Changes the owner's type. The new owner must have the same descriptor.
    pub(crate) fn map<U: AsRawFd>(self, convert: impl FnOnce(T) -> U) -> Uninherited<U> {
        // SAFETY: `self` is not used again, and not dropped.
        let owner = unsafe { ManuallyDrop::take(&mut ManuallyDrop::new(self).0) };
        Uninherited(ManuallyDrop::new(convert(owner)))
    }

    /// Lets children inherit the descriptor from now on.
    pub(crate) fn into_inner(self) -> T {
        let _delay = delay();
        DESCRIPTORS.lock().remove(self.as_raw_fd());
        // SAFETY: `self` is not used again, and not dropped.
        unsafe { ManuallyDrop::take(&mut ManuallyDrop::new(self).0) }
    }
}

/// Takes over a descriptor that was open before.
impl<T: AsRawFd> From<T> for Uninherited<T> {
    fn from(owner: T) -> Self {
        let _delay = delay();
        Self::listed(owner)
    }
}

impl<T: AsRawFd> Drop for Uninherited<T> {
    fn drop(&mut self) {
        let _delay = delay();
        // This comes first, because another thread may get the number as soon as it is closed.
        DESCRIPTORS.lock().remove(self.as_raw_fd());
        // SAFETY: it is not used again.
        unsafe { ManuallyDrop::drop(&mut self.0) };
    }
}

impl<T: AsRawFd> Deref for Uninherited<T> {
    type Target = T;

    #[inline]
    fn deref(&self) -> &T {
        &self.0
    }
}

/// The owner must keep its descriptor's number.
impl<T: AsRawFd> DerefMut for Uninherited<T> {
    fn deref_mut(&mut self) -> &mut T {
        &mut self.0
    }
}

impl<T: AsRawFd> AsRawFd for Uninherited<T> {
    fn as_raw_fd(&self) -> RawFd {
        self.0.as_raw_fd()
    }
}

impl<T: AsRawFd + AsFd> AsFd for Uninherited<T> {
    #[inline]
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.0.as_fd()
    }
}

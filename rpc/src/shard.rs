//! Gives threads their own copies of what every call would otherwise write to, so that they do not compete for cache lines.

use std::cell::Cell;
use std::mem::ManuallyDrop;
use std::ops::Deref;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};

use crossbeam_utils::CachePadded;
use ucrpc_transport::__private::boxed_with;

use crate::call::Reply;
use crate::service::ReplyFuture;

/// The number of shards. If more threads than this use them at the same time, some share one, which only costs time.
pub(crate) const SHARDS: usize = u64::BITS as usize;

/// A bit for each shard that a living thread has to itself.
static TAKEN: AtomicU64 = AtomicU64::new(0);

thread_local! {
    static OWN: Cell<Option<Shard>> = const { Cell::new(None) };
    static RELEASE: Release = const { Release(Cell::new(0)) };
}

/// Frees a thread's bit in [`TAKEN`] when the thread ends.
struct Release(Cell<u64>);

impl Drop for Release {
    fn drop(&mut self) {
        TAKEN.fetch_and(!self.0.get(), Relaxed);
    }
}

/// One of [`SHARDS`] places.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Shard(u8);

impl Shard {
    #[inline]
    pub(crate) fn of_this_thread() -> Self {
        OWN.get().unwrap_or_else(Self::assign)
    }

    #[cold]
    fn assign() -> Self {
        static OVERFLOWS: AtomicU64 = AtomicU64::new(0);
        let take_lowest = |taken: u64| Some(taken | taken.checked_add(1)?);
        let claim = |release: &Release| {
            let number = TAKEN.try_update(Relaxed, Relaxed, take_lowest).ok()?.trailing_ones();
            release.0.set(1 << number);
            Some(Self(number as u8))
        };
        let shard = RELEASE.try_with(claim).ok().flatten();
        let shard = shard.unwrap_or_else(|| Self(OVERFLOWS.fetch_add(1, Relaxed) as u8));
        OWN.set(Some(shard));
        shard
    }

    #[inline]
    pub(crate) fn index(self) -> usize {
        usize::from(self.0) % SHARDS
    }
}

/// A number that threads add to, and that is summed when somebody reads it. It has `N` cache lines.
pub(crate) struct ShardedCounter<const N: usize = SHARDS>(Box<[CachePadded<AtomicU64>; N]>);

impl<const N: usize> Default for ShardedCounter<N> {
    fn default() -> Self {
        Self(Box::new(std::array::from_fn(|_| CachePadded::default())))
    }
}

impl<const N: usize> ShardedCounter<N> {
    #[inline]
    pub(crate) fn add(&self, shard: Shard, amount: u64) {
        self.0[shard.index() % N].fetch_add(amount, Relaxed);
    }

    /// Subtracts what was added to the same shard.
    #[inline]
    pub(crate) fn sub(&self, shard: Shard, amount: u64) {
        self.0[shard.index() % N].fetch_sub(amount, Relaxed);
    }

    pub(crate) fn sum(&self) -> u64 {
        self.0.iter().map(|part| part.load(Relaxed)).sum()
    }
}

/// A value for each shard, which its first use makes.
pub(crate) struct Sharded<T>([OnceLock<T>; SHARDS]);

impl<T> Default for Sharded<T> {
    fn default() -> Self {
        Self([const { OnceLock::new() }; SHARDS])
    }
}

impl<T> Sharded<T> {
    #[inline]
    pub(crate) fn own(&self, make: impl FnOnce() -> T) -> &T {
        self.0[Shard::of_this_thread().index()].get_or_init(make)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &T> {
        self.0.iter().filter_map(OnceLock::get)
    }
}

/// A reference to a shared value with a count of its own. Cloning it does not write to the value's count.
pub struct LocalArc<T>(Arc<CachePadded<Arc<T>>>);

impl<T> LocalArc<T> {
    pub(crate) fn new(shared: Arc<T>) -> Self {
        Self(Arc::new(shared.into()))
    }

    pub(crate) fn shared(&self) -> &Arc<T> {
        &self.0
    }
}

impl<T> Clone for LocalArc<T> {
    #[inline]
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

impl<T> Deref for LocalArc<T> {
    type Target = T;

    #[inline]
    fn deref(&self) -> &T {
        &self.0
    }
}

debug!(LocalArc<T>);

/// The implementation behind a generated server. Its clones share the implementation.
pub struct Implementation<T> {
    shared: Arc<T>,
    by_shard: Arc<Sharded<LocalArc<T>>>,
}

impl<T> Implementation<T> {
    /// Wraps an implementation.
    pub fn new(shared: Arc<T>) -> Self {
        Self { shared, by_shard: Arc::default() }
    }

    /// Makes the future of a call, in the memory of an earlier one.
    #[inline]
    pub fn call<F>(&self, handler: impl FnOnce(LocalArc<T>) -> F) -> ReplyFuture
    where
        F: Future<Output = Reply> + Send + 'static,
    {
        // If a panic had to drop it, the compiler would copy the request twice more. Nothing here panics.
        let handler = ManuallyDrop::new(handler);
        let own = self.by_shard.own(|| LocalArc::new(self.shared.clone()));
        boxed_with(move || ManuallyDrop::into_inner(handler)(own.clone()))
    }
}

impl<T> Clone for Implementation<T> {
    fn clone(&self) -> Self {
        Self { shared: self.shared.clone(), by_shard: self.by_shard.clone() }
    }
}

impl<T: std::fmt::Debug> std::fmt::Debug for Implementation<T> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.shared.fmt(f)
    }
}

#[cfg(test)]
mod tests {
    use std::thread;

    use super::*;
    use crate::CallContext;
    use crate::wire::MessageBuf;

    #[test]
    fn a_living_thread_keeps_its_shard_however_many_others_come_and_go() {
        let own = Shard::of_this_thread().index();
        for _ in 0..3 * SHARDS {
            assert_ne!(thread::spawn(Shard::of_this_thread).join().unwrap().index(), own);
        }
    }

    #[test]
    fn calls_leave_the_count_of_the_implementation_alone_and_keep_it_alive() {
        let shared = Arc::new(());
        let implementation = Implementation::new(shared.clone());
        let call = || {
            implementation.call(|own| async move {
                drop(own);
                Reply { result: Ok(MessageBuf::with_capacity(0, 0)), context: CallContext::default() }
            })
        };
        let first = call();
        let count = Arc::strong_count(&shared);
        let second = call();
        assert_eq!(Arc::strong_count(&shared), count);
        drop((implementation, first));
        assert_eq!(Arc::strong_count(&shared), 2);
        drop(second);
        assert_eq!(Arc::strong_count(&shared), 1);
    }
}

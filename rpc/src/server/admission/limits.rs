//! Limits for running calls: how many there are, and how many bytes their requests have.
//!
//! On a server whose handlers run in place, only handlers that await can fill a limit, because the others end before the next call
//! is read. A concurrent server refuses calls in the same cases. If other handlers are in the way, a call [waits](Admission::wait)
//! until they have ended.

mod counter;
mod messages;
mod permits;
mod queue;
mod sync;

use std::collections::HashMap;
use std::future::poll_fn;
use std::mem::DropGuard;
use std::pin::pin;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::task::Poll;

pub(crate) use self::permits::Load;
use self::permits::Permits;
use self::queue::Queue;
use crate::service::MethodId;
use crate::shard::{SHARDS, Shard, ShardedCounter};
use crate::{Code, Status};

/// Running calls, by default. A waiting call takes about 1 kB in addition to its request, so this many take 130 MB.
pub(crate) const MAX_CALLS: usize = 1 << 17;

/// Bytes of the requests of running calls, by default: 1 GiB, the size of a dispatcher's receive pool. Without this
/// limit, 3.5 MB of compressed messages to waiting handlers become 2 GB.
pub(crate) const MAX_BYTES: u64 = 1 << 30;

/// As many calls may wait for a place as may run, but at least this many, which is what one connection's default window holds.
/// A connection that adds another one is not read until that call has started, and neither are its cancellations.
const MIN_QUEUE: usize = 1024;

/// Admits calls up to a total number, a number for each method, and a number of bytes.
pub(crate) struct Admission {
    pub(crate) max_calls: usize,
    pub(crate) max_bytes: u64,
    /// The calls that have a place.
    permits: Permits<SHARDS>,
    /// The [`Load`] of those whose handlers have awaited something. Only a concurrent server counts them.
    awaiting: ShardedCounter,
    /// The `Load` of the calls that wait for a place.
    queued: AtomicU64,
    /// The waiting calls of methods that have no limit.
    queue: Queue,
    /// The messages of streams that wait for room to be decoded.
    messages: Queue,
    /// Bytes of responses that wait for clients that do not read. They may become `max_bytes`, too.
    unread: AtomicU64,
    /// The places of the limited methods in `limits`.
    methods: HashMap<(&'static str, MethodId), u32>,
    limits: Vec<MethodLimit>,
}

/// The same for a method that has a limit. Its calls wait apart, so that they hold up no others.
#[derive(Debug, Default)]
struct MethodLimit {
    max: usize,
    running: AtomicUsize,
    awaiting: AtomicUsize,
    queue: Queue,
}

impl Default for Admission {
    fn default() -> Self {
        Self {
            max_calls: MAX_CALLS,
            max_bytes: MAX_BYTES,
            permits: Permits::default(),
            awaiting: ShardedCounter::default(),
            queued: AtomicU64::new(0),
            queue: Queue::default(),
            messages: Queue::default(),
            unread: AtomicU64::new(0),
            methods: HashMap::new(),
            limits: Vec::new(),
        }
    }
}

/// The place that a call has taken. [`Admission::leave`] frees it.
#[derive(Debug)]
pub(crate) struct Taken {
    /// The place of its method's limit.
    method: Option<u32>,
    shard: Shard,
    bytes: u64,
    is_awaiting: bool,
}

impl Taken {
    #[inline(always)]
    fn new(method: Option<u32>, bytes: usize) -> Self {
        Self { method, shard: Shard::of_this_thread(), bytes: bytes as u64, is_awaiting: false }
    }

    #[inline]
    fn load(&self) -> Load {
        one_call(self.bytes as usize)
    }

    /// Where its permits come from and go to. A shard would keep those that a call of a limited method returns, and not tell the
    /// next call of that method.
    #[inline]
    fn through(&self) -> Option<usize> {
        self.method.is_none().then_some(self.shard.index())
    }
}

#[inline]
fn one_call(bytes: usize) -> Load {
    Load { calls: 1, bytes: bytes as u64 }
}

/// A limit that has no room for a call.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Exceeded {
    Calls,
    Bytes,
    /// With the method's limit.
    Method(usize),
}

impl Admission {
    pub(crate) fn limit_method(&mut self, service: &'static str, method: MethodId, max: usize) {
        let place = *self.methods.entry((service, method)).or_insert(self.limits.len() as u32);
        self.limits.resize_with(self.methods.len(), MethodLimit::default);
        self.limits[place as usize].max = max;
    }

    fn place_of(&self, service: &'static str, method: MethodId) -> Option<u32> {
        self.methods.get(&(service, method)).copied()
    }

    #[inline]
    fn limit_at(&self, place: Option<u32>) -> Option<&MethodLimit> {
        self.limits.get(place? as usize)
    }

    /// A method's own limit on the number of calls.
    pub(crate) fn limit_of(&self, service: &'static str, method: MethodId) -> Option<usize> {
        self.limit_at(self.place_of(service, method)).map(|limit| limit.max)
    }

    /// Admits a call whose request has `bytes`, or says which limit is reached. Each success needs a [`Self::leave`].
    pub(crate) fn enter(&self, service: &'static str, method: MethodId, bytes: usize) -> Result<Taken, Exceeded> {
        let taken = Taken::new(self.place_of(service, method), bytes);
        self.permits.take(taken.through(), taken.load(), self.limit()).map_err(|load| self.exceeded_by(load))?;
        match self.limit_at(taken.method) {
            Some(limit) if limit.running.fetch_add(1, Ordering::Relaxed) >= limit.max => {
                self.leave(&taken);
                Err(Exceeded::Method(limit.max))
            }
            _ => Ok(taken),
        }
    }

    /// As [`Self::enter`], if no method has a limit and this thread's shard has the permits.
    #[inline(always)]
    pub(crate) fn enter_at_once(&self, bytes: usize) -> Option<Taken> {
        let taken = Taken::new(None, bytes);
        (self.limits.is_empty() && self.permits.take_spare(taken.shard.index(), taken.load()).is_ok()).then_some(taken)
    }

    #[inline]
    fn limit(&self) -> Load {
        Load { calls: self.max_calls as u64, bytes: self.max_bytes }
    }

    /// The limit that leaves no room for a call next to `load`.
    fn exceeded_by(&self, load: Load) -> Exceeded {
        if load.calls >= self.max_calls as u64 { Exceeded::Calls } else { Exceeded::Bytes }
    }

    #[inline(always)]
    pub(crate) fn leave(&self, taken: &Taken) {
        if let Some(limit) = self.limit_at(taken.method) {
            limit.awaiting.fetch_sub(taken.is_awaiting.into(), Ordering::Relaxed);
            limit.running.fetch_sub(1, Ordering::Relaxed);
        }
        if taken.is_awaiting {
            self.awaiting.sub(taken.shard, taken.load().word());
        }
        self.permits.give(taken.through(), taken.load());
    }

    /// Notes that a call's handler awaits something, so that others do not wait for its place.
    pub(crate) fn note_awaiting(&self, taken: &mut Taken) {
        if std::mem::replace(&mut taken.is_awaiting, true) {
            return;
        }
        self.awaiting.add(taken.shard, taken.load().word());
        if let Some(limit) = self.limit_at(taken.method) {
            limit.awaiting.fetch_add(1, Ordering::Relaxed);
        }
        self.permits.give(taken.through(), Load::default());
    }

    /// Fails if handlers that await leave no room for a call, whatever the other handlers do.
    pub(crate) fn may_wait(&self, service: &'static str, method: MethodId, bytes: usize) -> Result<(), Exceeded> {
        let awaiting = Load::of(self.awaiting.sum());
        if !awaiting.plus(one_call(bytes)).is_within(self.limit()) {
            return Err(self.exceeded_by(awaiting));
        }
        match self.limit_at(self.place_of(service, method)) {
            Some(limit) if limit.awaiting.load(Ordering::Relaxed) >= limit.max => Err(Exceeded::Method(limit.max)),
            _ => Ok(()),
        }
    }

    /// As [`Self::enter`], but waits for as long as [`Self::may_wait`] allows it.
    pub(crate) async fn wait(&self, service: &'static str, method: MethodId, bytes: usize) -> Result<Taken, Exceeded> {
        let limit = self.limit_at(self.place_of(service, method));
        let queue = limit.map_or(&self.queue, |limit| &limit.queue);
        // An `enter` that fails at the method's limit returns its permits, which would wake the oldest call again.
        let has_room = || limit.is_none_or(|limit| limit.running.load(Ordering::Relaxed) < limit.max);
        let enter = || has_room().then(|| self.enter(service, method, bytes));

        // The smallest call may change when this one comes or goes, so the oldest has to look again.
        let wake_oldest = || self.permits.give(None, Load::default());
        let _leaving = DropGuard::new((), |()| wake_oldest());
        let waiter = queue.join(bytes);
        wake_oldest();

        let mut as_oldest = pin!(async {
            let _oldest = queue.oldest.lock().await;
            let attempt = || {
                if let Err(exceeded) = self.may_wait(service, method, bytes) {
                    return Some(Err(exceeded));
                }
                let entered = enter()?;
                if matches!(entered, Err(Exceeded::Bytes)) {
                    queue.let_smallest_try();
                }
                entered.ok().map(Ok)
            };
            self.permits.until(attempt).await
        });
        let mut as_smallest = pin!(async {
            loop {
                waiter.may_pass.notified().await;
                if let Some(Ok(taken)) = enter() {
                    return Ok(taken);
                }
            }
        });
        poll_fn(|cx| match as_oldest.as_mut().poll(cx) {
            Poll::Pending => as_smallest.as_mut().poll(cx),
            ready => ready,
        })
        .await
    }

    /// Counts a call that waits for a place, until [`Self::dequeue`]. Returns the limit of such calls that it exceeds, if any.
    /// Their bytes may become `max_bytes`, too.
    pub(crate) fn enqueue(&self, bytes: usize) -> Option<Exceeded> {
        let queued = Load::of(self.queued.fetch_add(one_call(bytes).word(), Ordering::Relaxed));
        if queued.bytes + bytes as u64 > self.max_bytes {
            return Some(Exceeded::Bytes);
        }
        (queued.calls >= self.max_calls.clamp(MIN_QUEUE, MAX_CALLS) as u64).then_some(Exceeded::Calls)
    }

    pub(crate) fn dequeue(&self, bytes: usize) {
        self.queued.fetch_sub(one_call(bytes).word(), Ordering::Relaxed);
    }

    /// The answer to a call that exceeds a limit.
    #[cold]
    pub(crate) fn refusal(&self, exceeded: Exceeded) -> Status {
        match exceeded {
            Exceeded::Calls => too_many("calls", "max_concurrency", self.max_calls),
            Exceeded::Bytes => self.out_of_bytes(),
            Exceeded::Method(max) => too_many("calls of this method", "max_method_concurrency", max),
        }
    }

    #[cold]
    pub(crate) fn out_of_bytes(&self) -> Status {
        Status::new(
            Code::ELIMIT,
            format!("the requests of running calls have reached the server's max_running_bytes of {}", self.max_bytes),
        )
    }

    /// Reserves bytes for a message whose length is not known yet: `most`, or all that are left.
    pub(crate) fn take_bytes(&self, most: usize) -> usize {
        let wanted = Load { calls: 0, bytes: self.max_bytes.min(most as u64) };
        let taken = self.permits.take(Some(Shard::of_this_thread().index()), wanted, self.limit());
        taken.map_or_else(|_| self.permits.take_rest(wanted.bytes, self.max_bytes), |()| wanted.bytes) as usize
    }

    /// Returns bytes that [`Self::take_bytes`], [`Self::try_bytes`] or [`Self::wait_for_bytes`] reserved.
    pub(crate) fn give_bytes(&self, bytes: usize) {
        self.permits.give(Some(Shard::of_this_thread().index()), Load { calls: 0, bytes: bytes as u64 });
    }

    pub(crate) fn unread_bytes(&self) -> u64 {
        self.unread.load(Ordering::Relaxed)
    }

    /// The unread responses of a connection had `before` bytes, and have `now`.
    pub(crate) fn count_unread(&self, before: usize, now: usize) {
        self.unread.fetch_add((now as u64).wrapping_sub(before as u64), Ordering::Relaxed);
    }

    /// Whether a connection with `unread` bytes may leave `more` unread. Each may have as much as all others leave, so that
    /// some clients that do not read cannot take everything.
    pub(crate) fn may_leave_unread(&self, unread: usize, more: usize) -> bool {
        let left = self.max_bytes.saturating_sub(self.unread.load(Ordering::Relaxed));
        (unread + more) as u64 <= left
    }

    /// Returns true while unread responses take less than a quarter of their limit.
    pub(crate) fn has_few_unread(&self) -> bool {
        self.unread.load(Ordering::Relaxed) < self.max_bytes / 4
    }

    /// The running calls, and the bytes of their requests after decompression.
    pub(crate) fn running(&self) -> Load {
        self.permits.in_use()
    }

    /// The number of calls that wait for a place.
    pub(crate) fn queued(&self) -> u64 {
        Load::of(self.queued.load(Ordering::Relaxed)).calls
    }
}

#[cold]
fn too_many(what: &str, setting: &str, max: usize) -> Status {
    Status::new(Code::ELIMIT, format!("too many {what} are running: the server's {setting} is {max}"))
}

#[cfg(test)]
mod tests {
    use std::task::{Context, Waker};

    use super::*;

    const METHOD: MethodId = MethodId(0);

    #[test]
    fn calls_are_let_in_up_to_each_limit_and_leave_nothing_behind() {
        let mut admission = Admission { max_calls: 3, max_bytes: 100, ..Admission::default() };
        admission.limit_method("limited", METHOD, 1);
        let enter = |service, bytes| admission.enter(service, METHOD, bytes);
        let first = enter("limited", 60).unwrap();
        assert_eq!(enter("limited", 0).unwrap_err(), Exceeded::Method(1));
        assert_eq!(enter("other", 41).unwrap_err(), Exceeded::Bytes);
        let others = [enter("other", 40).unwrap(), enter("other", 0).unwrap()];
        assert_eq!(enter("other", 0).unwrap_err(), Exceeded::Calls);
        assert_eq!(admission.running(), Load { calls: 3, bytes: 100 }, "refused calls take no place");
        admission.leave(&first);
        assert_eq!(admission.take_bytes(1000), 60, "what is left");
        assert_eq!(admission.take_bytes(1), 0);
        admission.give_bytes(60);
        others.iter().for_each(|other| admission.leave(other));
        assert_eq!(admission.running(), Load::default());
        assert_eq!(admission.take_bytes(10), 10);
    }

    #[test]
    fn a_call_waits_for_handlers_that_work_and_is_refused_when_they_await() {
        let mut admission = Admission { max_calls: 2, ..Admission::default() };
        admission.limit_method("limited", METHOD, 1);
        let cx = &mut Context::from_waker(Waker::noop());
        let mut limited = admission.enter("limited", METHOD, 0).unwrap();
        let mut same = pin!(admission.wait("limited", METHOD, 0));
        assert!(same.as_mut().poll(cx).is_pending());
        let Poll::Ready(Ok(other)) = pin!(admission.wait("other", METHOD, 0)).poll(cx) else {
            panic!("it does not wait behind the limited method")
        };
        let mut third = pin!(admission.wait("other", METHOD, 0));
        assert!(third.as_mut().poll(cx).is_pending());
        admission.note_awaiting(&mut limited);
        std::assert_matches!(same.poll(cx), Poll::Ready(Err(Exceeded::Method(1))));
        assert!(third.as_mut().poll(cx).is_pending());
        admission.leave(&other);
        let Poll::Ready(Ok(mut third)) = third.poll(cx) else { panic!("a place is free") };
        admission.note_awaiting(&mut third);
        assert_eq!(admission.may_wait("other", METHOD, 0), Err(Exceeded::Calls));
        [limited, third].iter().for_each(|taken| admission.leave(taken));
        assert_eq!((admission.running().calls, admission.may_wait("limited", METHOD, 0)), (0, Ok(())));
    }

    /// The outer call waits for its nested ones, and the large call for the bytes of the outer one.
    #[test]
    fn a_waiting_call_holds_up_no_nested_call_that_fits() {
        for service in ["limited", "other"] {
            let mut admission = Admission { max_bytes: 64, ..Admission::default() };
            admission.limit_method("limited", METHOD, 10);
            let (enter, cx) =
                (|bytes| admission.enter(service, METHOD, bytes), &mut Context::from_waker(Waker::noop()));
            let outer = enter(20).unwrap();
            let mut large = Box::pin(admission.wait(service, METHOD, 48));
            assert!(large.as_mut().poll(cx).is_pending());
            admission.leave(&enter(20).unwrap());

            // These do not fit at first, so they wait behind the large one.
            let unrelated = enter(30).unwrap();
            let mut nested = [21, 20].map(|bytes| Box::pin(admission.wait(service, METHOD, bytes)));
            assert!(nested.iter_mut().all(|call| call.as_mut().poll(cx).is_pending()));
            assert!(large.as_mut().poll(cx).is_pending());
            admission.leave(&unrelated);
            for mut call in nested.into_iter().rev() {
                assert!(large.as_mut().poll(cx).is_pending());
                let Poll::Ready(Ok(taken)) = call.as_mut().poll(cx) else { panic!("it fits") };
                admission.leave(&taken);
            }

            // A smaller call does not pass one that fits.
            let mut later = pin!(admission.wait(service, METHOD, 47));
            assert!(later.as_mut().poll(cx).is_pending());
            admission.leave(&outer);
            assert!(later.as_mut().poll(cx).is_pending());
            let Poll::Ready(Ok(large)) = large.as_mut().poll(cx) else { panic!("the outer call has ended") };
            admission.leave(&large);
            assert_eq!(admission.running(), Load::default());
        }
    }

    /// A semaphore is the oracle: no more calls than its permits have a place at any time, and every call gets one.
    #[test]
    fn threads_that_contend_for_places_never_exceed_the_limit_and_all_get_through() {
        let admission = Admission { max_calls: 2, max_bytes: 100, ..Admission::default() };
        let oracle = tokio::sync::Semaphore::new(2);
        let calls = |bytes| {
            for _ in 0..2000 {
                let entered = admission.enter("any", METHOD, bytes);
                let taken =
                    entered.or_else(|_| ucrpc_transport::park_on(admission.wait("any", METHOD, bytes))).unwrap();
                let permit = oracle.try_acquire().expect("at most two calls have a place");
                std::thread::yield_now();
                drop(permit);
                admission.leave(&taken);
            }
        };
        std::thread::scope(|scope| {
            [0, 10, 60, 60, 100].into_iter().for_each(|bytes| _ = scope.spawn(move || calls(bytes)))
        });
        assert_eq!(admission.running(), Load::default());
    }

    /// Each thread first takes a batch while the load is low. The limit must not count what is left of those.
    #[test]
    fn permits_that_other_threads_keep_in_batches_do_not_lower_a_limit() {
        const LIMIT: usize = 5000;
        const THREADS: usize = 6;
        for (max_calls, max_bytes, exceeded) in
            [(LIMIT, MAX_BYTES, Exceeded::Calls), (MAX_CALLS, (LIMIT as u64) << 14, Exceeded::Bytes)]
        {
            let admission = Admission { max_calls, max_bytes, ..Admission::default() };
            let enter = || admission.enter("any", METHOD, 1 << 14);
            let warm = std::sync::Barrier::new(THREADS);
            let fill = |most| {
                (0..100).for_each(|_| admission.leave(&enter().unwrap()));
                warm.wait();
                std::iter::repeat_with(enter).take(most).map_while(Result::ok).collect::<Vec<_>>()
            };
            for _ in 0..3 {
                let taken: Vec<Taken> = std::thread::scope(|scope| {
                    // Half of the threads leave their batches unused.
                    let threads = std::array::from_fn::<_, THREADS, _>(|at| scope.spawn(move || fill(at % 2 * LIMIT)));
                    threads.into_iter().flat_map(|thread| thread.join().unwrap()).collect()
                });
                assert_eq!((taken.len(), admission.running().calls), (LIMIT, LIMIT as u64));
                assert_eq!(enter().unwrap_err(), exceeded);
                taken.iter().for_each(|taken| admission.leave(taken));
                assert_eq!(admission.running(), Load::default());
            }
        }
    }

    #[test]
    fn a_connection_may_leave_half_of_the_rest_unread() {
        let admission = Admission { max_bytes: 100, ..Admission::default() };
        let fill = |mut unread: usize| {
            while admission.may_leave_unread(unread, 1) {
                admission.count_unread(unread, unread + 1);
                unread += 1;
            }
            unread
        };
        assert_eq!([fill(0), fill(0), fill(0)], [50, 25, 13]);
        admission.count_unread(50, 0);
        assert_eq!(fill(0), 31);
    }
}

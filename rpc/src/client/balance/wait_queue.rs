//! The queue in which calls wait for a connection of their channel, in the order in which they were started.
//!
//! A call joins before it looks for a connection, so it misses no change. A subchannel wakes the calls that have asked it, a new
//! snapshot of a cluster wakes all, and a pooled connection that comes free wakes the call whose turn it is.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeBounds;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::Waker;

use ucrpc_transport::__private::Mutex;

use crate::call::CallOptions;

/// Picks an open connection for a call with these options. The flag says that the call opens a stream.
pub(crate) type Pick<'a, C> = &'a dyn Fn(bool, &CallOptions) -> Option<C>;

/// A call whose request has not left yet. Whoever opens a connection sends it, whether its caller polls it or not.
pub(crate) trait Unsent<C>: Send + Sync {
    /// Sends the request if it needs a connection, and `pick` has one for it.
    fn send(&self, pick: Pick<'_, C>) -> Sending;
}

/// The result of [`Unsent::send`].
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Sending {
    Unchanged,
    /// The call has tried a connection, and its request has still not left. Its caller must poll it again.
    Pending,
    /// The request has left, or the call has ended.
    Done,
}

/// The calls by their numbers. Each map has only those that a walk over it concerns.
struct Waiters<C> {
    /// A call has none from a wake-up until its next poll.
    wakers: BTreeMap<u64, Waker>,
    unsent: BTreeMap<u64, Arc<dyn Unsent<C>>>,
}

/// The calls that wait for a connection of the type `C`, by their numbers.
///
/// No other lock is taken while one of these is held. No waker runs or is dropped then, because it may be the last owner of a task.
pub(crate) struct WaitQueue<C> {
    /// Each call needs a connection to itself.
    pub(crate) is_pooled: bool,
    waiters: Mutex<Waiters<C>>,
    /// The numbers of the waiters that need a free connection of a pool. Only the first of them may take one.
    turns: Mutex<BTreeSet<u64>>,
    numbers: AtomicU64,
    /// How many unsent calls were ever added.
    added: AtomicU64,
}

impl<C> WaitQueue<C> {
    pub(crate) fn new(is_pooled: bool) -> Self {
        let waiters = Mutex::new(Waiters { wakers: BTreeMap::new(), unsent: BTreeMap::new() });
        Self { is_pooled, waiters, turns: Mutex::default(), numbers: 0.into(), added: 0.into() }
    }

    /// A number for a call that may have to wait. The lowest is served first.
    pub(crate) fn next_number(&self) -> u64 {
        self.numbers.fetch_add(1, Ordering::Relaxed)
    }

    /// Adds a call unless it is in the queue, and sets its waker.
    pub(crate) fn join(&self, number: u64, waker: &Waker) {
        let _before = self.waiters.lock().wakers.insert(number, waker.clone());
    }

    /// Undoes [`Self::join`], and returns the call's waker.
    pub(crate) fn leave(&self, number: u64) -> Option<Waker> {
        let waker = self.waiters.lock().wakers.remove(&number);
        self.pass_turn(number);
        waker
    }

    /// Wakes the calls with these numbers in order. They keep their places.
    pub(crate) fn wake(&self, numbers: impl RangeBounds<u64>) {
        let mut waiters = self.waiters.lock();
        let numbers: Vec<_> = waiters.wakers.range(numbers).map(|(number, _)| *number).collect();
        let wakers: Vec<_> = numbers.iter().filter_map(|number| waiters.wakers.remove(number)).collect();
        drop(waiters);
        wakers.into_iter().for_each(Waker::wake);
    }

    /// Lets a call wait for a free connection of a pool. Returns true if no earlier call waits for one.
    pub(crate) fn take_turn(&self, number: u64) -> bool {
        let mut turns = self.turns.lock();
        turns.insert(number);
        turns.first() == Some(&number)
    }

    /// Lets later calls of a pool go ahead of this one.
    pub(crate) fn pass_turn(&self, number: u64) {
        if self.turns.lock().remove(&number) {
            self.wake_next();
        }
    }

    /// Returns true if a call waits for a free connection of a pool.
    pub(crate) fn has_turns(&self) -> bool {
        !self.turns.lock().is_empty()
    }

    /// Wakes the first such call.
    pub(crate) fn wake_next(&self) {
        let next = self.turns.lock().first().copied();
        next.into_iter().for_each(|number| self.wake(number..=number));
    }

    /// Adds a new call, for [`Self::send`] to send.
    pub(crate) fn add_unsent(&self, number: u64, call: Arc<dyn Unsent<C>>) {
        self.waiters.lock().unsent.insert(number, call);
        self.added.fetch_add(1, Ordering::Release);
    }

    /// Undoes [`Self::add_unsent`].
    pub(crate) fn remove_unsent(&self, number: u64) {
        let _call = self.waiters.lock().unsent.remove(&number);
    }

    /// The unsent calls in order, with their numbers.
    pub(crate) fn unsent(&self) -> Vec<(u64, Arc<dyn Unsent<C>>)> {
        self.waiters.lock().unsent.iter().map(|(number, call)| (*number, call.clone())).collect()
    }

    /// Sends the unsent calls for which `pick` has a connection, and wakes their callers. It visits no other call, such as those that
    /// wait for a pool's connections.
    pub(crate) fn send(&self, pick: Pick<'_, C>) {
        for (number, call) in self.unsent() {
            match call.send(pick) {
                Sending::Unchanged => continue,
                Sending::Pending => {}
                Sending::Done => self.remove_unsent(number),
            }
            self.leave(number).into_iter().for_each(Waker::wake);
        }
    }

    /// Sends them on a connection that calls cannot find yet. Returns the guard from `lock` when no call was added meanwhile.
    ///
    /// A call takes that lock after it was added, to look for a connection once more. So if the connection is published under the
    /// guard, no call can overtake an earlier one of its task.
    pub(crate) fn send_and_lock<G>(&self, pick: Pick<'_, C>, lock: impl Fn() -> G) -> G {
        loop {
            let added = self.added.load(Ordering::Acquire);
            self.send(pick);
            let guard = lock();
            if self.added.load(Ordering::Acquire) == added {
                return guard;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::task::Wake;

    use super::*;

    /// What has happened to the calls, in order.
    type Log = Arc<Mutex<Vec<String>>>;

    struct Call {
        number: u64,
        is_stream: bool,
        log: Log,
    }

    impl Wake for Call {
        fn wake(self: Arc<Self>) {
            self.log.lock().push(format!("woke {}", self.number));
        }
    }

    impl Unsent<()> for Call {
        fn send(&self, pick: Pick<'_, ()>) -> Sending {
            let picked = pick(self.is_stream, &CallOptions::default());
            picked.inspect(|()| self.log.lock().push(format!("sent {}", self.number)));
            picked.map_or(Sending::Unchanged, |()| Sending::Done)
        }
    }

    struct Bed {
        queue: WaitQueue<()>,
        log: Log,
    }

    impl Bed {
        fn new(is_pooled: bool) -> Self {
            Self { queue: WaitQueue::new(is_pooled), log: Log::default() }
        }

        fn join(&self, number: u64) {
            self.queue.join(number, &Arc::new(Call { number, is_stream: false, log: self.log.clone() }).into());
        }

        fn add(&self, number: u64, is_stream: bool) {
            self.queue.add_unsent(number, Arc::new(Call { number, is_stream, log: self.log.clone() }));
        }

        fn events(&self) -> String {
            std::mem::take(&mut *self.log.lock()).join(", ")
        }
    }

    #[test]
    fn calls_are_woken_in_order_and_once_for_each_poll() {
        let bed = Bed::new(false);
        [4, 1, 3, 2, 3].into_iter().for_each(|number| bed.join(number));
        bed.queue.wake(2..=3);
        assert_eq!(bed.events(), "woke 2, woke 3");
        bed.join(3);
        bed.queue.leave(4);
        bed.queue.wake(..);
        assert_eq!(bed.events(), "woke 1, woke 3");
    }

    #[test]
    fn a_woken_call_keeps_its_turn_until_it_passes_it_or_leaves() {
        let bed = Bed::new(true);
        (1..=4).for_each(|number| bed.join(number));
        assert_eq!([2, 4, 3].map(|number| bed.queue.take_turn(number)), [true, false, false]);
        bed.queue.wake_next();
        assert_eq!(bed.events(), "woke 2", "the first waiter needs no pooled connection");
        assert!(!bed.queue.take_turn(3));
        bed.queue.pass_turn(2);
        assert_eq!(bed.events(), "woke 3");
        bed.queue.leave(3);
        assert_eq!(bed.events(), "woke 4");
        assert!(bed.queue.take_turn(2), "it has kept its place");
    }

    #[test]
    fn unsent_calls_are_sent_in_order_whether_they_were_polled_or_not() {
        let bed = Bed::new(false);
        bed.add(3, false);
        bed.add(1, true);
        bed.add(2, false);
        bed.join(2);
        bed.queue.send(&|for_stream, _| (!for_stream).then_some(()));
        assert_eq!(bed.events(), "sent 2, woke 2, sent 3");
        bed.queue.wake(..);
        bed.queue.send(&|_, _| Some(()));
        assert_eq!(bed.events(), "sent 1");
        assert!(bed.queue.unsent().is_empty() && bed.queue.waiters.lock().wakers.is_empty());
    }

    #[test]
    fn a_call_that_is_added_just_before_the_lock_is_sent_too() {
        let bed = Bed::new(false);
        bed.add(1, false);
        let late = std::cell::Cell::new(Some(2));
        bed.queue.send_and_lock(&|_, _| Some(()), || late.take().inspect(|number| bed.add(*number, false)));
        assert_eq!(bed.events(), "sent 1, sent 2");
    }
}

//! The queue in which calls wait for a connection of their channel, in the order in which they were started. If the channel has one
//! connection, they also wait here until that can take them, and its reader [sends them](crate::client::drain).
//!
//! A call joins before it looks for a connection, so it misses no change. A subchannel wakes the calls that have asked it, a new
//! snapshot of a cluster wakes all, and a pooled connection that comes free wakes the call whose turn it is.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeBounds;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::task::Waker;
use std::time::Instant;

use ucrpc_transport::__private::Mutex;

use crate::call::CallOptions;

/// Picks an open connection for a call with these options. The flag says that the call waits for the fastest transport.
pub(crate) type Pick<'a, C> = &'a dyn Fn(bool, &CallOptions) -> Option<C>;

/// A call whose request has not left yet. Whoever opens a connection sends it, whether its caller polls it or not.
pub(crate) trait Unsent<C>: Send + Sync {
    /// Sends the request if it needs a connection, and `pick` has one for it.
    fn send(&self, pick: Pick<'_, C>) -> Sending;
}

/// The result of [`Unsent::send`].
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Sending {
    /// There was no connection for the call.
    Skipped,
    /// There was no connection for the call. If the server is ordered, later calls must wait for it.
    Awaited,
    /// The connection has not taken the request.
    Declined,
    /// The call is a retry, whose backoff ends then.
    NotBefore(Instant),
    /// The request has left, or the call has ended.
    Done,
}

type Entry<C> = Arc<dyn Unsent<C>>;

/// The calls by their numbers. Each map has only those that a walk over it concerns.
struct Waiters<C> {
    /// A call has none from a wake-up until its next poll.
    wakers: BTreeMap<u64, Waker>,
    unsent: BTreeMap<u64, Entry<C>>,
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
    /// A copy of whether `unsent` is empty, which each call of a channel with one connection reads.
    is_empty: AtomicBool,
}

impl<C> WaitQueue<C> {
    pub(crate) fn new(is_pooled: bool) -> Self {
        let waiters = Mutex::new(Waiters { wakers: BTreeMap::new(), unsent: BTreeMap::new() });
        Self { is_pooled, waiters, turns: Mutex::default(), numbers: 0.into(), is_empty: true.into() }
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

    /// Returns true if there is no unsent call.
    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.is_empty.load(Ordering::SeqCst)
    }

    pub(crate) fn unsent_len(&self) -> usize {
        self.waiters.lock().unsent.len()
    }

    fn change<T>(&self, change: impl FnOnce(&mut BTreeMap<u64, Entry<C>>) -> T) -> T {
        let mut waiters = self.waiters.lock();
        let result = change(&mut waiters.unsent);
        self.is_empty.store(waiters.unsent.is_empty(), Ordering::SeqCst);
        result
    }

    /// Adds a call for others to send.
    pub(crate) fn add_unsent(&self, number: u64, call: Entry<C>) {
        self.change(|unsent| unsent.insert(number, call));
    }

    /// Undoes [`Self::add_unsent`].
    pub(crate) fn remove_unsent(&self, number: u64) {
        drop(self.change(|unsent| unsent.remove(&number)));
    }

    /// The first unsent call with at least the number `from`.
    pub(crate) fn next_unsent(&self, from: u64) -> Option<(u64, Entry<C>)> {
        self.waiters.lock().unsent.range(from..).next().map(|(number, call)| (*number, call.clone()))
    }

    /// Takes out a call whose request has left, and wakes its caller.
    pub(crate) fn on_sent(&self, number: u64) {
        self.remove_unsent(number);
        self.leave(number).into_iter().for_each(Waker::wake);
    }

    /// Sends the unsent calls of a channel with several connections, as far as `pick` has one for them.
    pub(crate) fn send(&self, pick: Pick<'_, C>) {
        let mut from = 0;
        let end = self.numbers.load(Ordering::Relaxed);
        // Later calls look for a connection themselves.
        while let Some((number, call)) = self.next_unsent(from).filter(|(number, _)| *number < end) {
            match call.send(pick) {
                Sending::Skipped | Sending::Awaited | Sending::NotBefore(_) => {}
                Sending::Declined => self.wake(number..=number),
                Sending::Done => self.on_sent(number),
            }
            from = number + 1;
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
            picked.map_or(Sending::Skipped, |()| Sending::Done)
        }
    }

    struct Bed {
        queue: WaitQueue<()>,
        log: Log,
    }

    impl Bed {
        fn new(is_pooled: bool) -> Self {
            // The tests choose their numbers, and the queue sends only calls whose number it has given out.
            let queue = WaitQueue { numbers: 100.into(), ..WaitQueue::new(is_pooled) };
            Self { queue, log: Log::default() }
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
        assert!(bed.queue.is_empty() && bed.queue.waiters.lock().wakers.is_empty());
    }
}

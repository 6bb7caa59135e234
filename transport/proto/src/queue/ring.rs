//! The ready ring, which lists the connections that have something to do, and the flag that keeps each of them from
//! being listed twice.
//!
//! A sender pushes its value to the connection's queue and then calls [`Announce::announce`]. If that returns true, the
//! sender puts the connection's token on the ring. The dispatcher takes a token, calls [`Announce::begin_drain`], and
//! then drains the queue. Each connection is on the ring at most once, so the number of connections limits the ring's
//! length.

use super::list::{self, Consumer, Producer};
use super::primitive::{AtomicBool, Ordering};
use std::fmt;

/// Whether a connection is on the ready ring. Each connection has one.
///
/// It guarantees two things. A value that was pushed before `announce` is visible to the drain after the next
/// `begin_drain`. And if no such drain is coming, `announce` asks for one.
#[derive(Debug)]
pub struct Announce(AtomicBool);

impl Announce {
    /// Makes the flag for a connection that is not on the ring.
    #[must_use]
    pub fn new() -> Self {
        Self(AtomicBool::new(false))
    }

    /// Call this after a push. If it returns true, this caller, and no other, must put the connection on the ring.
    ///
    /// The dispatcher also calls it when it stops a drain because its budget is used up, and values are left.
    #[inline]
    #[must_use = "the connection has to be put on the ring"]
    pub fn announce(&self) -> bool {
        // Two read-modify-writes on one flag have an order. If ours comes first, `begin_drain`
        // reads `true` from us (or from a later announcement, which continues our release) and its
        // drain sees our push. If it comes second, we read `false`, and the token is ours.
        // A plain load would be cheaper where the flag is set, but it has no such order.
        !self.0.swap(true, Ordering::AcqRel)
    }

    /// Call this after taking the token and before the drain.
    #[inline]
    pub fn begin_drain(&self) {
        // Synchronizes with the swaps in `announce`; see there for why this is not a store.
        self.0.swap(false, Ordering::AcqRel);
    }
}

impl Default for Announce {
    fn default() -> Self {
        Self::new()
    }
}

/// Both ends of a ready ring.
pub type ReadyRing<T> = (RingSender<T>, RingReceiver<T>);

/// Makes a ready ring: an unlimited lock-free queue of tokens, first in, first out.
#[must_use]
pub fn ready_ring<T>() -> ReadyRing<T> {
    let (producer, consumer) = list::list(());
    (RingSender(producer), RingReceiver(consumer))
}

/// The end of a ready ring that adds tokens. Many threads may use it, and a clone adds to the same ring.
pub struct RingSender<T>(Producer<T, ()>);

/// The end of a ready ring from which the dispatcher takes tokens.
///
/// Dropping it drops the remaining tokens. Later ones are dropped when they are pushed.
pub struct RingReceiver<T>(Consumer<T, ()>);

impl<T> RingSender<T> {
    /// Puts a token on the ring. Returns false if the receiver was dropped. The token is then dropped, too.
    ///
    /// Lock-free, from any thread. Call `WakeState::notify` afterwards.
    #[inline]
    pub fn push(&self, token: T) -> bool {
        self.0.push(token).is_ok()
    }
}

impl<T> RingReceiver<T> {
    /// Takes the oldest token. `None` if no token can be reached: a sender may be in the middle of a push, and will
    /// still notify.
    #[inline]
    pub fn pop(&mut self) -> Option<T> {
        self.0.pop()
    }

    /// Whether [`pop`](Self::pop) would return `None`.
    #[inline]
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

impl<T> Drop for RingReceiver<T> {
    fn drop(&mut self) {
        // If dropping a token panics, dropping the list continues with the rest.
        self.0.seal(|(), token| drop(token));
    }
}

impl<T> Clone for RingSender<T> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

impl<T> fmt::Debug for RingSender<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RingSender").finish_non_exhaustive()
    }
}

impl<T> fmt::Debug for RingReceiver<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RingReceiver").field("is_empty", &self.is_empty()).finish_non_exhaustive()
    }
}

#[cfg(all(test, not(loom)))]
pub(super) const fn idle_heap<T>() -> usize {
    list::idle_heap::<T, ()>()
}

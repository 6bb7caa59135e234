//! The queue of calls that wait for a pooled connection, or for the next snapshot of a cluster.

use std::collections::BTreeMap;
use std::task::Waker;

use ucrpc_transport::lock::Mutex;

/// Waiting calls, in the order of their numbers.
#[derive(Default)]
pub(crate) struct WaitQueue(Mutex<BTreeMap<u64, Waker>>);

impl WaitQueue {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.lock().is_empty()
    }

    /// Gives a call a place in the queue, unless it has one. Returns whether it is the first.
    pub(crate) fn join(&self, call: u64, waker: &Waker) -> bool {
        let mut wait_queue = self.0.lock();
        let before = wait_queue.insert(call, waker.clone());
        let is_first = wait_queue.first_key_value().is_some_and(|(first, _)| *first == call);
        drop(wait_queue);
        // Dropped outside the lock, because a waker may be the last owner of a task.
        drop(before);
        is_first
    }

    /// Returns whether the call was in the queue.
    pub(crate) fn remove(&self, call: u64) -> bool {
        let waker = self.0.lock().remove(&call);
        waker.is_some()
    }

    /// Gives the call's turn to the next one.
    pub(crate) fn leave(&self, call: u64) {
        if self.remove(call) {
            self.wake_first();
        }
    }

    pub(crate) fn wake_all(&self) {
        let all = std::mem::take(&mut *self.0.lock());
        all.into_values().for_each(Waker::wake);
    }

    /// Wakes the first in the queue: a connection may be free.
    pub(crate) fn wake_first(&self) {
        let first = self.0.lock().first_key_value().map(|(_, waker)| waker.clone());
        first.into_iter().for_each(Waker::wake);
    }
}

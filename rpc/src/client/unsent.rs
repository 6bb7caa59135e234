//! Calls that were started while their channel had no connection. Whoever opens one sends them, in the order in which they
//! were started, whether their callers poll them or not.

use std::collections::BTreeMap;
use std::sync::Arc;

use ucrpc_transport::lock::Mutex;

use super::balance::Picked;
use crate::call::CallOptions;

/// Picks an open connection for a call with these options. The flag says that the call opens a stream.
pub(super) type Pick<'a> = &'a dyn Fn(bool, &CallOptions) -> Option<Picked>;

/// A call that waits for its first connection.
pub(super) trait Waiting: Send + Sync {
    /// Sends the request if `pick` has a connection for it. False if the call still waits.
    fn send(&self, pick: Pick<'_>) -> bool;
}

#[derive(Default)]
struct Queue {
    /// By their numbers.
    calls: BTreeMap<u64, Arc<dyn Waiting>>,
    added: u64,
}

/// Those calls of a channel. No other lock is taken while this one is held.
#[derive(Default)]
pub(super) struct Unsent(Mutex<Queue>);

impl Unsent {
    pub(super) fn add(&self, number: u64, call: Arc<dyn Waiting>) {
        let mut queue = self.0.lock();
        queue.calls.insert(number, call);
        queue.added += 1;
    }

    pub(super) fn len(&self) -> usize {
        self.0.lock().calls.len()
    }

    /// How many calls were ever added.
    pub(super) fn added(&self) -> u64 {
        self.0.lock().added
    }

    /// Sends the calls for which `pick` has a connection.
    pub(super) fn send(&self, pick: Pick<'_>) {
        let calls = self.0.lock().calls.clone();
        calls.into_iter().filter(|(_, call)| call.send(pick)).for_each(|(number, _)| self.remove(number));
    }

    pub(super) fn remove(&self, number: u64) {
        // Dropped outside the lock, because it has a waker, which may be the last owner of a task.
        let call = self.0.lock().calls.remove(&number);
        drop(call);
    }
}

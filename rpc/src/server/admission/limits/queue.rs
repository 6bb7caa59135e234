//! The calls that wait for the same permits.
//!
//! Only the oldest call watches the permits, so a release wakes few tasks, however many calls wait. If it lacks bytes, it lets the smallest
//! call try. No call may wait while it fits, because the running handler that holds those bytes may be waiting for it.

use std::collections::BTreeMap;
use std::sync::Arc;

use tokio::sync::Notify;
use ucrpc_transport::__private::Mutex;

#[derive(Debug, Default)]
pub(super) struct Queue {
    /// The oldest call holds this lock, which is fair.
    pub(super) oldest: tokio::sync::Mutex<()>,
    by_size: Mutex<BySize>,
}

#[derive(Debug, Default)]
struct BySize {
    joined: u64,
    /// The key is a call's bytes and its number in the order of arrival.
    calls: BTreeMap<(usize, u64), Arc<Notify>>,
}

/// A call in a [`Queue`]. Dropping it leaves the queue.
pub(super) struct Waiter<'a> {
    queue: &'a Queue,
    key: (usize, u64),
    /// Is notified when this call may try to pass the older ones.
    pub(super) may_pass: Arc<Notify>,
}

impl Queue {
    pub(super) fn join(&self, bytes: usize) -> Waiter<'_> {
        let (mut by_size, may_pass) = (self.by_size.lock(), Arc::<Notify>::default());
        by_size.joined += 1;
        let key = (bytes, by_size.joined);
        by_size.calls.insert(key, may_pass.clone());
        Waiter { queue: self, key, may_pass }
    }

    pub(super) fn let_smallest_try(&self) {
        let smallest = self.by_size.lock().calls.values().next().cloned();
        smallest.inspect(|may_pass| may_pass.notify_one());
    }
}

impl Drop for Waiter<'_> {
    fn drop(&mut self) {
        self.queue.by_size.lock().calls.remove(&self.key);
    }
}

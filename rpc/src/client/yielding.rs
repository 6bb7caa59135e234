//! Lets a task yield before it gets an error that has not made it wait, such as that of a server which is down.
//!
//! A loop that repeats the call would otherwise keep its thread for good. On a dispatcher, that even keeps the channel from
//! reconnecting. tokio's cooperative budget would not help there.

use std::task::{Context, Poll};

/// Yields once, on any executor.
#[derive(Default)]
pub(super) struct YieldOnce {
    has_yielded: bool,
}

impl YieldOnce {
    /// Pending at the first poll, which wakes the task at once.
    pub(super) fn poll(&mut self, cx: &Context<'_>) -> Poll<()> {
        // A waker without data belongs to no task. Its caller, such as `now_or_never`, asks whether the result is there.
        if std::mem::replace(&mut self.has_yielded, true) || cx.waker().data().is_null() {
            return Poll::Ready(());
        }
        cx.waker().wake_by_ref();
        Poll::Pending
    }
}

//! The adapter for tokio. Nothing else in the driver names that crate, or knows how it schedules tasks.
//!
//! It lets tasks of a dispatcher use tokio, and tokio watch a dispatcher. For callers that borrow a loop, it yields and wakes without
//! unparking workers for nothing. Those functions work on any executor, and only their speed depends on the details of tokio.
//!
//! Handlers have no cooperative budget of tokio. Its public API starts one only in a task or inside `block_on`, where a handler's own
//! `block_on` would panic.

mod wakes;
mod yielding;

use std::{
    future::Future,
    io,
    os::fd::{AsRawFd, OwnedFd},
    pin::pin,
    sync::Arc,
    task::{Context, Poll},
};

use tokio::{
    io::{Interest, unix::AsyncFd},
    runtime::Handle,
};

pub use self::wakes::WakeBatch;
pub(super) use self::{
    wakes::{DeferredWakes, MIN_CALLERS},
    yielding::{LoneYield, defer, is_on_worker, spend_budget},
};
use crate::shared::tasks::LocalFuture;

/// Boxes the future of a task. If this thread is inside a tokio runtime now, each poll of the task will be, too, so that
/// the task can use tokio's timers, sockets and `spawn`.
pub(crate) fn in_same_runtime(future: impl Future<Output = ()> + 'static) -> LocalFuture {
    let Ok(runtime) = Handle::try_current() else { return Box::pin(future) };
    Box::pin(async move {
        let mut future = pin!(future);
        std::future::poll_fn(|cx| {
            let _inside = runtime.enter();
            future.as_mut().poll(cx)
        })
        .await;
    })
}

/// Registers a descriptor with tokio's reactor.
#[allow(deprecated, reason = "its successor requires a guarantee that an owned descriptor gives anyway")]
pub(crate) fn watch<T: AsRawFd + std::borrow::Borrow<OwnedFd>>(fd: T) -> io::Result<AsyncFd<T>> {
    AsyncFd::with_interest(fd, Interest::READABLE)
}

/// A duplicate of a poller's descriptor, whose input wakes a task.
pub(super) struct Input {
    fd: Arc<OwnedFd>,
    /// `None` while the reactor ignores the descriptor.
    watched: Option<AsyncFd<Arc<OwnedFd>>>,
}

impl Input {
    pub(super) fn new(poller: OwnedFd) -> io::Result<Self> {
        let fd = Arc::new(poller);
        Ok(Self { watched: Some(watch(fd.clone())?), fd })
    }

    /// Keeps input from waking the worker that sleeps in the reactor.
    pub(super) fn ignore(&mut self) {
        self.watched = None;
    }

    /// Undoes [`Self::ignore`]. Input that is there already wakes this task too.
    pub(super) fn attend(&mut self, cx: &mut Context<'_>) {
        if self.watched.is_some() {
            return;
        }

        self.watched = watch(self.fd.clone()).ok();
        // Without a registration, the task has to look for input itself, and tries again then.
        if self.watched.as_ref().is_none_or(|watched| watched.poll_read_ready(cx).is_ready()) {
            defer(cx.waker());
        }
    }

    /// Forgets the input so far, and lets the next one wake this task. Returns whether there may have been any, or `None` when the
    /// runtime ends.
    pub(super) fn take_readiness(&self, cx: &mut Context<'_>) -> Option<bool> {
        let Some(watched) = &self.watched else { return Some(true) };
        let mut was_ready = false;
        while let Poll::Ready(ready) = watched.poll_read_ready(cx) {
            ready.ok()?.clear_ready();
            was_ready = true;
        }
        Some(was_ready)
    }
}

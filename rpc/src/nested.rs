//! Recognises a future that tokio's `block_on` polls. On the thread of the dispatcher that has to complete it, such a future
//! would wait for ever: `block_in_place` cannot move a dispatcher to another thread, as it does with tokio's workers.
//!
//! tokio has no function that tells. But all wakers of its `block_on` have one table of functions, and those of tasks have others.

use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::task::{Context, Poll};

use crate::{Code, Status};

/// The address of that table, or 0 before the first server has started.
static BLOCK_ON: AtomicUsize = AtomicUsize::new(0);

#[inline]
fn table(cx: &Context<'_>) -> usize {
    std::ptr::from_ref(cx.waker().vtable()).addr()
}

/// Finds the table, unless it is known. That takes a thread, because `block_on` panics inside a runtime.
pub(crate) fn prepare() {
    let find = || {
        let runtime = tokio::runtime::Builder::new_current_thread().build().ok()?;
        Some(runtime.handle().block_on(std::future::poll_fn(|cx| Poll::Ready(table(cx)))))
    };
    if BLOCK_ON.load(Relaxed) == 0 {
        let found = std::thread::Builder::new().spawn(find).ok().and_then(|thread| thread.join().ok()?);
        BLOCK_ON.fetch_max(found.unwrap_or(0), Relaxed);
    }
}

/// Returns true if a pending future would park this thread.
#[inline]
pub(crate) fn parks_thread(cx: &Context<'_>) -> bool {
    table(cx) == BLOCK_ON.load(Relaxed)
}

/// The error of a call or stream that would wait for its own dispatcher.
#[cold]
pub(crate) fn deadlock() -> Status {
    let text = "`block_on` on the thread of the dispatcher that serves this call would wait for itself: use .await, \
        spawn_blocking or `handlers_on`";
    Status::new(Code::EINVAL, text)
}

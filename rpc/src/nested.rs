//! Recognises a future that tokio's `block_on` polls. On the thread of the dispatcher that has to complete it, such a future
//! would wait for ever: `block_in_place` cannot move a dispatcher to another thread, as it does with tokio's workers.
//!
//! tokio has no function that tells. But all wakers of its `block_on` have one table of functions, and those of tasks have others.
//! Neither tokio nor Rust promises that, so [`prepare`] checks it. Where it does not hold, nothing is recognised: a nested `block_on`
//! then hangs as it does with other libraries, and no other call fails. The test below reports such a version of tokio.

use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::task::{Context, Poll};

use crate::{Code, Status};

/// No table has this address.
const AMBIGUOUS: usize = 1;

/// The address of that table, or [`AMBIGUOUS`], or 0 before the first server has started.
static BLOCK_ON: AtomicUsize = AtomicUsize::new(0);

#[inline]
fn table(cx: &Context<'_>) -> usize {
    std::ptr::from_ref(cx.waker().vtable()).addr()
}

async fn own_table() -> usize {
    std::future::poll_fn(|cx| Poll::Ready(table(cx))).await
}

fn distinct(of_block_on: usize, of_task: usize) -> usize {
    if of_block_on == of_task { AMBIGUOUS } else { of_block_on }
}

/// Finds the table, unless it is known. That takes a thread, because `block_on` panics inside a runtime.
pub(crate) fn prepare() {
    let find = || {
        let runtime = tokio::runtime::Builder::new_current_thread().build().ok()?;
        let of_task = runtime.block_on(runtime.spawn(own_table())).ok()?;
        Some(distinct(runtime.handle().block_on(own_table()), of_task))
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

#[cfg(test)]
mod tests {
    use std::task::Waker;

    use super::*;

    async fn parks() -> bool {
        std::future::poll_fn(|cx| Poll::Ready(parks_thread(cx))).await
    }

    #[test]
    fn tokio_still_gives_block_on_wakers_of_their_own() {
        prepare();
        let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
        let changed = "tokio has changed its wakers, and a nested `block_on` is no longer recognised";
        assert!(runtime.handle().block_on(parks()), "{changed}");
        assert!(!runtime.block_on(runtime.spawn(parks())).unwrap());
        let local = tokio::task::LocalSet::new();
        assert!(!local.block_on(&runtime, local.spawn_local(parks())).unwrap());
        assert!(!parks_thread(&Context::from_waker(Waker::noop())));
    }

    #[test]
    fn a_table_that_tasks_have_too_is_not_used() {
        assert_eq!([distinct(4096, 4096), distinct(4096, 8192)], [AMBIGUOUS, 4096]);
    }
}

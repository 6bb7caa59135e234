//! Waiting for what no event announces.

use std::{
    task::Poll,
    time::{Duration, Instant},
};

/// Waits until `check` returns true.
pub fn eventually(what: &str, check: impl FnMut() -> bool) {
    within(Duration::from_secs(20), what, check);
}

/// Like [`eventually`], for work that takes seconds even on an idle machine.
pub fn within(timeout: Duration, what: &str, mut check: impl FnMut() -> bool) {
    let deadline = Instant::now() + timeout;
    while !check() {
        assert!(Instant::now() < deadline, "not within {timeout:?}: {what}");
        std::thread::sleep(Duration::from_millis(1));
    }
}

/// Is pending once, and wakes its task at once.
pub async fn yield_once() {
    let mut yielded = false;
    std::future::poll_fn(|cx| {
        if std::mem::replace(&mut yielded, true) {
            return Poll::Ready(());
        }
        cx.waker().wake_by_ref();
        Poll::Pending
    })
    .await;
}

//! Waiting for what no event announces.

use std::{
    task::Poll,
    time::{Duration, Instant},
};

use ucrpc_transport::Dispatcher;

/// Waits until `check` returns true.
pub(crate) fn eventually(what: &str, check: impl FnMut() -> bool) {
    within(Duration::from_secs(20), what, check);
}

/// Like [`eventually`], for work that takes seconds even on an idle machine.
pub(crate) fn within(timeout: Duration, what: &str, mut check: impl FnMut() -> bool) {
    let deadline = Instant::now() + timeout;
    while !check() {
        assert!(Instant::now() < deadline, "not within {timeout:?}: {what}");
        std::thread::sleep(Duration::from_millis(1));
    }
}

/// Is pending once, and wakes its task at once.
pub(crate) async fn yield_once() {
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

/// Waits until a dispatcher has nothing left except its listeners.
pub(crate) fn comes_to_rest(dispatcher: &Dispatcher, listeners: u64) {
    let deadline = Instant::now() + Duration::from_secs(40);
    loop {
        let (stats, pool) = (dispatcher.stats(), dispatcher.pool().stats());
        let left = stats.connections
            + stats.handshakes
            + (stats.listeners - listeners.min(stats.listeners))
            + stats.ucx_inflight
            + stats.ucx_held
            + stats.ucx_endpoints
            + stats.tasks
            + stats.timers
            + pool.receive_in_use
            + pool.send_in_use;
        if left == 0 {
            return;
        }
        assert!(Instant::now() < deadline, "{} does not come to rest: {stats:#?} {pool:?}", dispatcher.name());
        std::thread::sleep(Duration::from_millis(5));
    }
}

/// Ends a dispatcher whose connections were all closed. Checks that nothing is left and no wake-up was lost.
pub(crate) fn finish(dispatcher: &Dispatcher) {
    comes_to_rest(dispatcher, 0);
    dispatcher.shutdown();
    assert_eq!(dispatcher.stats().wake_detector_hits, 0, "a wake-up was lost");
}

//! Time without tokio's timers, which a runtime may lack or have paused.

use std::time::{Duration, Instant};

use ucrpc_transport::Dispatcher;

/// Returns `None` if `work` takes longer than `limit` of real time.
pub(crate) async fn within<T>(timers: &Dispatcher, limit: Duration, work: impl Future<Output = T>) -> Option<T> {
    tokio::select! {
        biased;
        output = work => Some(output),
        () = timers.sleep_until(Instant::now() + limit) => None,
    }
}

/// Returns true if a test has paused the current runtime's clock. tokio then skips to its next timer whenever no task can run, which
/// includes the time in which ucrpc's threads carry a call.
pub(crate) fn is_paused() -> bool {
    let now = tokio::time::Instant::now;
    let first = now();
    // A coarse clock also repeats itself, but then it agrees with the system's.
    first == now() && first.into_std() != Instant::now() && first == now()
}

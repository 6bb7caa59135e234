//! Counters of a server.

use std::sync::atomic::{AtomicU64, Ordering};

use ucrpc_transport::counters;

counters! {
    /// Counters of a server.
    ServerStats, Counters of AtomicU64 {
        /// Connections accepted.
        connections,
        /// Calls refused because of a limit.
        limited,
        /// Calls refused because the server was stopping.
        too_late,
        /// Handlers dropped because the caller cancelled or its connection ended.
        cancelled,
        /// Handlers dropped because their deadline passed.
        expired,
        /// Panics in handlers, interceptors and the authenticator. Each failed one call.
        panicked,
        /// How often one poll of a handler held its dispatcher for more than about 10 ms: it blocked, or its thread waited for a CPU.
        slow,
        /// Invalid frames: bad requests, responses to nothing.
        bad_frames,
        /// Calls whose handler went to the pool of a concurrent server, or to the runtime of `handlers_on`.
        pooled,
    } and {
        /// Calls whose handler was started.
        started,
        /// Running calls.
        running,
        /// Bytes of their requests, after decompression.
        running_bytes,
        /// Open connections and listeners.
        tasks,
        /// Threads in the pool of a concurrent server.
        workers,
        /// Those of them that are not idle.
        busy_workers,
        /// Calls of a concurrent server that wait for a worker, or for a place within its limits.
        queued,
        /// Open side connections, on which a concurrent server and its clients exchange large messages.
        side_connections,
        /// Connections that came as side connections and showed no valid token in time. Behind a load balancer, that is usual.
        refused_side_connections,
        /// Bytes of responses that wait for their clients. Metrics and `/status` add those that the connections have taken.
        unread_bytes,
    }
}

pub(crate) fn count(counter: &AtomicU64) {
    counter.fetch_add(1, Ordering::Relaxed);
}

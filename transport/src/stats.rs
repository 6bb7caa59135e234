//! Counters. One thread writes each of them, or several write it rarely; any thread may read it.

use std::sync::atomic::{AtomicU64, Ordering};

/// A counter that any thread may read.
#[derive(Debug, Default)]
pub(crate) struct Counter(AtomicU64);

impl Counter {
    /// Adds `n`. Only one thread may write at a time, so a plain load and store suffice; they are cheaper than an
    /// atomic add.
    #[inline]
    pub(crate) fn add(&self, n: u64) {
        self.0.store(self.0.load(Ordering::Relaxed).wrapping_add(n), Ordering::Relaxed);
    }

    /// Adds `n` from any thread.
    #[inline]
    pub(crate) fn add_shared(&self, n: u64) {
        self.0.fetch_add(n, Ordering::Relaxed);
    }

    /// Sets the value.
    pub(crate) fn set(&self, n: u64) {
        self.0.store(n, Ordering::Relaxed);
    }

    /// The value.
    #[inline]
    pub(crate) fn get(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

impl std::ops::Deref for Counter {
    type Target = AtomicU64;

    fn deref(&self) -> &AtomicU64 {
        &self.0
    }
}

/// Declares a structure of atomic counters and its public snapshot. The fields after `and` are not counted here: whoever takes the snapshot
/// fills them in.
#[macro_export]
#[doc(hidden)]
macro_rules! counters {
    (
        $(#[$about:meta])* $stats:ident, $shared:ident of $cell:ty {
            $($(#[doc = $doc:literal])* $name:ident,)*
        } $(and {
            $($(#[doc = $other_doc:literal])* $other:ident,)*
        })?
    ) => {
        $(#[$about])*
        #[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
        #[non_exhaustive]
        pub struct $stats {
            $($(#[doc = $doc])* pub $name: u64,)*
            $($($(#[doc = $other_doc])* pub $other: u64,)*)?
        }

        impl $stats {
            /// The name, description and value of each counter.
            pub fn named(&self) -> impl Iterator<Item = (&'static str, &'static str, u64)> {
                [
                    $((stringify!($name), concat!($($doc),*), self.$name),)*
                    $($((stringify!($other), concat!($($other_doc),*), self.$other),)*)?
                ]
                .into_iter()
            }
        }

        #[derive(Debug, Default)]
        pub(crate) struct $shared {
            $(pub(crate) $name: $cell,)*
        }

        impl $shared {
            /// Copies all counters. They are read one after another, not at one instant.
            pub(crate) fn snapshot(&self) -> $stats {
                let get = |counter: &std::sync::atomic::AtomicU64| counter.load(std::sync::atomic::Ordering::Relaxed);
                $stats { $($name: get(&self.$name),)* $($($other: 0,)*)? }
            }
        }
    };
}

counters! {
    /// Counters of one dispatcher.
    DispatcherStats, DispatcherCounters of Counter {
        /// Connections that are opening, open or closing.
        connections,
        /// Connections that are opening.
        handshakes,
        /// Listeners.
        listeners,
        /// Event sources registered with the poller: sockets, pipes, the UCX worker, the waker.
        sources,
        /// Timers that are set.
        timers,
        /// Local tasks that have not finished.
        tasks,
        /// Panics in the application's code on this dispatcher, except in RPC handlers. Each ended a task or a
        /// connection.
        panics,
        /// UCX operations in flight.
        ucx_inflight,
        /// Transfers that keep their memory although their connections have ended, because UCX has not stopped their queue pairs.
        /// They are counted once a second.
        ucx_stuck_transfers,
        /// UCX descriptors that received bodies occupy.
        ucx_held,
        /// UCX endpoints.
        ucx_endpoints,
        /// UCX workers in this process that were abandoned with their memory, because the application still used some
        /// of it when their dispatcher ended. Counts the workers of all dispatchers.
        ucx_parked_workers,
        /// How often new connections moved to a new UCX worker because the old one's shared-memory receive queue was
        /// blocked. That happens when a peer is killed while it writes into the queue.
        ucx_blocked_workers,
        /// Turns of the event loop.
        turns,
        /// Turns that found work.
        turns_with_work,
        /// Times that spinning ended because work arrived.
        spin_hits,
        /// Attempts to fall asleep.
        arms,
        /// Attempts that ended because a producer or a task announced work.
        arm_queue_busy,
        /// Attempts that ended because UCX reported that it was busy.
        arm_ucx_busy,
        /// Attempts that ended because UCX had more work after arming.
        arm_progress_found,
        /// Attempts that ended because the UCX worker's descriptor was already readable.
        arm_edge_ready,
        /// Attempts that ended because a producer pushed work between the last check and the sleep.
        commit_refused,
        /// Sleeps.
        sleeps,
        /// Wake-ups by a socket, a pipe or a listener.
        wakes_by_io,
        /// Wake-ups by the UCX worker.
        wakes_by_ucx,
        /// Wake-ups by another thread.
        wakes_by_waker,
        /// Wake-ups by a timer.
        wakes_by_timer,
        /// Sleeps that ended by the safety timeout.
        detector_timeouts,
        /// Lost wake-ups: sleeps that ended by the timeout and found work that nothing had announced. Must stay 0.
        wake_detector_hits,
        /// Connections opened over UCX.
        opened_ucx,
        /// Connections opened over TCP.
        opened_tcp,
        /// Connections opened over Unix sockets.
        opened_unix,
        /// Connections opened over shared memory.
        opened_shm,
        /// Connections opened within the process (`mem://`).
        opened_mem,
        /// Connections that could have used UCX and fell back to TCP.
        fallbacks,
        /// Handshakes that failed.
        handshakes_failed,
        /// Connections that ended with an error.
        failed,
        /// Connections that failed because the peer began a frame and did not continue it
        /// (`ConnectionConfig::frame_timeout`).
        unfinished_frames,
        /// Connections closed to make room for new ones: slow handshakes on a listener that was full of them, and idle
        /// connections when descriptors ran out.
        gave_way,
        /// Messages dropped because their connection had ended.
        stale_messages,
        /// Bodies that a receive plan refused.
        refused_bodies,
        /// Times that a listener stopped accepting for a while, because descriptors or connection slots ran out.
        accept_pauses,
    }
}

counters! {
    /// Counters of one connection.
    ConnectionStats, ConnectionCounters of Counter {
        /// Data frames sent.
        frames_sent,
        /// Bytes of heads and bodies sent.
        bytes_sent,
        /// Data frames received.
        frames_received,
        /// Bytes of heads and bodies received.
        bytes_received,
        /// Active messages sent over UCX, control frames included. Small frames share one.
        ucx_messages_sent,
        /// Frames sent by rendezvous.
        rendezvous_sent,
        /// Frames received by rendezvous.
        rendezvous_received,
        /// Times that sending stopped because the peer had granted no more credit.
        credit_stalls,
        /// Bodies that this side's receive plan refused.
        refused,
        /// Bodies that the peer refused.
        refused_by_peer,
        /// Frames that the caller's own thread wrote to the socket, or to shared memory.
        written_by_caller,
        /// Last round-trip time of a keepalive ping, microseconds.
        ping_us,
    }
}

/// What has passed over the side connections of a connection. Monitoring shows it as part of that connection's traffic.
#[derive(Debug, Default)]
pub struct SideTraffic {
    frames_sent: Counter,
    bytes_sent: Counter,
    frames_received: Counter,
    bytes_received: Counter,
}

impl SideTraffic {
    /// Counts a frame of `len` bytes. Only one thread may do so at a time.
    pub fn sent(&self, len: u64) {
        self.frames_sent.add(1);
        self.bytes_sent.add(len);
    }

    /// As [`Self::sent`].
    pub fn received(&self, len: u64) {
        self.frames_received.add(1);
        self.bytes_received.add(len);
    }

    pub(crate) fn add_to(&self, mut stats: ConnectionStats) -> ConnectionStats {
        stats.frames_sent += self.frames_sent.get();
        stats.bytes_sent += self.bytes_sent.get();
        stats.frames_received += self.frames_received.get();
        stats.bytes_received += self.bytes_received.get();
        stats
    }
}

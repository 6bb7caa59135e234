//! Counts the registrations of the process, and the copies that take their place.

use super::{locked, per_process::PerProcess};
use crate::stats::Counter;

crate::counters! {
    /// What the process has registered with RDMA devices, and what it has copied instead.
    MemoryStats, MemoryCounters of Counter {
        /// Registrations of whole regions: those of the pools, and each `MemoryRegion`.
        registrations,
        /// RDMA transfers that registered memory outside of any region. Each such registration ends with its transfer.
        single_registrations,
        /// RDMA transfers that were copied because their memory was not registered.
        fallback_copies,
        /// Lists of which some bytes were joined for UCX, or copied from received memory. No byte took more than one such copy.
        list_copies,
    } and {
        /// Bytes that the kernel has pinned for the process, including the buffers of UCX's workers and of other libraries.
        pinned_bytes,
    }
}

impl MemoryStats {
    /// The current values. This reads a file in `/proc`.
    #[must_use]
    pub fn now() -> Self {
        Self { pinned_bytes: locked::pinned(), ..counters().snapshot() }
    }
}

pub(crate) fn counters() -> &'static MemoryCounters {
    static COUNTERS: PerProcess<MemoryCounters> = PerProcess::new(MemoryCounters::default);
    COUNTERS.get()
}

//! Says what the process's resident memory is for.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use super::{
    counters::{MemoryStats, counters},
    locked,
    per_process::PerProcess,
    reclaim, region,
};

impl MemoryStats {
    /// The current values. This reads a file in `/proc`.
    #[must_use]
    pub fn now() -> Self {
        let mut cached_bytes = 0;
        let mut in_quotas = 0;
        for (cache, quota) in reclaim::pools() {
            let stats = quota.stats();
            cached_bytes += cache.bytes() as u64;
            in_quotas += stats.receive_in_use + stats.send_in_use;
        }

        let usage = region::usage();
        Self {
            pinned_bytes: locked::pinned(),
            kept_bytes: (usage.lent as u64).saturating_sub(cached_bytes + in_quotas),
            cached_bytes,
            pinned_free_bytes: usage.holes as u64,
            ucx_worker_bytes: WORKER_BYTES.get().load(Relaxed),
            ..counters().snapshot()
        }
    }
}

static WORKER_BYTES: PerProcess<AtomicU64> = PerProcess::new(AtomicU64::default);

/// Counts the buffers of a UCX worker for as long as it lives.
pub(crate) struct WorkerMemory {
    sum: &'static AtomicU64,
    bytes: u64,
}

impl WorkerMemory {
    pub(crate) fn new(bytes: u64) -> Self {
        let sum = WORKER_BYTES.get();
        sum.fetch_add(bytes, Relaxed);
        Self { sum, bytes }
    }
}

impl Drop for WorkerMemory {
    fn drop(&mut self) {
        self.sum.fetch_sub(self.bytes, Relaxed);
    }
}

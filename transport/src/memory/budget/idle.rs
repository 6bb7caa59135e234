//! The budget for buffers of shared memory that wait for reuse, over all connections of the process.
//!
//! A buffer becomes idle when the peer releases it, and nobody is told of that. So the budget is enforced when it matters: before
//! a new buffer takes pages, the idle ones that were used longest ago are freed, whichever connection has them. Traffic that
//! needs no new buffer loses none, even if one of its buffers exceeds the whole budget.

use std::sync::{
    Weak,
    atomic::{AtomicU64, AtomicUsize, Ordering},
};

use super::{Budget, Share};
use crate::{lock::Mutex, memory::per_process::PerProcess};

/// Bytes of idle buffers that a process keeps. That is one message of the default `max_message`, or several calls of 8 MiB at once.
pub(crate) const IDLE_BYTES: usize = 64 << 20;

/// A sweep visits every buffer, so one runs only after this fraction of the budget has been allocated. That costs more than the sweep.
const SWEEPS_PER_BUDGET: usize = 8;

/// A buffer that waits for reuse.
pub(crate) struct IdleBuffer {
    /// From [`IdleBudget::next_use`].
    pub(crate) used: u64,
    pub(crate) len: usize,
}

/// The buffers of one connection. Any thread may call these methods.
pub(crate) trait Buffers: Send + Sync {
    fn list_idle(&self, into: &mut Vec<IdleBuffer>);
    /// Frees the idle ones that have had no use after this one.
    fn free_idle(&self, until: u64);
}

pub(crate) struct IdleBudget {
    /// Bytes of all buffers, idle or not.
    all: Budget,
    /// Bytes of the buffers that were made since the last sweep.
    made: AtomicUsize,
    uses: AtomicU64,
    connections: Mutex<Vec<Weak<dyn Buffers>>>,
}

impl IdleBudget {
    pub(crate) fn new(limit: fn() -> usize) -> Self {
        Self { all: Budget::new(limit), made: 0.into(), uses: 0.into(), connections: Mutex::default() }
    }

    pub(crate) fn of_process() -> &'static Self {
        static BUDGET: PerProcess<IdleBudget> = PerProcess::new(|| IdleBudget::new(|| IDLE_BYTES));
        BUDGET.get()
    }

    pub(crate) fn limit(&self) -> usize {
        (self.all.limit)()
    }

    /// Includes a connection in the sweeps for as long as it exists.
    pub(crate) fn watch(&self, buffers: Weak<dyn Buffers>) {
        let mut connections = self.connections.lock();
        if connections.len() == connections.capacity() {
            connections.retain(|buffers| buffers.strong_count() > 0);
            // So this pass is paid for by at least as many additions as it leaves entries.
            let left = connections.len();
            connections.reserve(left);
        }
        connections.push(buffers);
    }

    /// A number for the use of a buffer, which is larger than all earlier ones and than 0.
    pub(crate) fn next_use(&self) -> u64 {
        self.uses.fetch_add(1, Ordering::Relaxed) + 1
    }

    /// Counts a new buffer. Call [`IdleBudget::enforce`] before it takes pages.
    pub(crate) fn count(&'static self, len: usize) -> Share {
        self.made.fetch_add(len, Ordering::Relaxed);
        self.all.count(len)
    }

    /// Returns true if one more buffer would fit even if all were idle.
    pub(crate) fn has_room(&self, len: usize) -> bool {
        self.all.used.load(Ordering::Relaxed) + len <= self.limit()
    }

    /// Frees idle buffers beyond the budget. The caller must not hold the lock of any connection's buffers.
    pub(crate) fn enforce(&self) {
        let step = self.limit() / SWEEPS_PER_BUDGET;
        if !self.all.is_exceeded() || self.made.load(Ordering::Relaxed) < step {
            return;
        }
        self.made.store(0, Ordering::Relaxed);
        let connections: Vec<_> = self.connections.lock().iter().filter_map(Weak::upgrade).collect();
        let mut idle = Vec::new();
        connections.iter().for_each(|buffers| buffers.list_idle(&mut idle));
        idle.sort_unstable_by_key(|buffer| buffer.used);
        // The buffers that are made until the next sweep must fit, too.
        let mut kept = step;
        let newest_to_go = idle.iter().rev().find(|buffer| {
            kept += buffer.len;
            kept > self.limit()
        });
        if let Some(buffer) = newest_to_go {
            connections.iter().for_each(|buffers| buffers.free_idle(buffer.used));
        }
    }
}

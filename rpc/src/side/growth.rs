//! Decides whether a connection would gain from one more side connection: those that it has keep their threads busy, and the
//! process leaves a core free.

use std::time::{Duration, Instant};

use rustix::time::{ClockId, clock_gettime};

/// A thread is the bottleneck if it works for this share of the time.
const BUSY: f64 = 0.8;

/// A reading of the clocks.
#[derive(Debug, Clone, Copy)]
pub(super) struct Usage {
    at: Instant,
    sides: usize,
    /// How long the dispatchers of those side connections have worked.
    busy: Duration,
    /// The CPU time of the process.
    process: Duration,
}

impl Usage {
    /// Takes the busy time of each side connection's dispatcher.
    pub(super) fn new(at: Instant, busy: impl ExactSizeIterator<Item = Duration>) -> Self {
        let process = clock_gettime(ClockId::ProcessCPUTime).try_into().unwrap_or_default();
        Self { at, sides: busy.len(), busy: busy.sum(), process }
    }

    /// Returns true if the time since `earlier` shows that another side connection would help.
    pub(super) fn wants_more(&self, earlier: &Self, cores: usize) -> bool {
        let time = self.at.saturating_duration_since(earlier.at);
        let are_busy = self.busy.saturating_sub(earlier.busy) > time.mul_f64(BUSY * self.sides as f64);
        let has_free_core = self.process.saturating_sub(earlier.process) + time < time.mul_f64(cores as f64);
        self.sides == earlier.sides && are_busy && has_free_core
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_busy_threads_next_to_a_free_core_want_more() {
        let ms = Duration::from_millis;
        let before = Usage { at: Instant::now(), sides: 2, busy: ms(500), process: ms(900) };
        let wants = |sides, busy: u64, process: u64| {
            let after = Usage { at: before.at + ms(100), sides, busy: ms(500 + busy), process: ms(900 + process) };
            after.wants_more(&before, 4)
        };
        assert!(wants(2, 170, 290));
        assert!(!wants(2, 150, 290), "the threads have time left");
        assert!(!wants(2, 170, 310), "less than a core is free");
        assert!(!wants(1, 170, 290), "the readings are of different threads");
    }
}

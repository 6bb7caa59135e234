//! The monotonic clock, rounded down to a tick.

use rustix::time::{ClockId, Timespec, clock_gettime};

#[derive(Debug, Clone, Copy)]
pub struct Clock {
    tick_nanos: i64,
}

impl Clock {
    /// An exact clock would end each turn after its first step.
    pub const COARSE: Self = Self { tick_nanos: 4_000_000 };
    pub const EXACT: Self = Self { tick_nanos: 1 };

    #[inline]
    pub fn read(self) -> Timespec {
        let now = clock_gettime(ClockId::Monotonic);
        Timespec { tv_nsec: now.tv_nsec - now.tv_nsec % self.tick_nanos, ..now }
    }
}

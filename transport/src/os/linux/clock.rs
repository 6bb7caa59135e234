//! Clocks that are cheap enough for each call.

use rustix::time::{ClockId, Timespec, clock_gettime};

/// A monotonic clock.
#[derive(Debug, Clone, Copy)]
pub struct Clock(ClockId);

impl Clock {
    /// Its reading changes only every 1 to 10 ms. Turns and time slices end when it does.
    pub const COARSE: Self = Self(ClockId::MonotonicCoarse);
    /// `CLOCK_MONOTONIC`.
    pub const EXACT: Self = Self(ClockId::Monotonic);

    /// The time now.
    #[inline]
    pub fn read(self) -> Timespec {
        clock_gettime(self.0)
    }
}

//! When a thread spins for a moment instead of sleeping or releasing the GIL.

use std::time::Duration;

use pyo3::PyResult;
use ucrpc::WaitPolicy;

use crate::errors::invalid;

/// Longer than a round trip on one host in which the peer sleeps, and then takes a turn of asyncio. With Rust's shorter spin, two
/// processes that have both fallen asleep rarely find that spinning pays.
pub(crate) const SPIN: Duration = Duration::from_micros(150);

/// The most waits in a row that do not spin. A spin in vain then costs less than 0.2 us for each wait.
const LONGEST_PAUSE: u32 = 1024;

/// The policy of channels, and of servers that run on one of Python's threads.
pub(crate) fn wait_policy() -> PyResult<WaitPolicy> {
    match std::env::var("UCRPC_WAIT").as_deref() {
        Ok("adaptive" | "") | Err(_) => Ok(WaitPolicy::Adaptive { spin: SPIN }),
        Ok("busy") => Ok(WaitPolicy::Busy),
        Ok("event") => Ok(WaitPolicy::Event),
        Ok(other) => Err(invalid(format!("UCRPC_WAIT is {other}: use adaptive, busy or event"))),
    }
}

/// Makes spinning rare while it finds nothing, as when the peer needs the same thread, core or GIL.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Backoff {
    pause: u32,
    left: u32,
}

impl Backoff {
    /// Returns true if this wait should spin. Call [`Self::note`] then.
    pub(crate) fn allows(&mut self) -> bool {
        let allows = self.left == 0;
        self.left = self.left.saturating_sub(1);
        allows
    }

    pub(crate) fn note(&mut self, has_found_work: bool) {
        if has_found_work {
            self.pause /= 4;
        } else {
            self.left = self.pause;
            self.pause = (self.pause * 2).clamp(1, LONGEST_PAUSE);
        }
    }
}

//! When a thread spins for a moment instead of sleeping or releasing the GIL.

use std::time::Duration;

/// As ucrpc's default wait policy: longer than a round trip on one host.
pub(crate) const SPIN: Duration = Duration::from_micros(50);

/// The most waits in a row that do not spin. A spin in vain then costs less than 0.1 us for each wait.
const LONGEST_PAUSE: u32 = 1024;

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

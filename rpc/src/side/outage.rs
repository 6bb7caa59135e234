//! Tells an outage of the whole network from the loss of one flow.

use std::time::{Duration, Instant};

/// A connection notices within this time that it is cut off.
const NOTICED_WITHIN: Duration = Duration::from_secs(3);

/// The last outage of the main connection.
#[derive(Default)]
pub(super) struct MainOutage {
    /// Set while it lasts.
    noticed_at: Option<Instant>,
    /// By then, TCP has tried each flow again. Its backoff doubles, so that may take as long again as the outage.
    flows_back_at: Option<Instant>,
}

impl MainOutage {
    pub(super) fn review(&mut self, is_cut_off: bool, now: Instant) {
        self.noticed_at = self.noticed_at.or(Some(now)).filter(|_| is_cut_off);
        if let Some(noticed_at) = self.noticed_at {
            self.flows_back_at = self.flows_back_at.max(Some(now + (now - noticed_at) + NOTICED_WITHIN));
        }
    }

    /// Returns true if an outage of the whole network explains why a flow is silent, or the rate is low.
    pub(super) fn is_recent(&self, now: Instant) -> bool {
        Some(now) < self.flows_back_at
    }
}

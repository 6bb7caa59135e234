//! Decides whether a replica starts elections, and notices that they keep failing.
//!
//! A term begins only after a quorum has answered a pre-vote, which needs no disk. So if terms pass without a leader, the votes take too
//! long to sync: openraft waits for each for one election timeout.

use std::collections::BTreeSet;

use openraft::RaftMetrics;

use crate::types::{LogId, Types};

/// The timeout doubles after so many reviews that have each found a new term. A split vote does not repeat that often.
const FAILURES: u32 = 4;

/// In milliseconds. Appends time out on a disk that needs more.
const LONGEST_TIMEOUT: u64 = 10_000;

#[derive(Default)]
pub(super) struct Elections {
    term: u64,
    applied: Option<LogId>,
    failures: u32,
    abstentions: BTreeSet<Abstention>,
}

/// A reason for which a replica starts no election. It still votes.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::node) enum Abstention {
    /// The volume is idle, so its leader sends no heartbeats.
    Resting,
    /// The replica's disk has stalled.
    Stalled,
    /// The node is about to stop.
    Stopping,
}

impl Elections {
    /// Notes whether `reason` holds. Returns true if none does.
    pub(super) fn abstain(&mut self, reason: Abstention, holds: bool) -> bool {
        if holds {
            self.abstentions.insert(reason);
        } else {
            self.abstentions.remove(&reason);
        }
        self.abstentions.is_empty()
    }

    /// Returns a longer timeout if one is due.
    pub(super) fn review(&mut self, metrics: &RaftMetrics<Types>, timeout: u64) -> Option<u64> {
        // Each new leader commits an entry.
        if metrics.last_applied != self.applied {
            self.failures = 0;
        } else if metrics.current_term > self.term {
            self.failures += 1;
        }
        self.term = metrics.current_term;
        self.applied = metrics.last_applied;

        let is_due = self.failures >= FAILURES && metrics.current_leader.is_none() && metrics.running_state.is_ok();
        (is_due && timeout < LONGEST_TIMEOUT).then(|| LONGEST_TIMEOUT.min(2 * timeout))
    }
}

//! When a replica makes a checkpoint, and how much of its log it keeps.
//!
//! A follower that gets the image needs all entries from the checkpoint at which the transfer began. openraft would purge them
//! meanwhile, so the follower of a large and busy volume would never catch up.
//!
//! After 10 s without a write, or on a disk that is nearly full, a replica with at least 1 MiB of log makes a checkpoint and frees the
//! log. It keeps the entries that another member lacks, also one that is down.
//!
//! During a transfer, the leader keeps the log that the receiver will need afterwards. When that has the size of 32 checkpoints, writes slow
//! down to a sixteenth of the transfer rate, but not below 4 MiB/s. At 64 checkpoints, small writes slow down further, because each is
//! charged as if it had 32 KiB. The log is purged, and the transfer repeated, only if the receiver has not advanced for a minute, or if
//! the log is larger than the room that is left on the disk.

use std::time::Duration;

use openraft::{Instant, LogIdOptionExt, RaftMetrics};

use crate::types::Types;

/// A follower that has been silent for this long holds no log.
const SILENCE: Duration = Duration::from_secs(30);

/// When the log has the size of this many checkpoints because of a follower, writes are slowed down. At twice that, it is purged
/// unless the follower advances.
const HOLD: u64 = 32;

/// Beyond twice that, a slowed write counts as at least so many bytes, because raft-log has an index of all entries in memory.
const LEAST_COST: usize = 32 << 10;

/// A shorter log is not worth a checkpoint of its own, even if its volume is idle or its disk nearly full.
pub(super) const SHORT_LOG: u64 = 1 << 20;

#[derive(Debug, Default, PartialEq)]
pub(super) struct Plan {
    /// Entries below this index may go.
    pub(super) purge_below: u64,
    pub(super) slows_writes: bool,
}

/// The followers that have not answered this leader within `time`.
pub(super) fn silent(metrics: &RaftMetrics<Types>, time: Duration) -> Vec<u64> {
    let heard = metrics.heartbeat.iter().flatten().filter(|(replica, _)| **replica != metrics.id);
    heard.filter(|(_, at)| at.is_none_or(|at| at.into_inner().elapsed() > time)).map(|(replica, _)| *replica).collect()
}

/// The first entry that a follower in contact with this leader lacks.
pub(super) fn first_needed(metrics: &RaftMetrics<Types>) -> Option<u64> {
    let silent = silent(metrics, SILENCE);
    let matched = metrics.replication.iter().flatten();
    matched
        .filter(|(replica, _)| **replica != metrics.id && !silent.contains(replica))
        .map(|(_, id)| id.next_index())
        .min()
}

fn is_overlong(log_bytes: u64, checkpoint: u64) -> bool {
    log_bytes >= checkpoint.saturating_mul(2 * HOLD)
}

/// What a write of `len` bytes counts as while writes are slowed down.
pub(super) fn cost(len: usize, log_bytes: u64, checkpoint: u64) -> usize {
    if is_overlong(log_bytes, checkpoint) { len.max(LEAST_COST) } else { len }
}

/// `older` is the first entry after the checkpoint before the last. Keeping the log from there spares a node that only restarts a transfer.
///
/// `allowance` is the size that the log may reach in any case.
pub(super) fn plan(older: u64, first_needed: Option<u64>, log_bytes: u64, checkpoint: u64, allowance: u64) -> Plan {
    let may_grow = !is_overlong(log_bytes, checkpoint) || log_bytes < allowance;
    match first_needed {
        Some(needed) if needed < older && may_grow => {
            Plan { purge_below: needed, slows_writes: log_bytes >= checkpoint.saturating_mul(HOLD) }
        }
        _ => Plan { purge_below: older, slows_writes: false },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_follower_holds_the_log_then_slows_writes_and_is_given_up() {
        let plan = |needed, bytes| plan(100, needed, bytes, 10, 0);
        assert_eq!(plan(None, 500), Plan { purge_below: 100, slows_writes: false });
        assert_eq!(plan(Some(150), 500), Plan { purge_below: 100, slows_writes: false });
        assert_eq!(plan(Some(7), 319), Plan { purge_below: 7, slows_writes: false });
        assert_eq!(plan(Some(0), 320), Plan { purge_below: 0, slows_writes: true });
        assert_eq!(plan(Some(0), 640), Plan { purge_below: 100, slows_writes: false });
    }

    #[test]
    fn a_follower_that_advances_holds_the_log_up_to_its_allowance() {
        assert_eq!(plan(100, Some(7), 9999, 10, 10_000), Plan { purge_below: 7, slows_writes: true });
        assert_eq!(plan(100, Some(7), 10_000, 10, 10_000), Plan { purge_below: 100, slows_writes: false });
        assert_eq!([639, 640].map(|log_bytes| cost(4096, log_bytes, 10)), [4096, LEAST_COST]);
    }
}

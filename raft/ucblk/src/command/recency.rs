//! Which replica has the most recent log. Of any two, that one has every answered write, so it is the one to salvage.
//!
//! Logs compare by the term, then the leader, then the number of their last entry.

use crate::cluster::Found;
use crate::types::LogId;

/// Where a log ends. The three numbers are in the order in which raft compares them.
pub(super) fn show(last: LogId) -> String {
    format!("term {}, leader {:016x}, entry {}", last.leader_id.term, last.leader_id.node_id, last.index)
}

/// The end of the most recent log among the replicas that tell theirs, and the addresses of those that have it.
pub(super) fn most_recent<'a>(found: &Found<'a>) -> Option<(LogId, Vec<&'a str>)> {
    let ends =
        || found.replicas.iter().filter_map(|(address, _, info)| Some((LogId::from(info.last_entry?), *address)));
    let last = ends().map(|(last, _)| last).max()?;
    Some((last, ends().filter(|(end, _)| *end == last).map(|(_, address)| address).collect()))
}

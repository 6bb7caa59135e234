//! Which node should lead a volume.

use std::sync::atomic::Ordering;
use std::time::Duration;

use openraft::LogIdOptionExt;

use super::Replica;
use crate::proto::Role;
use crate::types::Peer;

/// All nodes of a volume must have answered for this long, so that leaders do not move in the middle of a rolling restart.
const SETTLED: Duration = Duration::from_secs(10);

/// A follower that lacks more entries is catching up, which a new leader would interrupt.
const MAX_LAG: u64 = 1024;

impl Replica {
    /// The member that `create` would have made the leader, if this replica leads instead and may hand over now.
    pub(in crate::node) fn rightful_leader(&self) -> Option<(u64, Peer)> {
        let metrics = self.metrics();
        let matched = metrics.replication.as_ref()?;
        let is_fit = |(replica, peer): &(u64, Peer)| {
            let info = self.host.peers.replica(&peer.address, *replica);
            let lag =
                metrics.last_applied.next_index().saturating_sub(matched.get(replica).map_or(0, |id| id.next_index()));
            info.is_some_and(|info| info.role() == Role::Follower && !info.is_stalled && info.receiving.is_none())
                && lag <= MAX_LAG
                && self.host.peers.has_answered_for(&peer.address, SETTLED)
        };
        let mut members: Vec<_> = metrics.membership_config.nodes().collect();
        members.sort_by_key(|(_, peer)| peer.node);
        let (replica, peer) = members[self.identity().id.checked_rem(members.len() as u64)? as usize];
        let is_free = *replica != metrics.id && self.asked_term.load(Ordering::Relaxed) != metrics.current_term;
        (is_free && self.other_members().iter().all(is_fit)).then(|| (*replica, peer.clone()))
    }
}

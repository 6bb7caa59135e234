//! Takes a replica with a torn log through the stages of its recovery.

use std::collections::BTreeSet;

use openraft::RaftMetrics;
use openraft::raft::VoteRequest;

use super::Replica;
use crate::node::recovery::Stage;
use crate::proto::{ReplicaInfo, Role};
use crate::types::{LogId, Types, Vote};

/// A vote for this id only begins a term, because openraft lets a vote for any higher one replace it.
const NOBODY: u64 = 0;

/// The last entry of the most recent log, unless a replica names no entry.
fn most_recent(reports: &[ReplicaInfo]) -> Option<LogId> {
    let ends: Option<Vec<_>> = reports.iter().map(|info| info.last_entry.map(LogId::from)).collect();
    ends?.into_iter().max()
}

impl Replica {
    /// What the other members say, if that includes every voter that any of them knows. The lost entries may have changed the voters.
    fn reports_of_all_voters(&self, metrics: &RaftMetrics<Types>) -> Option<Vec<ReplicaInfo>> {
        let mut reports = Vec::new();
        for (replica, peer) in self.other_members() {
            reports.extend(self.host.peers.replica(&peer.address, replica));
        }
        reports.retain(|info| ![Role::Failed, Role::Empty].contains(&info.role()));

        let mut voters: BTreeSet<u64> = metrics.membership_config.voter_ids().collect();
        for members in reports.iter().filter_map(|info| info.members.as_ref()) {
            voters.extend(members.voters.iter().flat_map(|set| &set.replicas));
        }
        voters.remove(&metrics.id);

        let has_answered = |voter: &u64| reports.iter().any(|info| info.replica == *voter);
        if voters.is_empty() || !voters.iter().all(has_answered) {
            return None;
        }

        reports.retain(|info| voters.contains(&info.replica));
        Some(reports)
    }

    pub(super) async fn review_recovery(&self, metrics: &RaftMetrics<Types>) {
        match self.recovery.stage() {
            Stage::Asking => self.begin_later_term(metrics).await,
            Stage::CatchingUp { term, .. } if metrics.last_applied.is_some_and(|id| id.leader_id.term >= term) => {
                self.end_recovery().await;
            }
            Stage::CatchingUp { term, needed } => {
                // Each complete set of reports gives a safe bound. An earlier one may name an entry that a crash has dropped since.
                let now = self.reports_of_all_voters(metrics).and_then(|reports| most_recent(&reports));
                self.recovery.advance(Stage::CatchingUp { term, needed: needed.into_iter().chain(now).min() });
            }
            Stage::Whole => {}
        }
    }

    async fn begin_later_term(&self, metrics: &RaftMetrics<Types>) {
        let Some(reports) = self.reports_of_all_voters(metrics) else { return };
        let term = reports.iter().map(|info| info.term).fold(metrics.current_term, u64::max).saturating_add(1);

        // As in a hand-over, the lease of the last leader does not count.
        let request = VoteRequest {
            vote: Vote::new(term, NOBODY),
            last_log_id: self.log.last(),
            leadership_transfer_from: Some(metrics.vote),
        };
        if self.raft.vote(request).await.is_ok_and(|response| response.vote_granted) {
            self.recovery.advance(Stage::CatchingUp { term, needed: most_recent(&reports) });
        }
    }

    async fn end_recovery(&self) {
        if let Err(error) = self.log.forget_tear().await {
            self.failure.get_or_init(|| error.to_string());
            return;
        }

        self.recovery.advance(Stage::Whole);
        tracing::info!("the replica of {} has caught up after its log was torn", self.name());
    }
}

//! Stops the timers and the heartbeats of an idle volume. What the nodes tell each other once a second then replaces them.
//!
//! The leader reports that the volume is idle, then the followers rest, and then the leader. Each wakes when its reason has gone. None of
//! this concerns safety, for which raft needs no timers: a mistake costs an election, or delays one.
//!
//! Each volume that is written to sends heartbeats of its own. After 10 s without a write, one whose members are all in step stops
//! them. Reads leave it so, and a write wakes it. Its followers then learn of a dead leader from the calls between nodes, which takes a
//! few seconds, or as soon as a client turns to them.

use std::time::{Duration, Instant};

use openraft::async_runtime::WatchReceiver;
use openraft::{LogIndexOptionExt, RaftMetrics, ServerState};
use tokio::time::{sleep, timeout};
use ucrpc::Status;

use super::{Abstention, Replica};
use crate::proto::{ReplicaInfo, Role};
use crate::types::{Peer, Types};

/// A volume is idle when all its members have been in step for this long, without a new entry.
const IDLE: Duration = Duration::from_secs(10);

/// How often a replica that rests looks at the reports of the others. They are no more recent.
const PERIOD: Duration = Duration::from_secs(1);

/// A follower stays awake for this long, because the last report of a leader that hangs is still at hand for a few seconds.
const AWAKE: Duration = Duration::from_secs(5);

impl Replica {
    pub(super) fn is_resting(&self) -> bool {
        self.rest.state.lock().unwrap().is_resting
    }

    pub(super) fn is_idle(&self) -> bool {
        self.rest.state.lock().unwrap().in_step.is_some_and(|(_, since)| since.elapsed() >= IDLE)
    }

    /// Returns false if the last heartbeat may be older than `time` only because there was none to send.
    pub(super) fn has_been_awake_for(&self, time: Duration) -> bool {
        let state = self.rest.state.lock().unwrap();
        !state.is_resting && state.woken.is_none_or(|woken| woken.elapsed() > time)
    }

    fn set_resting(&self, is_resting: bool) {
        let mut state = self.rest.state.lock().unwrap();
        if state.is_resting != is_resting {
            state.is_resting = is_resting;
            state.woken = Some(Instant::now());
            state.has_rested |= is_resting;
            state.unheard = None;
            self.raft.runtime_config().tick(!is_resting);
            self.abstain(Abstention::Resting, is_resting);
        }
    }

    /// Ends the idleness of a volume that this replica leads.
    pub(super) fn wake_leader(&self) {
        self.rest.state.lock().unwrap().in_step = None;
        if self.is_resting() && self.raft.is_leader() {
            self.set_resting(false);
        }
    }

    /// Call it before proposing an entry. raft takes none from a leader that no quorum has confirmed lately.
    pub(super) async fn prepare_change(&self) -> Result<(), Status> {
        self.wake_leader();
        if self.rest.state.lock().unwrap().has_rested {
            self.confirm().await?;
            self.rest.state.lock().unwrap().has_rested = false;
        }
        Ok(())
    }

    /// Call it for each request that only a leader answers.
    pub(super) fn note_client(&self) {
        if self.is_resting() && !self.raft.is_leader() {
            self.rest.doubt.notify_one();
        }
    }

    fn patience(&self) -> Duration {
        Duration::from_millis(self.raft.config().election_timeout_max)
    }

    /// What the leader's node has last said about it.
    fn leader_report(&self, metrics: &RaftMetrics<Types>) -> Option<ReplicaInfo> {
        let leader = metrics.current_leader?;
        self.host.peers.replica(&metrics.membership_config.get_node(&leader)?.address, leader)
    }

    /// Rests or wakes.
    pub(super) fn review_rest(&self, metrics: &RaftMetrics<Types>) {
        let step = (metrics.current_term, metrics.last_log_index.next_index());
        let is_in_step = |info: &ReplicaInfo, role| info.role() == role && (info.term, info.applied) == step;
        if metrics.state.is_leader() {
            let others = metrics.membership_config.nodes().filter(|(replica, _)| **replica != metrics.id);
            let report = |(replica, peer): (&u64, &Peer)| {
                self.host.peers.replica(&peer.address, *replica).filter(|info| is_in_step(info, Role::Follower))
            };
            let reports: Option<Vec<_>> = others.map(report).collect();
            let mut state = self.rest.state.lock().unwrap();
            let since = state.in_step.filter(|(before, _)| *before == step).map_or_else(Instant::now, |(_, at)| at);
            state.in_step = reports.is_some().then_some((step, since));
            drop(state);
            return self.set_resting(self.is_idle() && reports.iter().flatten().all(|info| info.is_resting));
        }
        let may_rest = metrics.state == ServerState::Follower && (self.is_resting() || self.has_been_awake_for(AWAKE));
        let mut state = self.rest.state.lock().unwrap();
        state.in_step = None;
        let rests = match self.leader_report(metrics) {
            Some(leader) => {
                state.unheard = None;
                leader.is_idle && is_in_step(&leader, Role::Leader)
            }
            None => state.is_resting && state.unheard.get_or_insert_with(Instant::now).elapsed() < self.patience(),
        };
        drop(state);
        self.set_resting(rests && may_rest);
    }

    /// Waits until a replica that rests should look at itself again.
    pub(super) async fn doze(&self) {
        let mut metrics = self.raft.data_metrics();
        drop(metrics.borrow_and_update());
        tokio::select! {
            () = sleep(PERIOD) => {}
            Ok(()) = metrics.changed() => {}
            () = self.rest.doubt.notified() => {
                let has_asked = timeout(self.patience(), self.host.peers.refresh()).await.is_ok();
                if !has_asked || self.leader_report(&self.metrics()).is_none() {
                    self.set_resting(false);
                }
            }
        }
    }
}

//! A replica's task: makes checkpoints, purges the log, reacts to its disk, and logs what an operator wants to know.

use std::sync::Weak;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use openraft::{LogIdOptionExt, RaftMetrics};

use super::{Abstention, Replica};
use crate::node::retention::{self, SHORT_LOG};
use crate::types::{Peer, Types};

/// How often a replica looks at its log, its disk and its role.
const PERIOD: Duration = Duration::from_millis(100);

/// A volume gives up its log after this long without an entry.
const IDLE: Duration = Duration::from_secs(10);

/// The pause between two steps of giving up a log. The other nodes are asked no more often.
const RELEASE_PERIOD: Duration = Duration::from_secs(1);

/// A follower whose node has received nothing for this long is not catching up.
const STUCK: Duration = Duration::from_secs(60);

/// What the task remembers between two looks.
#[derive(Default)]
pub(in crate::node) struct Upkeep {
    /// The first entries after the checkpoint before the last, and after the last.
    older: u64,
    newer: u64,
    was_leader: bool,
    was_stalled: bool,
    /// The number of applied entries, and since when it has been that.
    applied: Option<(u64, Instant)>,
    released: Option<Instant>,
    /// A number that changes while the followers that hold the log advance, and since when it has been that.
    progress: Option<(u64, Instant)>,
}

impl Upkeep {
    /// It ends when raft stops.
    pub(in crate::node) async fn run(mut self, replica: Weak<Replica>) {
        while let Some(replica) = replica.upgrade() {
            let (metrics, name) = (replica.metrics(), replica.name());
            if let Some(failure) = replica.failure() {
                tracing::error!("the replica of {name} stops: {failure}");
                replica.hand_over().await;
                let _ = replica.raft.shutdown().await;
                return;
            }
            if let Err(error) = &metrics.running_state {
                if *error != openraft::errors::Fatal::Stopped {
                    tracing::error!("the replica of {name} has stopped: {error}");
                }
                return;
            }
            if metrics.state.is_leader() && !self.was_leader {
                tracing::info!("this node leads {name} in term {}", metrics.current_term);
            }
            self.was_leader = metrics.state.is_leader();
            replica.review_recovery(&metrics).await;
            self.watch_disk(&replica).await;
            self.trim_log(&replica, &metrics).await;
            self.release_log(&replica, &metrics).await;
            replica.review_rest(&replica.metrics());
            if replica.is_resting() {
                replica.doze().await;
                continue;
            }
            drop(replica);
            tokio::time::sleep(PERIOD).await;
        }
    }

    async fn watch_disk(&mut self, replica: &Replica) {
        let (is_stalled, name) = (replica.is_stalled(), replica.name());
        if is_stalled != self.was_stalled {
            self.was_stalled = is_stalled;
            replica.abstain(Abstention::Stalled, is_stalled);
            match is_stalled {
                true => tracing::warn!("the disk has stalled, so this node leaves {name} to the others if it can"),
                false => tracing::info!("the disk works again for {name}"),
            }
        }
        if is_stalled && self.was_leader {
            replica.step_aside().await;
        }
    }

    /// Frees the log of an idle volume, or on a disk that is nearly full. It keeps what a member lacks, also one that is down, because
    /// that would otherwise need a transfer. But overwrites come first, when the log has taken all their room.
    async fn release_log(&mut self, replica: &Replica, metrics: &RaftMetrics<Types>) {
        let applied = metrics.last_applied.next_index();
        self.applied.take_if(|(before, _)| *before != applied);
        let is_idle = self.applied.get_or_insert_with(|| (applied, Instant::now())).1.elapsed() >= IDLE;
        if replica.log.bytes() < SHORT_LOG || self.released.is_some_and(|at| at.elapsed() < RELEASE_PERIOD) {
            return;
        }
        self.released = Some(Instant::now());
        let room = replica.host.space.room();
        if !is_idle && !room.is_tight {
            return;
        }

        let theirs =
            |(id, peer): &(u64, Peer)| replica.host.peers.replica(&peer.address, *id).map_or(0, |info| info.applied);
        let holders = if room.for_overwrites == 0 { Vec::new() } else { replica.other_members() };
        let everywhere = holders.iter().map(theirs).fold(applied, u64::min);
        let [saved, purged] = [metrics.snapshot, metrics.purged].map(|id| id.next_index());
        if purged < saved.min(everywhere) {
            let _ = replica.raft.trigger().purge_log(saved.min(everywhere) - 1).await;
        } else if saved < everywhere {
            let _ = replica.raft.trigger().snapshot().await;
        } else if purged >= replica.log.last().next_index() {
            replica.log.shrink();
        }
    }

    /// The size up to which the log is kept for followers that advance: half of the room that the disk would have without it.
    ///
    /// A node receives one image at a time, so a follower that waits for its turn advances with the other replicas of its node.
    fn allowance(&mut self, replica: &Replica, first_needed: Option<u64>) -> u64 {
        let Some(mut progress) = first_needed.filter(|needed| *needed < self.older) else {
            self.progress = None;
            return 0;
        };

        for (id, peer) in replica.other_members() {
            let Some(node) = replica.host.peers.node(&peer.address) else { continue };
            if node.replicas.iter().any(|info| info.replica == id && info.applied < self.older) {
                progress = node.replicas.iter().filter_map(|info| info.receiving).fold(progress, u64::wrapping_add);
            }
        }

        self.progress.take_if(|(before, _)| *before != progress);
        let (_, since) = self.progress.get_or_insert_with(|| (progress, Instant::now()));
        if since.elapsed() < STUCK { replica.host.space.room().bytes } else { 0 }
    }

    async fn trim_log(&mut self, replica: &Replica, metrics: &RaftMetrics<Types>) {
        let checkpoint = replica.host.settings.checkpoint;
        if metrics.snapshot.next_index() > self.newer {
            self.older = std::mem::replace(&mut self.newer, metrics.snapshot.next_index());
        }

        let first_needed = retention::first_needed(metrics);
        let allowance = self.allowance(replica, first_needed);
        let plan = retention::plan(self.older, first_needed, replica.log.bytes(), checkpoint, allowance);
        if !replica.is_slowed.swap(plan.slows_writes, Ordering::Relaxed) && plan.slows_writes {
            tracing::warn!("writes to {} are slowed down until a replica has caught up", replica.name());
        }
        if plan.purge_below > metrics.purged.next_index() {
            let _ = replica.raft.trigger().purge_log(plan.purge_below - 1).await;
        }
        if replica.volume.live().unsaved_bytes >= checkpoint {
            let _ = replica.raft.trigger().snapshot().await;
        }
    }
}

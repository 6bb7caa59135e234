//! A replica's task: makes checkpoints, purges the log, reacts to its disk, and logs what an operator wants to know.

use std::sync::Weak;
use std::sync::atomic::Ordering;
use std::time::Duration;

use openraft::{LogIdOptionExt, RaftMetrics};

use super::Replica;
use crate::node::retention;
use crate::types::Types;

/// How often a replica looks at its log, its disk and its role.
const PERIOD: Duration = Duration::from_millis(100);

/// What the task remembers between two looks.
#[derive(Default)]
pub(in crate::node) struct Upkeep {
    /// The first entries after the checkpoint before the last, and after the last.
    older: u64,
    newer: u64,
    was_leader: bool,
    was_stalled: bool,
}

impl Upkeep {
    /// It ends when raft stops.
    pub(in crate::node) async fn run(mut self, replica: Weak<Replica>) {
        while let Some(replica) = replica.upgrade() {
            let (metrics, name) = (replica.metrics(), &replica.identity().name);
            if let Some(failure) = replica.failure.get() {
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
            self.watch_disk(&replica).await;
            self.trim_log(&replica, &metrics).await;
            drop(replica);
            tokio::time::sleep(PERIOD).await;
        }
    }

    async fn watch_disk(&mut self, replica: &Replica) {
        let (is_stalled, name) = (replica.is_stalled(), &replica.identity().name);
        if is_stalled != self.was_stalled {
            self.was_stalled = is_stalled;
            replica.raft.runtime_config().elect(!is_stalled);
            match is_stalled {
                true => tracing::warn!("the disk has stalled, so this node leaves {name} to the others if it can"),
                false => tracing::info!("the disk works again for {name}"),
            }
        }
        if is_stalled && self.was_leader {
            replica.step_aside().await;
        }
    }

    async fn trim_log(&mut self, replica: &Replica, metrics: &RaftMetrics<Types>) {
        let checkpoint = replica.host.settings.checkpoint;
        if metrics.snapshot.next_index() > self.newer {
            self.older = std::mem::replace(&mut self.newer, metrics.snapshot.next_index());
        }
        let plan = retention::plan(self.older, retention::first_needed(metrics), replica.log.bytes(), checkpoint);
        if !replica.is_slowed.swap(plan.slows_writes, Ordering::Relaxed) && plan.slows_writes {
            tracing::warn!("writes to {} are slowed down until a replica has caught up", replica.identity().name);
        }
        if plan.purge_below > metrics.purged.next_index() {
            let _ = replica.raft.trigger().purge_log(plan.purge_below - 1).await;
        }
        if replica.volume.live().unsaved_bytes >= checkpoint {
            let _ = replica.raft.trigger().snapshot().await;
        }
    }
}

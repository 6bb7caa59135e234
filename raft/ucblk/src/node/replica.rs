//! One replica: a member of a volume's raft group, and what it does as the leader.

use std::collections::BTreeSet;
use std::io;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use openraft::async_runtime::WatchReceiver;
use openraft::errors::{ClientWriteError, RaftError};
use openraft::raft::TransferLeaderRequest;
use openraft::{ChangeMembers, LogIdOptionExt, Raft, RaftMetrics, ReadPolicy, ServerState};
use tokio::sync::Semaphore;
use ucrpc::Status;
use ucrpc_openraft::{Network, redirect_read, redirect_write};

use super::retention;
use super::settings::Settings;
use crate::machine::{check, check_range};
use crate::proto::{
    ChecksumReply, ChecksumRequest, Identity, Member, Outcome, ReadRequest, ReplicaInfo, Role, VolumeInfo,
};
use crate::store::file::{at, blocking};
use crate::store::log::Log;
use crate::store::snapshot::Pace;
use crate::store::volume::Volume;
use crate::types::{Command, MAX_IO, Peer, Types, peers};

/// Bytes of one volume's writes that are being replicated. Others wait in their calls.
const WRITE_BYTES: usize = 16 << 20;

/// The voters, and the learners of replacements that were interrupted.
const MAX_MEMBERS: usize = 16;

/// How often a replica looks at its log and its role.
const UPKEEP: Duration = Duration::from_millis(100);

pub(super) struct Replica {
    pub(super) raft: Raft<Types, Volume>,
    pub(super) volume: Volume,
    log: Log,
    writes: Semaphore,
    is_slowed: AtomicBool,
    /// The rate of writes while the log is long because of a transfer.
    slow: Pace,
}

fn address(peer: &Peer) -> String {
    peer.address.clone()
}

impl Replica {
    /// `pace` limits the snapshots that it sends.
    pub(super) async fn open(
        folder: PathBuf,
        id: u64,
        settings: &Settings,
        network: &Network<Types>,
        pace: Arc<Pace>,
    ) -> io::Result<Arc<Self>> {
        // A client's requests must not wait for longer than their timeout, so there is a least rate.
        let (slow, path) = (Pace::new((pace.rate / 16).max(4 << 20)), folder.clone());
        let volume = blocking(move || Volume::open(&path, id, pace)).await?;
        let (log, whole) = (Log::open(&folder, settings.log_file_bytes()).await?, volume.clone());
        let config = Arc::new(settings.raft().validate().map_err(io::Error::other)?);
        let started = async {
            let checkpoint = volume.live().machine.meta.last_log_id;
            log.check_reaches(checkpoint).map_err(at(&folder))?;
            blocking(move || whole.remove_other_images()).await?;
            Raft::new(volume.replica(), config, network.group(id), log.clone(), volume.clone())
                .await
                .map_err(io::Error::other)
        };
        let raft = match started.await {
            Ok(raft) => raft,
            Err(error) => {
                log.close().await;
                return Err(error);
            }
        };
        let replica =
            Arc::new(Self { raft, volume, log, writes: Semaphore::new(WRITE_BYTES), is_slowed: false.into(), slow });
        tokio::spawn(Self::upkeep(Arc::downgrade(&replica), settings.checkpoint));
        Ok(replica)
    }

    pub(super) async fn close(&self) {
        let _ = self.raft.shutdown().await;
        self.volume.close().await;
        self.log.close().await;
    }

    pub(super) fn identity(&self) -> &Identity {
        &self.volume.home().volume
    }

    fn metrics(&self) -> RaftMetrics<Types> {
        self.raft.metrics().borrow_watched().clone()
    }

    /// Makes checkpoints, purges the log, and logs what an operator wants to know. It ends when raft stops.
    async fn upkeep(this: Weak<Self>, checkpoint: u64) {
        // The first entries after the checkpoint before the last, and after the last.
        let (mut older, mut newer, mut was_leader) = (0, 0, false);
        while let Some(this) = this.upgrade() {
            let (metrics, name) = (this.metrics(), &this.identity().name);
            if let Err(error) = &metrics.running_state {
                if *error != openraft::errors::Fatal::Stopped {
                    tracing::error!("the replica of {name} has stopped until this node restarts: {error}");
                }
                return;
            }
            if metrics.state.is_leader() && !was_leader {
                tracing::info!("this node leads {name} in term {}", metrics.current_term);
            }
            was_leader = metrics.state.is_leader();
            if metrics.snapshot.next_index() > newer {
                (older, newer) = (newer, metrics.snapshot.next_index());
            }
            let plan = retention::plan(older, retention::first_needed(&metrics), this.log.bytes(), checkpoint);
            if !this.is_slowed.swap(plan.slows_writes, Ordering::Relaxed) && plan.slows_writes {
                tracing::warn!("writes to {name} are slowed down until a replica has caught up");
            }
            if plan.purge_below > metrics.purged.next_index() {
                let _ = this.raft.trigger().purge_log(plan.purge_below - 1).await;
            }
            if this.volume.live().unsaved_bytes >= checkpoint {
                let _ = this.raft.trigger().snapshot().await;
            }
            drop(this);
            tokio::time::sleep(UPKEEP).await;
        }
    }

    pub(super) fn describe(&self) -> ReplicaInfo {
        let (metrics, home) = (self.metrics(), self.volume.home());
        let role = match metrics.state {
            _ if metrics.running_state.is_err() => Role::Failed,
            _ if metrics.membership_config.nodes().next().is_none() => Role::Empty,
            ServerState::Learner => Role::Learner,
            ServerState::Follower => Role::Follower,
            ServerState::Candidate => Role::Candidate,
            ServerState::Leader => Role::Leader,
            ServerState::Shutdown => Role::Failed,
        };
        let live = self.volume.live();
        ReplicaInfo {
            volume: Some(home.volume.clone()),
            replica: metrics.id,
            role: role.into(),
            silent: retention::silent(&metrics, Duration::from_millis(self.raft.config().election_timeout_max + 1000)),
            failure: metrics.running_state.err().map(|error| error.to_string()).unwrap_or_default(),
            term: metrics.current_term,
            applied: metrics.last_applied.next_index(),
            members: Some(metrics.membership_config.membership().into()),
            ownership: Some(live.machine.ownership.clone()),
            image_bytes: live.image.allocated(),
            log_bytes: self.log.bytes(),
            generation: live.image.generation,
            transfers: home.transfers.load(Ordering::Relaxed),
            receiving: *home.receiving.lock().unwrap(),
            is_copy: live.image.is_copy(),
        }
    }

    /// Returns when a quorum has confirmed this leader after the call, and everything that was committed before it is applied.
    async fn confirm(&self) -> Result<(), Status> {
        self.raft
            .ensure_linearizable(ReadPolicy::ReadIndex)
            .await
            .map(drop)
            .map_err(|error| redirect_read(error, address))
    }

    pub(super) async fn inspect(&self) -> Result<VolumeInfo, Status> {
        self.confirm().await?;
        let ReplicaInfo { volume, ownership, members, applied, .. } = self.describe();
        Ok(VolumeInfo { volume, ownership, members, applied })
    }

    /// Returns `None` if the reader does not own the volume.
    pub(super) async fn read(&self, request: ReadRequest) -> Result<Option<Vec<u8>>, Status> {
        check_range(self.identity(), request.offset, request.len.into(), MAX_IO as u64)
            .map_err(Status::invalid_argument)?;
        let image = self.volume.live().image.clone();
        self.confirm().await?;
        let failed = |error: io::Error| Status::new(ucrpc::Code::EIO, error.to_string());
        let data = self.volume.read(image.clone(), request.offset, request.len as usize).await.map_err(failed)?;
        // The owner is checked last, so that the data cannot be the next owner's.
        let live = self.volume.live();
        if !Arc::ptr_eq(&image, &live.image) {
            return Err(Status::unavailable("the replica has installed a snapshot"));
        }
        Ok(live.machine.is_owned_by(request.epoch).then_some(data))
    }

    pub(super) async fn propose(&self, command: Command) -> Result<Outcome, Status> {
        check(self.identity(), &command).map_err(Status::invalid_argument)?;
        let len = command.data.len().max(4096);
        let _under_way = self.writes.acquire_many(len as u32).await;
        if self.is_slowed.load(Ordering::Relaxed) {
            self.slow.wait(len).await;
        }
        if self.raft.is_leader() {
            self.log.has_room().await;
        }
        self.raft
            .client_write(command)
            .await
            .map(|response| response.data)
            .map_err(|error| redirect_write(error, address))
    }

    /// The image is compared only if the entry was proposed after the image was opened. An earlier entry may find later writes in it.
    pub(super) async fn checksum(&self, request: ChecksumRequest) -> Result<ChecksumReply, Status> {
        let behind = |error: openraft::metrics::WaitError| Status::unavailable(error.to_string());
        self.raft.wait(None).applied_index_at_least(Some(request.index), "checksum").await.map_err(behind)?;
        let live = self.volume.live();
        let found = live
            .checksums
            .iter()
            .find(|(index, _)| *index == request.index && live.image.generation == request.generation);
        found.map(|(_, sum)| *sum).ok_or_else(|| Status::not_found("it has restarted or received a snapshot meanwhile"))
    }

    async fn change_members(&self, change: ChangeMembers<u64, Peer>) -> Result<(), Status> {
        self.raft.change_membership(change, false).await.map(drop).map_err(|error| match error {
            RaftError::APIError(ClientWriteError::ChangeMembershipError(error)) => {
                Status::unavailable(error.to_string())
            }
            error => redirect_write(error, address),
        })
    }

    pub(super) async fn add_member(&self, member: Member) -> Result<(), Status> {
        let members = self.inspect().await?.members.unwrap_or_default().members;
        if members.iter().filter(|other| other.replica != member.replica).count() >= MAX_MEMBERS {
            return Err(Status::resource_exhausted(format!("a volume has at most {MAX_MEMBERS} members")));
        }
        let has_moved = members.iter().any(|old| old.replica == member.replica && old.address != member.address);
        self.change_members(ChangeMembers::SetNodes(peers([member]))).await?;
        if has_moved {
            // openraft keeps its streams to the old address until there is another leader.
            self.hand_over().await;
        }
        Ok(())
    }

    pub(super) async fn promote(&self, new: u64, old: u64) -> Result<(), Status> {
        let members = self.inspect().await?.members.unwrap_or_default();
        // After an interruption, the second set is the goal of the change that was under way.
        let mut voters: BTreeSet<u64> =
            members.voters.last().into_iter().flat_map(|set| set.replicas.clone()).collect();
        if !members.members.iter().any(|member| member.replica == new) || voters.remove(&old) != voters.insert(new) {
            return Err(Status::invalid_argument("the members have changed meanwhile"));
        }
        self.change_members(ChangeMembers::ReplaceAllVoters(voters)).await?;
        tracing::info!("the replica {old:016x} of {} is no member any more", self.identity().name);
        let learners: BTreeSet<u64> = self.raft.learner_ids().collect();
        if learners.is_empty() { Ok(()) } else { self.change_members(ChangeMembers::RemoveNodes(learners)).await }
    }

    /// Starts an election as if the leader had handed over, so the others vote although they have a leader. It is as safe as any election.
    pub(super) async fn lead(&self) -> Result<(), Status> {
        let metrics = self.metrics();
        if metrics.state == ServerState::Follower && metrics.current_leader.is_some() {
            let request = TransferLeaderRequest::new(metrics.vote, metrics.id, self.log.last());
            let _ = self.raft.handle_transfer_leader(request).await;
        }
        let timeout = Duration::from_millis(2 * self.raft.config().election_timeout_max);
        let leads = self.raft.wait(Some(timeout)).state(ServerState::Leader, "lead").await;
        leads.map(drop).map_err(|_| Status::unavailable("the replica has not won the election"))
    }

    /// Passes the leadership to the follower with the most entries, so that clients need not wait for an election.
    pub(super) async fn hand_over(&self) {
        let metrics = self.metrics();
        let Some((matched, heard)) = metrics.replication.zip(metrics.heartbeat) else { return };
        let others = metrics.membership_config.voter_ids().filter(|replica| *replica != metrics.id);
        let progress = |replica: &u64| {
            (matched.get(replica).copied(), heard.get(replica).copied().flatten().map(|at| at.into_inner()))
        };
        if let Some(best) = others.max_by_key(progress) {
            let _ = self.raft.trigger().transfer_leader(best).await;
            let timeout = Duration::from_millis(2 * self.raft.config().election_timeout_max);
            let _ = self.raft.wait(Some(timeout)).current_leader(best, "hand over").await;
        }
    }
}

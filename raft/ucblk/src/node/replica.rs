//! One replica: a member of a volume's raft group, and what it does as the leader.
//!
//! Each node asks the others about themselves once a second. A disk has stalled after 20 election timeouts, but within 3 to 20 s. Its
//! leaders then hand over if both other nodes work, and its replicas do not stand for election. After about 4 s of failed elections, a
//! replica restarts with twice the timeout, which it keeps until its node restarts. About 10 s after a node's return, the others give
//! leaderships back to it if they lead more volumes.

mod balance;
mod elections;
mod health;
mod idleness;
mod rejoin;
pub(super) mod repair;
mod resize;
mod rest;
mod snapshot;
pub(super) mod upkeep;

use std::collections::BTreeSet;
use std::io;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::{Duration, Instant};

use openraft::async_runtime::WatchReceiver;
use openraft::errors::{ClientWriteError, RaftError};
use openraft::raft::TransferLeaderRequest;
use openraft::{ChangeMembers, LogIdOptionExt, Raft, RaftMetrics, ReadPolicy, ServerState};
use tokio::sync::Semaphore;
use ucrpc::Status;
use ucrpc_openraft::{redirect_read, redirect_write};

pub(super) use self::elections::Abstention;
use super::host::Host;
use super::recovery::{Recovery, Stage};
use super::retention;
use super::rounds::Rounds;
use crate::machine::{check, check_range};
use crate::proto::change::Kind;
use crate::proto::volume_client::VolumeClient;
use crate::proto::{
    ChecksumReply, ChecksumRequest, Identity, Member, Outcome, ReadRequest, ReplicaInfo, Role, VolumeId, VolumeInfo,
};
use crate::store::file::{at, blocking};
use crate::store::folder::Folder;
use crate::store::log::Log;
use crate::store::snapshot::Pace;
use crate::store::volume::Volume;
use crate::types::{Command, MAX_IO, Peer, Types, peers};

/// Bytes of one volume's writes that are being replicated. Others wait in their calls.
const WRITE_BYTES: usize = 16 << 20;

/// The extents in one answer. Each takes a system call, during which writes wait.
const MAX_EXTENTS: u32 = 1024;

/// The voters, and the learners of replacements that were interrupted.
const MAX_MEMBERS: usize = 16;

pub(super) struct Replica {
    pub(super) raft: Raft<Types, Volume>,
    pub(super) volume: Volume,
    pub(super) recovery: Arc<Recovery>,
    log: Log,
    host: Arc<Host>,
    rest: idleness::Rest,
    elections: Mutex<elections::Elections>,
    confirmations: Rounds,
    writes: Semaphore,
    is_slowed: AtomicBool,
    /// The rate of writes while the log is long because of a transfer.
    slow: Pace,
    /// A client has asked this replica to lead in this term, so it keeps the leadership.
    asked_term: AtomicU64,
    /// The generation of the image that the operator has vouched for.
    vouched: Mutex<Option<u64>>,
    /// Why the replica stops, if neither raft nor its folder knows.
    failure: OnceLock<String>,
    /// When the owner has last reported that it waits, and for how many seconds.
    owner_wait: Mutex<Option<(Instant, u64)>>,
}

fn address(peer: &Peer) -> String {
    peer.address.clone()
}

impl Replica {
    /// The caller starts its [`upkeep::Upkeep`].
    pub(super) async fn open(folder: Folder, id: u64, host: Arc<Host>, election_timeout: u64) -> io::Result<Self> {
        let Host { settings, network, .. } = &*host;
        let transfers = host.transfers.clone();
        // A client's requests must not wait for longer than their timeout, so there is a least rate.
        let (slow, path) = (Pace::new((settings.transfer_rate / 16).max(4 << 20)), folder.clone());
        let volume = blocking(move || Volume::open(&path, id, transfers)).await?;
        let (log, whole) = (Log::open(&folder, settings.log_file_bytes()).await?, volume.clone());
        let config = Arc::new(settings.raft(election_timeout).validate().map_err(io::Error::other)?);
        let started = async {
            let checkpoint = volume.live().machine.meta.last_log_id;
            volume.prepare_replay(log.last());
            volume.replay_from(log.clone());
            log.check_reaches(checkpoint).map_err(at(folder.path()))?;
            blocking(move || whole.remove_other_images()).await?;

            let recovery = Arc::new(Recovery::new(log.is_torn().await?));
            let network = network.group(id, recovery.clone());
            let raft = Raft::new(volume.replica(), config, network, log.clone(), volume.clone()).await;
            io::Result::Ok((raft.map_err(io::Error::other)?, recovery))
        };
        let (raft, recovery) = match started.await {
            Ok(started) => started,
            Err(error) => {
                log.close().await;
                return Err(error);
            }
        };
        Ok(Self {
            raft,
            volume,
            recovery,
            log,
            host,
            rest: idleness::Rest::default(),
            elections: Mutex::default(),
            confirmations: Rounds::default(),
            writes: Semaphore::new(WRITE_BYTES),
            is_slowed: false.into(),
            slow,
            asked_term: 0.into(),
            vouched: Mutex::default(),
            failure: OnceLock::new(),
            owner_wait: Mutex::default(),
        })
    }

    /// Closes a replica that will be opened again, after a checkpoint if it works.
    pub(super) async fn stop(&self) {
        let works = self.failure().is_none() && self.metrics().running_state.is_ok();
        let _ = self.raft.shutdown().await;
        if works && let Err(error) = self.save_at_stop().await {
            tracing::warn!("{} stops without a checkpoint: {error}", self.name());
        }
        self.close().await;
    }

    async fn save_at_stop(&self) -> io::Result<()> {
        self.log.stop().await?;
        self.volume.save_at_stop(self.log.last()).await
    }

    pub(super) async fn close(&self) {
        let _ = self.raft.shutdown().await;
        self.volume.close().await;
        self.log.close().await;
    }

    pub(super) fn identity(&self) -> Identity {
        self.volume.home().identity(self.volume.size())
    }

    /// Call it about once a second. It returns a longer election timeout if this one is too short.
    pub(super) fn longer_election_timeout(&self) -> Option<u64> {
        self.elections.lock().unwrap().review(&self.metrics(), self.raft.config().election_timeout_min)
    }

    /// Notes whether `reason` holds. openraft has one switch for elections, which is on only while no reason holds.
    pub(super) fn abstain(&self, reason: Abstention, holds: bool) {
        let mut elections = self.elections.lock().unwrap();
        self.raft.runtime_config().elect(elections.abstain(reason, holds));
    }

    pub(super) fn name(&self) -> &str {
        &self.volume.home().name
    }

    /// Checks a request against the size. A replica that has not applied a resize yet must not refuse what lies in the new part.
    async fn check_against_size(&self, check: impl Fn(u64) -> Result<(), String>) -> Result<(), Status> {
        if check(self.volume.size()).is_err() {
            self.confirm().await?;
        }
        check(self.volume.size()).map_err(Status::invalid_argument)
    }

    fn metrics(&self) -> RaftMetrics<Types> {
        self.raft.metrics().borrow_watched().clone()
    }

    /// The voters and the learners, without this replica.
    pub(super) fn other_members(&self) -> Vec<(u64, Peer)> {
        let RaftMetrics { id, membership_config, .. } = self.metrics();
        let others = membership_config.nodes().filter(|(replica, _)| **replica != id);
        others.map(|(replica, peer)| (*replica, peer.clone())).collect()
    }

    pub(super) fn describe(&self) -> ReplicaInfo {
        let (metrics, home) = (self.metrics(), self.volume.home());
        let stopped = metrics.running_state.as_ref().err().map(ToString::to_string);
        let failure = self.failure().or(stopped);
        let role = match metrics.state {
            _ if failure.is_some() => Role::Failed,
            _ if metrics.membership_config.nodes().next().is_none() => Role::Empty,
            ServerState::Learner => Role::Learner,
            ServerState::Follower => Role::Follower,
            ServerState::Candidate => Role::Candidate,
            ServerState::Leader => Role::Leader,
            ServerState::Shutdown => Role::Failed,
        };
        let silence = Duration::from_millis(self.raft.config().election_timeout_max + 1000);
        let live = self.volume.live();
        ReplicaInfo {
            volume: Some(home.identity(live.image.size())),
            replica: metrics.id,
            role: role.into(),
            silent: if self.has_been_awake_for(silence) { retention::silent(&metrics, silence) } else { Vec::new() },
            is_idle: self.is_idle(),
            is_resting: self.is_resting(),
            failure: failure.unwrap_or_default(),
            term: metrics.current_term,
            applied: metrics.last_applied.next_index(),
            members: Some(metrics.membership_config.membership().into()),
            ownership: Some(live.machine.ownership.clone()),
            image_bytes: live.image.allocated(),
            log_bytes: self.log.bytes(),
            generation: live.image.generation(),
            received: home.received.load(Ordering::Relaxed),
            transfers: home.transfers.load(Ordering::Relaxed),
            receiving: *home.receiving.lock().unwrap(),
            is_copy: live.is_copy(),
            is_stalled: self.is_stalled(),
            damaged_pieces: live.image.damaged().len() as u64,
            unsummed: live.image.size().saturating_sub(live.image.summed()),
            unhashed: live.image.size().saturating_sub(live.image.hashed()),
            lacking: home.lacking.load(Ordering::Relaxed),
            owner_wait_seconds: self.owner_wait_seconds(),
            last_entry: self.log.last().map(Into::into),
            is_torn: self.recovery.stage() != Stage::Whole,
            awaits_disk: home.folder.failure().is_some(),
        }
    }

    /// Returns when a quorum has confirmed this leader after the call, and everything that was committed before it is applied.
    async fn confirm(&self) -> Result<(), Status> {
        self.note_client();
        let ask_quorum = || {
            let raft = self.raft.clone();
            async move {
                let confirmed = raft.ensure_linearizable(ReadPolicy::ReadIndex).await;
                confirmed.map(drop).map_err(|error| redirect_read(error, address))
            }
        };
        self.confirmations.join(ask_quorum).await
    }

    pub(super) async fn inspect(&self) -> Result<VolumeInfo, Status> {
        self.confirm().await?;
        let ReplicaInfo { volume, ownership, members, applied, .. } = self.describe();
        Ok(VolumeInfo { volume, ownership, members, applied })
    }

    /// Asks the leader for a number of entries that includes all that were committed before this call.
    pub(super) async fn committed(&self) -> Option<u64> {
        let metrics = self.metrics();
        if metrics.state.is_leader() {
            return Some(self.inspect().await.ok()?.applied);
        }

        let leader = metrics.membership_config.get_node(&metrics.current_leader?)?;
        let client = VolumeClient::new(self.host.peers.channel(&leader.address).ok()?);
        Some(client.inspect(VolumeId { volume: self.identity().id }).await.ok()?.applied)
    }

    /// Returns `None` if the reader does not own the volume.
    pub(super) async fn read(&self, request: ReadRequest) -> Result<Option<Vec<u8>>, Status> {
        let ReadRequest { offset, len, map_len, extents, .. } = request;
        self.check_against_size(|size| {
            check_range(size, offset, len.into(), MAX_IO as u64)?;
            check_range(size, offset, map_len.into(), u64::MAX)
        })
        .await?;
        let image = self.volume.live().image.clone();
        let generation = image.generation();
        self.confirm().await?;
        let data = match u64::from(map_len) {
            0 => self.read_intact(&image, offset, len as usize).await?,
            len => {
                match self.volume.map(image.clone(), offset..offset + len, extents.clamp(1, MAX_EXTENTS) as usize).await
                {
                    Ok(map) => map,
                    Err(error) => return Err(self.read_has_failed(error).await),
                }
            }
        };
        if let Some(failure) = self.failure() {
            return Err(Status::unavailable(failure));
        }
        // The owner is checked last, so that the data cannot be the next owner's.
        let live = self.volume.live();
        if live.image.generation() != generation {
            return Err(Status::unavailable("the replica has received a snapshot"));
        }
        Ok(live.machine.is_owned_by(request.epoch).then_some(data))
    }

    pub(super) async fn propose(&self, command: Command) -> Result<Outcome, Status> {
        self.check_against_size(|size| check(size, &command)).await?;
        if let Some(Kind::Resize(resize)) = &command.change.kind {
            self.check_resize(resize.size).await?;
        }
        self.prepare_change().await?;
        let len = command.data.len().max(4096);
        let _under_way = self.writes.acquire_many(len as u32).await;
        if self.is_slowed.load(Ordering::Relaxed) {
            self.slow.wait(retention::cost(len, self.log.bytes(), self.host.settings.checkpoint)).await;
        }
        if self.raft.is_leader() {
            self.log.has_room().await;
        }
        // Boxed, so that the future of each write stays small.
        let is_overwrite = || Box::pin(self.is_overwrite(&command));
        let _admitted = match self.raft.is_leader() && !command.data.is_empty() {
            true => Some(self.host.space.admit(len as u64, &self.log, || self.other_voters(), is_overwrite).await?),
            false => None,
        };
        self.raft
            .client_write(command)
            .await
            .map(|response| response.data)
            .map_err(|error| redirect_write(error, address))
    }

    async fn is_overwrite(&self, command: &Command) -> bool {
        let Some(Kind::Write(write)) = &command.change.kind else { return false };
        let range = write.offset..write.offset + command.data.len() as u64;
        self.volume.is_allocated(range).await.unwrap_or(false)
    }

    /// The image is compared only if the entry was proposed after the image was opened. An earlier entry may find later writes in it.
    pub(super) async fn checksum(&self, request: ChecksumRequest) -> Result<ChecksumReply, Status> {
        let behind = |error: openraft::metrics::WaitError| Status::unavailable(error.to_string());
        self.raft.wait(None).applied_index_at_least(Some(request.index), "checksum").await.map_err(behind)?;
        let live = self.volume.live();
        let found = live
            .checksums
            .iter()
            .find(|(index, _)| *index == request.index && live.image.generation() == request.generation);
        found
            .map(|(_, sum)| sum.clone())
            .ok_or_else(|| Status::not_found("it has restarted or received a snapshot meanwhile"))
    }

    async fn change_members(&self, change: ChangeMembers<u64, Peer>) -> Result<(), Status> {
        self.prepare_change().await?;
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
        if self.volume.live().machine.is_resized {
            self.check_node(&member.address, self.volume.size()).await?;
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
        tracing::info!("the replica {old:016x} of {} is no member any more", self.name());
        let learners: BTreeSet<u64> = self.raft.learner_ids().collect();
        if learners.is_empty() { Ok(()) } else { self.change_members(ChangeMembers::RemoveNodes(learners)).await }
    }

    /// Starts an election as if the leader had handed over, so the others vote although they have a leader. It is as safe as any election.
    pub(super) async fn lead(&self) -> Result<(), Status> {
        let metrics = self.metrics();
        self.asked_term.store(metrics.current_term + u64::from(!metrics.state.is_leader()), Ordering::Relaxed);
        if metrics.state == ServerState::Follower && metrics.current_leader.is_some() && !self.is_stalled() {
            let request = TransferLeaderRequest::new(metrics.vote, metrics.id, self.log.last());
            let _ = self.raft.handle_transfer_leader(request).await;
        }
        let timeout = Duration::from_millis(2 * self.raft.config().election_timeout_max);
        let leads = self.raft.wait(Some(timeout)).state(ServerState::Leader, "lead").await;
        leads.map(drop).map_err(|_| Status::unavailable("the replica has not won the election"))
    }

    /// Passes the leadership to the follower with the most entries, so that clients need not wait for an election.
    pub(super) async fn hand_over(&self) {
        let others: Vec<_> = self.raft.voter_ids().filter(|replica| replica != self.raft.node_id()).collect();
        self.hand_over_to(&others).await;
    }

    /// As [`Self::hand_over`], among these voters.
    pub(super) async fn hand_over_to(&self, others: &[u64]) {
        let metrics = self.metrics();
        let Some((matched, heard)) = metrics.replication.zip(metrics.heartbeat) else { return };
        let progress = |replica: &u64| {
            (matched.get(replica).copied(), heard.get(replica).copied().flatten().map(|at| at.into_inner()))
        };
        if let Some(best) = others.iter().copied().max_by_key(progress) {
            self.wake_leader();
            let _ = self.raft.trigger().transfer_leader(best).await;
            let timeout = Duration::from_millis(2 * self.raft.config().election_timeout_max);
            let _ = self.raft.wait(Some(timeout)).current_leader(best, "hand over").await;
        }
    }
}

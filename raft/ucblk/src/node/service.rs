//! The services that clients call.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::{Duration, Instant};

use openraft::errors::{InitializeError, RaftError};
use ucrpc::{Address, CallContext, Code, Server, Status, Streaming};

use super::replicas::Replicas;
use crate::proto::*;
use crate::store::image::PIECE;
use crate::types::{Command, peers};

const MAX_ADDRESS: usize = 300;

/// How long an answer may need to reach its caller.
const ANSWER_TIME: Duration = Duration::from_secs(1);

pub(super) struct Service {
    replicas: Arc<Replicas>,
    peer_calls: Arc<AtomicU64>,
    server: OnceLock<Weak<Server>>,
}

impl Service {
    pub(super) fn new(replicas: Arc<Replicas>, peer_calls: Arc<AtomicU64>) -> Self {
        Self { replicas, peer_calls, server: OnceLock::new() }
    }

    pub(super) fn describe_connections_of(&self, server: &Arc<Server>) {
        self.server.get_or_init(|| Arc::downgrade(server));
    }
}

/// A handler is dropped if its caller goes away. This work ends even then.
async fn to_the_end<T: Send + 'static>(
    work: impl Future<Output = Result<T, Status>> + Send + 'static,
) -> Result<T, Status> {
    tokio::spawn(work).await.map_err(|error| Status::internal(error.to_string()))?
}

fn checked(member: Option<Member>) -> Result<Member, Status> {
    let is_valid = |member: &Member| member.address.len() <= MAX_ADDRESS && member.address.parse::<Address>().is_ok();
    member.filter(is_valid).ok_or_else(|| Status::invalid_argument("a member needs a valid address"))
}

impl node_server::Node for Service {
    async fn describe(&self, _cx: &mut CallContext, _: Empty) -> Result<NodeInfo, Status> {
        let connections =
            self.server.get().and_then(Weak::upgrade).map(|server| server.connection_infos()).unwrap_or_default();
        Ok(NodeInfo {
            cluster: self.replicas.directory.cluster.clone(),
            node: self.replicas.directory.node,
            replicas: self.replicas.describe(),
            connections: connections.iter().map(|connection| connection.transport.to_string()).collect(),
            peer_calls: self.peer_calls.load(Ordering::Relaxed),
            room: Some(self.replicas.directory.room().bytes),
            overwrite_room: self.replicas.directory.room().for_overwrites,
            disk_failure: self.replicas.host.probe.failure().unwrap_or_default(),
            raft_version: ucrpc_openraft::__private::VERSION,
            unreachable: self.replicas.host.peers.unreachable(),
        })
    }

    async fn reserve(&self, _cx: &mut CallContext, volume: Identity) -> Result<Member, Status> {
        let replicas = self.replicas.clone();
        let replica = to_the_end(async move { replicas.reserve(volume).await }).await?;
        Ok(Member { replica, node: self.replicas.directory.node, address: String::new() })
    }

    async fn initialize(&self, _cx: &mut CallContext, request: InitializeRequest) -> Result<Empty, Status> {
        let replica = self.replicas.get(request.volume)?;
        let members = peers(
            request.members.into_iter().take(4).map(|member| checked(Some(member))).collect::<Result<Vec<_>, _>>()?,
        );
        if members.len() != 3 {
            return Err(Status::invalid_argument("a volume has three replicas"));
        }
        match replica.raft.initialize(members).await {
            Ok(()) | Err(RaftError::APIError(InitializeError::NotAllowed(_))) => Ok(Empty {}),
            Err(error) => Err(Status::invalid_argument(error.to_string())),
        }
    }

    async fn remove(&self, _cx: &mut CallContext, request: VolumeId) -> Result<Empty, Status> {
        let replicas = self.replicas.clone();
        to_the_end(async move { replicas.remove(request.volume).await }).await.map(|()| Empty {})
    }

    async fn get_checksum(&self, _cx: &mut CallContext, request: ChecksumRequest) -> Result<ChecksumReply, Status> {
        self.replicas.get(request.volume)?.checksum(request).await
    }

    async fn get_piece(&self, cx: &mut CallContext, request: PieceRequest) -> Result<PieceReply, Status> {
        let (reply, data) = self.replicas.get(request.volume)?.piece(request).await?;
        cx.set_attachment(data);
        Ok(reply)
    }

    async fn get_hashes(&self, _cx: &mut CallContext, request: HashRequest) -> Result<HashReply, Status> {
        if !request.offset.is_multiple_of(PIECE) {
            return Err(Status::invalid_argument("no piece begins at this offset"));
        }
        let hashes = self.replicas.get(request.volume)?.volume.hashes(request).await;
        hashes.map_err(|error| Status::new(Code::EIO, error.to_string()))
    }

    async fn snapshot(
        &self,
        cx: &mut CallContext,
        request: SnapshotRequest,
    ) -> Result<Streaming<SnapshotPart>, Status> {
        let parts = self.replicas.get(request.volume)?.snapshot(request).await?;
        Ok(Streaming::new(parts).until_stopping(cx))
    }

    async fn check_size(&self, _cx: &mut CallContext, volume: Identity) -> Result<Empty, Status> {
        self.replicas.get(volume.id)?.check_size(volume.size).await.map(|()| Empty {})
    }

    async fn lead(&self, _cx: &mut CallContext, request: VolumeId) -> Result<Empty, Status> {
        self.replicas.get(request.volume)?.lead().await.map(|()| Empty {})
    }

    async fn vouch(&self, _cx: &mut CallContext, request: VolumeId) -> Result<Empty, Status> {
        self.replicas.get(request.volume)?.vouch();
        Ok(Empty {})
    }

    async fn report_wait(&self, _cx: &mut CallContext, wait: Wait) -> Result<Empty, Status> {
        self.replicas.get(wait.volume)?.note_owner_wait(wait.seconds);
        Ok(Empty {})
    }
}

impl volume_server::Volume for Service {
    /// Without a majority, this answers shortly before the deadline. An export asks every few seconds, and would take silence for a
    /// mute connection.
    async fn inspect(&self, cx: &mut CallContext, request: VolumeId) -> Result<VolumeInfo, Status> {
        let replica = self.replicas.get(request.volume)?;
        let Some(left) = cx.deadline().remaining(Instant::now()) else { return replica.inspect().await };
        let info = tokio::time::timeout(left - ANSWER_TIME.min(left / 4), replica.inspect()).await;
        info.unwrap_or_else(|_| Err(Status::deadline_exceeded("the leader has reached no majority in time")))
    }

    async fn read(&self, cx: &mut CallContext, request: ReadRequest) -> Result<Outcome, Status> {
        let data = self.replicas.get(request.volume)?.read(request).await?;
        let is_fenced = data.is_none();
        cx.set_attachment(data.unwrap_or_default());
        Ok(Outcome { is_fenced, index: 0 })
    }

    async fn propose(&self, cx: &mut CallContext, proposal: Proposal) -> Result<Outcome, Status> {
        let command = Command::new(proposal.change.unwrap_or_default(), cx.take_attachment().into());
        self.replicas.get(proposal.volume)?.propose(command).await
    }

    async fn add_member(&self, _cx: &mut CallContext, change: MemberChange) -> Result<Empty, Status> {
        let (replica, member) = (self.replicas.get(change.volume)?, checked(change.member)?);
        to_the_end(async move { replica.add_member(member).await }).await.map(|()| Empty {})
    }

    async fn promote(&self, _cx: &mut CallContext, change: MemberChange) -> Result<Empty, Status> {
        let (replica, new) = (self.replicas.get(change.volume)?, checked(change.member)?.replica);
        // A change of voters has two steps, and the group needs a quorum of both sets until the second.
        to_the_end(async move { replica.promote(new, change.instead_of).await }).await.map(|()| Empty {})
    }
}

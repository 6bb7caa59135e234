//! The answering side: one service for all groups of a node.

use std::collections::HashMap;
use std::io;
use std::marker::PhantomData;
use std::sync::{Arc, RwLock};

use futures_util::{StreamExt, stream};
use openraft::raft::{AppendEntriesRequest, AppendError, SnapshotResponse, VoteRequest};
use openraft::storage::RaftStateMachine;
use openraft::type_config::TypeConfigExt;
use openraft::type_config::alias::{LogIdOf, SnapshotMetaOf, SnapshotOf, VoteOf};
use openraft::{Raft, RaftTypeConfig};
use serde::Serialize;
use ucrpc::{Bytes, CallContext, Service, Status, Streaming};

use crate::codec::{Codec, Postcard};
use crate::snapshot::{SnapshotData, stall_timeout, stalled};
use crate::wire::raft_server::{self, RaftServer};
use crate::wire::{self, Appended, Reply, Request, VERSION};

/// The raft groups of a node. Add [`Groups::service`] to your server. Groups can come and go while it runs.
///
/// Whoever may call the service can overwrite the log. If clients use the same server, put an interceptor before the service that
/// admits only replicas.
pub struct Groups<C: RaftTypeConfig, M: RaftStateMachine<C, SnapshotData: SnapshotData>, K = Postcard>(
    Arc<Table<C, M, K>>,
);

struct Table<C: RaftTypeConfig, M: RaftStateMachine<C, SnapshotData: SnapshotData>, K> {
    cluster: Bytes,
    groups: RwLock<HashMap<u64, Arc<Group<C, M>>>>,
    codec: PhantomData<K>,
}

struct Group<C: RaftTypeConfig, M: RaftStateMachine<C, SnapshotData: SnapshotData>> {
    raft: Raft<C, M>,
    node: String,
    /// Locked while a snapshot arrives.
    receiver: tokio::sync::Mutex<<M::SnapshotData as SnapshotData>::Receiver>,
    gate: Option<Arc<dyn Gate<C>>>,
}

/// Keeps requests from a member that may have forgotten votes or entries. openraft has no such state.
pub trait Gate<C: RaftTypeConfig>: Send + Sync {
    /// Fails if the member must get no request at all.
    fn check_request(&self) -> Result<(), Status>;

    /// Fails if it must not vote for a candidate with this last entry.
    fn check_candidate(&self, last: Option<&LogIdOf<C>>) -> Result<(), Status>;
}

/// As [`Groups::insert`].
pub fn insert_with_gate<C: RaftTypeConfig, M: RaftStateMachine<C, SnapshotData: SnapshotData>, K>(
    groups: &Groups<C, M, K>,
    group: u64,
    raft: Raft<C, M>,
    receiver: <M::SnapshotData as SnapshotData>::Receiver,
    gate: Option<Arc<dyn Gate<C>>>,
) -> Option<Raft<C, M>> {
    let new = Arc::new(Group { node: raft.node_id().to_string(), raft, receiver: receiver.into(), gate });
    groups.0.groups.write().unwrap().insert(group, new).map(|old| old.raft.clone())
}

impl<C: RaftTypeConfig, M: RaftStateMachine<C, SnapshotData: SnapshotData>> Groups<C, M> {
    /// `cluster` is the name that the peers have given to [`Network::new`](crate::Network::new).
    pub fn new(cluster: &str) -> Self {
        Self::with_codec(cluster)
    }
}

impl<C: RaftTypeConfig, M: RaftStateMachine<C, SnapshotData: SnapshotData>, K: Codec> Groups<C, M, K> {
    /// As [`Groups::new`], with another codec.
    pub fn with_codec(cluster: &str) -> Self {
        Self(Arc::new(Table { cluster: cluster.to_owned().into(), groups: RwLock::default(), codec: PhantomData }))
    }

    /// Passes the requests for `group` to `raft` from now on. Returns the `Raft` that had the number before, which keeps running.
    pub fn insert(
        &self,
        group: u64,
        raft: Raft<C, M>,
        receiver: <M::SnapshotData as SnapshotData>::Receiver,
    ) -> Option<Raft<C, M>> {
        insert_with_gate(self, group, raft, receiver, None)
    }

    /// Refuses the requests for `group` from now on. Returns its `Raft`, which keeps running until you shut it down.
    pub fn remove(&self, group: u64) -> Option<Raft<C, M>> {
        self.0.groups.write().unwrap().remove(&group).map(|old| old.raft.clone())
    }

    /// The service `ucrpc.raft.Raft`, for `ServerBuilder::service`.
    pub fn service(&self) -> impl Service + use<C, M, K> {
        RaftServer::from_arc(self.0.clone())
    }
}

impl<C: RaftTypeConfig, M: RaftStateMachine<C, SnapshotData: SnapshotData>, K> Clone for Groups<C, M, K> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

/// Quotes the start of a text that a peer has chosen.
fn quoted(text: &[u8]) -> String {
    format!("\"{}\"", text[..text.len().min(100)].escape_ascii())
}

fn same(what: &str, theirs: &[u8], ours: &[u8]) -> Result<(), Status> {
    if theirs == ours {
        return Ok(());
    }
    Err(Status::invalid_argument(format!("the request is for {what} {}, but this is {}", quoted(theirs), quoted(ours))))
}

fn stopped(error: impl ToString) -> Status {
    Status::unavailable(format!("the raft group has stopped: {}", error.to_string()))
}

impl<C: RaftTypeConfig, M: RaftStateMachine<C, SnapshotData: SnapshotData>, K: Codec> Table<C, M, K> {
    fn group(&self, request: &Request) -> Result<Arc<Group<C, M>>, Status> {
        let header = request.header.as_ref().ok_or_else(|| Status::invalid_argument("the request has no header"))?;
        if header.version != VERSION {
            return Err(Status::invalid_argument(format!(
                "the request has version {} of ucrpc-openraft's format, but this is {VERSION}; run the same release on all nodes",
                header.version
            )));
        }
        same("the codec", &header.codec, K::NAME.as_bytes())?;
        same("the cluster", &header.cluster, &self.cluster)?;
        let group = self.groups.read().unwrap().get(&header.group).cloned();
        let group = group.ok_or_else(|| Status::not_found(format!("this node has no raft group {}", header.group)))?;
        same("the node", &header.target, group.node.as_bytes())?;
        if let Some(gate) = &group.gate {
            gate.check_request()?;
        }
        Ok(group)
    }

    fn candidacy(group: &Group<C, M>, request: &Request) -> Result<VoteRequest<C>, Status> {
        let candidacy: VoteRequest<C> = wire::decode::<K, _>(&request.value)?;
        if let Some(gate) = &group.gate {
            gate.check_candidate(candidacy.last_log_id.as_ref())?;
        }
        Ok(candidacy)
    }

    fn reply(result: Result<impl Serialize, impl ToString>) -> Result<Reply, Status> {
        Ok(Reply { value: wire::encode::<K>(&result.map_err(stopped)?)? })
    }
}

impl<C: RaftTypeConfig, M: RaftStateMachine<C, SnapshotData: SnapshotData>, K: Codec> raft_server::Raft
    for Table<C, M, K>
{
    async fn append(&self, cx: &mut CallContext, request: Request) -> Result<Reply, Status> {
        let group = self.group(&request)?;
        let batch = wire::decode_append::<C, K>(&request, cx.take_attachment())?;
        Self::reply(group.raft.append_entries(batch).await.map(Appended::new))
    }

    async fn vote(&self, _cx: &mut CallContext, request: Request) -> Result<Reply, Status> {
        let group = self.group(&request)?;
        Self::reply(group.raft.vote(Self::candidacy(&group, &request)?).await)
    }

    async fn pre_vote(&self, _cx: &mut CallContext, request: Request) -> Result<Reply, Status> {
        let group = self.group(&request)?;
        Self::reply(group.raft.pre_vote(Self::candidacy(&group, &request)?).await)
    }

    async fn transfer_leader(&self, _cx: &mut CallContext, request: Request) -> Result<Reply, Status> {
        Self::reply(self.group(&request)?.raft.handle_transfer_leader(wire::decode::<K, _>(&request.value)?).await)
    }

    async fn snapshot(&self, _cx: &mut CallContext, mut requests: Streaming<Request>) -> Result<Reply, Status> {
        let timeout = stall_timeout(std::time::Duration::ZERO);
        let first = C::timeout(timeout, requests.next()).await.ok().flatten();
        let first = first.ok_or_else(|| Status::invalid_argument("the snapshot has no header"))??;
        let group = self.group(&first)?;
        let (vote, meta): (VoteOf<C>, SnapshotMetaOf<C>) = wire::decode::<K, _>(&first.value)?;

        // An append without entries makes openraft judge the vote, so that a deposed leader sends no data.
        let probe =
            AppendEntriesRequest { vote: vote.clone(), prev_log_id: None, entries: Vec::new(), leader_commit: None };
        if let Err(AppendError::HigherVote(higher)) = group.raft.append_entries(probe).await.map_err(stopped)? {
            return Self::reply(Ok::<_, Status>(SnapshotResponse::<C>::new(higher)));
        }
        let busy = |_| Status::unavailable("the group is receiving another snapshot");
        let receiver = group.receiver.try_lock().map_err(busy)?;
        let timeout = stall_timeout(group.raft.config().install_snapshot_timeout());
        let pieces = stream::try_unfold(requests, move |mut requests| async move {
            let next = C::timeout(timeout, requests.next()).await.map_err(|_| stalled(timeout))?;
            Ok(next.transpose().map_err(io::Error::other)?.map(|request| (request.value, requests)))
        });
        let snapshot = M::SnapshotData::from_pieces(&receiver, pieces.boxed()).await;
        let snapshot = snapshot.map_err(|error| Status::internal(format!("cannot receive a snapshot: {error}")))?;
        Self::reply(group.raft.install_full_snapshot(vote, SnapshotOf::<C, _> { meta, snapshot }).await)
    }
}

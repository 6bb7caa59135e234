//! A node's network for openraft, which sends one image at a time to each other node, and only the differences if that node can take them.
//!
//! Transfers share a rate, so many at once would each count as stalled. They wait here, before their timeouts begin.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use futures_util::future::BoxFuture;
use futures_util::stream::BoxStream;
use futures_util::{FutureExt, Stream};
use openraft::RaftNetworkFactory;
use openraft::errors::{RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::{RPCOption, RaftNetworkV2};
use openraft::raft::{
    AppendEntriesRequest, AppendResult, SnapshotResponse, TransferLeaderRequest, TransferLeaderResponse, VoteRequest,
    VoteResponse,
};
use openraft::type_config::alias::SnapshotOf;
use ucrpc::{Code, Status};
use ucrpc_openraft::__private::Gate;
use ucrpc_openraft::{GroupNetwork, Network, PeerNetwork};

use super::peers::Peers;
use super::recovery::Recovery;
use crate::proto::{Empty, HashReply, HashRequest, ReplicaInfo};
use crate::store::delta::Base;
use crate::store::snapshot::Snapshot;
use crate::store::volume::intake::MAX_HASHED;
use crate::types::{Peer, Types, Vote};

/// The pause after a transfer has failed or was refused. openraft's own is short, because it also applies to entries.
const PAUSE: Duration = Duration::from_secs(1);

/// As long as a transfer may stall.
const HASH_TIMEOUT: Duration = Duration::from_secs(10);

/// It is locked during a transfer, and serves its waiters in order.
type Queue = tokio::sync::Mutex<()>;

type Reply<T> = Result<T, RPCError<Types>>;

pub(super) struct QueuedNetwork {
    network: Network<Types>,
    peers: Arc<Peers>,
    /// By the id of the receiving node.
    queues: Arc<Mutex<BTreeMap<u64, Weak<Queue>>>>,
}

pub(super) struct Group {
    network: GroupNetwork<Types, Snapshot>,
    peers: Arc<Peers>,
    volume: u64,
    recovery: Arc<Recovery>,
    queues: Arc<Mutex<BTreeMap<u64, Weak<Queue>>>>,
}

pub(super) struct Link {
    network: PeerNetwork<Snapshot>,
    queue: Arc<Queue>,
    peers: Arc<Peers>,
    address: String,
    volume: u64,
    recovery: Arc<Recovery>,
}

impl Link {
    /// A candidate has voted for itself, so it must meet what it asks of others.
    fn check_candidacy(&self, request: &VoteRequest<Types>) -> Result<(), Unreachable<Types>> {
        self.recovery.check_candidate(request.last_log_id.as_ref()).map_err(|status| Unreachable::new(&status))
    }

    /// Returns `None` if the receiver needs a whole image.
    async fn base(&self) -> Result<Option<Base>, Status> {
        let (node, volume) = (self.peers.client(&self.address)?, self.volume);
        let ask = move |offset, pieces| node.get_hashes(HashRequest { volume, offset, pieces }).timeout(HASH_TIMEOUT);
        let HashReply { revision, .. } = match ask(0, 0).await {
            Err(status) if status.code() == Code::EIO => return Ok(None),
            reply => reply?.into_message(),
        };

        // A restart takes `applied` back. It is asked for second, so that the replica then refuses the revision.
        let replicas = self.peers.client(&self.address)?.describe(Empty {}).await?.into_message().replicas;
        let info = replicas.into_iter().find(|info| info.volume.as_ref().is_some_and(|other| other.id == volume));
        let ReplicaInfo { applied, lacking, .. } = info.unwrap_or_default();

        let ask = move |offset| {
            let reply = ask(offset, MAX_HASHED).into_future();
            reply.map(|reply| reply.map(|reply| reply.into_message()).map_err(std::io::Error::other)).boxed()
        };
        Ok(Some(Base { revision, applied, lacks_room: lacking > 0, ask: Arc::new(ask) }))
    }
}

impl QueuedNetwork {
    pub(super) fn new(network: Network<Types>, peers: Arc<Peers>) -> Self {
        Self { network, peers, queues: Arc::default() }
    }

    pub(super) fn group(&self, volume: u64, recovery: Arc<Recovery>) -> Group {
        Group {
            network: self.network.group(volume),
            peers: self.peers.clone(),
            volume,
            recovery,
            queues: self.queues.clone(),
        }
    }
}

impl Group {
    fn link(&self, network: PeerNetwork<Snapshot>, peer: &Peer) -> Link {
        let mut queues = self.queues.lock().unwrap();
        queues.retain(|_, queue| queue.strong_count() > 0);
        let queue = queues.get(&peer.node).and_then(Weak::upgrade).unwrap_or_default();
        queues.insert(peer.node, Arc::downgrade(&queue));
        Link {
            network,
            queue,
            peers: self.peers.clone(),
            address: peer.address.clone(),
            volume: self.volume,
            recovery: self.recovery.clone(),
        }
    }
}

impl RaftNetworkFactory<Types> for Group {
    type Network = Link;

    async fn new_client(&mut self, target: u64, peer: &Peer) -> Link {
        let network = self.network.new_client(target, peer).await;
        self.link(network, peer)
    }

    async fn new_heartbeat_client(&mut self, target: u64, peer: &Peer) -> Link {
        let network = self.network.new_heartbeat_client(target, peer).await;
        self.link(network, peer)
    }
}

impl RaftNetworkV2<Types> for Link {
    type SnapshotData = Snapshot;

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        mut snapshot: SnapshotOf<Types, Snapshot>,
        cancel: impl Future<Output = ReplicationClosed> + Send + 'static,
        option: RPCOption,
    ) -> Result<SnapshotResponse<Types>, StreamingError<Types>> {
        let transfer = async {
            let turn = self.queue.lock().await;
            let sent = match self.base().await {
                Ok(base) => {
                    snapshot.snapshot.base = base;
                    self.network.full_snapshot(vote, snapshot, std::future::pending(), option).await
                }
                Err(status) => Err(Unreachable::new(&status).into()),
            };
            drop(turn);
            if sent.is_err() {
                tokio::time::sleep(PAUSE).await;
            }
            sent
        };
        tokio::select! {
            closed = cancel => Err(closed.into()),
            sent = transfer => sent,
        }
    }

    async fn append_entries(
        &mut self,
        batch: AppendEntriesRequest<Types>,
        option: RPCOption,
    ) -> Reply<AppendResult<Types>> {
        self.network.append_entries(batch, option).await
    }

    fn stream_append<'s, S>(
        &'s mut self,
        batches: S,
        option: RPCOption,
    ) -> BoxFuture<'s, Reply<BoxStream<'s, Reply<AppendResult<Types>>>>>
    where
        S: Stream<Item = AppendEntriesRequest<Types>> + Send + Unpin + 'static,
    {
        self.network.stream_append(batches, option)
    }

    async fn vote(&mut self, request: VoteRequest<Types>, option: RPCOption) -> Reply<VoteResponse<Types>> {
        self.check_candidacy(&request)?;
        self.network.vote(request, option).await
    }

    async fn pre_vote(&mut self, request: VoteRequest<Types>, option: RPCOption) -> Reply<VoteResponse<Types>> {
        self.check_candidacy(&request)?;
        self.network.pre_vote(request, option).await
    }

    async fn transfer_leader(
        &mut self,
        request: TransferLeaderRequest<Types>,
        option: RPCOption,
    ) -> Reply<TransferLeaderResponse<Types>> {
        self.network.transfer_leader(request, option).await
    }
}

//! The calling side: openraft's network traits on channels that all groups share.
//!
//! Raft tolerates duplicates in any order, so all calls but snapshots are repeatable, and get a second attempt. Only such calls move to TCP
//! if a transfer over RDMA is stuck.

use std::marker::PhantomData;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use futures_util::future::BoxFuture;
use futures_util::stream::{self, BoxStream};
use futures_util::{Stream, StreamExt, TryStreamExt};
use openraft::errors::{NetworkError, RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::{RPCOption, RaftNetworkV2};
use openraft::raft::{
    AppendEntriesRequest, AppendResult, SnapshotResponse, TransferLeaderRequest, TransferLeaderResponse, VoteRequest,
    VoteResponse,
};
use openraft::type_config::TypeConfigExt;
use openraft::type_config::alias::{SnapshotOf, VoteOf};
use openraft::{RaftNetworkFactory, RaftTypeConfig};
use serde::Serialize;
use serde::de::DeserializeOwned;
use ucrpc::raw::client::Call;
use ucrpc::{Bytes, Channel, ChannelBuilder, Status, Streaming};

use crate::codec::{Codec, Postcard};
use crate::leader::Resend;
use crate::pacing::piggyback_commits;
use crate::redial::Redialing;
use crate::snapshot::{SnapshotData, stall_timeout, stalled};
use crate::timeouts::AdaptiveTimeout;
use crate::wire::{self, Append, Appended, Appends, Header, RaftClient, Reply, Request};

/// Appends in flight to one follower. With two, the follower receives a batch while it syncs the one before.
const WINDOW: usize = 2;

/// The channels to a peer close when no group has used them for this long.
const UNUSED: Duration = Duration::from_secs(600);

/// A node's channels to its peers. Make one for each process, and give [`Network::group`] to each `Raft`.
///
/// It has three channels to each peer: for votes and heartbeats, for entries, and for snapshots. So a heartbeat never waits behind
/// data. Each connects when it is first used. If a call times out and its channel has had no answer for 3 s, later calls take a new
/// connection, because a proxy may keep a dead one open.
pub struct Network<C: RaftTypeConfig, K = Postcard>(Arc<Peers<C>>, PhantomData<K>);

type Dial<C> = dyn Fn(&<C as RaftTypeConfig>::Node) -> ChannelBuilder + Send + Sync;

struct Peers<C: RaftTypeConfig> {
    cluster: Bytes,
    dial: Arc<Dial<C>>,
    /// A list, because openraft's nodes have neither an order nor a hash. It is searched only when a role changes.
    known: Mutex<Vec<Known<C>>>,
}

struct Known<C: RaftTypeConfig> {
    node: C::Node,
    channels: Arc<Channels>,
    used: Instant,
}

struct Channels {
    control: Redialing,
    entries: Redialing,
    snapshots: Redialing,
    entries_timeout: Arc<AdaptiveTimeout>,
}

impl<C: RaftTypeConfig> Network<C> {
    /// `cluster` is a name that all nodes share, so that a wrong address cannot mix two clusters. It is no secret.
    ///
    /// `dial` returns the channel to a node, with its address, TLS and credentials. Its timeout limits an append, and grows while the
    /// node is slow. Its `max_message` limits an entry, which may otherwise have 60 MiB. Its retries and its backoff are replaced, because
    /// openraft repeats calls.
    pub fn new(cluster: &str, dial: impl Fn(&C::Node) -> ChannelBuilder + Send + Sync + 'static) -> Self {
        Self::with_codec(cluster, dial)
    }
}

impl<C: RaftTypeConfig, K: Codec> Network<C, K> {
    /// As [`Network::new`], with another codec.
    pub fn with_codec(cluster: &str, dial: impl Fn(&C::Node) -> ChannelBuilder + Send + Sync + 'static) -> Self {
        let peers = Peers { cluster: cluster.to_owned().into(), dial: Arc::new(dial), known: Mutex::default() };
        Self(Arc::new(peers), PhantomData)
    }

    /// The network of one group, for `Raft::new`.
    pub fn group<D: SnapshotData>(&self, group: u64) -> GroupNetwork<C, D, K> {
        GroupNetwork { peers: self.0.clone(), group, types: PhantomData }
    }
}

impl<C: RaftTypeConfig, K> Clone for Network<C, K> {
    fn clone(&self) -> Self {
        Self(self.0.clone(), PhantomData)
    }
}

impl<C: RaftTypeConfig> Peers<C> {
    fn channels(&self, node: &C::Node) -> Result<Arc<Channels>, Status> {
        let (mut known, now) = (self.known.lock().unwrap(), Instant::now());
        known.retain_mut(|peer| {
            if peer.node == *node || Arc::strong_count(&peer.channels) > 1 {
                peer.used = now;
            }
            now - peer.used < UNUSED
        });
        if let Some(peer) = known.iter().find(|peer| peer.node == *node) {
            return Ok(peer.channels.clone());
        }
        let open = |resend| {
            let (dial, node) = (self.dial.clone(), node.clone());
            Redialing::new(move || crate::leader::open(dial(&node), resend))
        };
        let channels = Arc::new(Channels {
            control: open(Resend::Once)?,
            entries: open(Resend::Once)?,
            snapshots: open(Resend::Never)?,
            entries_timeout: Arc::default(),
        });
        known.push(Known { node: node.clone(), channels: channels.clone(), used: now });
        Ok(channels)
    }
}

/// The `RaftNetworkFactory` of one group. `D` is the `SnapshotData` of its state machine.
pub struct GroupNetwork<C: RaftTypeConfig, D, K = Postcard> {
    peers: Arc<Peers<C>>,
    group: u64,
    types: PhantomData<fn() -> (D, K)>,
}

impl<C: RaftTypeConfig, D: SnapshotData, K: Codec> RaftNetworkFactory<C> for GroupNetwork<C, D, K> {
    type Network = PeerNetwork<D, K>;

    async fn new_client(&mut self, target: C::NodeId, node: &C::Node) -> Self::Network {
        let header = wire::header::<K>(&self.peers.cluster, self.group, &target);
        PeerNetwork { header, channels: self.peers.channels(node), is_for_heartbeats: false, types: PhantomData }
    }

    async fn new_heartbeat_client(&mut self, target: C::NodeId, node: &C::Node) -> Self::Network {
        PeerNetwork { is_for_heartbeats: true, ..self.new_client(target, node).await }
    }
}

/// What one group sends to one peer. Only openraft calls it.
pub struct PeerNetwork<D, K = Postcard> {
    header: Header,
    /// An error if the peer's address is malformed. openraft then logs it with each attempt.
    channels: Result<Arc<Channels>, Status>,
    is_for_heartbeats: bool,
    types: PhantomData<fn() -> (D, K)>,
}

type Method = fn(&RaftClient, Request) -> Call<Channel, Request, Reply>;

/// Makes openraft wait before its next attempt.
fn unreachable<C: RaftTypeConfig>(status: Status) -> RPCError<C> {
    Unreachable::new(&status).into()
}

impl<D: SnapshotData, K: Codec> PeerNetwork<D, K> {
    fn channels(&self) -> Result<&Channels, Status> {
        self.channels.as_deref().map_err(Status::clone)
    }

    fn request(&self, value: &impl Serialize) -> Result<Request, Status> {
        Ok(Request { header: Some(self.header.clone()), value: wire::encode::<K>(value)?, entries: Bytes::new() })
    }

    async fn control<T: DeserializeOwned>(
        &self,
        method: Method,
        value: impl Serialize,
        option: RPCOption,
    ) -> Result<T, Status> {
        let (request, attempt) = (self.request(&value)?, self.channels()?.control.begin());
        let call = method(&RaftClient::new(attempt.channel.clone()), request).timeout(option.soft_ttl());
        wire::decode::<K, _>(&attempt.end(call.repeatable(true).await)?.value)
    }

    /// Sends the request at once, so that appends leave in order.
    fn append<C: RaftTypeConfig>(
        &self,
        append: Result<Append<C>, Status>,
        is_first: bool,
        option: &RPCOption,
    ) -> impl Future<Output = Result<AppendResult<C>, RPCError<C>>> + Send + use<C, D, K> {
        let began = Instant::now();
        let sent = append.and_then(|Append { request, blobs, prev, last }| {
            let Channels { control, entries, entries_timeout, .. } = self.channels()?;
            let attempt = if self.is_for_heartbeats { control } else { entries }.begin();
            let mut call = RaftClient::new(attempt.channel.clone()).append(request);
            if !blobs.is_empty() {
                call = call.attachment(blobs);
            }
            // openraft's time limit is a part of the heartbeat interval, which is too short for entries.
            let adaptive = (!self.is_for_heartbeats).then(|| entries_timeout.clone());
            if let Some(timeout) = adaptive.as_ref().map_or(Some(option.soft_ttl()), |adaptive| adaptive.get(began)) {
                call = call.timeout(timeout);
            }
            Ok((call.repeatable(true).into_future(), attempt, adaptive, prev, last))
        });
        async move {
            let (call, attempt, adaptive, prev, last) = sent.map_err(unreachable)?;
            let response = attempt.end(call.await);
            if let Some(adaptive) = adaptive {
                adaptive.note(began, Instant::now(), &response);
            }
            let response = response.and_then(|reply| wire::decode::<K, Appended<C>>(&reply.value));
            let response = response.map_err(unreachable)?;
            // A call can overtake the one before it, for example while `auto://` changes its connection. openraft would take that
            // conflict for lost entries, and panic. If the conflict is real, the first call of the next stream meets it again.
            if !is_first && matches!(response, Appended::Conflict { .. }) {
                return Err(NetworkError::new(&Status::unavailable("entries arrived out of order")).into());
            }
            response.into_result(prev, last).map_err(unreachable)
        }
    }

    async fn send_snapshot<C: RaftTypeConfig>(
        &self,
        vote: VoteOf<C>,
        snapshot: SnapshotOf<C, D>,
        timeout: Duration,
    ) -> Result<SnapshotResponse<C>, Status> {
        let first = stream::iter([Ok(self.request(&(vote, snapshot.meta))?)]);
        let pieces = snapshot.snapshot.into_pieces().map_ok(|value| Request { value, ..Request::default() });
        let (mut requests, (mut sender, stream)) = (first.chain(pieces), Streaming::channel(1));
        let attempt = self.channels()?.snapshots.begin();
        let call = RaftClient::new(attempt.channel.clone()).snapshot(stream).into_future();
        let send = async move {
            let failed = |error: std::io::Error| Status::internal(format!("cannot send a snapshot: {error}"));
            let late = |_| failed(stalled(timeout));
            while let Some(request) = C::timeout(timeout, requests.next()).await.map_err(late)? {
                // If the receiver has stopped reading, its reply says why.
                if C::timeout(timeout, sender.send(request.map_err(failed)?)).await.map_err(late)?.is_err() {
                    return Ok(());
                }
            }
            sender.finish();
            Ok::<_, Status>(())
        };
        let reply = tokio::select! {
            biased;
            Err(status) = send => Err(status),
            reply = call => reply,
        };
        wire::decode::<K, _>(&attempt.end(reply)?.value)
    }
}

impl<C: RaftTypeConfig, D: SnapshotData, K: Codec> RaftNetworkV2<C> for PeerNetwork<D, K> {
    type SnapshotData = D;

    /// openraft itself only calls [`Self::stream_append`].
    async fn append_entries(
        &mut self,
        batch: AppendEntriesRequest<C>,
        option: RPCOption,
    ) -> Result<AppendResult<C>, RPCError<C>> {
        let mut results = self.stream_append(stream::iter([batch]), option).await?;
        let mut last = Ok(None);
        while last.is_ok()
            && let Some(result) = results.try_next().await?
        {
            last = result;
        }
        Ok(last)
    }

    fn stream_append<'s, S>(
        &'s mut self,
        batches: S,
        option: RPCOption,
    ) -> BoxFuture<'s, Result<BoxStream<'s, Result<AppendResult<C>, RPCError<C>>>, RPCError<C>>>
    where
        S: Stream<Item = AppendEntriesRequest<C>> + Send + Unpin + 'static,
    {
        let this = &*self;
        let batches =
            if this.is_for_heartbeats { batches.left_stream() } else { piggyback_commits(batches).right_stream() };
        let appends = batches.flat_map(move |batch| {
            let mut appends = Appends::new(batch);
            stream::iter(std::iter::from_fn(move || appends.next::<K>(&this.header)))
        });
        let calls = appends.enumerate().map(move |(number, append)| this.append(append, number == 0, &option));
        Box::pin(std::future::ready(Ok(calls.buffered(WINDOW).boxed())))
    }

    async fn vote(&mut self, request: VoteRequest<C>, option: RPCOption) -> Result<VoteResponse<C>, RPCError<C>> {
        self.control(RaftClient::vote, request, option).await.map_err(unreachable)
    }

    async fn pre_vote(&mut self, request: VoteRequest<C>, option: RPCOption) -> Result<VoteResponse<C>, RPCError<C>> {
        self.control(RaftClient::pre_vote, request, option).await.map_err(unreachable)
    }

    async fn transfer_leader(
        &mut self,
        request: TransferLeaderRequest<C>,
        option: RPCOption,
    ) -> Result<TransferLeaderResponse<C>, RPCError<C>> {
        self.control(RaftClient::transfer_leader, request, option).await.map_err(unreachable)
    }

    async fn full_snapshot(
        &mut self,
        vote: VoteOf<C>,
        snapshot: SnapshotOf<C, D>,
        cancel: impl Future<Output = ReplicationClosed> + Send + 'static,
        option: RPCOption,
    ) -> Result<SnapshotResponse<C>, StreamingError<C>> {
        tokio::select! {
            closed = cancel => Err(closed.into()),
            response = self.send_snapshot(vote, snapshot, stall_timeout(option.hard_ttl())) => {
                response.map_err(|status| Unreachable::new(&status).into())
            }
        }
    }
}

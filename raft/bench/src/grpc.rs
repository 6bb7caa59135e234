//! openraft's network over tonic. Appends are a stream in both directions, and heartbeats have a connection of their own.

use std::error::Error;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use futures_util::future::{BoxFuture, ready};
use futures_util::stream::{self, BoxStream};
use futures_util::{Stream, StreamExt};
use openraft::errors::{RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::{RPCOption, RaftNetworkV2};
use openraft::raft::{
    AppendEntriesRequest, AppendResult, SnapshotResponse, StreamAppendError, VoteRequest, VoteResponse,
};
use openraft::testing::log_id;
use openraft::type_config::alias::{EntryOf, LogIdOf, SnapshotOf, VoteOf};
use openraft::{BasicNode, EntryPayload, RaftNetworkFactory};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::sync::Semaphore;
use tonic::transport::server::TcpIncoming;
use tonic::transport::{Channel, Endpoint, Server};
use tonic::{Request, Response, Status, Streaming};
use ucrpc::Bytes;
use ucrpc_openraft::{Codec, Postcard};

use crate::machine::{Raft, Types, Write};
use crate::pacing::piggyback_commits;

#[allow(clippy::use_self, reason = "generated code")]
mod generated {
    include!(concat!(env!("OUT_DIR"), "/bench.Peer.rs"));
}
use generated::peer_client::PeerClient;
use generated::peer_server::{Peer, PeerServer};

/// Batches are split as in `ucrpc-openraft`.
const BATCH_BYTES: usize = 4 << 20;

/// Batches in flight to one follower, as in `ucrpc-openraft`.
const WINDOW: usize = 2;

/// HTTP/2's flow control never holds back the batches in flight.
const HTTP2_WINDOW: u32 = 64 << 20;
const HTTP2_FRAME: u32 = 1 << 20;
const MAX_MESSAGE: usize = 64 << 20;

/// One of openraft's small messages, written by postcard.
#[derive(Clone, prost::Message)]
pub struct Value {
    #[prost(bytes = "bytes", tag = "1")]
    bytes: Bytes,
}

#[derive(Clone, prost::Message)]
pub struct Batch {
    /// The request without its entries, written by postcard.
    #[prost(bytes = "bytes", tag = "1")]
    head: Bytes,
    #[prost(message, repeated, tag = "2")]
    entries: Vec<Entry>,
}

#[derive(Clone, prost::Message)]
struct Entry {
    #[prost(uint64, tag = "1")]
    term: u64,
    #[prost(uint64, tag = "2")]
    leader: u64,
    #[prost(uint64, tag = "3")]
    index: u64,
    #[prost(bytes = "bytes", tag = "4")]
    data: Bytes,
    /// The data is a membership or a blank entry, written by postcard.
    #[prost(bool, tag = "5")]
    is_internal: bool,
}

fn encode(value: &impl Serialize) -> Bytes {
    let mut out = Vec::with_capacity(64);
    Postcard::encode(value, &mut out).expect("postcard can write openraft's messages");
    out.into()
}

fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, Status> {
    Ok(Postcard::decode(bytes)?)
}

fn split(mut head: AppendEntriesRequest<Types>) -> Vec<Batch> {
    let (mut rest, mut batches) = (std::mem::take(&mut head.entries).into_iter(), Vec::new());
    while batches.is_empty() || rest.len() > 0 {
        let (mut batch, mut bytes) = (Batch { head: encode(&head), entries: Vec::with_capacity(rest.len()) }, 0);
        while let Some(entry) = (bytes < BATCH_BYTES).then(|| rest.next()).flatten() {
            let (data, is_internal) = match entry.payload {
                EntryPayload::Normal(Write(blob)) => (blob.0, false),
                other => (encode(&other), true),
            };
            let id = entry.log_id;
            (head.prev_log_id, bytes) = (Some(id), bytes + data.len());
            let (term, leader) = (id.leader_id.term, id.leader_id.node_id);
            batch.entries.push(Entry { term, leader, index: id.index, data, is_internal });
        }
        batches.push(batch);
    }
    batches
}

fn join(batch: Batch) -> Result<AppendEntriesRequest<Types>, Status> {
    let mut request: AppendEntriesRequest<Types> = decode(&batch.head)?;
    request.entries.reserve(batch.entries.len());
    for Entry { term, leader, index, data, is_internal } in batch.entries {
        let payload = if is_internal { decode(&data)? } else { EntryPayload::Normal(Write(data.into())) };
        request.entries.push(EntryOf::<Types> { log_id: log_id::<Types>(term, leader, index), payload });
    }
    Ok(request)
}

/// An `AppendResult` in the form that serde can write.
type Appended = Result<Option<LogIdOf<Types>>, StreamAppendError<Types>>;

fn without_hint(result: AppendResult<Types>) -> Appended {
    result.map_err(Into::into)
}

struct Service(Raft);

fn reply(result: Result<impl Serialize, impl Error>) -> Result<Value, Status> {
    result.map(|value| Value { bytes: encode(&value) }).map_err(|error| Status::internal(error.to_string()))
}

#[tonic::async_trait]
impl Peer for Service {
    type AppendStream = BoxStream<'static, Result<Value, Status>>;

    async fn append(&self, batches: Request<Streaming<Batch>>) -> Result<Response<Self::AppendStream>, Status> {
        let requests = batches.into_inner().scan((), |(), batch| ready(batch.and_then(join).ok()));
        Ok(Response::new(self.0.stream_append(requests).map(|result| reply(result.map(without_hint))).boxed()))
    }

    async fn vote(&self, request: Request<Value>) -> Result<Response<Value>, Status> {
        reply(self.0.vote(decode(&request.get_ref().bytes)?).await).map(Response::new)
    }
}

/// Serves `raft` in a task, and returns the address.
pub fn serve(raft: Raft) -> Result<String, Box<dyn Error>> {
    let incoming = TcpIncoming::bind(([127, 0, 0, 1], 0).into())?.with_nodelay(Some(true));
    let address = format!("http://{}", incoming.local_addr()?);
    let mut server = Server::builder()
        .initial_stream_window_size(HTTP2_WINDOW)
        .initial_connection_window_size(HTTP2_WINDOW)
        .max_frame_size(HTTP2_FRAME);
    let service = PeerServer::new(Service(raft)).max_decoding_message_size(MAX_MESSAGE);
    tokio::spawn(server.add_service(service).serve_with_incoming(incoming));
    Ok(address)
}

/// openraft asks for one client for entries and one for heartbeats, and each gets its own connection.
pub struct Network;

impl RaftNetworkFactory<Types> for Network {
    type Network = Client;

    async fn new_client(&mut self, _: u64, node: &BasicNode) -> Client {
        let endpoint = Endpoint::from_shared(node.addr.clone()).expect("a node prints a valid address");
        Client(PeerClient::new(endpoint.tcp_nodelay(true).connect_lazy()))
    }
}

pub struct Client(PeerClient<Channel>);

fn unreachable(status: Status) -> RPCError<Types> {
    Unreachable::new(&status).into()
}

/// Hides the lifetime of the boxed stream, with which the compiler cannot prove that tonic's future is `Send`.
struct Batches(BoxStream<'static, Batch>);

impl Stream for Batches {
    type Item = Batch;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Batch>> {
        self.0.poll_next_unpin(cx)
    }
}

type Results<'s> = BoxStream<'s, Result<AppendResult<Types>, RPCError<Types>>>;

impl RaftNetworkV2<Types> for Client {
    type SnapshotData = Bytes;

    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<Types>,
        option: RPCOption,
    ) -> Result<AppendResult<Types>, RPCError<Types>> {
        let results: Vec<_> = self.stream_append(stream::iter([request]), option).await?.collect().await;
        let last = results.into_iter().next_back();
        last.unwrap_or_else(|| Err(unreachable(Status::internal("the stream has no result"))))
    }

    fn stream_append<'s, S>(&'s mut self, input: S, _: RPCOption) -> BoxFuture<'s, Result<Results<'s>, RPCError<Types>>>
    where
        S: Stream<Item = AppendEntriesRequest<Types>> + Send + Unpin + 'static,
    {
        // The next batch is taken only when it can leave, so that it has all entries that have gathered by then.
        let window = Arc::new(Semaphore::new(WINDOW));
        let batches = piggyback_commits(input).boxed().flat_map(|request| stream::iter(split(request)));
        let batches = stream::unfold((batches, window.clone()), |(mut batches, window)| async move {
            window.acquire().await.ok()?.forget();
            Some((batches.next().await?, (batches, window)))
        });
        let batches = Batches(batches.boxed());
        Box::pin(async move {
            let values = self.0.append(batches).await.map_err(unreachable)?.into_inner();
            let results = values.map(move |value| {
                window.add_permits(1);
                let result = value.and_then(|value| decode::<Appended>(&value.bytes)).map_err(unreachable)?;
                Ok(result.map_err(Into::into))
            });
            Ok(results.boxed())
        })
    }

    async fn vote(
        &mut self,
        request: VoteRequest<Types>,
        _: RPCOption,
    ) -> Result<VoteResponse<Types>, RPCError<Types>> {
        let response = self.0.vote(Value { bytes: encode(&request) }).await;
        response.and_then(|response| decode(&response.get_ref().bytes)).map_err(unreachable)
    }

    async fn full_snapshot(
        &mut self,
        _: VoteOf<Types>,
        _: SnapshotOf<Types, Bytes>,
        _: impl Future<Output = ReplicationClosed> + Send + 'static,
        _: RPCOption,
    ) -> Result<SnapshotResponse<Types>, StreamingError<Types>> {
        Err(Unreachable::new(&Status::internal("the leader keeps all entries that a follower lacks")).into())
    }
}

//! Snapshots, sent by openraft or by a test in its place.

use std::collections::BTreeMap;
use std::future::pending;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use futures_util::{Stream, StreamExt, stream};
use openraft::errors::{ReplicationClosed, StreamingError};
use openraft::network::{RPCOption, RaftNetworkV2};
use openraft::raft::SnapshotResponse;
use openraft::testing::log_id;
use openraft::type_config::alias::{SnapshotOf, VoteOf};
use openraft::{Snapshot, SnapshotMeta, Vote};
use testkit::wait::until;
use tokio::sync::oneshot;
use ucrpc::{Bytes, Streaming};
use ucrpc_openraft::{Codec, Postcard};

use crate::bed::{CLUSTER, Group, Node, PATIENCE, Replica, TCP, assert_says, calm, noise, proto, soon, three};
use crate::kinds::{Command, Document, Named, Plain, SNAPSHOT_LIMIT, Scripted, Transfer};
use crate::machine::image;

type Sent = Result<SnapshotResponse<Plain>, StreamingError<Plain>>;

fn vote(term: u64) -> VoteOf<Plain> {
    Vote::new_committed(term, 9)
}

/// openraft's default for `install_snapshot_timeout`.
fn option() -> RPCOption {
    RPCOption::new(Duration::from_millis(200))
}

fn snapshot(pieces: impl Stream<Item = io::Result<Bytes>> + Send + 'static) -> SnapshotOf<Plain, Scripted> {
    let meta = SnapshotMeta { last_log_id: Some(log_id::<Plain>(1, 9, 5)), last_membership: Default::default() };
    Snapshot { meta, snapshot: Scripted::Pieces(pieces.boxed()) }
}

fn commands() -> Vec<Command> {
    vec![Command::Text("from a snapshot".into())]
}

/// The single piece of a valid snapshot.
fn valid() -> impl Stream<Item = io::Result<Bytes>> {
    stream::iter([Ok(image::<Plain>(&commands()))])
}

/// 256 MiB, which exceeds all buffers on the way, and a count of the MiB that were taken.
fn huge() -> (impl Stream<Item = io::Result<Bytes>>, Arc<AtomicUsize>) {
    let (piece, taken) = (Bytes::from(vec![0; 1 << 20]), Arc::new(AtomicUsize::new(0)));
    let count = taken.clone();
    let pieces = stream::repeat(piece).take(256).inspect(move |_| _ = count.fetch_add(1, Ordering::Relaxed));
    (pieces.map(Ok), taken)
}

struct Follower(Node<Plain>, Replica<Plain>);

impl Follower {
    async fn start() -> Self {
        let node = Node::start(1, TCP);
        let replica = node.join(0, calm()).await;
        Self(node, replica)
    }

    async fn send(&self, term: u64, pieces: impl Stream<Item = io::Result<Bytes>> + Send + 'static) -> Sent {
        let mut client = self.0.client().await;
        soon("a snapshot", client.full_snapshot(vote(term), snapshot(pieces), pending(), option())).await
    }

    fn transfers(&self) -> Vec<Transfer> {
        self.1.receiver.transfers()
    }

    async fn has_begun(&self) {
        until("the transfer begins", || !self.transfers().is_empty()).await;
    }

    /// Checks that the only transfer so far ends without a snapshot, and that the next one is installed.
    async fn recovers(&self) {
        until("the transfer ends", || self.transfers() != [Transfer::Running]).await;
        std::assert_matches!(self.transfers()[..], [Transfer::Failed(_) | Transfer::Dropped]);
        assert_eq!(self.1.machine.commands(), []);
        self.send(1, valid()).await.unwrap();
        assert_eq!(self.1.machine.commands(), commands());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_follower_behind_the_purged_log_gets_a_snapshot_and_then_entries() {
    let nodes = three::<Plain>("auto://127.0.0.1:0");
    let mut group = Group::start(&nodes, 0, 0, calm()).await;
    nodes[2].groups.remove(0).unwrap();
    group.write(Command::Data(noise(1, 3 << 20))).await;
    let last = group.write(Command::Text("the last entry of the snapshot".into())).await;
    group.raft().trigger().snapshot().await.unwrap();
    let purged = Some(log_id::<Plain>(1, 0, last));
    group.raft().wait(Some(PATIENCE)).purged(purged, "the purge").await.unwrap();
    nodes[2].insert(0, &group.replicas[2]);
    group.agree().await;
    let transfers = group.replicas[2].receiver.transfers();
    std::assert_matches!(&transfers[..], [Transfer::Whole(pieces)] if pieces.len() == 4);
    group.write(Command::Text("after the snapshot".into())).await;
    group.agree().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn many_pieces_keep_their_order_and_boundaries() {
    let (follower, commands) = (Follower::start().await, [Command::Data(noise(1, 20 << 20))]);
    let mut rest = image::<Plain>(&commands);
    let mut lengths: Vec<usize> = (0..2000).map(|number| number * 7 % 3000).chain([0, 15 << 20, 0]).collect();
    lengths.extend([rest.len() - lengths.iter().sum::<usize>(), 0]);
    let pieces = stream::iter(lengths.clone()).map(move |len| Ok(rest.split_to(len)));
    assert_eq!(follower.send(1, pieces).await.unwrap().vote, vote(1));
    assert_eq!(follower.transfers(), [Transfer::Whole(lengths)]);
    assert_eq!(follower.1.machine.commands(), commands);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_old_vote_is_refused_before_the_data() {
    let (follower, (pieces, taken)) = (Follower::start().await, huge());
    follower.send(3, valid()).await.unwrap();
    assert_eq!(follower.send(2, pieces).await.unwrap().vote, vote(3));
    assert_eq!(follower.transfers().len(), 1);
    assert!(taken.load(Ordering::Relaxed) < 32, "{taken:?} MiB were read");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_error_of_the_producer_never_looks_like_a_whole_snapshot() {
    let follower = Follower::start().await;
    // The pieces before the error would be a valid snapshot.
    let (fail, failed) = oneshot::channel();
    let pieces = valid().chain(stream::once(async { Err(failed.await.unwrap()) }));
    let (sent, ()) = tokio::join!(follower.send(1, pieces), async {
        follower.has_begun().await;
        fail.send(io::Error::other("the disk is gone")).unwrap();
    });
    assert_says(sent.unwrap_err(), "cannot send a snapshot: the disk is gone");
    follower.recovers().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cancelled_transfer_never_looks_like_a_whole_snapshot() {
    let follower = Follower::start().await;
    let (mut client, (cancel, cancelled)) = (follower.0.client().await, oneshot::channel());
    let (snapshot, cancelled) = (snapshot(valid().chain(stream::pending())), async { cancelled.await.unwrap() });
    let (sent, ()): (Sent, _) = tokio::join!(client.full_snapshot(vote(1), snapshot, cancelled, option()), async {
        follower.has_begun().await;
        cancel.send(ReplicationClosed::new("deposed")).unwrap();
    });
    std::assert_matches!(sent, Err(StreamingError::Closed(_)));
    follower.recovers().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_second_snapshot_is_refused_while_the_first_arrives() {
    let follower = Follower::start().await;
    let gate = follower.1.receiver.gate.write().await;
    let (first, ()) = tokio::join!(follower.send(1, valid()), async {
        follower.has_begun().await;
        assert_says(follower.send(1, valid()).await.unwrap_err(), "the group is receiving another snapshot");
        drop(gate);
    });
    first.unwrap();
    assert_eq!((follower.transfers().len(), follower.1.machine.commands()), (1, commands()));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_snapshot_in_memory_may_reach_its_limit_but_not_exceed_it() {
    let node = Node::<Named>::start(1, TCP);
    let (replica, mut client) = (node.join(0, calm()).await, node.client().await);
    let documents = |len| [Document { title: "x".repeat(len), fields: BTreeMap::new() }];
    let fitting = SNAPSHOT_LIMIT - image::<Named>(&documents(0)).len();
    let mut send = async |len| {
        let last_log_id = Some(log_id::<Named>(1, "leader".into(), 5));
        let meta = SnapshotMeta { last_log_id, last_membership: Default::default() };
        let (vote, snapshot) = (Vote::new_committed(1, "leader".into()), image::<Named>(&documents(len)));
        RaftNetworkV2::<Named>::full_snapshot(&mut client, vote, Snapshot { meta, snapshot }, pending(), option()).await
    };
    for len in [fitting + 1, 4 * fitting] {
        assert_says(send(len).await.unwrap_err(), "the snapshot exceeds the limit of 3145728 bytes");
    }
    assert!(replica.machine.commands().is_empty());
    send(fitting).await.unwrap();
    assert!(replica.machine.commands() == documents(fitting));
}

async fn a_stalled_producer_ends() {
    let follower = Follower::start().await;
    assert_says(follower.send(1, valid().chain(stream::pending())).await.unwrap_err(), "made no progress for 10s");
    follower.recovers().await;
}

/// This sender has no timer of its own, like a process that is frozen.
async fn a_silent_sender_ends() {
    let (follower, mut value) = (Follower::start().await, Vec::new());
    Postcard::encode(&(vote(1), snapshot(valid()).meta), &mut value).unwrap();
    let header = proto::Header {
        version: ucrpc_openraft::__private::VERSION,
        codec: "postcard".into(),
        cluster: CLUSTER.into(),
        group: 0,
        target: "1".into(),
    };
    let first = proto::Request { header: Some(header), value: value.into(), entries: Bytes::new() };
    let client = proto::raft_client::RaftClient::connect(&follower.0.address).await.unwrap();
    let requests = Streaming::new(stream::iter([Ok(first)]).chain(stream::pending()));
    assert_says(soon("the receiver's timer", client.snapshot(requests)).await.unwrap_err(), "made no progress for 10s");
    follower.recovers().await;
}

async fn a_stalled_receiver_ends() {
    let (follower, (pieces, taken)) = (Follower::start().await, huge());
    let gate = follower.1.receiver.gate.write().await;
    assert_says(follower.send(1, pieces).await.unwrap_err(), "made no progress for 10s");
    assert!(taken.load(Ordering::Relaxed) < 32, "{taken:?} MiB were read");
    until("the receiver is dropped", || follower.transfers() == [Transfer::Dropped]).await;
    drop(gate);
    follower.recovers().await;
}

/// It takes longer than the channel's timeout, and than a transfer may stall.
async fn a_slow_transfer_goes_on() {
    let follower = Follower::start().await;
    let trickle = stream::iter(0..11).then(|_| tokio::time::sleep(Duration::from_secs(1))).map(|()| Ok(Bytes::new()));
    follower.send(1, trickle.chain(valid())).await.unwrap();
    assert_eq!(follower.1.machine.commands(), commands());
}

/// The cases take over 10 s each, so they run side by side.
#[tokio::test(flavor = "multi_thread")]
async fn only_a_transfer_without_progress_is_ended() {
    tokio::join!(
        a_stalled_producer_ends(),
        a_silent_sender_ends(),
        a_stalled_receiver_ends(),
        a_slow_transfer_goes_on()
    );
}

//! Requests that are meant for someone else.

use openraft::network::{RPCOption, RaftNetworkV2};
use openraft::raft::{AppendEntriesRequest, TransferLeaderRequest, VoteRequest};
use openraft::{RaftNetworkFactory, Snapshot, Vote};
use ucrpc::{Bytes, Channel, Status};
use ucrpc_openraft::{Codec, Network, Postcard};

use crate::bed::{CLUSTER, Node, PATIENCE, TCP, assert_says, calm, proto};
use crate::kinds::{Json, Kind, Plain};

/// Returns the error of each method, or `None` where it succeeds.
async fn call_all<K: Codec>(address: &str, cluster: &str, group: u64, target: u64) -> [Option<String>; 5] {
    let network = Network::<Plain, K>::with_codec(cluster, |node| Channel::builder(&node.addr));
    let mut peer = network.group::<Bytes>(group).new_client(target, &Plain::node(address)).await;
    let (vote, option) = (Vote::new_committed(1, 9), || RPCOption::new(PATIENCE));
    let ballot = || VoteRequest::<Plain>::new(Vote::new(1, 9), None);
    let append = AppendEntriesRequest::<Plain> { vote, prev_log_id: None, entries: Vec::new(), leader_commit: None };
    let snapshot = Snapshot { meta: Default::default(), snapshot: Bytes::from_static(&[0]) };
    let transfer = TransferLeaderRequest::<Plain>::new(vote, 8, None);
    let snapshot = RaftNetworkV2::<Plain>::full_snapshot(&mut peer, vote, snapshot, std::future::pending(), option());
    [
        snapshot.await.err().map(|error| error.to_string()),
        peer.pre_vote(ballot(), option()).await.err().map(|error| error.to_string()),
        peer.vote(ballot(), option()).await.err().map(|error| error.to_string()),
        peer.append_entries(append, option()).await.err().map(|error| error.to_string()),
        peer.transfer_leader(transfer, option()).await.err().map(|error| error.to_string()),
    ]
}

#[tokio::test(flavor = "multi_thread")]
async fn every_method_refuses_another_cluster_group_node_or_codec() {
    let node = Node::<Plain>::start(1, TCP);
    let (replica, at) = (node.join(0, calm()).await, &node.address);
    for (errors, text) in [
        (call_all::<Postcard>(at, "other", 0, 1).await, r#"is for the cluster "other", but this is "test""#),
        (call_all::<Postcard>(at, CLUSTER, 5, 1).await, "this node has no raft group 5"),
        (call_all::<Postcard>(at, CLUSTER, 0, 2).await, r#"is for the node "2", but this is "1""#),
        (call_all::<Json>(at, CLUSTER, 0, 1).await, r#"is for the codec "json", but this is "postcard""#),
        (call_all::<Postcard>("nonsense://", CLUSTER, 0, 1).await, "nonsense"),
    ] {
        errors.into_iter().for_each(|error| assert_says(error.expect(text), text));
    }
    assert!(!replica.raft.is_initialized().await.unwrap(), "a refused request has changed the vote");
    assert_eq!(call_all::<Postcard>(at, CLUSTER, 0, 1).await, [const { None }; 5]);

    replica.raft.shutdown().await.unwrap();
    let errors = call_all::<Postcard>(at, CLUSTER, 0, 1).await;
    errors.into_iter().for_each(|error| assert_says(error.unwrap(), "the raft group has stopped"));
}

#[tokio::test(flavor = "multi_thread")]
async fn another_version_and_malformed_requests_are_refused() {
    let node = Node::<Plain>::start(1, TCP);
    let replica = node.join(0, calm()).await;
    let client = proto::raft_client::RaftClient::connect(&node.address).await.unwrap();
    let good =
        proto::Header { version: 2, codec: "postcard".into(), cluster: CLUSTER.into(), group: 0, target: "1".into() };
    for (header, text) in [
        (Some(proto::Header { version: 1, ..good.clone() }), "has version 1 of ucrpc-openraft's format, but this is 2"),
        (Some(proto::Header { version: 3, ..good.clone() }), "run the same release on all nodes"),
        (Some(proto::Header { cluster: vec![b'\n'; 100_000].into(), ..good.clone() }), r#"the cluster "\n\n"#),
        (None, "the request has no header"),
        (Some(good.clone()), "postcard cannot read a raft message"),
    ] {
        let status = client.append(proto::Request { header, ..Default::default() }).await.unwrap_err();
        assert_eq!(status.code(), Status::invalid_argument("").code());
        assert!(status.message().len() < 300);
        assert_says(status, text);
    }

    let ballot = postcard::to_vec(&VoteRequest::<Plain>::new(Vote::new(7, 9), None)).unwrap();
    for (version, has_voted) in [(1, false), (2, true)] {
        let header = Some(proto::Header { version, ..good.clone() });
        let reply = client.vote(proto::Request { header, value: ballot.clone().into(), ..Default::default() }).await;
        assert_eq!((reply.is_ok(), replica.raft.is_initialized().await.unwrap()), (has_voted, has_voted));
    }
}

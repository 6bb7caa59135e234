//! Entries, votes and heartbeats between three nodes.

use std::collections::BTreeMap;
use std::process::Command as Process;
use std::time::Duration;

use openraft::async_runtime::WatchReceiver;
use openraft::{Config, ReadPolicy, ServerState};
use testkit::relay::{Pass, Relay};
use testkit::wait::until;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use ucrpc::Channel;
use ucrpc_openraft::{Blob, Network};

use crate::bed::{CLUSTER, Group, PATIENCE, Proxy, TCP, calm, noise, soon, three};
use crate::kinds::{Command, Document, Field, Named, Plain};

async fn commit_over(listen: &str, transport: &str) {
    let nodes = three::<Plain>(listen);
    let mut group = Group::start(&nodes, 0, 0, calm()).await;
    // `auto://` may begin on TCP.
    soon(transport, async {
        while !nodes[1..].iter().all(|node| node.seen().last().unwrap().transport.starts_with(transport)) {
            group.write(Command::Text("are we there?".into())).await;
        }
    })
    .await;
    for len in [1, 256, 4096, 100_000, 1 << 20, 5 << 20] {
        group.write(Command::Data(noise(len as u64, len))).await;
    }
    // Blobs that are copied and blobs that are not, in more pieces than a system call takes at once.
    group
        .write(Command::List((0..3000).map(|seed| Command::Data(noise(seed, 700 + seed as usize % 3 * 400))).collect()))
        .await;
    group.agree().await;
    for node in &nodes[1..] {
        let with_blobs: Vec<_> = node.seen().into_iter().filter(|seen| seen.attachment > 0).collect();
        assert!(!with_blobs.is_empty());
        assert!(with_blobs.iter().all(|seen| seen.transport.starts_with(transport)), "{with_blobs:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn three_nodes_commit_over_tcp() {
    commit_over(TCP, "tcp").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn three_nodes_commit_over_shared_memory() {
    commit_over("auto://127.0.0.1:0", "shared memory").await;
}

/// UCX reads its settings once, so the test runs itself in a child process.
#[tokio::test(flavor = "multi_thread")]
async fn three_nodes_commit_over_ucx() {
    if std::env::var_os("RAFT_TEST_CHILD").is_some() {
        return commit_over("ucx://127.0.0.1:0", "ucx").await;
    }
    let mut child = Process::new(std::env::current_exe().unwrap());
    child.arg("three_nodes_commit_over_ucx").env("RAFT_TEST_CHILD", "1").env("UCX_TLS", "posix");
    let output = child.output().unwrap();
    let text = String::from_utf8_lossy(&output.stdout) + String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success() && text.contains(" 1 passed"), "{text}");
}

#[tokio::test(flavor = "multi_thread")]
async fn blobs_anywhere_in_an_entry_travel_in_the_attachment() {
    let nodes = three::<Plain>(TCP);
    let mut group = Group::start(&nodes, 0, 0, calm()).await;
    let blobs = [("a", Some(noise(1, 30_000))), ("b", None), ("c", Some(Blob::default())), ("d", Some(noise(2, 5000)))];
    let map = Command::Map { before: 1, blobs: blobs.map(|(key, blob)| (key.to_owned(), blob)).into(), after: 2 };
    let inner = Command::List(vec![Command::Data(noise(3, 1)), map, Command::Text("between".into())]);
    group.write(Command::Data(Blob::default())).await;
    group.write(Command::List(vec![Command::Data(noise(4, 70_000)), inner, Command::Data(Blob::default())])).await;
    group.write(Command::Text("no blob".into())).await;
    group.agree().await;
    for seen in [nodes[1].seen(), nodes[2].seen()] {
        assert_eq!(seen.iter().map(|seen| seen.attachment).max(), Some(105_001));
        assert!(seen.iter().all(|seen| seen.message < 1000), "{seen:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn own_ids_and_nodes_work_with_json_and_untagged_and_flattened_fields() {
    let nodes = three::<Named>(TCP);
    let mut group = Group::start(&nodes, 0, 0, calm()).await;
    let fields = [
        ("count", Field::Number(3)),
        ("checked", Field::Checked { file: noise(1, 10_000), checksum: 9 }),
        ("file", Field::File { file: noise(2, 20_000) }),
        ("empty", Field::File { file: Blob::default() }),
        ("text", Field::Text("x".into())),
    ];
    let fields = BTreeMap::from(fields.map(|(name, field)| (name.to_owned(), field)));
    group.write(Document { title: "all fields".into(), fields }).await;
    group.write(Document { title: "none".into(), fields: BTreeMap::new() }).await;
    group.agree().await;
    assert_eq!(nodes[1].seen().iter().map(|seen| seen.attachment).max(), Some(30_000));
}

#[tokio::test(flavor = "multi_thread")]
async fn leadership_is_handed_over() {
    let nodes = three::<Plain>(TCP);
    let mut group = Group::start(&nodes, 0, 0, calm()).await;
    group.raft().trigger().transfer_leader(2).await.unwrap();
    group.leader = 2;
    group.raft().wait(Some(PATIENCE)).applied_index_at_least(Some(2), "the new leader's first entry").await.unwrap();
    group.write(Command::Text("to the new leader".into())).await;
    group.agree().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_batch_of_over_64_mib_reaches_a_follower_that_was_away() {
    let nodes = three::<Plain>(TCP);
    let mut group = Group::start(&nodes, 0, 0, calm()).await;
    nodes[2].groups.remove(0).unwrap();
    // openraft may read one batch before the follower returns and one afterwards. The larger has at least 70 MiB.
    let data = noise(1, (1 << 20) + 140);
    for start in 0..140 {
        group.write(Command::Data(data.slice(start..start + (1 << 20)).into())).await;
    }
    assert!(group.replicas[2].machine.commands().is_empty());
    nodes[2].insert(0, &group.replicas[2]);
    group.agree().await;
    assert_eq!(nodes[2].seen().iter().map(|seen| seen.attachment).max(), Some(4 << 20));
}

#[tokio::test(flavor = "multi_thread")]
async fn groups_come_and_go_while_another_one_runs() {
    let nodes = three::<Plain>(TCP);
    let mut lasting = Group::start(&nodes, 0, 0, calm()).await;
    // The second round gives the number of a removed group to a new one.
    for round in 0..2 {
        let mut passing = Group::start(&nodes, 1, round, calm()).await;
        passing.write(Command::Text(format!("passing {round}"))).await;
        lasting.write(Command::Text(format!("lasting {round}"))).await;
        passing.agree().await;
        for node in &nodes {
            node.groups.remove(1).unwrap().shutdown().await.unwrap();
            assert!(node.groups.remove(1).is_none());
        }
        lasting.write(Command::Text("alone again".into())).await;
    }
    lasting.agree().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_hundred_groups_share_three_connections_and_keep_their_leaders() {
    // The times are long, so that a busy machine has enough CPU time for the heartbeats of all groups.
    let (election_timeout_min, election_timeout_max) = (7000, 7100);
    let config = Config {
        election_timeout_min,
        election_timeout_max,
        heartbeat_interval: 2000,
        enable_heartbeat: true,
        ..calm()
    };
    let (nodes, mut groups) = (three::<Plain>(TCP), Vec::new());
    for number in 0..100 {
        // Node 2 never leads, so all connections of node 0 come from node 1, and the other way round.
        let mut group = Group::start(&nodes, number, number as usize % 2, config.clone()).await;
        group.write(Command::Data(noise(number, 10_000))).await;
        groups.push(group);
    }
    // Without heartbeats, a follower would stand for election after the leader's lease and its own timeout.
    tokio::time::sleep(Duration::from_millis(2 * election_timeout_max + 4000)).await;
    for group in &groups {
        group.agree().await;
        for replica in &group.replicas {
            let metrics = replica.raft.metrics().borrow_watched().clone();
            assert_eq!((metrics.current_term, metrics.current_leader), (1, Some(group.leader as u64)));
        }
    }
    let connections = nodes.each_ref().map(|node| node.server.connection_infos().len());
    assert!(connections[0] <= 3 && connections[1] <= 3 && connections[2] <= 6, "{connections:?}");
}

const MARK: [u8; 32] = [0xee; 32];

/// A TCP proxy. A connection that carries `MARK` sets `blocked`, and forwards no request until that is cleared.
async fn proxy(to: &str, blocked: watch::Sender<bool>) -> String {
    let (listener, to) = (TcpListener::bind("127.0.0.1:0").await.unwrap(), to.replace("tcp://", ""));
    let address = format!("tcp://{}", listener.local_addr().unwrap());
    tokio::spawn(async move {
        while let Ok((client, _)) = listener.accept().await {
            let (mut requests, mut to_client) = client.into_split();
            let (mut responses, mut to_server) = TcpStream::connect(&to).await.unwrap().into_split();
            tokio::spawn(async move { tokio::io::copy(&mut responses, &mut to_client).await });
            let (blocked, mut buffer, mut was_blocked) = (blocked.clone(), vec![0; 1 << 16], false);
            tokio::spawn(async move {
                while let Ok(len @ 1..) = requests.read(&mut buffer).await {
                    if !was_blocked && buffer[..len].windows(MARK.len()).any(|bytes| bytes == MARK) {
                        was_blocked = true;
                        blocked.send_replace(true);
                        let _ = blocked.subscribe().wait_for(|blocked| !blocked).await;
                    }
                    to_server.write_all(&buffer[..len]).await?;
                }
                std::io::Result::Ok(())
            });
        }
    });
    address
}

#[tokio::test(flavor = "multi_thread")]
async fn heartbeats_are_answered_while_entries_are_stuck() {
    let (mut nodes, blocked) = (three::<Plain>(TCP), [(); 2].map(|()| watch::Sender::new(false)));
    for (node, blocked) in nodes[1..].iter_mut().zip(&blocked) {
        node.address = proxy(&node.address, blocked.clone()).await;
    }
    let group = Group::start(&nodes, 0, 0, calm()).await;
    let raft = group.raft().clone();
    let write = tokio::spawn(async move { raft.client_write(Command::Data(MARK.repeat(30_000).into())).await });
    until("both proxies block", || blocked.iter().all(|blocked| *blocked.borrow())).await;
    for _ in 0..3 {
        // It needs a follower's answer to a new heartbeat.
        soon("a read", group.raft().ensure_linearizable(ReadPolicy::ReadIndex)).await.unwrap();
    }
    assert!(!write.is_finished());
    blocked.iter().for_each(|blocked| _ = blocked.send_replace(false));
    soon("the write", write).await.unwrap().unwrap();
}

/// The follower reports a conflict at an entry that it acknowledges just afterwards. If that reached openraft, a debug assertion
/// would stop the leader.
#[tokio::test(flavor = "multi_thread")]
async fn an_append_that_overtakes_its_predecessor_does_not_stop_the_leader() {
    let nodes = three::<Plain>(TCP);
    let mut group = Group::start(&nodes, 0, 0, calm()).await;
    for round in 0..3 {
        nodes[1].tapped.lock().unwrap().swap_next = true;
        // Node 2 makes the quorum. At node 1, the news of the commit or the next entry overtakes this entry.
        group.write(Command::Data(noise(round, 100))).await;
        until("node 1 holds the entry", || !nodes[1].tapped.lock().unwrap().swap_next).await;
        group.write(Command::Text("the next entry".into())).await;
        group.agree().await;
    }
    let metrics = group.raft().metrics().borrow_watched().clone();
    assert_eq!((metrics.running_state, metrics.state), (Ok(()), ServerState::Leader));
}

#[tokio::test(flavor = "multi_thread")]
async fn entries_leave_a_mute_connection() {
    let mut nodes = three::<Plain>(TCP);
    let proxy = Proxy::new(&nodes[1].address);
    nodes[1].address = proxy.relay.address().to_owned();
    let mut group = Group::start(&nodes, 0, 0, calm()).await;
    proxy.mute();
    group.write(Command::Text("on a new connection".into())).await;
    group.agree().await;
}

/// Each entry needs twice the channel's timeout to cross the link.
#[tokio::test(flavor = "multi_thread")]
async fn entries_cross_a_link_that_is_too_slow_for_the_timeout() {
    let mut nodes = three::<Plain>(TCP);
    let slowly = |bytes: &[u8]| {
        std::thread::sleep(Duration::from_micros(bytes.len() as u64));
        Pass::All
    };
    let _relays = [1, 2].map(|follower| {
        let relay = Relay::start(&nodes[follower].address, move |link| link.forward_through(slowly, |_| Pass::All));
        nodes[follower].address = relay.address().to_owned();
        relay
    });
    nodes[0].network = Network::new(CLUSTER, |node: &openraft::BasicNode| {
        Channel::builder(&node.addr).timeout(Duration::from_millis(200))
    });

    let mut group = Group::start(&nodes, 0, 0, calm()).await;
    for seed in 0..3 {
        group.write(Command::Data(noise(seed, 400_000))).await;
    }
    group.agree().await;
}

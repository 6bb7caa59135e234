//! Peers that are paused, killed or unplugged with full queue pairs, and crowds under a limit on locked memory.

mod node;

use std::time::Duration;

use fastrand::Rng;
use libtest_mimic::Trial;
use testkit::{child, scale::scaled, wait::Wait};

use self::node::{Node, QUOTA};
use crate::cable::Cable;
use crate::store::PATIENCE;

const CASES: [(&str, fn()); 6] = [
    ("a_client_whose_sends_wait_stays_and_an_unplugged_one_does_not", waiting_is_no_cut),
    ("a_crowd_takes_tcp_and_learns_the_limit", a_crowd_takes_tcp),
    ("a_crowd_that_needs_ucx_is_served_beyond_the_guarantee", a_crowd_needs_ucx),
    ("a_silent_peer_leaves_the_whole_receive_quota_to_others", the_quota_stays_free),
    ("endpoints_that_were_closed_while_full_return_their_shares", shares_return),
    ("responses_that_a_silent_peer_has_yet_to_read_are_in_the_metrics", unread_is_shown),
];

const SEEDED: &str = "healthy_peers_notice_nothing_with_seed_";

/// So many calls of so many bytes fill a queue pair: each takes two sends.
const FILLING_CALLS: usize = 64;
const FILLING_LEN: usize = 12_000;

const PATIENTLY: Wait = Wait::up_to(PATIENCE).every(Duration::from_millis(20));

pub fn trials() -> Vec<Trial> {
    let seeded = (0..scaled(4, 40)).map(|seed| format!("{SEEDED}{seed}"));
    let names = CASES.iter().map(|(name, _)| (*name).to_owned()).chain(seeded);
    names.map(|name| child::trial(format!("silent/{name}"), &[])).collect()
}

pub fn run(runtime: &tokio::runtime::Runtime, name: &str) {
    match name.strip_prefix(SEEDED) {
        Some(seed) => draw_peers(seed.parse().expect("a seed")),
        None if name == "node" => runtime.block_on(node::main()),
        None => CASES.iter().find(|(case, _)| *case == name).expect("a case").1(),
    }
}

/// Returns how many of the new connections have RDMA. The others must name the limit.
fn connect(client: &mut Node, to: &str, count: usize) -> usize {
    let paths = client.ask(&format!("connect {count}"), to);
    let (rdma, tcp): (Vec<_>, Vec<_>) = paths.split('|').partition(|path| path.starts_with("ucx (rc_"));
    assert!(tcp.iter().all(|why| why.contains("may lock") && why.contains("ulimit -l")), "{tcp:?}");
    rdma.len()
}

/// Calls of all sizes succeed on the connections that the client has.
fn check(client: &mut Node, to: &str) {
    for len in [10, FILLING_LEN, 300_000] {
        client.ask(&format!("call 4 {len}"), to);
    }
    client.ask("finish", to);
}

/// Has the server keep the responses to so many connections.
fn hold_responses(server: &mut Node, client: &mut Node, to: &str, connections: usize) {
    client.ask(&format!("held {FILLING_CALLS} {FILLING_LEN}"), to);
    server.ask(&format!("await {}", connections * FILLING_CALLS), "");
}

fn fill_with_requests(client: &mut Node, to: &str) {
    client.ask(&format!("call {FILLING_CALLS} {FILLING_LEN}"), to);
}

/// Waits until a node posts no more sends, although its dispatcher runs.
fn await_standstill(node: &Node) {
    let mut last = 0;
    Wait::up_to(PATIENCE).every(Duration::from_millis(100)).blocking("the sends stop", || {
        assert!(node.page("/health").ends_with("OK\n"));
        let sends = node.count("rdma_sends");
        std::mem::replace(&mut last, sends) == sends
    });
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Fate {
    Healthy,
    Paused,
    Killed,
    Unplugged,
}

/// The hub serves some of the peers and calls the others. A witness and the hub call each other throughout.
fn draw_peers(seed: u64) {
    let mut rng = Rng::with_seed(seed);
    let (mut hub, mut witness) = (Node::start([32, 256, 1024, 8192][seed as usize % 4]), Node::start(256));
    let to_hub = hub.address.clone();
    assert_eq!(connect(&mut witness, &to_hub, 1) + connect(&mut hub, &witness.address, 1), 2);

    let mut fates = [Fate::Healthy, Fate::Paused, Fate::Killed, Fate::Unplugged];
    rng.shuffle(&mut fates);
    let mut survivors = Vec::new();
    for fate in fates {
        let mut peer = Node::start(256);
        let is_client = rng.bool();
        let connections = rng.usize(6..20);
        eprintln!("{fate:?}, with {connections} connections; is a client: {is_client}");
        if is_client {
            connect(&mut peer, &to_hub, connections);
            hold_responses(&mut hub, &mut peer, &to_hub, connections);
        } else {
            connect(&mut hub, &peer.address, connections);
        }

        if fate != Fate::Healthy {
            peer.process.pause();
            peer.set_cable(if fate == Fate::Unplugged { Cable::Unplugged } else { Cable::Working });
        }
        if is_client {
            hub.ask("release", "");
        } else {
            fill_with_requests(&mut hub, &peer.address);
        }
        await_standstill(&hub);

        if fate == Fate::Killed {
            hub.ask("close", &peer.address);
            drop(peer);
        } else {
            survivors.push(peer);
        }
        check(&mut witness, &to_hub);
        check(&mut hub, &witness.address);
    }

    for mut peer in survivors {
        peer.set_cable(Cable::Working);
        peer.process.resume();
        peer.ask("finish", &to_hub);
        hub.ask("finish", &peer.address);
    }
}

/// Fills all connections of a crowd at once, which is when the server pins most. Returns how many have RDMA.
fn serve_crowd(scheme: &str, connections: usize) -> usize {
    let (mut server, mut crowd) = (Node::start(24), Node::start(1024));
    let to = server.address.replace("auto", scheme);
    let over_rdma = connect(&mut crowd, &to, connections);

    crowd.ask(&format!("held 12 {FILLING_LEN}"), &to);
    server.ask(&format!("await {}", 12 * connections), "");
    crowd.process.pause();
    server.ask("release", "");
    await_standstill(&server);

    crowd.process.resume();
    crowd.ask("finish", &to);
    over_rdma
}

fn a_crowd_takes_tcp() {
    let over_rdma = serve_crowd("auto", 50);
    assert!((16..50).contains(&over_rdma), "{over_rdma}");
}

fn a_crowd_needs_ucx() {
    assert_eq!(serve_crowd("ucx", 160), 160);
}

fn the_quota_stays_free() {
    let [mut server, mut silent, mut healthy] = [1024; 3].map(Node::start);
    let to = server.address.clone();
    assert_eq!(connect(&mut silent, &to, 12) + connect(&mut healthy, &to, 1), 13);

    // The server finds the announcements when it can no longer read their bodies. They need more than its quota.
    server.process.pause();
    silent.ask(&format!("call 1 {}", QUOTA / 8), &to);
    PATIENTLY.blocking("the bodies are announced", || silent.ask("sending", &to) == "12");
    await_standstill(&silent);
    silent.process.pause();
    silent.set_cable(Cable::Unplugged);
    server.process.resume();
    // It stays so only until the server finds the peer silent.
    PATIENTLY.blocking("the quota is used up", || {
        server.ask("receiving", "").parse::<usize>().is_ok_and(|bytes| bytes > QUOTA / 2)
            || server.page("/status").contains("B of requests")
    });

    healthy.ask(&format!("call 2 {}", QUOTA - 4096), &to);
    healthy.ask("finish", &to);
    PATIENTLY.blocking("/status names the silent connections", || {
        let page = server.page("/status");
        let is_named = |line: &str| line.contains("the client on 127.0.0.1:") && line.contains("B of requests");
        testkit::wait::holds(page.lines().any(is_named) && page.contains("7 more connections are silent"), || page)
    });

    silent.set_cable(Cable::Working);
    silent.process.resume();
    silent.ask("finish", &to);
}

/// The responses are so few that all of them are announced.
fn unread_is_shown() {
    const LEN: usize = 300_000;
    let [mut server, mut client] = [1024; 2].map(Node::start);
    let to = server.address.clone();
    let metric = |server: &Node, name: &str| {
        let page = server.page("/metrics");
        page.lines().find_map(|line| line.strip_prefix(name)?.trim().parse::<usize>().ok()).expect("the metric")
    };
    assert_eq!(connect(&mut client, &to, 1), 1);
    assert!(metric(&server, "ucrpc_memory_ucx_worker_bytes") > 4 << 20);

    client.ask(&format!("held 3 {LEN}"), &to);
    server.ask("await 3", "");
    client.process.pause();
    server.ask("release", "");
    PATIENTLY.blocking("the responses count", || metric(&server, "ucrpc_server_unread_bytes") / LEN == 3);

    client.process.resume();
    client.ask("finish", &to);
    PATIENTLY.blocking("nothing waits", || metric(&server, "ucrpc_server_unread_bytes") == 0);
}

/// The client's only worker has room for one round of connections, and not for two.
fn shares_return() {
    const CONNECTIONS: usize = 20;
    let (mut client, server) = (Node::start(24), Node::start(256));
    assert_eq!(connect(&mut client, &server.address, CONNECTIONS), CONNECTIONS);

    server.process.pause();
    fill_with_requests(&mut client, &server.address);
    await_standstill(&client);
    client.ask("close", &server.address);
    PATIENTLY.blocking("the endpoints are closed", || client.ask("endpoints", "") == "0");

    let other = Node::start(256);
    assert!(connect(&mut client, &other.address, CONNECTIONS) < CONNECTIONS, "full queue pairs keep their shares");
    check(&mut client, &other.address);

    server.process.resume();
    PATIENTLY.blocking("the shares are free", || {
        client.ask("close", &other.address);
        PATIENTLY.blocking("the endpoints are closed", || client.ask("endpoints", "") == "0");
        connect(&mut client, &other.address, CONNECTIONS) == CONNECTIONS
    });
}

/// Both processes answer on their sockets, and nothing of theirs arrives over RDMA.
fn waiting_is_no_cut() {
    let [mut server, mut waiting, mut unplugged] = [256; 3].map(Node::start);
    let to = server.address.clone();
    assert_eq!(connect(&mut waiting, &to, 1), 1);
    // With calls in flight, its own PINGs take the socket.
    hold_responses(&mut server, &mut waiting, &to, 1);
    waiting.set_cable(Cable::SendsWait);
    fill_with_requests(&mut waiting, &to);
    PATIENTLY.blocking("the keepalive's deadline passes", || server.page("/status").contains("is silent"));

    assert_eq!(connect(&mut unplugged, &to, 1), 1);
    unplugged.set_cable(Cable::Unplugged);
    unplugged.ask(&format!("call 8 {FILLING_LEN}"), &to);
    PATIENTLY.blocking("a connection ends", || server.ask("endpoints", "") == "1");

    waiting.set_cable(Cable::Working);
    server.ask("release", "");
    waiting.ask("finish", &to);
}

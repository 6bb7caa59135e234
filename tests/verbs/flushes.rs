//! Connections end with posts in their queue pairs, on a dispatcher that never spins and that only events wake.

use std::time::Duration;

use futures_util::future::join_all;
use libtest_mimic::Trial;
use testkit::{
    backends::card_lane,
    child::{self, Peer},
    wait::until,
};
use ucrpc::{Bytes, Channel, Dispatcher, DispatcherConfig, WaitPolicy};

use crate::{
    cable::Cable,
    counts::Counts,
    store::{self, KEEP, PATIENCE, RETURN, echo_client::EchoClient, request},
};

const CASE: &str = "a_lost_peers_pairs_are_destroyed_without_another_wake_up";
const LAST: &str = "the_pairs_of_the_only_peer_are_destroyed_and_the_next_one_is_heard";

/// Posts fail only when their pair is closed, and complete long after that. A stale index hides the completions that are left.
macro_rules! variables {
    ($($more:expr),*) => { &[("CARD_RETRY_MS", "600000"), ("CARD_FLUSH_MS", "80"), ("CARD_MISSED_EVENTS", "1"), $($more),*] };
}

/// The connections to the lost peer, and the messages on each that it never acknowledges. Those fill no queue pair, and
/// complete no operation of ours, because UCX has copied them.
const CONNECTIONS: usize = 6;
const UNACKNOWLEDGED: usize = 10;

/// Each request of this length takes one post of its own.
const REQUEST: usize = 5000;

pub fn trials() -> Vec<Trial> {
    // On a ConnectX, these take `rc_mlx5` with DEVX, `rc_verbs`, and `rc_mlx5` without DEVX.
    let ways: [(&str, &'static [_]); 3] = [
        ("on_auto", variables![]),
        ("on_ucx", variables![("SCHEME", "ucx"), ("UCX_TLS", "rc,ud")]),
        ("without_devx", variables![("SCHEME", "ucx"), ("UCX_TLS", "rc_x,ud")]),
    ];
    let ways = ways.into_iter().take(if card_lane().contains("mlx5") { 3 } else { 2 });
    ways.flat_map(|(way, variables)| [CASE, LAST].map(|case| child::trial(format!("flushes/{case}_{way}"), variables)))
        .collect()
}

fn start() -> (Peer, String) {
    let mut server = Peer::start("store", "serve");
    let address = server.read_address();
    (server, address)
}

async fn connect(address: &str, dispatcher: &Dispatcher) -> EchoClient {
    let channel = Channel::builder(address).on(dispatcher).transport(store::connection(PATIENCE / 2));
    let channel = channel.timeout(10 * PATIENCE).connect().await.expect("a connection");
    channel.connected().await.expect("a connection");

    let client = EchoClient::new(channel);
    assert!(store::path(&client).contains("rc_"), "{}", store::path(&client));
    client.echo(request(KEEP)).attachment(block()).await.expect("a call");
    client
}

fn block() -> Bytes {
    Bytes::from(vec![7; 1 << 20])
}

pub async fn run(case: &str) {
    let config = DispatcherConfig::default().wait(WaitPolicy::Event).detector(Duration::from_secs(3600));
    let dispatcher = Dispatcher::spawn(config).expect("a thread");
    let ((_healthy, other), (server, address)) = (start(), start());
    let pairs = || Counts::of(std::process::id()).get("queue_pairs");

    // UCX stops polling an interface when its last endpoint ends.
    let neighbour = if case.starts_with(LAST) { None } else { Some(connect(&other, &dispatcher).await) };
    let mut clients = vec![connect(&address, &dispatcher).await];
    let with_one = pairs();
    clients.extend(join_all((1..CONNECTIONS).map(|_| connect(&address, &dispatcher))).await);
    Cable::Unplugged.set(&server);
    let callers = clients.iter().cycle().take(CONNECTIONS * UNACKNOWLEDGED);
    let calls: Vec<_> = callers.map(|it| tokio::spawn(it.echo(request(vec![1; REQUEST])).into_future())).collect();
    // The card counts no post that waits for its peer.
    tokio::time::sleep(Duration::from_millis(200)).await;

    drop((server, clients));
    for result in join_all(calls).await {
        result.expect("no panic").expect_err("the server is gone");
    }
    until("UCX destroys the queue pairs", || pairs() < with_one).await;
    let neighbour = match neighbour {
        Some(neighbour) => neighbour,
        None => connect(&other, &dispatcher).await,
    };
    assert!(*neighbour.echo(request(RETURN)).await.expect("a call").attachment() == block());
}

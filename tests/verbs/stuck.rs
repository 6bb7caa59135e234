//! RDMA goes silent during a transfer, or is only slow. The card never gives up here, and TCP works.

use std::time::Duration;

use futures_util::future::join_all;
use libtest_mimic::Trial;
use testkit::child::{self, Peer, parent_line};
use testkit::echo::{EchoClient, EchoRequest, EchoServer, Seen, Service, Way};
use testkit::wait::until;
use tokio::{task::JoinHandle, time::sleep};
use ucrpc::transport::{ConnectionConfig, ListenConfig};
use ucrpc::{Bytes, Channel, Server, Streaming};

use crate::{cable::Cable, store::PATIENCE};

/// Its credit is not returned at once, so both sides count as busy from then on, and ping on their sockets.
const BLOCK: usize = 128 << 10;

/// Longer than it takes to find a stuck transfer.
const A_WHILE: Duration = Duration::from_secs(4);

const SLOW: &[(&str, &str)] = &[("CARD_MBIT", "20")];

pub fn trials() -> Vec<Trial> {
    let cases: [(_, &[_]); 5] = [
        ("what_can_leave_takes_tcp_and_the_rest_waits", &[("CARD_RETRY_MS", "600000")]),
        ("unread_requests_do_not_run_after_their_client_has_left", &[("CARD_RETRY_MS", "600000")]),
        ("one_slow_body_stays", SLOW),
        ("a_slow_queue_stays", SLOW),
        ("calls_stay_with_a_paused_or_held_up_server", &[("CARD_RETRY_MS", "600000")]),
    ];
    cases.map(|(name, environment)| child::trial(format!("stuck/{name}"), environment)).into()
}

pub async fn run(case: &str) {
    match case {
        "serve" => serve().await,
        "what_can_leave_takes_tcp_and_the_rest_waits" => unplugged().await,
        "unread_requests_do_not_run_after_their_client_has_left" => unread().await,
        "one_slow_body_stays" => slow(1, 8 << 20).await,
        "a_slow_queue_stays" => slow(64, BLOCK).await,
        "calls_stay_with_a_paused_or_held_up_server" => _ = tokio::join!(hindered(true), hindered(false)),
        _ => panic!("there is no case {case}"),
    }
}

fn config() -> ConnectionConfig {
    ConnectionConfig::default().connect_timeout(PATIENCE).prove_timeout(PATIENCE / 2)
}

/// Answers each line with the number of handlers that have started.
async fn serve() {
    let (service, seen) = Service::new(Way::Local);
    let server = Server::builder().service(EchoServer::new(service));
    let server = server.transport(ListenConfig::default().connection(config().send_queue_frames(1)));
    let server = server.listen("auto://127.0.0.1:0").start().expect("a server");
    println!("listening on {}", server.address());
    while tokio::task::spawn_blocking(parent_line).await.expect("no panic").is_some() {
        println!("{}", Seen::get(&seen.started));
    }
}

fn start() -> (Peer, String) {
    let mut server = Peer::start_with("stuck", "serve", &[("UCX_LOG_FILE", "stderr")]);
    let address = server.read_address();
    (server, address)
}

fn started(server: &mut Peer) -> usize {
    server.write_line("");
    server.read_line().parse().expect("a number")
}

/// Makes one call.
async fn connect(builder: ucrpc_rpc::client::ChannelBuilder) -> EchoClient<Channel> {
    let client = EchoClient::new(builder.transport(config()).timeout(PATIENCE).connect().await.expect("a connection"));
    client.caller().connected().await.expect("a connection");
    check([echo(&client, BLOCK, false)], "ucx").await;
    client
}

/// Starts a call, which returns the transport of its answer.
fn echo(client: &EchoClient<Channel>, len: usize, is_repeatable: bool) -> JoinHandle<&'static str> {
    let sent = Bytes::from(fastrand::u64(..).to_le_bytes().repeat(len / 8));
    let call = client.echo(EchoRequest::default()).attachment(sent.clone()).repeatable(is_repeatable).into_future();
    tokio::spawn(async move {
        let response = call.await.expect("a call");
        assert!(*response.attachment() == sent, "wrong bytes");
        response.stats().transport
    })
}

async fn check(calls: impl IntoIterator<Item = JoinHandle<&'static str>>, transport: &str) {
    for result in join_all(calls).await {
        assert_eq!(result.expect("no panic"), transport);
    }
}

async fn unplugged() {
    let (mut server, address) = start();
    let single = || connect(Channel::builder(&address));
    let (repeating, abandoning, mixed, streaming) = tokio::join!(single(), single(), single(), single());
    let patient = connect(Channel::builder(&address).outage_timeout(PATIENCE)).await;
    let cluster = connect(Channel::cluster(format!("list://{address}"))).await;
    let (mut sender, requests) = Streaming::channel(1);
    let mut replies = streaming.chat(requests).await.expect("a stream");
    let before = started(&mut server);

    Cable::Unplugged.set(&server);
    let waiting = [(&mixed, false), (&mixed, true), (&patient, true), (&cluster, false)];
    let waiting = waiting.map(|(client, is_repeatable)| echo(client, BLOCK, is_repeatable));
    let abandoned = echo(&abandoning, BLOCK, false);
    sender.send(EchoRequest::default()).await.expect("room");

    // These are more than the budget for retries allows.
    check((0..40).map(|_| echo(&repeating, BLOCK, true)), "tcp").await;
    abandoned.abort();
    for client in [&abandoning, &streaming, &cluster] {
        let has_left = || client.caller().connection_infos().iter().all(|info| info.transport.to_string() == "tcp");
        until("the channel leaves its connection", has_left).await;
        check([echo(client, BLOCK, false)], "tcp").await;
    }
    let behind = echo(&mixed, 8, false);

    Cable::Working.set(&server);
    check(waiting.into_iter().chain([behind]), "ucx").await;
    replies.next().await.expect("a reply").expect("the stream has survived");
    assert_eq!(started(&mut server) - before, 40 + 3 + 5, "a request that was given up has run");
}

/// The server stops reading, because its responses wait.
async fn unread() {
    const CALLS: usize = 600;
    let (mut server, address) = start();
    let client = connect(Channel::builder(address)).await;

    Cable::SendsWait.set(&server);
    let keeps_connection = echo(&client, 8, false);
    // These are too long to share a send, and too short for a read.
    let calls: Vec<_> = (0..CALLS).map(|_| echo(&client, 9000, true)).collect();
    sleep(A_WHILE / 2).await;
    Cable::Unplugged.set(&server);
    sleep(A_WHILE).await;
    let before = started(&mut server);
    assert!(before < CALLS, "no request is unread");

    keeps_connection.abort();
    check(calls, "tcp").await;
    assert_eq!(started(&mut server), before + CALLS);
}

async fn slow(calls: usize, len: usize) {
    let (mut server, address) = start();
    let client = connect(Channel::builder(address)).await;
    check((0..calls).map(|_| echo(&client, len, true)), "ucx").await;
    assert_eq!(started(&mut server), 1 + calls);
}

async fn hindered(is_paused: bool) {
    let (server, address) = start();
    let client = connect(Channel::builder(address)).await;
    if is_paused {
        server.pause();
    } else {
        Cable::SendsWait.set(&server);
    }

    let calls = [BLOCK, 8].map(|len| echo(&client, len, true));
    sleep(A_WHILE).await;
    server.resume();
    Cable::Working.set(&server);
    check(calls, "ucx").await;
}

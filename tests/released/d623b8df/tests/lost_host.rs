//! Programs whose server's host is gone for a while, or for good, written against the release d623b8df. Do not edit them.

#![allow(deprecated, clippy::all, reason = "programs of users")]

#[path = "../../0ad3bee0/tests/lost_host/network.rs"]
mod network;

use std::time::{Duration, Instant};

use network::Network;
use released_d623b8df::{
    Numbers,
    journal::{Record, journal_client::JournalClient, journal_server::JournalServer},
};
use tokio::time::{sleep, timeout};
use ucrpc::{Channel, Code, Dispatcher, DispatcherConfig, Server, Streaming};

const HOST: &str = "127.0.0.2";
const LONG: Duration = Duration::from_secs(120);

/// Longer than the keepalive's deadline, at which calls fail by default.
const OUTAGE: Duration = Duration::from_secs(5);

/// Real hosts share no memory.
fn apart() -> Dispatcher {
    Dispatcher::spawn(DispatcherConfig::default().shared_memory(false).ucx(false)).unwrap()
}

fn serve(scheme: &str, numbers: Numbers) -> Server {
    let server = Server::builder().on(apart()).service(JournalServer::new(numbers));
    server.listen(format!("{scheme}://{HOST}:8000")).start().unwrap()
}

/// Returns a client whose connection has carried a call, and is the one that it keeps.
async fn connect(server: &Server, outage_timeout: Option<Duration>) -> JournalClient {
    let mut builder = Channel::builder(server.address()).on(apart()).timeout(LONG);
    if let Some(outage_timeout) = outage_timeout {
        builder = builder.outage_timeout(outage_timeout);
    }
    let channel = builder.connect().await.unwrap();
    channel.connected().await.unwrap();

    let client = JournalClient::new(channel);
    client.append(Record { number: 0 }).await.unwrap();
    client
}

async fn calls_and_streams_survive_an_outage(network: &Network, scheme: &str) {
    let numbers = Numbers::default();
    let server = serve(scheme, numbers.clone());
    let (waiting, by_default) = (connect(&server, Some(LONG)).await, connect(&server, None).await);

    let (mut sender, requests) = Streaming::channel(1);
    let mut records = by_default.follow(requests).await.unwrap();
    sender.send(Record { number: 1 }).await.unwrap();
    assert_eq!(records.next().await.unwrap().unwrap().number, 1);

    network.lose(HOST);
    sender.send(Record { number: 2 }).await.unwrap();
    let mut calls = Vec::new();
    for number in 1..=10 {
        calls.push(tokio::spawn(waiting.append(Record { number }).into_future()));
        sleep(OUTAGE / 10).await;
    }
    network.restore();

    for call in calls {
        call.await.unwrap().unwrap();
    }
    assert_eq!(*numbers.0.lock().unwrap(), [0, 0, 1, 2, 3, 4, 5, 6, 7, 8, 9, 10]);
    assert_eq!(timeout(LONG, records.next()).await.expect("it goes on").unwrap().unwrap().number, 2);
}

async fn the_outage_timeout_ends_the_wait(network: &Network, scheme: &str) {
    let server = serve(scheme, Numbers::default());
    let (waiting, at_once) = (connect(&server, Some(OUTAGE)).await, connect(&server, Some(Duration::ZERO)).await);
    let (_sender, requests) = Streaming::channel(1);
    let mut records = at_once.follow(requests).await.unwrap();

    network.lose(HOST);
    let lost = Instant::now();
    let status = waiting.append(Record { number: 1 }).await.unwrap_err();
    assert_eq!(status.code(), Code::ETIMEDOUT, "{status}");
    assert!(lost.elapsed() > OUTAGE / 2);

    // By default, a stream would wait for 30 s.
    let end = timeout(Duration::from_secs(10), records.next()).await.expect("it ends");
    assert_eq!(end.expect("an error").unwrap_err().code(), Code::ETIMEDOUT);
}

macro_rules! on_both_schemes {
    ($($program:ident),* $(,)?) => {$(
        mod $program {
            on_both_schemes!($program: tcp auto);
        }
    )*};
    ($program:ident: $($scheme:ident)*) => {$(
        #[test]
        #[ignore = "needs network namespaces and nftables: cargo xtask test netns"]
        fn $scheme() {
            crate::Network::run(async |network| crate::$program(network, stringify!($scheme)).await);
        }
    )*};
}

on_both_schemes!(calls_and_streams_survive_an_outage, the_outage_timeout_ends_the_wait);

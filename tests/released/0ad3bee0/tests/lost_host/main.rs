//! Programs that lose a server's host during a call, written against the release 0ad3bee0. Do not edit them.
//!
//! Their calls have the default timeout, so a loss that is noticed too late shows as `ERPCTIMEDOUT`.

#![allow(deprecated, clippy::all, reason = "programs of users")]

mod network;

use std::{sync::Mutex, time::Duration};

use network::Network;
use released_0ad3bee0::nodes::{
    Answer, Request,
    node_client::NodeClient,
    node_server::{Node, NodeServer},
};
use tokio::sync::Notify;
use ucrpc::{CallContext, Channel, ChannelBuilder, Code, Dispatcher, DispatcherConfig, Server, Status, Streaming};

const HOSTS: [&str; 2] = ["127.0.0.2", "127.0.0.3"];
const HANGING: Request = Request { hangs: true };
const QUICK: Request = Request { hangs: false };

/// The hosts that have begun the watched call. Each test has a process of its own.
static RUNS: Mutex<Vec<&str>> = Mutex::new(Vec::new());
static HAS_BEGUN: Notify = Notify::const_new();

struct Host(&'static str);

impl Host {
    /// Returns true for the first run of the watched call.
    fn begin(&self) -> bool {
        let mut runs = RUNS.lock().unwrap();
        runs.push(self.0);
        HAS_BEGUN.notify_one();
        runs.len() == 1
    }
}

impl Node for Host {
    async fn write(&self, _: &mut CallContext, request: Request) -> Result<Answer, Status> {
        if request.hangs && self.begin() {
            std::future::pending::<()>().await;
        }
        Ok(Answer { host: self.0.into() })
    }

    async fn read(&self, cx: &mut CallContext, request: Request) -> Result<Answer, Status> {
        self.write(cx, request).await
    }

    async fn follow(&self, _: &mut CallContext, answers: Streaming<Answer>) -> Result<Streaming<Answer>, Status> {
        self.begin();
        Ok(answers)
    }
}

/// Real hosts share no memory.
fn apart() -> Dispatcher {
    Dispatcher::spawn(DispatcherConfig::default().shared_memory(false).ucx(false)).unwrap()
}

fn serve(scheme: &str, host: &'static str) -> Server {
    let server = Server::builder().on(apart()).service(NodeServer::new(Host(host)));
    server.listen(format!("{scheme}://{host}:8000")).start().unwrap()
}

/// Returns a client that has had an answer from each of the hosts.
async fn connect(builder: ChannelBuilder, hosts: &[&str]) -> NodeClient {
    let client = NodeClient::new(builder.on(apart()).connect().await.unwrap());
    let greet = async {
        for host in hosts {
            while client.write(QUICK).await.unwrap().host != *host {
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
        }
    };
    tokio::time::timeout(Duration::from_secs(60), greet).await.expect("each host gets calls");
    client
}

async fn alone(scheme: &str) -> (Server, NodeClient) {
    let server = serve(scheme, HOSTS[0]);
    let client = connect(Channel::builder(server.address()), &HOSTS[..1]).await;
    (server, client)
}

async fn cluster(scheme: &str) -> ([Server; 2], NodeClient) {
    let servers = HOSTS.map(|host| serve(scheme, host));
    let name = format!("list://{},{}", servers[0].address(), servers[1].address());
    (servers, connect(Channel::cluster(name), &HOSTS).await)
}

/// Loses the host that runs the watched call, and returns it.
async fn lose_its_host(network: &Network) -> &'static str {
    tokio::time::timeout(Duration::from_secs(60), HAS_BEGUN.notified()).await.expect("the call begins");
    let host = RUNS.lock().unwrap()[0];
    network.lose(host);
    host
}

fn assert_lost(status: Status) {
    assert_eq!(status.code(), Code::ETIMEDOUT, "{status}");
    assert!(!status.did_not_run(), "{status}");
}

async fn a_waiting_call_fails(network: &Network, scheme: &str) {
    let (_server, client) = alone(scheme).await;
    let (result, _) = tokio::join!(client.write(HANGING).into_future(), lose_its_host(network));
    assert_lost(result.unwrap_err());
}

async fn a_call_just_after_the_loss_fails(network: &Network, scheme: &str) {
    let (_server, client) = alone(scheme).await;
    network.lose(HOSTS[0]);
    assert_lost(client.write(QUICK).await.unwrap_err());
}

async fn a_cluster_fails_the_call_and_sends_later_ones_elsewhere(network: &Network, scheme: &str) {
    let (_servers, client) = cluster(scheme).await;
    let (result, lost) = tokio::join!(client.write(HANGING).into_future(), lose_its_host(network));
    assert_lost(result.unwrap_err());

    for _ in 0..20 {
        assert_ne!(client.write(QUICK).await.unwrap().host, lost);
    }
    assert_eq!(*RUNS.lock().unwrap(), [lost]);
}

async fn a_cluster_repeats_an_idempotent_call_elsewhere(network: &Network, scheme: &str) {
    let (_servers, client) = cluster(scheme).await;
    let (result, lost) = tokio::join!(client.read(HANGING).into_future(), lose_its_host(network));
    assert_eq!(*RUNS.lock().unwrap(), [lost, &result.unwrap().host]);
}

async fn a_cluster_ends_a_stream(network: &Network, scheme: &str) {
    let (_servers, client) = cluster(scheme).await;
    let (_sender, requests) = Streaming::channel(1);
    let mut answers = client.follow(requests).await.unwrap();
    lose_its_host(network).await;

    let end = tokio::time::timeout(Duration::from_secs(8), answers.next()).await.expect("it ends");
    assert_lost(end.expect("an error").unwrap_err());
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

on_both_schemes!(
    a_waiting_call_fails,
    a_call_just_after_the_loss_fails,
    a_cluster_fails_the_call_and_sends_later_ones_elsewhere,
    a_cluster_repeats_an_idempotent_call_elsewhere,
    a_cluster_ends_a_stream,
);

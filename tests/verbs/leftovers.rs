//! Handshakes that do not finish leave no queue pairs behind, and a worker does not remember its peers for ever.

use std::{
    fs, mem,
    sync::{Arc, Mutex, mpsc},
    time::Duration,
};

use libtest_mimic::Trial;
use rustix::process::{Pid, Signal, kill_process};
use testkit::{
    child::{self, Peer},
    relay::{Pass, Relay},
    wait::{Wait, holds},
};
use ucrpc::{
    Channel, Dispatcher, DispatcherConfig, Server,
    transport::{
        __private::{set_close_timeout, wear_workers_out_after},
        ListenConfig,
    },
};

use crate::{
    counts::Counts,
    hosts,
    store::{self, PATIENCE, Store, echo_client::EchoClient, echo_server::EchoServer, request},
};

const SOON: Wait = Wait::up_to(Duration::from_secs(20)).every(Duration::from_millis(5));

const CLOSE_TIMEOUT: Duration = Duration::from_millis(500);

const FULL_CARD: &str = "a_server_gives_up_a_client_whose_card_is_full";
const LOST_ACCEPT: &str = "a_client_frees_what_a_lost_accept_has_left";
const KILLED: &str = "an_unused_worker_ends_if_its_server_was_killed_before_the_accept";
const PAUSED: &str = "a_server_that_pauses_after_its_accept_leaves_nothing";
const MANY_PEERS: &str = "a_worker_that_has_met_many_peers_is_replaced";

const UCX: &[(&str, &str)] = &[("SCHEME", "ucx"), ("UCX_TLS", "rc,ud,tcp")];
const OVER_UD: &[(&str, &str)] = &[("UCX_TLS", "ud")];

pub fn trials() -> Vec<Trial> {
    let cases = [FULL_CARD, LOST_ACCEPT, KILLED, MANY_PEERS].map(|name| (name, "", &[][..]));
    let variants = [(FULL_CARD, "_on_ucx", UCX), (LOST_ACCEPT, "_on_ucx", UCX), (LOST_ACCEPT, "_over_ud", OVER_UD)];
    // The system's UCX gives a paused peer up.
    let paused = std::env::var_os("UCRPC_UCX_LIBRARY").map(|_| (PAUSED, "", &[][..]));
    let all = paused.into_iter().chain(cases).chain(variants);
    all.map(|(name, variant, variables)| child::trial(format!("leftovers/{name}{variant}"), variables)).collect()
}

pub async fn run(name: &str) {
    crate::late::limit_locked_memory(Some(1024));
    match name {
        "serve" => serve_on_one_dispatcher().await,
        "full" => connect_with_a_full_card().await,
        _ if name.starts_with(FULL_CARD) => full_card().await,
        _ if name.starts_with(LOST_ACCEPT) => lost_accept().await,
        PAUSED => paused().await,
        KILLED => killed().await,
        MANY_PEERS => many_peers().await,
        _ => panic!("there is no case {name}"),
    }
}

fn dispatcher() -> Dispatcher {
    Dispatcher::spawn(DispatcherConfig::default()).expect("a dispatcher")
}

fn queue_pairs() -> u64 {
    Counts::of(std::process::id()).get("queue_pairs")
}

fn serve(on: &Dispatcher) -> Server {
    let server = Server::builder().on(on).service(EchoServer::new(Store::default()));
    let server = server.transport(ListenConfig::default().connection(store::connection(PATIENCE / 2)));
    let scheme = std::env::var("SCHEME").unwrap_or_else(|_| "auto".to_owned());
    server.listen(format!("{scheme}://127.0.0.1:0")).start().expect("a server")
}

/// A second dispatcher would keep a worker with queue pairs of its own.
async fn serve_on_one_dispatcher() {
    let server = serve(&dispatcher());
    println!("listening on {}", server.address());
    tokio::task::spawn_blocking(child::parent_line).await.expect("no panic");
}

/// Makes one connection, and returns whether it has opened.
async fn attempt(address: &str, on: &Dispatcher) -> bool {
    on.connect(address, store::connection(PATIENCE / 2)).await.is_ok()
}

async fn connect(address: &str, on: &Dispatcher) -> EchoClient {
    let channel = Channel::builder(address).on(on).transport(store::connection(PATIENCE / 2)).timeout(PATIENCE);
    let channel = channel.connect().await.expect("a connection");
    channel.connected().await.expect("a connection");
    let client = EchoClient::new(channel);
    call_over_rdma(&client).await;
    client
}

async fn call_over_rdma(client: &EchoClient) {
    client.echo(request("")).attachment(vec![1; 64 << 10]).await.expect("a call");
    assert!(store::path(client).contains("/sim"), "{}", store::path(client));
}

/// The client of [`full_card`]. Its UCX acknowledges the server's requests, but cannot answer them.
async fn connect_with_a_full_card() {
    let (address, on) = (std::env::var("SERVER").expect("an address"), dispatcher());
    let lasting = connect(&address, &on).await;
    println!("connected");
    let wait = async || tokio::task::spawn_blocking(child::parent_line).await.expect("no panic");
    wait().await;

    let limit = std::env::var("CARD_HOST").expect("a host") + "/sys/class/infiniband/sim0/ports/1/max_qp";
    fs::write(limit, "1").expect("a planted port");
    for _ in 0..4 {
        attempt(&address, &on).await;
    }
    println!("tried");

    wait().await;
    call_over_rdma(&lasting).await;
}

async fn full_card() {
    set_close_timeout(CLOSE_TIMEOUT);
    let on = dispatcher();
    let server = serve(&on);
    let (host, address) = (hosts::plant("client", &[]), server.address().to_string());
    let variables = [("CARD_HOST", &*host), ("SERVER", &address), ("UCX_NET_DEVICES", "sim0:1")];
    let mut client = Peer::start_with("leftovers", "full", &variables);
    while client.read_line() != "connected" {}

    let (before, commands) = (queue_pairs(), Counts::of(std::process::id()));
    client.write_line("");
    while client.read_line() != "tried" {}
    let commands = Counts::of(std::process::id()).since(&commands).get("firmware_commands");
    assert!(commands >= 4, "the server has made no endpoints");

    let held = || (queue_pairs(), on.stats().ucx_endpoints);
    SOON.until("only the first connection is left", || holds(held() == (before, 1), || (held(), before))).await;
    client.write_line("");
    assert!(client.wait().success());
}

/// A relay that runs `action` instead of passing on an Accept, when this process's UCX has had time to answer the server's endpoint.
fn trap(server: &str, action: impl Fn() + Send + Sync + 'static) -> Relay {
    const ACCEPT: u8 = 2;
    Relay::start(server, move |link| {
        let hold = |bytes: &[u8]| {
            if !bytes.starts_with(b"UCRP") || bytes[5] != ACCEPT {
                return Pass::All;
            }
            action();
            Pass::ThenCut(0)
        };
        link.forward_through(|_| Pass::All, hold);
    })
}

/// Another connection keeps the client's worker alive, so only the server's notice can free the endpoints.
async fn lost_accept() {
    let mut server = Peer::start("store", "serve");
    let (address, on) = (server.read_address(), dispatcher());
    let lasting = connect(&address, &on).await;
    let before = queue_pairs();

    // Over UD, an endpoint has no queue pairs.
    let has_rc = store::path(&lasting).contains("rc_");
    let relay = trap(&address, move || SOON.blocking("a stray endpoint", || !has_rc || queue_pairs() > before));
    for _ in 0..3 {
        assert!(!attempt(relay.address(), &on).await);
        SOON.until("its queue pairs end", || holds(queue_pairs() == before, queue_pairs)).await;
    }
    assert_eq!(relay.cuts(), 3);

    // Both sides still count their endpoints alike, or closing the second connection would break the third.
    let (second, third) = (connect(&address, &on).await, connect(&address, &on).await);
    drop(second);
    SOON.until("two endpoints are left", || on.stats().ucx_endpoints == 2).await;
    call_over_rdma(&third).await;
    call_over_rdma(&lasting).await;
}

async fn killed() {
    set_close_timeout(CLOSE_TIMEOUT);
    let mut server = Peer::start("store", "serve");
    let (address, on) = (server.read_address(), dispatcher());
    let first = connect(&address, &on).await;
    let before = queue_pairs();

    let server = Mutex::new(Some(server));
    let relay = trap(&address, move || {
        SOON.blocking("a stray endpoint", || queue_pairs() > before);
        server.lock().expect("no panic").take();
    });
    assert!(!attempt(relay.address(), &on).await);
    assert_eq!(relay.cuts(), 1);

    drop(first);
    SOON.until("the worker ends", || holds(queue_pairs() == 0, queue_pairs)).await;
}

/// The pause outlasts the channel's first handshake, the close timeout, and the 30 s after which UD would give a peer up. Whether a late request
/// gets a new endpoint depends on a race, so there are several servers.
async fn paused() {
    set_close_timeout(CLOSE_TIMEOUT);
    let on = dispatcher();
    let mut servers = [(); 4].map(|()| Peer::start("leftovers", "serve"));
    let addresses = servers.each_mut().map(Peer::read_address);
    let pids = servers.each_ref().map(Peer::pid);
    let mut lasting = Vec::new();
    for address in &addresses {
        lasting.push(connect(address, &on).await);
    }
    let held = || (queue_pairs(), pids.map(|pid| Counts::of(pid).get("queue_pairs")));
    let before = held();

    let signal = |pid: u32, signal| kill_process(Pid::from_raw(pid as i32).expect("a pid"), signal).expect("our child");
    let (tell, has_stopped) = mpsc::channel();
    let mut tripped = Vec::new();
    for (address, pid) in addresses.iter().zip(pids) {
        let tell = Arc::new(Mutex::new(Some(tell.clone())));
        let relay = Relay::start(address, move |link| {
            // Only the Accept for RDMA follows other messages.
            let mut is_first = true;
            let stop = |bytes: &[u8]| {
                let is_accept = !mem::take(&mut is_first) && bytes.starts_with(b"UCRP\x01\x02");
                if let Some(tell) = tell.lock().expect("no panic").take_if(|_| is_accept) {
                    signal(pid, Signal::STOP);
                    _ = tell.send(());
                }
                Pass::All
            };
            link.forward_through(|_| Pass::All, stop);
        });
        let client = EchoClient::new(Channel::builder(relay.address()).on(&on).connect_lazy().expect("an address"));
        _ = client.echo(request("")).await;
        has_stopped.recv_timeout(PATIENCE).expect("an accept");
        tripped.push((client, relay));
    }

    tokio::time::sleep(Duration::from_secs(36)).await;
    pids.into_iter().for_each(|pid| signal(pid, Signal::CONT));
    for (client, _) in &tripped {
        client.echo(request("")).timeout(PATIENCE).await.expect("a call");
    }
    drop(tripped);
    Wait::up_to(PATIENCE * 2 / 3)
        .until("only the first connections are left", || holds(held() == before, || (held(), before)))
        .await;
}

async fn many_peers() {
    const PEERS: usize = 3;
    wear_workers_out_after(PEERS);
    let (on, of_lasting) = (dispatcher(), dispatcher());
    let server = serve(&on);
    let address = server.address().to_string();
    let lasting = connect(&address, &of_lasting).await;
    // The dispatcher's event sources are its listener, the socket of each connection, and each worker.
    let holds_only = async |what, connections: u64, workers: u64| {
        let wanted = (connections, 1 + connections + workers);
        let check = || {
            let stats = on.stats();
            holds((stats.connections, stats.sources) == wanted, || (stats.connections, stats.sources, wanted))
        };
        SOON.until(what, check).await;
    };

    for peers in 2..=PEERS + 1 {
        let job = dispatcher();
        drop(connect(&address, &job).await);
        holds_only("a second worker takes the peers beyond the limit", 1, 1 + u64::from(peers > PEERS)).await;
    }

    call_over_rdma(&lasting).await;
    drop(lasting);
    holds_only("the first worker ends with its last connection", 0, 1).await;
}

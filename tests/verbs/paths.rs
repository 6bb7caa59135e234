//! Which path channels take between kinds of real hosts, whose servers pause, restart and run out of queue pairs.
//!
//! Each case runs its client in a further process, which has a planted host of its own. The seeded test in
//! `transport/src/proto/rails/tests` has all kinds of hosts.

use std::{
    collections::{BTreeSet, VecDeque},
    fs,
    process::Command,
    sync::{
        LazyLock,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    thread,
    time::Duration,
};

use libtest_mimic::Trial;
use testkit::{
    child::{self, Peer, parent_line},
    hosts::{self, Kind, Link, Place, Port},
    process::Process,
    relay::{Pass, Relay, deliver_packets, lose_packets},
    wait::{holds, until},
};
use ucrpc::{CallContext, Channel, Dispatcher, DispatcherConfig, Server, Status};

use crate::store::{
    EchoRequest, EchoResponse, PATIENCE,
    echo_client::EchoClient,
    echo_server::{Echo, EchoServer},
    request,
};

/// The name of each case, and its client's host.
const CASES: [(&str, Kind); 11] = [
    ("a_gpu_host_takes_the_fabric_of_each_server", hosts::dgx_slower_storage),
    ("a_pause_of_the_server_is_no_fault_of_the_path", classic),
    ("a_pause_of_the_server_does_not_fail_ucx", classic),
    ("a_long_pause_costs_a_moment_on_tcp", classic),
    ("a_pause_of_the_client_is_no_fault_of_the_path", classic),
    ("restarts_are_no_fault_of_the_path", classic),
    ("a_crowd_reaches_the_fast_port", classic),
    ("a_crowd_waits_on_ucx", classic),
    ("a_late_handshake_tells_a_packet_in_flight_from_a_lost_host", classic),
    ("a_busy_channel_moves_in_order", classic),
    ("without_queue_pairs_channels_use_tcp", hosts::storage),
];

const PASSWORD: &[u8] = b"password";
const FAST: &str = "ucx (mlx5_0:1)";

/// Each process has only one, so that a case does the same with any number of cores.
static DISPATCHER: LazyLock<Dispatcher> =
    LazyLock::new(|| Dispatcher::spawn(DispatcherConfig::default()).expect("a thread"));

/// RoCE needs network devices, so here the port for management has InfiniBand.
fn classic(place: Place) -> Vec<Port> {
    hosts::classic(place).into_iter().map(|port| Port { link: Link::InfiniBand, ..port }).collect()
}

pub fn trials() -> Vec<Trial> {
    CASES.map(|(case, _)| child::trial(format!("paths/{case}"), &[("UCX_TLS", "rc")])).into()
}

fn in_fabric(name: &str) -> String {
    format!("{}/{name}", std::env::var("CARD_FABRIC").expect("the card"))
}

fn plant(number: u8, kind: Kind) -> String {
    let host = in_fabric(&format!("node{number}"));
    hosts::plant(host.as_ref(), number, &kind(Place { number, of: 3 }));
    host
}

fn set(host: &str, device: &str, file: &str, text: &str) {
    fs::write(format!("{host}/sys/class/infiniband/{device}/ports/1/{file}"), text).expect("a planted port");
}

/// Refuses a numbered call that has overtaken another, and neither answers the first one nor fetches its attachment.
#[derive(Default)]
struct InOrder(AtomicU64);

impl Echo for InOrder {
    async fn echo(&self, _: &mut CallContext, request: EchoRequest) -> Result<EchoResponse, Status> {
        let Ok(number) = request.payload[..].try_into().map(u64::from_le_bytes) else {
            return Ok(EchoResponse::default());
        };
        let expected = self.0.fetch_add(1, Relaxed);
        if number != expected {
            return Err(Status::internal(format!("call {number} instead of {expected}")));
        }
        if number == 0 {
            std::future::pending::<()>().await;
        }
        Ok(EchoResponse::default())
    }
}

/// The server's process, with default timeouts.
pub async fn serve() {
    keep_log();
    let server = Server::builder().service(EchoServer::new(InOrder::default())).on(&*DISPATCHER);
    let server = server.attachments_on_demand("ucrpc.example.Echo", "Echo").authenticate(|credentials| {
        if credentials == PASSWORD { Ok(()) } else { Err(Status::unauthenticated("a wrong password")) }
    });
    let server = server.listen(parent_line().expect("an address")).start().expect("a server");
    println!("listening on {}", server.address());
    tokio::task::spawn_blocking(parent_line).await.expect("no panic");
    assert_eq!(server.stats().bad_frames, 0);
}

fn start_at(address: &str, host: &str, environment: &[(&str, &str)]) -> (Peer, String) {
    let mut server = Peer::start_with("paths-server", "serve", &[&[("CARD_HOST", host)], environment].concat());
    server.write_line(address);
    let address = server.read_address();
    (server, address)
}

fn start(host: &str, environment: &[(&str, &str)]) -> (Peer, String) {
    start_at("auto://127.0.0.1:0", host, environment)
}

fn open(address: &str) -> EchoClient {
    EchoClient::new(
        Channel::builder(address)
            .credentials(PASSWORD)
            .on(&*DISPATCHER)
            .timeout(2 * PATIENCE)
            .connect_lazy()
            .expect("an address"),
    )
}

/// The ports of the client's connection, or its reason for TCP.
fn path(client: &EchoClient) -> String {
    let Some(info) = client.caller().connection_infos().pop() else { return String::new() };
    info.fallback_reason
        .map_or_else(|| info.transport.to_string().replace("rc_verbs/", ""), |reason| reason.to_string())
}

/// The result of the channel's first attempt to get RDMA. It makes a call before and after that.
async fn first_path(client: &EchoClient) -> String {
    client.echo(request("")).await.expect("a call");
    client.caller().connected().await.expect("a connection");
    client.echo(request("")).await.expect("a call");
    path(client)
}

/// All processes of a case share one log.
fn keep_log() {
    let file = fs::File::options().create(true).append(true).open(in_fabric("log")).expect("a file");
    tracing_subscriber::fmt().with_ansi(false).with_writer(file).init();
}

fn read_log() -> String {
    fs::read_to_string(in_fabric("log")).expect("the log")
}

#[track_caller]
fn assert_no_blame() {
    let log = read_log();
    assert!(log.contains("no shared memory"), "the card's usual warning is missing: {log}");
    assert!(["rdma path", "keep breaking", "tcp instead"].iter().all(|words| !log.contains(words)), "{log}");
}

async fn a_gpu_host_takes_the_fabric_of_each_server() {
    let (_server, address) = start(&plant(2, hosts::two_storage_cards), &[]);
    assert_eq!(first_path(&open(&address)).await, "ucx (mlx5_1:1+mlx5_7:1)");

    let (_server, address) = start(&plant(3, hosts::dgx_h100), &[]);
    let path = first_path(&open(&address)).await;
    assert!(path.starts_with("ucx (") && !path.contains("mlx5_1:") && !path.contains("mlx5_7:"), "{path}");
    assert_no_blame();
}

async fn pause(scheme: &str) {
    let (_server, address) = start(&plant(2, classic), &[("CARD_PAUSE_MS", "2500")]);
    assert!(first_path(&open(&address.replace("auto", scheme))).await.contains("ucx (mlx5_0:1"));
    assert_no_blame();
}

/// The pause outlasts the first handshake of a channel with a short timeout.
async fn a_long_pause_costs_a_moment_on_tcp() {
    let (_server, address) = start(&plant(2, classic), &[("CARD_PAUSE_MS", "5000")]);
    let channel = Channel::builder(address)
        .credentials(PASSWORD)
        .timeout(Duration::from_secs(5))
        .connect_lazy()
        .expect("an address");
    let client = EchoClient::new(channel);
    client.echo(request("")).timeout(PATIENCE).await.expect("a call");

    until("the channel gets rdma", || holds(path(&client) == FAST, || path(&client))).await;
    let log = read_log();
    assert!(log.contains("a side was too busy") && !log.contains("rdma path"), "{log}");
}

/// The client stops while the server makes its endpoint, until the server's UCX has given that up. A stop at another moment only
/// makes the test weaker.
async fn pause_client() {
    let (_server, address) = start(&plant(2, classic), &[("CARD_CREATE_MS", "400"), ("UCX_UD_VERBS_TIMEOUT", "3s")]);
    assert_eq!(first_path(&open(&address)).await, FAST);

    let client = open(&address);
    let mut shell =
        Process::spawn(Command::new("sh").args(["-c", "sleep 0.2; kill -STOP $PPID; sleep 5.5; kill -CONT $PPID"]));
    first_path(&client).await;
    assert!(shell.wait_up_to(PATIENCE).success());

    until("the channel gets rdma", || holds(path(&client) == FAST, || path(&client))).await;
    let log = read_log();
    assert!(!log.contains("rdma path"), "{log}");
}

async fn restarts_are_no_fault_of_the_path() {
    let host = plant(2, classic);
    let (mut server, address) = start_at(&format!("auto://127.0.0.1:{}", testkit::ports::free_port()), &host, &[]);
    let client = open(&address);
    assert_eq!(first_path(&client).await, FAST);

    for _ in 0..3 {
        drop(server);
        until("the connection ends", || path(&client).is_empty()).await;
        server = start_at(&address, &host, &[]).0;
        assert_eq!(first_path(&client).await, FAST);
    }
    assert_no_blame();
}

/// The endpoints of all channels together take the server `total_ms`, which is longer than `prove_timeout`.
async fn crowd(scheme: &str, channels: usize, total_ms: usize) {
    let cost = (total_ms / channels).to_string();
    let (_server, address) = start(&plant(2, classic), &[("CARD_CREATE_MS", &cost)]);
    let clients: Vec<_> = (0..channels).map(|_| open(&address.replace("auto", scheme))).collect();
    let spawn = |client: EchoClient| tokio::spawn(async move { first_path(&client).await });

    let mut paths = BTreeSet::new();
    for task in clients.iter().cloned().map(spawn).collect::<Vec<_>>() {
        paths.insert(task.await.expect("no call fails"));
    }
    assert!(paths.iter().all(|path| path.starts_with("ucx (mlx5_0:1")), "{paths:?}");
    assert_no_blame();
}

/// Holds the server's first message back for `delay`, and then loses the client's packets for `outage`.
fn late_relay(server: &str, delay: Duration, outage: Duration) -> Relay {
    Relay::start(server, move |link| {
        let mut client = link.client.try_clone().ok();
        let hold_the_first = |_: &[u8]| {
            if let Some(client) = client.take() {
                thread::sleep(delay);
                lose_packets(&client);
                thread::spawn(move || {
                    thread::sleep(outage);
                    deliver_packets(&client)
                });
            }
            Pass::All
        };
        link.forward_through(|_| Pass::All, hold_the_first);
    })
}

async fn late_handshakes() {
    let (_server, address) = start(&plant(2, classic), &[]);
    let address = address.replace("auto", "ucx");
    // UCX has started after this, so the later clients answer at once.
    let first = open(&address);
    first_path(&first).await;

    // One outage spans `connect_timeout`, and the other begins after it.
    let ms = Duration::from_millis;
    let relays = [late_relay(&address, ms(4500), ms(800)), late_relay(&address, ms(5500), 3 * PATIENCE)];
    let [late, lost] = relays.each_ref().map(|relay| open(relay.address()));
    let (late, lost) = tokio::join!(late.caller().connected(), lost.caller().connected());

    late.expect("a connection");
    assert!(lost.as_ref().is_err_and(|status| status.to_string().contains("`connect_timeout`")), "{lost:?}");
}

/// The server has three fast ports, of which the two with the client's first choices are cut off. So the channel goes from TCP to the port
/// for management, and from there to the third.
async fn a_busy_channel_moves_in_order() {
    let host = plant(2, |place| {
        let [fast, slow] = classic(place).try_into().expect("two ports");
        let card = |name: &str| Port { name: name.into(), ..fast.clone() };
        vec![card("mlx5_0:1"), slow, card("mlx5_2:1"), card("mlx5_3:1")]
    });
    set(&host, "mlx5_0", "wire", "cut");
    set(&host, "mlx5_2", "wire", "cut");
    // No dispatcher runs near it.
    set(&host, "mlx5_3", "../../device/local_cpulist", "100000");

    let (mut server, address) = start(&host, &[]);
    let client = open(&address);
    assert!(first_path(&client).await.contains("no packet passes"));

    // Large attachments make the old connection fall behind.
    let large = ucrpc::Bytes::from(vec![0; 256 << 10]);
    let mut calls = (0_u64..)
        .map(|number| client.echo(request(number.to_le_bytes().to_vec())).attachment(large.clone()).into_future());
    let _never_answered = calls.next();
    let mut in_flight: VecDeque<_> = calls.by_ref().take(128).collect();
    let mut paths = BTreeSet::new();

    while let Some(call) = in_flight.pop_front() {
        call.await.expect("a call in its turn");
        if !paths.contains(FAST) {
            paths.insert(path(&client));
            in_flight.extend(calls.next());
        }
    }
    assert!(paths.contains("ucx (mlx5_1:1)"), "{paths:?}");
    assert!(server.wait().success());
}

async fn without_queue_pairs_channels_use_tcp() {
    let server_host = plant(2, hosts::storage);
    let (_server, address) = start(&server_host, &[]);
    let first = open(&address);
    assert_eq!(first_path(&first).await, FAST);

    for host in [&server_host, &in_fabric("node1")] {
        set(host, "mlx5_0", "max_qp", "1");
        let reason = first_path(&open(&address)).await;
        assert!(reason.contains("queue pair"), "{reason}");
        assert_eq!(first_path(&first).await, FAST);

        // Each connection would add three lines. They return once when a minute is over.
        let lines = || read_log().lines().filter(|line| line.contains("queue pair")).count();
        let before = lines();
        for _ in 0..6 {
            first_path(&open(&address)).await;
        }
        assert!(lines() < before + 6, "{}", read_log());

        set(host, "mlx5_0", "max_qp", "");
        assert_eq!(first_path(&open(&address)).await, FAST);
    }

    // A process that starts on a full card gets no worker.
    set(&server_host, "mlx5_0", "max_qp", "1");
    let (_late_server, address) = start(&server_host, &[]);
    let reason = first_path(&open(&address)).await;
    assert!(reason.contains("queue pair"), "{reason}");

    set(&server_host, "mlx5_0", "max_qp", "");
    if std::env::var_os("UCRPC_LONG").is_some() {
        let client = open(&address);
        first_path(&client).await;
        until("the channel returns to rdma", || holds(path(&client) == FAST, || path(&client))).await;
    }
}

pub fn run(case: &str) {
    let (_, kind) = CASES.iter().find(|(name, _)| *name == case).expect("a case");
    let status =
        Peer::start_with("paths-client", case, &[("CARD_HOST", &plant(1, *kind)), ("UCX_LOG_FILE", "stderr")]).wait();
    assert!(status.success(), "{status}\n{}", read_log());
}

pub async fn run_client(case: &str) {
    keep_log();
    match case {
        "a_gpu_host_takes_the_fabric_of_each_server" => a_gpu_host_takes_the_fabric_of_each_server().await,
        "a_pause_of_the_server_is_no_fault_of_the_path" => pause("auto").await,
        "a_pause_of_the_server_does_not_fail_ucx" => pause("ucx").await,
        "a_long_pause_costs_a_moment_on_tcp" => a_long_pause_costs_a_moment_on_tcp().await,
        "a_pause_of_the_client_is_no_fault_of_the_path" => pause_client().await,
        "restarts_are_no_fault_of_the_path" => restarts_are_no_fault_of_the_path().await,
        "a_crowd_reaches_the_fast_port" => crowd("auto", 300, 3000).await,
        // The last handshakes outlast `connect_timeout`.
        "a_crowd_waits_on_ucx" => crowd("ucx", 30, 6000).await,
        "a_late_handshake_tells_a_packet_in_flight_from_a_lost_host" => late_handshakes().await,
        "a_busy_channel_moves_in_order" => a_busy_channel_moves_in_order().await,
        "without_queue_pairs_channels_use_tcp" => without_queue_pairs_channels_use_tcp().await,
        _ => panic!("there is no case {case}"),
    }
}

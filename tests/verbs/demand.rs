//! A channel that requires RDMA sends no call over TCP, and its callers learn why it has no RDMA.

use std::{fs, io::Read, net::TcpListener, sync::mpsc, time::Duration};

use libtest_mimic::Trial;
use testkit::{
    child::{self, Peer},
    wait::{Wait, holds},
};
use ucrpc::{
    Channel, ChannelBuilder, Code, Dispatcher, DispatcherConfig, GrpcCode, Server, Status,
    transport::__private::set_close_timeout,
};

use crate::{
    counts::Counts,
    hosts,
    store::{self, PATIENCE, Store, echo_client::EchoClient, echo_server::EchoServer, request},
};

const VARIABLE: &[(&str, &str)] = &[("UCRPC_REQUIRE", "rdma")];

const CASES: [(&str, &[(&str, &str)]); 7] = [
    ("no_call_takes_tcp_before_or_after_a_failure", VARIABLE),
    ("a_crowd_waits_for_its_cable_and_leaves_nothing", VARIABLE),
    ("each_reason_reaches_the_caller", VARIABLE),
    ("a_cluster_uses_only_the_servers_with_rdma", &[]),
    ("the_setting_wins_over_the_variable", VARIABLE),
    ("a_mistyped_variable_fails_the_calls", &[("UCRPC_REQUIRE", "rmda")]),
    ("the_variables_must_not_contradict", &[VARIABLE[0], ("UCRPC_TRANSPORT", "tcp")]),
];

pub fn trials() -> Vec<Trial> {
    CASES.map(|(name, variables)| child::trial(format!("demand/{name}"), variables)).into()
}

pub async fn run(case: &str) {
    if case == "serve" {
        return serve_on_one_dispatcher().await;
    }
    // This also tells the harness that a case may send nothing over the card.
    let host = hosts::plant("node1", &[]);
    match case {
        "no_call_takes_tcp_before_or_after_a_failure" => failure(&host).await,
        "a_crowd_waits_for_its_cable_and_leaves_nothing" => crowd().await,
        "each_reason_reaches_the_caller" => reasons().await,
        "a_cluster_uses_only_the_servers_with_rdma" => cluster().await,
        "the_setting_wins_over_the_variable" => setting().await,
        "a_mistyped_variable_fails_the_calls" => {
            let status = call(&open(Channel::builder(serve(&[]).1))).await.expect_err("no call");
            assert!(status.message().contains("UCRPC_REQUIRE must be rdma"), "{status}");
        }
        "the_variables_must_not_contradict" => {
            let error = Channel::builder("auto://127.0.0.1:1").connect_lazy().expect_err("no channel");
            assert!(error.to_string().contains("unset one of them"), "{error}");
        }
        _ => panic!("there is no case {case}"),
    }
}

fn serve(variables: &[(&str, &str)]) -> (Peer, String) {
    let mut server = Peer::start_with("store", "serve", variables);
    let address = server.read_address();
    (server, address)
}

fn open(channel: ChannelBuilder) -> EchoClient {
    EchoClient::new(channel.timeout(PATIENCE).connect_lazy().expect("an address"))
}

/// Returns true if the call has taken UCX.
async fn call(client: &EchoClient) -> Result<bool, Status> {
    // A large attachment may take a side connection.
    let response = client.echo(request("")).attachment(vec![1; 1 << 20]).await?;
    Ok(response.stats().transport == "ucx")
}

async fn failure(host: &str) {
    let (server, address) = serve(&[("CARD_HOST", host)]);
    let client = open(Channel::builder(address));
    assert_eq!(call(&client).await.ok(), Some(true), "the first call");

    let set = |state, cable| {
        for card in ["sim0", "sim1"] {
            fs::write(format!("{host}/sys/class/infiniband/{card}/ports/1/state"), state).expect("a planted port");
        }
        fs::write(format!("/proc/{}/card_unplugged", server.pid()), cable).expect("the card");
    };
    let wait = Wait::up_to(PATIENCE).every(Duration::from_millis(20));
    let never_tcp = async || call(&client).await.inspect(|is_ucx| assert!(is_ucx, "a call has taken tcp"));

    set("1: DOWN", "1");
    let hasty = client.echo(request("")).timeout(Duration::from_millis(20)).await.expect_err("no cable");
    assert!(hasty.message().contains("rdma"), "{hasty}");
    let never_tcp =
        async || never_tcp().await.inspect_err(|status| assert!(status.message().contains("rdma"), "{status}"));
    let names_port = |status: Status| status.code() == Code::ERDMA && status.message().contains("sim0:1 is down");
    wait.asking("calls fail with the reason", async || never_tcp().await.is_err_and(names_port)).await;
    set("4: ACTIVE", "0");
    wait.asking("rdma returns", async || never_tcp().await.is_ok()).await;
}

/// Both processes of [`crowd`] write to this file.
fn log_path() -> String {
    std::env::var("CARD_FABRIC").expect("the card") + "/log"
}

/// Starts the log, and the only dispatcher of this process. A second one would keep a worker with queue pairs of its own.
fn logging_dispatcher() -> Dispatcher {
    let file = fs::File::options().create(true).append(true).open(log_path()).expect("a file");
    tracing_subscriber::fmt().with_ansi(false).with_writer(file).init();
    crate::late::limit_locked_memory(Some(1024));
    set_close_timeout(Duration::from_millis(500));
    Dispatcher::spawn(DispatcherConfig::default()).expect("a dispatcher")
}

async fn serve_on_one_dispatcher() {
    let server = Server::builder().on(logging_dispatcher()).service(EchoServer::new(Store::default()));
    let server = server.listen("auto://127.0.0.1:0").start().expect("a server");
    println!("listening on {}", server.address());
    tokio::task::spawn_blocking(child::parent_line).await.expect("no panic");
}

/// The ports stay up, so only a handshake can tell whether the cable is back.
async fn crowd() {
    const CLIENTS: usize = 100;
    /// Other clients avoid a path for 30 s after its first fault. The transport's `rails/tests/outages.rs` checks the exact times.
    const WITHIN_THE_PAUSE: Wait = Wait::up_to(Duration::from_secs(20)).every(Duration::from_millis(20));

    let mut server = Peer::start_with("demand", "serve", &[]);
    let (address, on) = (server.read_address(), logging_dispatcher());
    let crowd = || (0..CLIENTS).map(|_| open(Channel::builder(&address).on(&on))).collect::<Vec<_>>();
    let cut = |is_cut| fs::write(format!("/proc/{}/card_unplugged", server.pid()), is_cut).expect("the card");
    let pairs = || [std::process::id(), server.pid()].map(|process| Counts::of(process).get("queue_pairs"));
    let call_all = async |clients: &[EchoClient]| {
        futures_util::future::join_all(clients.iter().map(async |client| client.echo(request("")).await)).await
    };
    let all_work = async |clients: &[EchoClient]| call_all(clients).await.iter().all(Result::is_ok);

    let lasting = crowd();
    Wait::up_to(PATIENCE).asking("all clients have rdma", async || all_work(&lasting).await).await;
    let sound = pairs();
    drop(lasting);
    Wait::up_to(PATIENCE).until("their connections have ended", || on.stats().ucx_endpoints == 0).await;

    cut("1");
    let waiting = crowd();
    let attempts = || waiting.iter().map(|client| client.caller().stats().failed_connects).min();
    for result in call_all(&waiting).await {
        assert_eq!(result.expect_err("no cable").kind(), GrpcCode::Unavailable);
    }
    Wait::up_to(PATIENCE).until("each client has tried again", || attempts() >= Some(2)).await;

    cut("0");
    WITHIN_THE_PAUSE.asking("rdma returns", async || all_work(&waiting).await).await;
    // Endpoints that were still closing have sent some connections to a second worker, which has a queue pair of its own.
    let has_no_more = || holds(pairs().iter().zip(sound).all(|(now, before)| *now <= before + 2), || (pairs(), sound));
    Wait::up_to(PATIENCE).until("the failed handshakes have left no queue pair", has_no_more).await;

    let log = fs::read_to_string(log_path()).expect("the log");
    // On a busy machine, each connection may note a pause of its peer.
    assert!(log.lines().filter(|line| !line.contains("is paused or busy")).count() < CLIENTS / 4, "{log}");
    assert!(log.contains("a client requires rdma") && !log.contains("tcp instead of ucx"), "{log}");
}

async fn reasons() {
    let down = hosts::plant("down", &[("sim0", "state", "1: DOWN"), ("sim1", "state", "1: DOWN")]);
    let apart = hosts::plant("apart", &[("sim0", "wire", "storage"), ("sim1", "state", "1: DOWN")]);
    for (variable, words) in [
        (("SCHEME", "tcp"), "the policy is tcp only"),
        (("UCRPC_UCX_LIBRARY", "none"), "UCRPC_UCX_LIBRARY=none"),
        (("UCRPC_KEY_FILE", "/nonexistent"), "no common cluster key"),
        (("CARD_HOST", &down), "is down"),
        (("CARD_HOST", &apart), "no packet passes"),
    ] {
        let (_server, address) = serve(&[variable]);
        let status = call(&open(Channel::builder(address.replace("tcp:", "auto:")))).await.expect_err("no rdma");
        assert!(status.code() == Code::ERDMA && status.message().contains(words) && status.did_not_run(), "{status}");
        assert_eq!(status.kind(), GrpcCode::Unavailable);
    }

    let silent = TcpListener::bind("127.0.0.1:0").expect("a port");
    let channel = Channel::builder(format!("auto://{}", silent.local_addr().expect("an address")));
    let client = EchoClient::new(channel.timeout(Duration::from_millis(50)).connect_lazy().expect("an address"));
    let status = call(&client).await.expect_err("no answer");
    assert!(status.code() == Code::ERPCTIMEDOUT && status.message().contains("requires rdma"), "{status}");

    let (_server, address) = serve(&[("SCHEME", "tcp")]);
    let waiting = open(Channel::builder(address.replace("tcp:", "auto:")).wait_for_ready(true));
    let times_out = async || waiting.echo(request("")).timeout(Duration::from_millis(200)).await.expect_err("no rdma");
    let has_reason = async || times_out().await.message().contains("rdma is required, but");
    Wait::up_to(PATIENCE).asking("a call that waits for a connection names the reason", has_reason).await;

    // A server of brpc closes a connection that begins with a hello. Other channels then ask it again in its own protocol.
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let client = open(Channel::builder(listener.local_addr().expect("bound")));
    let (tell, first_bytes) = mpsc::channel();
    std::thread::spawn(move || {
        for mut socket in listener.incoming().flatten() {
            let mut magic = [0; 4];
            _ = socket.read_exact(&mut magic).map(|()| tell.send(magic));
        }
    });
    call(&client).await.expect_err("no rdma");
    assert!(first_bytes.iter().take(3).all(|magic| &magic == b"UCRP"));
}

async fn cluster() {
    let servers = [serve(&[("UCRPC_UCX_LIBRARY", "none")]), serve(&[]), serve(&[("UCRPC_UCX_LIBRARY", "none")])];
    let list = servers.each_ref().map(|(_, address)| address.as_str()).join(",");
    let client = open(Channel::cluster(format!("list://{list}")).require_rdma(true));
    for _ in 0..20 {
        assert!(call(&client).await.expect("a call"));
    }
}

async fn setting() {
    let (_server, address) = serve(&[("UCRPC_UCX_LIBRARY", "none")]);
    let over_tcp = address.replace("auto", "tcp");
    assert_eq!(call(&open(Channel::builder(&address).require_rdma(false))).await.ok(), Some(false));
    assert_eq!(call(&open(Channel::builder(&over_tcp))).await.ok(), Some(false));

    let strict =
        |address: &str| open(Channel::builder(address).require_rdma(true).transport(store::connection(PATIENCE / 2)));
    let status = call(&strict(&over_tcp)).await.expect_err("no call");
    assert!(status.message().contains("`require_rdma` needs auto://"), "{status}");

    let (_server, address) = serve(&[("SCHEME", "ucx"), ("UCX_TLS", "tcp")]);
    let status = call(&strict(&address)).await.expect_err("no call");
    assert!(status.message().contains("ucx has chosen tcp/lo"), "{status}");
}

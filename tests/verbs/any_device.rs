//! A pause, a kill and a crowd over `auto://`. They need nothing of the simulated card, so `cargo xtask rdma-report` runs them on hardware.

use std::{sync::Arc, time::Duration};

use futures_util::{StreamExt, future::join_all, stream};
use libtest_mimic::Trial;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use testkit::{
    backends::hosts_lane,
    bed::with_long_deadlines,
    child::{self, Peer, parent_line},
    echo::{EchoClient, EchoRequest, EchoServer, Seen, Service, UNTIL_OPEN, Way},
    scale::{for_device, on_soft_roce},
    wait::{Wait, holds},
};
use tracing_subscriber::{
    filter::{LevelFilter, Targets},
    prelude::*,
};
use ucrpc::{
    Bytes, Channel, Server,
    transport::{
        ClusterKey, ConnectionConfig, Dispatcher, DispatcherConfig, Keepalive, ListenConfig, Transport,
        ucx_report_so_far,
    },
};

const PAUSE: &str = "a_paused_client_holds_up_nobody_and_loses_nothing";
const KILL: &str = "a_killed_client_holds_up_nobody_and_is_forgotten";
const CROWD: &str = "a_crowd_of_connections_gets_rdma";

/// The host's device may be that of an emulated guest.
pub fn patience() -> Duration {
    Duration::from_secs(if hosts_lane().is_some() { 600 } else { 120 })
}

fn patiently() -> Wait {
    Wait::up_to(patience()).every(Duration::from_millis(50))
}

/// With fewer buffers than answers, the server's device must wait for the other client when that is paused.
fn paused_clients_settings() -> &'static [(&'static str, &'static str)] {
    if on_soft_roce() {
        // It repeats all waiting packets after each RNR timeout. UCX's 1 ms would leave no CPU time for the healthy client.
        &[("UCX_RC_VERBS_RX_QUEUE_LEN", "64"), ("UCX_RC_VERBS_RNR_TIMEOUT", "490ms")]
    } else {
        &[("UCX_IB_RX_QUEUE_LEN", "256")]
    }
}

pub fn trials() -> Vec<Trial> {
    [PAUSE, KILL, CROWD].map(|case| child::trial(format!("any-device/{case}"), &[])).into()
}

/// Its connections take the device, although they stay within this host.
fn dispatcher() -> Dispatcher {
    let config = DispatcherConfig::default().shared_memory(false).key(ClusterKey::new([7; 32]));
    Dispatcher::spawn(config).expect("a dispatcher")
}

fn connection() -> ConnectionConfig {
    let mut config = with_long_deadlines(ConnectionConfig::default());
    if on_soft_roce() {
        // UCX may take half of the first one to start.
        config = config.connect_timeout(patience() / 2).prove_timeout(patience() / 5);
    }
    // A pause lasts as long as the other calls take, which can be minutes under emulation.
    config.keepalive = Some(Keepalive { deadline: patience(), ..Keepalive::default() });
    config.pause_timeout(patience())
}

async fn connect(dispatcher: &Dispatcher, address: &str) -> EchoClient {
    let channel = Channel::builder(address).on(dispatcher).transport(connection()).timeout(patience());
    let channel = channel.connect().await.expect("a connection");
    channel.connected().await.expect("a connection");

    let client = EchoClient::new(channel);
    lane(&client);
    client
}

/// UCX's transport, such as `rc_mlx5`. It panics if the client has fallen back to TCP.
fn lane(client: &EchoClient) -> String {
    let info = client.caller().connection_infos().pop().expect("the connection is still open");
    match info.transport {
        Transport::Ucx(lanes) => lanes.split('/').next().expect("a lane").to_owned(),
        other => panic!("the connection uses {other}: {:?}", info.fallback_reason),
    }
}

async fn echo(client: &EchoClient, len: usize, sleep_ms: u32) {
    let mut sent = vec![0; len];
    fastrand::Rng::new().fill(&mut sent);
    let sent = Bytes::from(sent);

    let call = client.echo(EchoRequest { sleep_ms, ..EchoRequest::default() }).attachment(sent.clone());
    assert!(*call.await.expect("a call").attachment() == sent, "wrong bytes have arrived");
    lane(client);
}

/// The second process. It makes the calls that its parent asks for, all at once, and succeeds if they do.
async fn be_other_client() {
    let [address, connections, calls] = [(); 3].map(|()| parent_line().expect("a line"));
    let [connections, calls] = [connections, calls].map(|number| number.parse::<u64>().expect("a number"));

    let dispatcher = dispatcher();
    let connecting = stream::iter(0..connections).map(|_| connect(&dispatcher, &address));
    let clients: Vec<_> = connecting.buffer_unordered(20).collect().await;

    // One attachment of each connection is read, and the others are sent.
    let lens = (0..calls).map(|call| if call == 0 { 80_000 } else { 12_000 });
    join_all(clients.iter().flat_map(|client| lens.clone().map(|len| echo(client, len, UNTIL_OPEN)))).await;
}

/// A server, and a client that nothing must disturb.
struct Bed {
    server: Server,
    seen: Arc<Seen>,
    healthy: EchoClient,
    clients_dispatcher: Dispatcher,
}

impl Bed {
    async fn start() -> Self {
        let (service, seen) = Service::new(Way::Tokio);
        let server = Server::builder().service(EchoServer::new(service)).on(dispatcher());
        let server = server.transport(ListenConfig::default().connection(connection()));
        let server = server.listen("auto://127.0.0.1:0").start().expect("a server");

        let clients_dispatcher = dispatcher();
        let healthy = connect(&clients_dispatcher, &server.address().to_string()).await;
        Self { server, seen, healthy, clients_dispatcher }
    }

    /// Returns when all its calls wait in their handlers.
    async fn start_other_client(&self, connections: u64, calls_on_each: u64, settings: &[(&str, &str)]) -> Peer {
        let mut other = Peer::start_with("any-device", "client", settings);
        other.write_line(&format!("{}\n{connections}\n{calls_on_each}", self.server.address()));

        let have_arrived = || {
            assert!(!other.has_ended(), "the other client has failed");
            let started = Seen::get(&self.seen.started);
            holds(started == connections * calls_on_each, || started)
        };
        patiently().until("all calls arrive", have_arrived).await;
        other
    }

    async fn answer_other_client(&self) {
        self.seen.gate.send_replace(true);
        let have_ended = || {
            assert_eq!(Seen::get(&self.seen.dropped), 0, "the other client has lost calls");
            Seen::get(&self.seen.ended) == Seen::get(&self.seen.started)
        };
        patiently().until("all handlers end", have_ended).await;
    }

    async fn check_old_and_new_connection(&self) {
        let new = connect(&self.clients_dispatcher, &self.server.address().to_string()).await;
        for len in [64, 12_000, 1 << 20] {
            echo(&self.healthy, len, 0).await;
            echo(&new, len, 0).await;
        }
    }

    async fn pause_other_client(&self) -> Peer {
        let other = self.start_other_client(8, for_device(64), paused_clients_settings()).await;
        other.pause();
        self.answer_other_client().await;
        self.check_old_and_new_connection().await;
        other
    }
}

async fn pause(bed: Bed) {
    let mut other = bed.pause_other_client().await;
    other.resume();
    assert!(other.wait().success());
}

async fn kill(bed: Bed) {
    // It dies while the server's card has sends for it.
    drop(bed.pause_other_client().await);
    patiently().until("its connections end", || bed.server.connection_infos().len() == 1).await;
    bed.check_old_and_new_connection().await;
}

async fn crowd(bed: Bed) {
    let files = getrlimit(Resource::Nofile);
    setrlimit(Resource::Nofile, Rlimit { current: files.maximum, ..files }).expect("the hard limit is allowed");

    let mut other = bed.start_other_client(for_device(200), 2, &[("UCX_IB_RX_QUEUE_LEN", "256")]).await;
    bed.answer_other_client().await;
    bed.check_old_and_new_connection().await;
    assert!(other.wait().success());
}

/// Tells `cargo xtask rdma-report` what `auto://` uses on this host.
fn describe(bed: &Bed) {
    if let Some(library) = ucx_report_so_far().and_then(|report| report.library.ok()) {
        let (major, minor, patch) = library.version;
        println!("ucx: {major}.{minor}.{patch}");
    }
    println!("lane: {}", lane(&bed.healthy));
}

pub async fn run(case: &str) {
    // The report of a failure then says why a connection has ended.
    let ends = Targets::new().with_target("ucrpc_transport::driver::close", LevelFilter::INFO);
    tracing_subscriber::fmt().with_ansi(false).with_writer(std::io::stderr).finish().with(ends).init();

    match case {
        PAUSE => pause(Bed::start().await).await,
        KILL => kill(Bed::start().await).await,
        CROWD => crowd(Bed::start().await).await,
        "client" => be_other_client().await,
        "describe" => describe(&Bed::start().await),
        _ => panic!("there is no case {case}"),
    }
}

//! What short queues save, what they cost, and that only the dispatchers which ask for them get them. No send queue stays full.

use futures_util::future::{join_all, try_join_all};
use libtest_mimic::Trial;
use testkit::{
    backends::card_lane,
    child::{self, Peer, parent_line},
    wait::eventually,
};
use tokio::sync::watch;
use ucrpc::{
    Bytes, CallContext, Channel, Dispatcher, DispatcherConfig, LocalDispatcher, Server, Status, transport::ListenConfig,
};

use crate::{
    counts::Counts,
    hosts::plant,
    store::{
        self, EchoRequest, EchoResponse, PATIENCE,
        echo_client::EchoClient,
        echo_server::{Echo, EchoServer},
        request,
    },
};

const SMALL: &str = "a_client_with_two_cards_stays_small_and_its_later_server_gets_long_queues";
const USUAL: &str = "no_sender_waits_for_a_busy_client_with_default_settings";
const SHORT: &str = "even_three_senders_wait_for_a_busy_client_with_short_queues_and_lose_nothing";
const FITS: &str = "a_receive_queue_pins_no_more_buffers_than_its_length";
const LENGTHS: &str = "calls_of_one_length_never_stall_a_send_queue";

/// With each of these, UCX alone would let unsignaled sends fill a queue pair.
const SETTINGS: &[(&str, &str)] =
    &[("UCX_RC_MLX5_TX_CQ_MODERATION", "100"), ("UCX_RC_TX_QUEUE_LEN", "32"), ("UCX_RC_TX_MAX_BB", "64")];

const MIB: u64 = 1 << 20;

const SERVERS: usize = 64;

/// The calls of a burst. Each answer takes one receive buffer.
const CALLS: usize = 768;
const ANSWER: usize = 6 << 10;

pub fn trials() -> Vec<Trial> {
    let tuned = SETTINGS.chunks(1).map(|one| child::trial(format!("queues/{LENGTHS}_with_{}", one[0].0), one));
    let plain = [SMALL, USUAL, SHORT, LENGTHS].map(|case| child::trial(format!("queues/{case}"), &[]));
    let fits = child::trial(format!("queues/{FITS}"), &[("UCX_TLS", "rc_v")]);
    plain.into_iter().chain(tuned).chain([fits]).collect()
}

pub async fn run(case: &str) {
    match case {
        SMALL => {
            let host = plant("node1", &[]);
            assert!(Peer::start_with("queues", "dial-and-listen", &[("CARD_HOST", &host)]).wait().success());
        }
        USUAL => assert_eq!(burst(DispatcherConfig::default(), SERVERS).await, 0),
        SHORT => assert!(burst(short(), 3).await > 0),
        FITS => pin_long_queues().await,
        _ if case.starts_with(LENGTHS) => repeat_each_length().await,
        "dial-and-listen" => dial_and_listen().await,
        "serve" => serve().await,
        _ => panic!("there is no case {case}"),
    }
}

fn short() -> DispatcherConfig {
    DispatcherConfig::default().short_rdma_queues(true)
}

/// Returns the attachment. A call with a payload first waits until all calls of the burst are released.
#[derive(Clone, Default)]
struct Gate {
    waiting: watch::Sender<usize>,
}

impl Echo for Gate {
    async fn echo(&self, context: &mut CallContext, request: EchoRequest) -> Result<EchoResponse, Status> {
        if !request.payload.is_empty() {
            self.waiting.send_modify(|waiting| *waiting += 1);
            self.reaches(0).await;
        }
        let attachment = context.take_attachment();
        context.set_attachment(attachment);
        Ok(EchoResponse::default())
    }
}

impl Gate {
    fn listen(&self) -> Server {
        let server = Server::builder().service(EchoServer::new(self.clone())).listen("auto://127.0.0.1:0");
        server.transport(ListenConfig::default().connection(store::connection(PATIENCE / 2))).start().expect("a server")
    }

    async fn reaches(&self, count: usize) {
        self.waiting.subscribe().wait_for(|waiting| *waiting == count).await.expect("it has a sender");
    }
}

/// The servers' process. It says when a burst has arrived, and releases it at its parent's word.
async fn serve() {
    let gate = Gate::default();
    let servers = [(); SERVERS].map(|()| gate.listen());
    servers.iter().for_each(|server| println!("listening on {}", server.address()));

    gate.reaches(CALLS).await;
    println!("arrived");
    while parent_line().is_some() {
        gate.waiting.send_replace(0);
    }
}

async fn connect(address: String, dispatcher: &Dispatcher) -> EchoClient {
    let channel = Channel::builder(address).on(dispatcher).transport(store::connection(PATIENCE / 2));
    let channel = channel.timeout(PATIENCE).connect().await.expect("a connection");
    channel.connected().await.expect("a connection");

    let client = EchoClient::new(channel);
    assert!(store::path(&client).contains(card_lane()), "{}", store::path(&client));
    client
}

async fn echo(client: &EchoClient, payload: &'static str, len: usize) -> Result<(), Status> {
    let mut sent = vec![0; len];
    fastrand::fill(&mut sent);
    let sent = Bytes::from(sent);
    assert!(*client.echo(request(payload)).attachment(sent.clone()).await?.attachment() == sent);
    Ok(())
}

/// On a ConnectX, a short message takes one to four blocks of the send queue, which only a later send's completion frees.
async fn repeat_each_length() {
    let mut servers = Peer::start("queues", "serve");
    let dispatcher = Dispatcher::spawn(DispatcherConfig::default()).expect("a thread");
    let client = connect(servers.read_address(), &dispatcher).await;

    for len in (0..256).step_by(24) {
        for _ in 0..100 {
            echo(&client, "", len).await.unwrap_or_else(|status| panic!("with {len} bytes: {status}"));
        }
    }
    assert!(store::path(&client).contains(card_lane()), "{}", store::path(&client));
}

/// A worker reserves 79 MiB for them. Another 4,096 buffers would take 38 MiB.
async fn pin_long_queues() {
    let (_server, client) = store::start(&[], PATIENCE / 2).await;
    client.echo(request("")).await.expect("a call");
    let pinned = Counts::of(std::process::id()).get("pinned_bytes");
    assert!(store::path(&client).contains("rc_verbs") && pinned < 90 * MIB, "{pinned} bytes are pinned");
}

async fn dial_and_listen() {
    let pinned = || Counts::of(std::process::id()).get("pinned_bytes");
    let mut servers = Peer::start("queues", "serve");
    let dispatcher = Dispatcher::spawn(short()).expect("a thread");
    let clients = join_all((0..6).map(|_| connect(servers.read_address(), &dispatcher))).await;
    try_join_all(clients.iter().map(|client| echo(client, "", 4096))).await.expect("all calls");
    let as_client = pinned();
    assert!(as_client <= 30 * MIB, "{as_client} bytes are pinned");

    let server = Gate::default().listen();
    let own = connect(server.address().to_string(), &dispatcher).await;
    assert!(pinned() > as_client + 60 * MIB, "the server has short queues: {} bytes are pinned", pinned());
    for len in [4096, 64 << 10, 1 << 20] {
        tokio::try_join!(echo(&own, "", len), echo(&clients[0], "", len)).expect("both calls");
    }
}

/// So many servers answer while the client's dispatcher is busy. Returns how many of their sends have found no buffer.
async fn burst(config: DispatcherConfig, count: usize) -> u64 {
    let local = LocalDispatcher::new(config).expect("a dispatcher");
    let dispatcher = local.handle();
    let case = async move {
        let mut servers = Peer::start("queues", "serve");
        let clients = join_all((0..count).map(|_| connect(servers.read_address(), &dispatcher))).await;
        let calls = clients.iter().cycle().take(CALLS).map(|client| echo(client, "wait", ANSWER));

        let release = async {
            let arrival = move || {
                while servers.read_line() != "arrived" {}
                servers
            };
            let servers = tokio::task::spawn_blocking(arrival).await.expect("no panic");
            let before = Counts::of(servers.pid());
            servers.write_line("answer");

            // This wait blocks the dispatcher's thread.
            let counts = || Counts::of(servers.pid()).since(&before);
            eventually("all answers are posted, or one waits", || {
                counts().get("rdma_sends") >= CALLS as u64 || counts().get("receiver_not_ready") > 0
            });
            Ok((counts().get("receiver_not_ready"), servers))
        };
        let (_, (not_ready, _)) = tokio::try_join!(try_join_all(calls), release).expect("all calls");
        not_ready
    };
    local.run_on_tokio(case).await.expect("the dispatcher runs")
}

//! One outage of 10 s between two hosts, with TLS. Each case has a server and a channel of its own, and all run at once.

use std::{net::TcpListener, sync::Arc, time::Duration};

use futures_util::{FutureExt, future::LocalBoxFuture, future::join_all};
use rustix::net::{AddressFamily, SocketFlags, SocketType, socket_with};
use testkit::certs::Authority;
use testkit::echo::{EchoClient, EchoRequest, EchoResponse, EchoServer, Seen, Service, UNTIL_OPEN, Way};
use testkit::wait::until;
use tokio::sync::{Barrier, watch};
use tokio::time::sleep;
use ucrpc::transport::{ConnectionConfig, Keepalive, ListenConfig};
use ucrpc::{Channel, Code, Server, Status, Streaming, Tls};
use ucrpc_rpc::__private::tunnel::{TunnelConfig, tunnel_channel};
use ucrpc_rpc::{client::ChannelBuilder, server::ServerBuilder, streaming::StreamSender};

use crate::Outcome;
use crate::netns::{Host, Net, within};

const OUTAGE: Duration = Duration::from_secs(10);

/// By then, TCP has repeated what it could not send at the beginning.
const AFTERMATH: Duration = Duration::from_secs(5);
const LONG: Duration = Duration::from_secs(90);

const SCHEMES: [&str; 2] = ["tcp", "auto"];
const CASES: &[fn(Bed) -> LocalBoxFuture<'static, ()>] = &[
    |bed| a_stream_survives(bed, 10).boxed_local(),
    |bed| a_stream_survives(bed, 200_000).boxed_local(),
    |bed| a_quiet_stream_survives_and_later_calls_take_a_new_connection(bed).boxed_local(),
    |bed| a_stream_that_reaches_its_deadline_names_the_outage(bed).boxed_local(),
    |bed| a_waiting_call_ends_its_connection(bed).boxed_local(),
    |bed| an_abandoned_request_never_runs(bed).boxed_local(),
    |bed| clusters_and_keepalives_do_not_wait(bed).boxed_local(),
    |bed| calls_wait_with_the_setting_and_in_the_tunnel(bed).boxed_local(),
];

#[derive(Debug, Clone, Copy, PartialEq, PartialOrd)]
enum Phase {
    Before,
    Cut,
    Repaired,
}

pub(crate) fn run() -> Outcome {
    let net = Arc::new(Net::new());
    let authority = Authority::new("outage");
    let issued = authority.issue(&["10.77.0.1"]);
    let tls = Tls::from_pem(issued.certificate, issued.key)?.trust_pem(authority.pem())?;

    let phase = watch::Sender::new(Phase::Before);
    let ready = Arc::new(Barrier::new(SCHEMES.len() * CASES.len() + 1));
    let bed = |scheme| Bed { scheme, net: net.clone(), tls: tls.clone(), phase: phase.clone(), ready: ready.clone() };
    let cases = join_all(CASES.iter().flat_map(|case| SCHEMES.map(|scheme| case(bed(scheme)))));
    let outage = async {
        ready.wait().await;
        // Nothing shows that the two ends have agreed to wait. Side connections learn it within a quarter of a second.
        sleep(Duration::from_millis(1500)).await;
        net.drop_packets(0, true);
        phase.send_replace(Phase::Cut);
        sleep(OUTAGE).await;
        net.drop_packets(0, false);
        phase.send_replace(Phase::Repaired);
    };

    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(async { tokio::time::timeout(LONG, async { tokio::join!(cases, outage) }).await })?;
    Ok(())
}

/// All handshakes begin at once, which takes long on a busy machine.
fn config() -> ConnectionConfig {
    ConnectionConfig::default().connect_timeout(LONG)
}

struct Bed {
    scheme: &'static str,
    net: Arc<Net>,
    tls: Tls,
    phase: watch::Sender<Phase>,
    ready: Arc<Barrier>,
}

impl Bed {
    /// Also returns the server's address.
    fn serve(&self, builder: ServerBuilder) -> (Server, Arc<Seen>, String) {
        self.serve_with(builder, config())
    }

    fn serve_with(&self, builder: ServerBuilder, config: ConnectionConfig) -> (Server, Arc<Seen>, String) {
        let builder = builder.transport(ListenConfig::default().connection(config));
        let listener = within(&self.net.host(Host::A), || TcpListener::bind("10.77.0.1:0").unwrap());
        let address = format!("{}://{}", self.scheme, listener.local_addr().unwrap());
        let (service, seen) = Service::new(Way::Local);
        let builder = builder.service(EchoServer::new(service)).tls(self.tls.clone());
        (builder.listen_on(listener).start().unwrap(), seen, address)
    }

    fn client(&self, builder: ChannelBuilder) -> EchoClient<Channel> {
        self.client_with(builder, config())
    }

    fn client_with(&self, builder: ChannelBuilder, mut config: ConnectionConfig) -> EchoClient<Channel> {
        let host = self.net.host(Host::B);
        let flags = SocketFlags::NONBLOCK | SocketFlags::CLOEXEC;
        let socket = move || socket_with(AddressFamily::INET, SocketType::STREAM, flags, None);
        config.sockets = Some(Arc::new(move |_| Ok(within(&host, socket)?)));
        EchoClient::new(builder.transport(config).tls(self.tls.clone()).timeout(LONG).connect_lazy().unwrap())
    }

    /// Returns when all cases are ready, and the outage has begun.
    async fn cut(&self) {
        self.ready.wait().await;
        self.reach(Phase::Cut).await;
    }

    async fn reach(&self, phase: Phase) {
        self.phase.subscribe().wait_for(|now| *now >= phase).await.unwrap();
    }

    #[track_caller]
    fn check_given_up<T>(&self, result: Result<T, Status>) {
        let status = result.err().expect("it has survived");
        assert_eq!((status.code(), *self.phase.borrow()), (Code::ETIMEDOUT, Phase::Cut), "{}: {status}", self.scheme);
    }
}

struct Chat(StreamSender<EchoRequest>, Streaming<EchoResponse>);

impl Chat {
    async fn open(client: &EchoClient<Channel>) -> Self {
        let (sender, requests) = Streaming::channel(1);
        Self(sender, client.chat(requests).await.unwrap())
    }

    async fn echo(&mut self, len: usize) -> Result<(), Status> {
        _ = self.0.send(EchoRequest { payload: vec![7; len].into(), ..EchoRequest::default() }).await;
        assert!(self.1.next().await.expect("a reply")?.payload == vec![7; len]);
        Ok(())
    }
}

fn gated() -> EchoRequest {
    EchoRequest { sleep_ms: UNTIL_OPEN, ..EchoRequest::default() }
}

/// Long messages take a side connection.
async fn a_stream_survives(bed: Bed, len: usize) {
    let (server, _, address) = bed.serve(Server::builder().concurrent(true));
    let mut chat = Chat::open(&bed.client(Channel::builder(address))).await;
    while len > 100_000 && server.stats().side_connections == 0 {
        chat.echo(len).await.unwrap();
    }

    let keep_busy = async {
        while *bed.phase.borrow() != Phase::Repaired {
            chat.echo(len).await.unwrap();
            sleep(Duration::from_millis(200)).await;
        }
    };
    tokio::join!(bed.cut(), keep_busy);
    chat.echo(len).await.unwrap();
}

/// A call that was abandoned in good times does not matter.
async fn a_quiet_stream_survives_and_later_calls_take_a_new_connection(bed: Bed) {
    let (server, seen, address) = bed.serve(Server::builder());
    let client = bed.client(Channel::builder(address));
    let mut chat = Chat::open(&client).await;
    let abandoned = tokio::spawn(client.echo(gated()).into_future());
    until("the handler starts", || Seen::get(&seen.started) == 1).await;
    abandoned.abort();
    bed.cut().await;

    bed.reach(Phase::Repaired).await;
    chat.echo(10).await.unwrap();
    client.echo(EchoRequest::default()).await.unwrap();
    assert_eq!(server.stats().connections, 2);
}

async fn a_stream_that_reaches_its_deadline_names_the_outage(bed: Bed) {
    let (_server, _, address) = bed.serve(Server::builder());
    let client = bed.client(Channel::builder(address));
    let _first = Chat::open(&client).await;
    bed.ready.wait().await;

    let (_sender, requests) = Streaming::channel(1);
    let mut replies = client.chat(requests).timeout(Duration::from_secs(9)).await.unwrap();
    bed.check_given_up(replies.next().await.unwrap());
}

async fn a_waiting_call_ends_its_connection(bed: Bed) {
    let (_server, seen, address) = bed.serve(Server::builder());
    let client = bed.client(Channel::builder(address));
    let mut chat = Chat::open(&client).await;

    bed.check_given_up(tokio::join!(client.echo(gated()).repeatable(false), bed.cut()).0);
    until("the server drops the handler", || Seen::get(&seen.dropped) == 1).await;
    bed.check_given_up(chat.echo(10).await);
}

/// The server waits for the stream, and would take the request if the client's kernel still had it.
async fn an_abandoned_request_never_runs(bed: Bed) {
    let (_server, seen, address) = bed.serve(Server::builder());
    let client = bed.client(Channel::builder(address));
    let mut chat = Chat::open(&client).await;
    bed.cut().await;

    let call = client.echo(EchoRequest::default()).into_future();
    assert!(tokio::time::timeout(Duration::from_millis(100), call).await.is_err());
    bed.check_given_up(chat.echo(10).await);

    bed.reach(Phase::Repaired).await;
    sleep(AFTERMATH).await;
    assert_eq!(Seen::get(&seen.started), 0);
}

/// Like an earlier release, a server with a keepalive does not answer the client's question.
async fn clusters_and_keepalives_do_not_wait(bed: Bed) {
    let keepalive = config().keepalive(Keepalive::default());
    let (_server, _, address) = bed.serve(Server::builder());
    let (_strict, _, strict) = bed.serve_with(Server::builder(), keepalive.clone());
    let clients = [
        bed.client(Channel::cluster(format!("list://{address}"))),
        bed.client(Channel::builder(&address).outage_timeout(Duration::ZERO)),
        bed.client_with(Channel::builder(&address), keepalive),
        bed.client(Channel::builder(strict).outage_timeout(LONG)),
    ];
    let mut chats = join_all(clients.iter().map(Chat::open)).await;
    bed.cut().await;

    for result in join_all(chats.iter_mut().map(|chat| chat.echo(10))).await {
        bed.check_given_up(result);
    }
}

async fn calls_wait_with_the_setting_and_in_the_tunnel(bed: Bed) {
    let (_server, seen, address) = bed.serve(Server::builder());
    let patient = || Channel::builder(&address).outage_timeout(LONG);
    let tunnel = TunnelConfig {
        stream_window: 1 << 20,
        connection_window: 1 << 20,
        unread: None,
        pings: None,
        has_given_up: Arc::default(),
        runtime: tokio::runtime::Handle::current(),
    };
    let clients = [
        bed.client(patient()),
        bed.client_with(patient(), config().keepalive(Keepalive::default())),
        bed.client(Channel::cluster(format!("list://{address}")).outage_timeout(LONG)),
        bed.client(tunnel_channel(Channel::builder(&address), tunnel)),
    ];
    let start = |client: &EchoClient<Channel>| tokio::spawn(client.echo(gated()).repeatable(false).into_future());
    let mut calls: Vec<_> = clients.iter().map(start).collect();
    until("the handlers start", || Seen::get(&seen.started) == calls.len() as u64).await;
    bed.cut().await;

    // The first attempt of this channel to connect fails.
    calls.push(start(&bed.client_with(patient(), ConnectionConfig::default())));
    sleep(OUTAGE / 2).await;
    calls.push(start(&clients[0]));
    bed.reach(Phase::Repaired).await;
    seen.gate.send_replace(true);

    for (number, call) in calls.iter_mut().enumerate() {
        call.await.unwrap().unwrap_or_else(|status| panic!("{}, call {number}: {status}", bed.scheme));
    }
    assert_eq!(Seen::get(&seen.started), calls.len() as u64);
}

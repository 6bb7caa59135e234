//! An outage of 10 s between two hosts, with TLS. Each case has a server and a channel of its own, and all run at once.

use std::io::{Read, Write};
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::{net::TcpListener, sync::Arc, time::Duration};

use futures_util::{FutureExt, future::LocalBoxFuture, future::join_all};
use prost::Message;
use rustix::net::{AddressFamily, SocketFlags, SocketType, socket_with};
use testkit::certs::Authority;
use testkit::echo::{EchoClient, EchoRequest, EchoResponse, EchoServer, Seen, Service, UNTIL_OPEN, Way};
use testkit::wait::until;
use tokio::sync::{Barrier, watch};
use tokio::time::sleep;
use ucrpc::transport::{ConnectionConfig, Keepalive, ListenConfig};
use ucrpc::{Channel, Code, Server, Status, Streaming, Tls};
use ucrpc_rpc::__private::tunnel::{TunnelConfig, tunnel_channel};
use ucrpc_rpc::client::ChannelBuilder;
use ucrpc_rpc::cluster::Balance;
use ucrpc_rpc::{server::ServerBuilder, streaming::StreamSender};

use crate::Outcome;
use crate::netns::{Host, Net, within};

const OUTAGE: Duration = Duration::from_secs(10);

/// By then, TCP has repeated what it could not send at the beginning.
const AFTERMATH: Duration = Duration::from_secs(5);
const LONG: Duration = Duration::from_secs(90);

const SCHEMES: [&str; 2] = ["tcp", "auto"];

type Case = fn(Bed) -> LocalBoxFuture<'static, ()>;

const IN_THE_SWITCH: &[Case] = &[
    |bed| a_stream_survives(bed, 10).boxed_local(),
    |bed| a_stream_survives(bed, 200_000).boxed_local(),
    |bed| a_quiet_stream_survives_and_later_calls_take_a_new_connection(bed).boxed_local(),
    |bed| a_stream_that_reaches_its_deadline_names_the_outage(bed).boxed_local(),
    |bed| a_waiting_call_ends_its_connection(bed).boxed_local(),
    |bed| an_abandoned_request_never_runs(bed).boxed_local(),
    |bed| clusters_and_keepalives_do_not_wait(bed).boxed_local(),
    |bed| calls_wait_with_the_setting_and_in_the_tunnel(bed).boxed_local(),
    |bed| the_setting_covers_the_first_request(bed).boxed_local(),
    |bed| a_call_that_a_cluster_has_moved_never_runs_at_its_first_server(bed).boxed_local(),
    |bed| a_server_that_gives_up_drops_its_unread_requests(bed).boxed_local(),
    |bed| calls_wait_for_a_server_of_brpc_only_with_the_setting(bed).boxed_local(),
];

const IN_THE_FIREWALLS: &[Case] = &[
    |bed| a_quiet_connection_may_begin_to_send(bed, Duration::from_millis(1900)).boxed_local(),
    |bed| a_quiet_connection_may_begin_to_send(bed, Duration::from_secs(8)).boxed_local(),
    |bed| an_idle_connection_stays_unless_a_call_meets_the_outage(bed).boxed_local(),
];

#[derive(Debug, Clone, Copy, PartialEq, PartialOrd)]
enum Phase {
    Before,
    Cut,
    Repaired,
}

pub(crate) fn in_the_switch() -> Outcome {
    run(IN_THE_SWITCH, |net, is_cut| net.drop_packets(0, is_cut))
}

pub(crate) fn in_the_firewalls() -> Outcome {
    run(IN_THE_FIREWALLS, Net::drop_output)
}

fn run(cases: &[Case], set_cut: fn(&Net, bool)) -> Outcome {
    let net = Arc::new(Net::new());
    let authority = Authority::new("outage");
    let issued = authority.issue(&["10.77.0.1", "10.77.0.2"]);
    let tls = Tls::from_pem(issued.certificate, issued.key)?.trust_pem(authority.pem())?;

    let phase = watch::Sender::new(Phase::Before);
    let ready = Arc::new(Barrier::new(SCHEMES.len() * cases.len() + 1));
    let bed = |scheme| Bed {
        scheme,
        net: net.clone(),
        tls: tls.clone(),
        phase: phase.clone(),
        ready: ready.clone(),
        sockets: Arc::default(),
    };
    let cases = join_all(cases.iter().flat_map(|case| SCHEMES.map(|scheme| case(bed(scheme)))));
    let outage = async {
        ready.wait().await;
        // Nothing shows that the two ends have agreed to wait. Side connections learn it within a quarter of a second.
        sleep(Duration::from_millis(1500)).await;
        set_cut(&net, true);
        phase.send_replace(Phase::Cut);
        sleep(OUTAGE).await;
        set_cut(&net, false);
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
    /// How many sockets the case's channels have made.
    sockets: Arc<AtomicUsize>,
}

impl Bed {
    /// Also returns the server's address.
    fn serve(&self, builder: ServerBuilder) -> (Server, Arc<Seen>, String) {
        self.serve_with(Host::A, builder, config())
    }

    fn serve_with(&self, host: Host, builder: ServerBuilder, config: ConnectionConfig) -> (Server, Arc<Seen>, String) {
        let builder = builder.transport(ListenConfig::default().connection(config));
        let listener = self.listen(host);
        let address = format!("{}://{}", self.scheme, listener.local_addr().unwrap());
        let (service, seen) = Service::new(Way::Local);
        let builder = builder.service(EchoServer::new(service)).tls(self.tls.clone());
        (builder.listen_on(listener).start().unwrap(), seen, address)
    }

    fn listen(&self, host: Host) -> TcpListener {
        within(&self.net.host(host), || TcpListener::bind((Net::address(host, false), 0)).unwrap())
    }

    fn client(&self, builder: ChannelBuilder) -> EchoClient<Channel> {
        self.client_with(builder, config())
    }

    fn client_with(&self, builder: ChannelBuilder, config: ConnectionConfig) -> EchoClient<Channel> {
        self.client_without_tls(builder.tls(self.tls.clone()), config)
    }

    fn client_without_tls(&self, builder: ChannelBuilder, mut config: ConnectionConfig) -> EchoClient<Channel> {
        let host = self.net.host(Host::B);
        let flags = SocketFlags::NONBLOCK | SocketFlags::CLOEXEC;
        let socket = move || socket_with(AddressFamily::INET, SocketType::STREAM, flags, None);
        let count = self.sockets.clone();
        config.sockets = Some(Arc::new(move |_| {
            count.fetch_add(1, SeqCst);
            Ok(within(&host, socket)?)
        }));
        EchoClient::new(builder.transport(config).timeout(LONG).connect_lazy().unwrap())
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

/// Long messages take a side connection. It is replaced if an end sends before it has noticed that the outage is over.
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
    let (sockets, ()) = tokio::join!(bed.cut().map(|()| bed.sockets.load(SeqCst)), keep_busy);
    for _ in 0..5 {
        chat.echo(len).await.unwrap();
        sleep(Duration::from_millis(200)).await;
    }
    let sides = usize::from(len > 100_000);
    assert_eq!(server.stats().side_connections, sides as u64);
    assert!(bed.sockets.load(SeqCst) <= sockets + sides, "the outage has caused a trial of more flows");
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

/// A server with a keepalive does not answer the client's question.
async fn clusters_and_keepalives_do_not_wait(bed: Bed) {
    let keepalive = config().keepalive(Keepalive::default());
    let (_server, _, address) = bed.serve(Server::builder());
    let (_strict, _, strict) = bed.serve_with(Host::A, Server::builder(), keepalive.clone());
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

/// A relay on the client's host passes the beginning of the request, and the rest only when the outage has begun.
async fn the_setting_covers_the_first_request(bed: Bed) {
    let (_server, seen, address) = bed.serve(Server::builder());
    let behind: std::net::SocketAddr = address.split_once("://").unwrap().1.parse().unwrap();
    let near = within(&bed.net.host(Host::B), || TcpListener::bind((Net::address(Host::B, false), 0)).unwrap());
    let address = format!("{}://{}", bed.scheme, near.local_addr().unwrap());
    let (net, phase, passed) = (bed.net.clone(), bed.phase.clone(), Arc::new(AtomicUsize::new(0)));
    let count = passed.clone();
    std::thread::spawn(move || -> std::io::Result<()> {
        let (mut client, _) = near.accept()?;
        let mut server = within(&net.host(Host::B), || std::net::TcpStream::connect(behind))?;
        let (mut from, mut to) = (server.try_clone()?, client.try_clone()?);
        std::thread::spawn(move || std::io::copy(&mut from, &mut to));

        count.store(std::io::copy(&mut (&client).take(100_000), &mut server)? as usize, SeqCst);
        while *phase.borrow() == Phase::Before {
            std::thread::sleep(Duration::from_millis(10));
        }
        std::io::copy(&mut client, &mut server).map(drop)
    });

    let client = bed.client(Channel::builder(address).outage_timeout(LONG));
    let request = EchoRequest { payload: vec![7; 200_000].into(), ..EchoRequest::default() };
    let call = tokio::spawn(client.echo(request).max_attempts(1).into_future());
    until("the request has begun to arrive", || passed.load(SeqCst) > 0).await;
    bed.cut().await;

    call.await.unwrap().unwrap_or_else(|status| panic!("{}: {status}", bed.scheme));
    assert_eq!(Seen::get(&seen.started), 1);
}

/// The first server waits for the client, and would take the request if the client's kernel still had it.
async fn a_call_that_a_cluster_has_moved_never_runs_at_its_first_server(bed: Bed) {
    let (_far, seen, far) = bed.serve(Server::builder());
    let (_near, _, near) = bed.serve_with(Host::B, Server::builder(), config());
    let cluster = Channel::cluster(format!("list://{far},{near}")).balance(Balance::Turns);
    let client = bed.client(cluster.outage_timeout(LONG));
    let call = || client.echo(EchoRequest::default()).repeatable(true).into_future();
    while Seen::get(&seen.started) == 0 {
        call().await.unwrap();
    }
    bed.cut().await;

    // One of these would keep the connection.
    let others = [(); 2].map(|()| client.echo(EchoRequest::default()).repeatable(false).into_future());
    let responses = join_all((0..4).map(|_| call())).await;
    assert_eq!(responses.into_iter().map(|response| response.unwrap().stats().attempts).max(), Some(2));
    bed.check_given_up(join_all(others).await.into_iter().collect::<Result<Vec<_>, _>>());

    bed.reach(Phase::Repaired).await;
    sleep(AFTERMATH).await;
    assert_eq!(Seen::get(&seen.started), 1);
}

/// The requests wait for an authenticator, which answers when both sides have given up.
async fn a_server_that_gives_up_drops_its_unread_requests(bed: Bed) {
    let (_server, seen, address) = bed.serve(Server::builder().identify(|_, _| sleep(OUTAGE * 8 / 10).map(Ok)));
    let client = bed.client(Channel::builder(address));
    client.caller().connected().await.unwrap();
    bed.ready.wait().await;

    for result in join_all((0..3).map(|_| client.echo(EchoRequest::default()).repeatable(false).into_future())).await {
        bed.check_given_up(result);
    }
    bed.reach(Phase::Repaired).await;
    assert_eq!(Seen::get(&seen.started), 0);
}

/// The fields of brpc's `RpcMeta` that an empty response needs.
#[derive(Message)]
struct Meta {
    #[prost(bytes, optional, tag = 2)]
    response: Option<Vec<u8>>,
    #[prost(int64, tag = 4)]
    correlation_id: i64,
}

/// Answers two calls on one connection, and knows none of ucrpc's frames.
fn serve_as_brpc(listener: &TcpListener) -> std::io::Result<()> {
    let (mut socket, _) = listener.accept()?;
    socket.set_read_timeout(Some(LONG))?;
    for _ in 0..2 {
        let mut header = [[0; 4]; 3];
        socket.read_exact(header.as_flattened_mut())?;
        assert_eq!(&header[0], b"PRPC");
        let mut body = vec![0; u32::from_be_bytes(header[1]) as usize];
        socket.read_exact(&mut body)?;

        let request = Meta::decode(&body[..u32::from_be_bytes(header[2]) as usize])?;
        let meta = Meta { response: Some(Vec::new()), ..request }.encode_to_vec();
        let len = (meta.len() as u32).to_be_bytes();
        socket.write_all(&[b"PRPC", &len, &len, &meta[..]].concat())?;
    }
    Ok(())
}

async fn calls_wait_for_a_server_of_brpc_only_with_the_setting(bed: Bed) {
    let connect = async |change: fn(ChannelBuilder) -> ChannelBuilder| {
        let listener = bed.listen(Host::A);
        let channel = Channel::builder(format!("tcp://{}", listener.local_addr().unwrap()));
        std::thread::spawn(move || serve_as_brpc(&listener));
        let client = bed.client_without_tls(change(channel), config());
        client.echo(EchoRequest::default()).await.unwrap();
        client
    };
    let clients = [connect(|channel| channel).await, connect(|channel| channel.outage_timeout(LONG)).await];
    bed.cut().await;

    let [plain, patient] = clients.map(|client| client.echo(EchoRequest::default()).repeatable(false).into_future());
    bed.check_given_up(plain.await);
    patient.await.unwrap();
}

/// Both kernels have counted unanswered probes when they get a request and a response.
async fn a_quiet_connection_may_begin_to_send(bed: Bed, after: Duration) {
    let (_server, seen, address) = bed.serve(Server::builder());
    let client = bed.client(Channel::builder(address).outage_timeout(LONG));
    client.echo(EchoRequest::default()).await.unwrap();
    let call = || client.echo(gated()).repeatable(false).into_future();
    let first = call();
    bed.cut().await;

    sleep(after).await;
    seen.gate.send_replace(true);
    tokio::try_join!(first, call()).unwrap_or_else(|status| panic!("{}, after {after:?}: {status}", bed.scheme));
}

/// With a heartbeat, both end at the deadline.
async fn an_idle_connection_stays_unless_a_call_meets_the_outage(bed: Bed) {
    const UNTIL_IDLE: Duration = Duration::from_secs(7);
    let (_server, _, address) = bed.serve(Server::builder());
    let [idle, calling] = [(); 2].map(|()| bed.client(Channel::builder(&address)));
    let call = async |client: &EchoClient<Channel>| {
        client.echo(EchoRequest::default()).repeatable(false).await.unwrap();
        client.caller().connection_infos().pop().unwrap().local
    };
    let before = (call(&idle).await, call(&calling).await);
    sleep(UNTIL_IDLE).await;
    bed.cut().await;

    sleep(OUTAGE * 7 / 10).await;
    assert_ne!(call(&calling).await, before.1);
    sleep(AFTERMATH / 2).await;
    assert_eq!(call(&idle).await == before.0, bed.scheme == "tcp");
}

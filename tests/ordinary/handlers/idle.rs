//! Peers that are idle or stopped cost few wake-ups, and do not delay a shutdown.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::SeqCst},
    },
    time::{Duration, Instant},
};

use futures_util::future::{join, join_all};
use tokio::time::{sleep, timeout};
use ucrpc::{
    Channel, ChannelBuilder, Server,
    transport::{ConnectionConfig, Dispatcher, DispatcherConfig, Keepalive, ListenConfig},
};

use super::{
    flows::crowd,
    service::{BEYOND_KEEPALIVE, LONG, PATIENTLY, connect, open_stream, request, server},
};
use crate::case::{EchoRequest, ON_RUNTIME, Over, Peer, echo_client::EchoClient, parent_line};

/// More than three intervals of the default keepalive.
const WINDOW: Duration = Duration::from_secs(2);

/// Much less than [`LONG`], and enough for a busy machine.
const SOON: Duration = Duration::from_secs(40);

fn dispatcher() -> Dispatcher {
    Dispatcher::spawn(DispatcherConfig::default()).unwrap()
}

/// Returns true if the dispatcher has work in five of twenty intervals of the keepalive. A rest has work in at most two.
async fn works(on: &Dispatcher) -> bool {
    let mut with_work = 0;
    for _ in 0..20 {
        let before = on.stats().turns_with_work;
        sleep(Keepalive::default().interval).await;
        with_work += u32::from(on.stats().turns_with_work > before);
        if with_work == 5 {
            return true;
        }
    }
    false
}

/// Waits for a [`WINDOW`] in which no timer wakes the dispatcher. Each PING needs one, while UCX has work of its own without.
async fn until_it_rests(on: &Dispatcher) {
    let began = Instant::now();
    loop {
        let before = on.stats().wakes_by_timer;
        sleep(WINDOW).await;
        if on.stats().wakes_by_timer == before {
            return;
        }
        assert!(began.elapsed() < SOON, "an idle connection keeps its dispatcher busy");
    }
}

/// The schemes that a client can use. At a `tcp://` server, `auto://` falls back to ucrpc's own frames over TCP.
fn schemes(over: &Over) -> Vec<&'static str> {
    let (scheme, _) = over.listen.split_once(':').unwrap();
    if scheme == "tcp" { vec![scheme, "auto"] } else { vec![scheme] }
}

fn address(scheme: &str, server: &Server) -> String {
    format!("{scheme}://{}", server.address().host_port().unwrap().literal().unwrap())
}

/// A server and a client that has made one call, each on a dispatcher of its own.
struct Pair {
    client: EchoClient,
    server: Server,
    at_client: Dispatcher,
    at_server: Dispatcher,
}

impl Pair {
    async fn new(over: &Over, config: ConnectionConfig, channel: impl FnOnce(&Server) -> ChannelBuilder) -> Self {
        let builder = server(over.listen, |_| Ok(Vec::new()));
        let builder = builder.transport(ListenConfig::default().connection(config.clone()));
        let builder = if over.name == ON_RUNTIME.name { (over.server)(builder) } else { builder.on(dispatcher()) };
        let (server, at_client) = (builder.start().unwrap(), dispatcher());
        let at_server = server.monitor().dispatchers()[0].clone();
        let client = EchoClient::new(channel(&server).on(&at_client).transport(config).connect().await.unwrap());
        client.echo(request("")).timeout(LONG).await.unwrap();
        Self { client, server, at_client, at_server }
    }

    async fn plain(over: &Over, scheme: &str) -> Self {
        Self::new(over, ConnectionConfig::default(), |server| Channel::builder(address(scheme, server))).await
    }

    async fn until_both_rest(&self) {
        join(until_it_rests(&self.at_client), until_it_rests(&self.at_server)).await;
    }

    async fn both_work(&self) -> bool {
        join(works(&self.at_client), works(&self.at_server)).await == (true, true)
    }
}

/// A call that waits ends the rest. `tcp://` has no PINGs, so there each side's work is its own.
pub async fn idle_connections_rest(over: &'static Over) {
    let _crowd = crowd().await;
    let check = async |scheme| {
        let pair = Pair::plain(over, scheme).await;
        pair.until_both_rest().await;
        let connections = pair.server.stats().connections;
        let slow = EchoRequest { sleep_ms: LONG.as_millis() as u32, ..request("") };
        let _call = pair.client.echo(slow).timeout(LONG).into_future();
        PATIENTLY.until("the handler runs", || pair.server.stats().running == 1).await;
        assert!(pair.both_work().await, "nobody watches the peer of a call");
        assert_eq!(pair.server.stats().connections, connections);
    };
    join_all(schemes(over).into_iter().map(check)).await;
}

pub async fn connections_that_need_a_heartbeat_keep_it(over: &'static Over) {
    let (scheme, default) = (schemes(over)[0], ConnectionConfig::default);
    let chosen = default().keepalive(Keepalive::default()).pause_timeout(LONG);
    let chosen = Pair::new(over, chosen, |server| Channel::builder(server.address())).await;
    let cluster = Pair::new(over, default(), |server| Channel::cluster(format!("list://{}", server.address()))).await;
    let (streaming, calling) = (Pair::plain(over, scheme).await, Pair::plain(over, scheme).await);
    let stream = open_stream(&streaming.client).await;
    let slow = EchoRequest { sleep_ms: LONG.as_millis() as u32, ..request("") };
    let _call = calling.client.echo(slow).timeout(LONG).into_future();
    // By then the others would rest, too.
    Pair::plain(over, scheme).await.until_both_rest().await;
    let (pairs, cluster) =
        join(join_all([&chosen, &streaming, &calling].map(Pair::both_work)), works(&cluster.at_client)).await;
    assert_eq!((pairs, cluster), (vec![true; 3], true));
    stream.await;
}

pub async fn a_call_after_a_rest_notices_a_stopped_server(over: &'static Over) {
    let (mut server, on) = (Peer::start(over.name, "stoppable_server"), dispatcher());
    let client = connect(over, Channel::builder(server.read_line()).on(&on)).await;
    until_it_rests(&on).await;
    server.pause();
    let call = client.echo(request("")).into_future();
    PATIENTLY.until("the server counts as paused", || client.caller().health()[0].is_paused).await;
    server.resume();
    call.await.unwrap();
}

/// Reads an address and the length of an attachment, and makes one call.
pub async fn client_of_one_call(over: &'static Over) {
    let client = connect(over, Channel::builder(parent_line().unwrap())).await;
    let data = vec![7; parent_line().unwrap().parse().unwrap()];
    let reply = client.echo(request("")).attachment(data.clone()).await.unwrap();
    assert!(reply.attachment() == &data);
    println!("answered");
    parent_line();
}

fn spawn_client(over: &Over, address: &str, len: usize) -> Peer {
    let client = Peer::start(over.name, "client_of_one_call");
    client.write_line(address);
    client.write_line(&len.to_string());
    client
}

/// The connections of one server rest, and those of the other do not yet.
pub async fn a_stopped_idle_client_does_not_delay_a_shutdown(over: &'static Over) {
    let _crowd = crowd().await;
    let check = async |rests: bool| {
        let on = dispatcher();
        // Neither the grace period nor lingering would end in time.
        let lingers = ListenConfig::default().connection(ConnectionConfig::default().linger(LONG));
        let server = server(over.listen, |_| Ok(Vec::new())).on(&on).transport(lingers).start().unwrap();
        let spawn = |scheme| spawn_client(over, &address(scheme, &server), 0);
        let mut clients: Vec<_> = schemes(over).into_iter().map(spawn).collect();
        clients.iter_mut().for_each(|client| assert_eq!(client.read_line(), "answered"));
        if rests {
            until_it_rests(&on).await;
        }
        clients.iter().for_each(|client| client.pause());
        timeout(SOON, server.shutdown(LONG)).await.expect("the server waits for a stopped client");
    };
    join(check(true), check(false)).await;
}

/// The responses fit into the client's socket, into the server's, and into neither.
pub async fn a_shutdown_loses_no_response_of_a_stopped_client(over: &'static Over) {
    let check = async |(scheme, len)| {
        let (has_begun, is_stopped) = (Arc::new(AtomicBool::new(false)), Arc::new(AtomicBool::new(false)));
        let (begins, may_answer) = (has_begun.clone(), is_stopped.clone());
        let server = server(over.listen, move |_| {
            begins.store(true, SeqCst);
            while !may_answer.load(SeqCst) {
                std::thread::sleep(Duration::from_millis(1));
            }
            Ok(Vec::new())
        });
        let server = server.on(dispatcher()).start().unwrap();
        let mut client = spawn_client(over, &address(scheme, &server), len);
        PATIENTLY.until("the handler has begun", || has_begun.load(SeqCst)).await;
        client.pause();
        is_stopped.store(true, SeqCst);
        let resumed = async {
            sleep(BEYOND_KEEPALIVE + WINDOW).await;
            client.resume();
        };
        join(server.shutdown(LONG), resumed).await;
        assert_eq!(client.read_line(), "answered", "{len} bytes over {scheme}");
    };
    let cases = schemes(over).into_iter().flat_map(|scheme| [100, 600 << 10, 12 << 20].map(|len| (scheme, len)));
    join_all(cases.map(check)).await;
}

/// UCX cannot be armed while its peer's queue is full, so the dispatcher has to look again and again.
pub async fn frames_for_a_stopped_server_cause_few_wake_ups(over: &'static Over) {
    let (mut server, on) = (Peer::start(over.name, "stoppable_server"), dispatcher());
    let client = connect(over, Channel::builder(server.read_line()).on(&on)).await;
    server.pause();
    let calls: Vec<_> = (0..1000).map(|_| client.echo(request("")).attachment(vec![7; 6000]).into_future()).collect();
    PATIENTLY.until("the server counts as paused", || client.caller().health()[0].is_paused).await;
    let began = Instant::now();
    loop {
        let (before, since) = (on.stats().arm_ucx_busy, Instant::now());
        sleep(WINDOW).await;
        let per_second = (on.stats().arm_ucx_busy - before) as f64 / since.elapsed().as_secs_f64();
        if (1.0..100.0).contains(&per_second) {
            break;
        }
        assert!(began.elapsed() < SOON, "it asks UCX {per_second:.0} times a second");
    }
    server.resume();
    for call in calls {
        call.await.unwrap();
    }
}

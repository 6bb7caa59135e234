//! The maximum age of connections. `tests/virtual_time` checks its exact times.

use std::io::{BufRead, BufReader};

use prost::Message;
use testkit::{
    echo::{Seen, Service, UNTIL_OPEN, Way},
    wait::{CALL_TIMEOUT, Wait},
};
use ucrpc::{ServerBuilder, Streaming};
use ucrpc_http::Http;

use super::listeners::{channel_to, grpc_to, named};
use super::outside::{Daemon, is_isolated};
use super::*;
use crate::bed::cases;
use crate::unary::{bytes_of, request};

pub const CASES: &[Case] = cases![calls_and_streams_outlast_the_age_of_their_connection];

pub const ON_TCP: &[Case] = cases![
    grpc_calls_outlast_the_age_of_their_connection_but_not_its_grace_period,
    an_old_http1_connection_says_that_it_closes,
    only_the_grace_period_ends_a_connection_of_brpc,
    extreme_ages_are_refused_or_mean_no_limit,
    real_haproxy_gives_a_new_server_its_share_within_two_ages,
];

pub const WITH_SIDES: &[Case] = cases![large_calls_outlast_the_age_of_their_connection];

const AGE: Duration = Duration::from_millis(150);

fn ageing() -> (ServerBuilder, Arc<Seen>) {
    let (service, seen) = Service::new(Way::Inline);
    (Server::builder().service(EchoServer::new(service)).max_connection_age(AGE), seen)
}

fn connect(server: &Server) -> TcpStream {
    TcpStream::connect(server.address().host_port().unwrap().to_string()).unwrap()
}

/// Makes calls until the server has had so many connections.
fn call_through(connections: usize, server: &Server, mut call: impl FnMut()) {
    // The observers keep their ids from being used again.
    let mut seen = BTreeMap::new();
    Wait::up_to(60 * SECOND).blocking("the client connects again and again", || {
        std::thread::sleep(20 * MS);
        call();
        seen.extend(server.monitor().connections().into_iter().map(|connection| (connection.id(), connection)));
        seen.len() >= connections
    });
}

fn calls_and_streams_outlast_the_age_of_their_connection(bed: &Bed) {
    let (server, seen) = ageing();
    let server = bed.serve(server);
    let channel = bed.channel(&server).connect_lazy().unwrap();

    let (mut sender, requests) = Streaming::<EchoRequest>::channel(1);
    let mut replies = EchoClient::new(channel.clone()).chat(requests).blocking().unwrap();
    let running = slow_call(&channel, UNTIL_OPEN).into_future();
    call_through(4, &server, || {
        call(&channel).repeatable(false).blocking().unwrap();
        channel.block_on(sender.send(request("still open".into()))).unwrap();
        assert_eq!(replies.blocking_next().unwrap().unwrap().payload, "still open");
    });

    seen.gate.send_replace(true);
    channel.block_on(running).unwrap();
    drop((replies, sender));
    eventually("the old connections have closed", || server.connection_infos().is_empty());
}

fn large_calls_outlast_the_age_of_their_connection(bed: &Bed) {
    let server = ageing().0.max_connection_age(3 * AGE).concurrent(true).listen(bed.address()).start().unwrap();
    let channel = Channel::builder(server.address()).timeout(CALL_TIMEOUT).connect_lazy().unwrap();
    let attachment = bytes_of(1, 2 << 20);

    let mut has_had_side = false;
    while !has_had_side {
        call_through(4, &server, || {
            let answer = call(&channel).attachment(attachment.clone()).repeatable(false).blocking().unwrap();
            assert!(*answer.attachment() == attachment);
            has_had_side |= server.stats().side_connections > 0;
        });
    }
    eventually("all have closed", || server.connection_infos().is_empty() && server.stats().side_connections == 0);
}

fn grpc_calls_outlast_the_age_of_their_connection_but_not_its_grace_period(bed: &Bed) {
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let start = |grace| {
        let (server, seen) = ageing();
        // The client's handshake has to fit into the age.
        let server = server.max_connection_age(2 * SECOND).max_connection_age_grace(grace);
        let server = bed.serve(server.protocol(Http::new().grpc(true)));
        let grpc = grpc_to(server.address());
        let running = runtime.spawn(slow_call(&grpc, UNTIL_OPEN).timeout(100 * SECOND).into_future());
        (server, seen, grpc, running)
    };

    let (server, seen, grpc, running) = start(Duration::MAX);
    call_through(2, &server, || drop(call(&grpc).blocking().unwrap()));
    seen.gate.send_replace(true);
    runtime.block_on(running).unwrap().unwrap();
    eventually("the old connections have closed", || server.connection_infos().is_empty());

    let (server, _, _grpc, running) = start(AGE);
    assert_eq!(runtime.block_on(running).unwrap().unwrap_err().origin(), ucrpc::Origin::Connection);
    eventually("the handler is dropped", || server.stats().running == 0);
}

fn an_old_http1_connection_says_that_it_closes(bed: &Bed) {
    let (server, seen) = ageing();
    let server = bed.serve(server.protocol(Http::new().json(true)));

    let body = EchoRequest { sleep_ms: UNTIL_OPEN, ..EchoRequest::default() }.encode_to_vec();
    let head = "POST /ucrpc.example.Echo/Echo HTTP/1.1\r\nHost: localhost\r\nContent-Type: application/x-protobuf";
    let mut busy = connect(&server);
    busy.write_all(&[format!("{head}\r\nContent-Length: {}\r\n\r\n", body.len()).into_bytes(), body].concat()).unwrap();
    eventually("the handler runs", || Seen::get(&seen.started) == 1);
    std::thread::sleep(AGE);

    // This one is younger, so the first is old when this has ended.
    let mut idle = connect(&server);
    idle.write_all(b"GET /readyz HTTP/1.1\r\nHost: localhost\r\n\r\n").unwrap();
    assert!(std::io::read_to_string(idle).unwrap().starts_with("HTTP/1.1 200"));

    seen.gate.send_replace(true);
    let answer = std::io::read_to_string(busy).unwrap();
    assert!(answer.starts_with("HTTP/1.1 200") && answer.contains("connection: close"), "{answer}");
}

fn only_the_grace_period_ends_a_connection_of_brpc(bed: &Bed) {
    const REQUEST: &[u8] = b"PRPC\0\0\0\x10\0\0\0\x10\x0a\x0c\x0a\x04Echo\x12\x04Echo\x20\x01";
    let exchange = |socket: &mut TcpStream| {
        socket.write_all(REQUEST).unwrap();
        BufReader::new(socket).fill_buf().unwrap().to_vec()
    };

    let server = bed.serve(ageing().0);
    let mut socket = connect(&server);
    let first = exchange(&mut socket);
    std::thread::sleep(2 * AGE);
    assert!(first.starts_with(b"PRPC") && exchange(&mut socket) == first);

    let server = bed.serve(ageing().0.max_connection_age_grace(AGE));
    let mut socket = connect(&server);
    assert_eq!(exchange(&mut socket), first);
    assert_eq!(socket.read(&mut [0]).unwrap(), 0);
}

fn extreme_ages_are_refused_or_mean_no_limit(bed: &Bed) {
    let error = named(bed, "a").max_connection_age(Duration::ZERO).listen(bed.address()).start().unwrap_err();
    assert!(error.to_string().contains("max_connection_age"), "{error}");

    // The jitter goes both ways.
    let server = bed.serve(named(bed, "a").max_connection_age(Duration::MAX).max_connection_age_grace(Duration::ZERO));
    for _ in 0..10 {
        assert_eq!(who(call(&bed.channel(&server).connect_lazy().unwrap())), "a");
    }
}

/// A third of the clients each have `tcp://`, `auto://` and gRPC.
fn real_haproxy_gives_a_new_server_its_share_within_two_ages(bed: &Bed) {
    const AGE: Duration = Duration::from_secs(8);
    const FRONT: &str = "127.0.0.1:8000";
    const ADMIN: &str = "127.0.0.1:8001";
    if !is_isolated(&[]) {
        return;
    }

    // The clients play other hosts, so they stay on the balancer's connection.
    let remote = Dispatcher::spawn(bed.config.clone().shared_memory(false).ucx(false)).unwrap();
    let start = |name| bed.serve(named(bed, name).max_connection_age(AGE).protocol(Http::new().grpc(true)));
    let servers = ["a", "b", "c"].map(start);
    let [a, b, c] = servers.each_ref().map(|server| server.address().host_port().unwrap());
    let mut config = tempfile::NamedTempFile::new().unwrap();
    writeln!(
        config,
        "global\n nbthread 1\n maxconn 300\n stats socket ipv4@{ADMIN} level admin
         listen rpc\n mode tcp\n bind {FRONT}\n balance leastconn\n timeout connect 30s\n timeout client 1m\n timeout server 1m
           server a {a}\n server b {b}\n server c {c} disabled"
    )
    .unwrap();
    let _haproxy = Daemon::start(&format!("/usr/sbin/haproxy -db -f {}", config.path().display()));
    eventually("haproxy listens", || TcpStream::connect(FRONT).is_ok() && TcpStream::connect(ADMIN).is_ok());

    let runtime = tokio::runtime::Runtime::new().unwrap();
    let answered_by = Arc::new(Mutex::new(BTreeMap::new()));
    let spawn = |client: usize| match client % 3 {
        0 => runtime.spawn(keep_calling(channel_to(bed, FRONT.parse().unwrap()), client, answered_by.clone())),
        1 => {
            let channel = Channel::builder(FRONT).on(&remote).connect_lazy().unwrap();
            runtime.spawn(keep_calling(channel, client, answered_by.clone()))
        }
        _ => runtime.spawn(keep_calling(grpc_to(format!("tcp://{FRONT}")), client, answered_by.clone())),
    };
    let clients: Vec<_> = (0..60).map(spawn).collect();
    eventually("all clients have a server", || answered_by.lock().unwrap().len() == 60);

    let mut admin = TcpStream::connect(ADMIN).unwrap();
    admin.write_all(b"enable server rpc/c\n").unwrap();
    assert_eq!(std::io::read_to_string(admin).unwrap().trim(), "");

    let began = Instant::now();
    let mut shared_after = None;
    while began.elapsed() < 2 * AGE {
        let shares = tally(answered_by.lock().unwrap().values().cloned());
        if shares.len() == 3 && shares.values().all(|share| share.abs_diff(20) <= 3) {
            shared_after.get_or_insert(began.elapsed());
        }
        std::thread::sleep(50 * MS);
    }

    println!("even after {shared_after:.1?}, and now {:?}", tally(answered_by.lock().unwrap().values().cloned()));
    assert!(clients.iter().all(|client| !client.is_finished()), "a call has failed");
    assert!(shared_after.is_some());
}

/// Ends only if a call fails. One is nearly always running.
async fn keep_calling<C: RawCaller>(caller: C, client: usize, answered_by: Arc<Mutex<BTreeMap<usize, String>>>) {
    loop {
        let answer = slow_call(&caller, fastrand::u32(..2000)).repeatable(false).timeout(CALL_TIMEOUT).await.unwrap();
        answered_by.lock().unwrap().insert(client, String::from_utf8_lossy(&answer.payload).into_owned());
    }
}

//! Old and new processes together, proxies, and the ways to keep a connection on gRPC.

use std::io::Write;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};
use std::task::Poll;
use std::time::{Duration, Instant};

use futures::{StreamExt, future::join_all, stream};
use hyper_util::rt::TokioExecutor;
use testkit::relay::{Pass, Relay};
use testkit::wait::until;
use tonic::transport::{Channel, Endpoint, Server, channel::Change};
use tonic::tunnel::{Route, Tunnel};
use tonic::{Code, Request, service::Routes};

use crate::bed::{Build, checked, free_address, settle, spawn};
use crate::puppet::{Client, ECHOES, Gate, ask, code, note, open, pipe, service, sized, start};

pub fn endpoint(address: impl std::fmt::Display) -> Endpoint {
    format!("http://{address}").parse().unwrap()
}

pub async fn assert_grpc(channel: Channel, reason: &str) {
    assert_eq!(ask(&Client::new(channel.clone()), "carrier").await.unwrap(), "grpc");
    let route = channel.transport();
    std::assert_matches!(&route, Route::Grpc(why) if why.contains(reason), "{route}");
}

pub async fn upgrades_and_rollbacks_fail_no_call() {
    let address = free_address();
    let mut server = spawn(Build::Old, &address);
    let channel = endpoint(&address).connect().await.unwrap();
    let mut client = Client::new(channel.clone());

    for build in [Build::New, Build::New, Build::Old, Build::New, Build::Old] {
        assert!(server.wait().success());
        server = spawn(build, &address);

        // An upload that moves to gRPC must keep what was taken from it.
        let notes = [note("first"), sized(100_000), sized(200_000), note("last")];
        let replies = client.chat(stream::iter(notes.clone())).await.unwrap().into_inner();
        assert!(replies.map(Result::unwrap).collect::<Vec<_>>().await == notes);

        settle(&client, build).await;
        connect!(Build::Old, address);
    }
}

pub async fn a_rollback_after_a_kill_fails_no_call() {
    let address = free_address();
    let channel = endpoint(&address).connect_lazy();
    let client = Client::new(channel.clone());
    assert_eq!(code(ask(&client, "").await), Code::Unavailable);
    std::assert_matches!(channel.transport(), Route::Undecided, "the first call of the next server waits for a probe");

    let server = spawn(Build::New, &address);
    ask(&client, "").await.unwrap();
    checked(Build::New, channel.clone()).await;

    drop(server);
    until("the client notices", || matches!(channel.transport(), Route::Undecided)).await;
    let _server = spawn(Build::Old, &address);
    assert_grpc(channel, "").await;
}

pub async fn busy_callers_run_each_call_once() {
    let address = free_address().parse().unwrap();
    let client = Client::new(endpoint(address).connect_lazy());
    let is_over = AtomicBool::new(false);
    let last_carrier = std::sync::Mutex::new(String::new());

    let callers = join_all((0..4).map(async |_| {
        let mut answered = 0;
        while !is_over.load(SeqCst) {
            if let Ok(carrier) = ask(&client, "carrier").await {
                *last_carrier.lock().unwrap() = carrier;
                answered += 1;
            }
        }
        answered
    }));

    let restarts = async {
        for build in [Build::New, Build::Old, Build::New, Build::Old] {
            let is_used = until("calls arrive", || last_carrier.lock().unwrap().starts_with(&build.carrier()));
            let mut old = tonic::tunnel::upstream::transport::Server::builder();
            match build {
                Build::Old => old.add_service(service()).serve_with_shutdown(address, is_used).await.unwrap(),
                Build::New => {
                    Server::builder().add_service(service()).serve_with_shutdown(address, is_used).await.unwrap()
                }
            }
        }
        is_over.store(true, SeqCst);
    };
    assert_eq!(tokio::join!(callers, restarts).0.iter().sum::<u64>(), ECHOES.load(SeqCst));
}

pub async fn a_cut_tunnel_repeats_no_call_and_completes_no_stream() {
    static CUTS: AtomicBool = AtomicBool::new(false);
    let server = serve!(Build::New);
    let relay = Relay::start(server.address, |link| {
        link.forward_through(|_| Pass::All, |_| if CUTS.swap(false, SeqCst) { Pass::ThenCut(0) } else { Pass::All });
    });

    let channel = endpoint(relay.address()).connect_lazy();
    let client = Client::new(channel);
    settle(&client, Build::New).await;
    let (mut replies, mut requests) =
        open(&client, Request::new(stream::pending().boxed()), stream::pending().boxed()).await;

    let before = ECHOES.load(SeqCst);
    CUTS.store(true, SeqCst);
    let codes = [code(ask(&client, "").await), code(replies.message().await), code(requests.message().await)];
    assert_eq!(codes, [Code::Unknown; 3]);
    assert_eq!(ECHOES.load(SeqCst), before + 1);
    settle(&client, Build::New).await;
}

/// With tonic, it looks complete.
pub async fn a_cancelled_upload_is_an_error() {
    let server = serve!(Build::New);
    let client = connect!(Build::New, server.address);
    let (_sender, notes) = pipe();
    let (calling, handler) = start(&client, Request::new(notes));
    let mut handler = handler.await.unwrap();

    calling.abort();
    assert!(handler.request.get_mut().message().await.is_err());
}

pub async fn a_proxy_for_http2_gets_few_probes() {
    static PROBES: AtomicU64 = AtomicU64::new(0);
    let server = serve!(Build::New);
    let proxy = Relay::start(server.address, |link| match link.magic().as_ref() {
        Some(b"PRI ") => link.forward(),
        Some(b"UCRP") => _ = PROBES.fetch_add(1, SeqCst),
        _ => {}
    });

    let began = Instant::now();
    let mut client = Client::connect(format!("http://{}", proxy.address())).await.unwrap();
    for _ in 0..25 {
        let response = client.echo(note("carrier")).await.unwrap();
        assert!(response.get_ref().text == "grpc" && !response.metadata().contains_key("ucrpc-tunnel"));
    }
    assert!((1..=4 + 2 * began.elapsed().as_secs()).contains(&PROBES.load(SeqCst)), "{PROBES:?}");
}

pub async fn a_silent_proxy_does_not_hold_the_calls() {
    let server = serve!(Build::New);
    let proxy = Relay::start(server.address, |link| match link.magic().as_ref() {
        Some(b"PRI ") => link.forward(),
        _ => std::mem::forget(link),
    });
    assert_grpc(endpoint(proxy.address()).connect_timeout(crate::PATIENCE).connect_lazy(), "not answered").await;
}

/// As if RDMA were slow to start, the tunnel opens later than calls wait for a silent server.
pub async fn the_first_call_waits_for_a_slow_handshake() {
    let server = serve!(Build::New);
    let proxy = Relay::start(server.address, |link| {
        if link.number == 0 {
            std::thread::sleep(Duration::from_millis(1500));
        }
        link.forward();
    });

    let client = Client::new(endpoint(proxy.address()).connect_lazy());
    assert_ne!(ask(&client, "carrier").await.unwrap(), "grpc");
}

pub async fn a_waiting_upload_counts_against_the_servers_limits() {
    static WAITS: AtomicBool = AtomicBool::new(false);
    let gate =
        Gate(Routes::new(service()), || if WAITS.swap(true, SeqCst) { Poll::Ready(Ok(())) } else { Poll::Pending });
    let builder = ucrpc_rpc::Server::builder().service(Tunnel::new(gate)).max_concurrency(1);
    let server = builder.listen("tcp://127.0.0.1:0").start().unwrap();
    let client =
        Client::new(ucrpc_rpc::Channel::builder(server.address()).timeout(None).connect_lazy().unwrap().into());

    let _upload = start(&client, Request::new(stream::pending().boxed()));
    until("it waits for the layer", || WAITS.load(SeqCst)).await;
    assert_eq!(code(ask(&client, "").await), Code::ResourceExhausted);
}

pub async fn some_options_keep_grpc_and_say_so() {
    let server = serve!(Build::New);
    let plain = || endpoint(server.address);
    assert_grpc(plain().tcp_nodelay(false).connect_lazy(), "tcp_nodelay").await;
    assert_grpc(plain().executor(TokioExecutor::new()).connect().await.unwrap(), "executor").await;
    assert_grpc(plain().connect_with_connector_lazy(crate::checks::connector()), "connector").await;
    assert_grpc(Channel::balance_list([plain()].into_iter()), "balances").await;

    let (channel, changes) = Channel::balance_channel(1);
    changes.send(Change::Insert(0, plain())).await.unwrap();
    drop(changes);
    assert_grpc(channel, "balances").await;

    // This case has UCRPC_TRANSPORT=tcp.
    let pinging = serve!(Build::New, .http2_keepalive_interval(Some(crate::PATIENCE)));
    assert_grpc(endpoint(pinging.address).connect_lazy(), "keepalive").await;
    assert_grpc(plain().http2_keep_alive_interval(crate::PATIENCE).connect_lazy(), "keepalive").await;
}

pub async fn the_variable_switches_both_sides_off() {
    let server = serve!(Build::New);
    assert_grpc(endpoint(server.address).connect_lazy(), "UCRPC_TUNNEL").await;
    crate::checks::assert_no_tunnel(server.address).await;
}

pub async fn a_router_of_axum_serves_http1_too() {
    let address = free_address().parse().unwrap();
    let router = Routes::new(service()).into_axum_router();
    tokio::spawn(Server::builder().accept_http1(true).serve(address, router));

    let mut socket = until("the port opens", || std::net::TcpStream::connect(address)).await;
    socket.write_all(b"GET / HTTP/1.0\r\n\r\n").unwrap();
    assert!(std::io::read_to_string(socket).unwrap().starts_with("HTTP/1.0 200"));
    connect!(Build::New, address, .connect_timeout(Duration::MAX).tcp_keepalive(Some(crate::PATIENCE)));
}

/// A stream stays on its connection, and the first one that a channel opens uses TCP.
pub async fn the_first_call_after_a_restart_has_the_fastest_transport() {
    let address = free_address();
    let server = spawn(Build::New, &address);
    let channel = endpoint(&address).connect_lazy();
    let client = Client::new(channel.clone());
    settle(&client, Build::New).await;

    drop(server);
    until("the client notices", || matches!(channel.transport(), Route::Undecided)).await;
    let _server = spawn(Build::New, &address);
    Build::New.check(&ask(&client, "carrier").await.unwrap());
}

pub async fn a_cluster_calls_servers_of_ucrpc() {
    let servers = [(); 2].map(|()| {
        let builder = ucrpc_rpc::Server::builder().service(Tunnel::new(Routes::new(service()).into_axum_router()));
        builder.measure_latency(true).listen("auto://127.0.0.1:0").start().unwrap()
    });
    let cluster = ucrpc_rpc::Channel::cluster(format!("list://{},{}", servers[0].address(), servers[1].address()));
    let client = Client::new(cluster.balance(ucrpc_rpc::cluster::Balance::Turns).connect().await.unwrap().into());

    let mut reached = std::collections::HashSet::new();
    while reached.len() < 2 {
        reached.insert(ask(&client, "local").await.unwrap());
    }

    for _ in &servers {
        let (replies, _) =
            open(&client, crate::puppet::single(), stream::repeat(Ok(sized(100_000))).take(3).boxed()).await;
        assert_eq!(replies.map(Result::unwrap).count().await, 3);
    }

    let statistics = format!("{:?}", servers[0].monitor().latencies());
    assert!(statistics.contains("puppet.Puppet") && statistics.contains("Echo"), "{statistics}");

    // A request that arrives late is cancelled long before the server's deadline, so it may take several.
    let timed_out = Some(ucrpc_rpc::Code::ERPCTIMEDOUT);
    while !servers[0].monitor().latencies().iter().any(|method| method.errors.contains_key(&timed_out)) {
        let mut request = Request::new(note("hang"));
        request.set_timeout(Duration::from_millis(200));
        assert_eq!(code(client.clone().echo(request).await), Code::Cancelled);
    }
}

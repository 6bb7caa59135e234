//! A server that stops gracefully loses no call, whether its clients call it directly or through a proxy.

use std::{
    io::{BufRead, BufReader, Write},
    process::{Child, Stdio},
};

use futures_util::FutureExt;
use testkit::{ports::free_port, scale::scaled, wait::eventually};
use tokio::{sync::watch, task::JoinSet};
use ucrpc::Streaming;
use ucrpc_http_interop::api::mirror_client::MirrorClient;

use crate::{frames::*, nginx::Nginx, *};

/// A client with one open call, and its server, which has sent its GOAWAY.
async fn stopping() -> (Server, Peer) {
    let (server, address) = start(builder());
    let client = Peer::connect(address);
    client.send(&call(1, "Join"));
    PATIENTLY.until("the call runs", || server.stats().running == 1).await;
    assert!(server.shutdown(PATIENCE).now_or_never().is_none());
    client.next(GOAWAY);
    (server, client)
}

/// nginx does not repeat a refused call. grpcio sends its frames in this order once in about a hundred stops.
#[tokio::test]
async fn calls_that_cross_the_goaway_are_served_but_not_for_ever() {
    let (_server, client) = stopping().await;
    client.send(&frame(PING, ACK, 0, &client.next(PING)));
    for stream in (3..).step_by(2) {
        let message = frame(DATA, END_STREAM, stream, &framed(&note("late")));
        client.send(&[call(stream, "Echo"), frame(WINDOW_UPDATE, 0, stream, &[0, 0, 0, 5]), message].concat());
        let mut frames = std::iter::from_fn(|| client.read());
        let (kind, _, payload) = frames.find(|(kind, ..)| [DATA, RESET].contains(kind)).unwrap();
        if kind == RESET {
            assert!(stream > 3 && payload == u32::from(h2::Reason::REFUSED_STREAM).to_be_bytes());
            break;
        }
        assert!(payload == framed(&note("late")) && stream < 1000);
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    client.send(&frame(DATA, END_STREAM, 1, &framed(&note("still here"))));
    assert_eq!(client.next(DATA), framed(&note("still here")));
}

#[tokio::test]
async fn the_last_goaway_names_the_last_call() {
    let (_server, client) = stopping().await;
    client.send(&frame(DATA, END_STREAM, 1, &[]));
    assert_eq!(client.next(GOAWAY), [0, 0, 0, 1, 0, 0, 0, 0]);
}

#[tokio::test]
async fn tonic_loses_no_sent_call_or_health_watch_to_the_maximum_age() {
    use tonic_health::pb::{HealthCheckRequest, health_check_response::ServingStatus, health_client::HealthClient};

    let (server, address) = start(builder().max_connection_age(Duration::from_millis(100)));
    let channel = tonic::transport::Channel::from_shared(format!("http://{address}")).unwrap().connect_lazy();
    let mut watch = HealthClient::new(channel).watch(HealthCheckRequest::default()).await.unwrap().into_inner();
    assert_eq!(watch.message().await.unwrap().unwrap().status(), ServingStatus::Serving);

    let mut client = ucrpc_http_interop::tonic_client(address);
    let mut peers = std::collections::HashSet::new();
    let mut answered = 0;
    soon(async {
        while peers.len() < 6 {
            match client.echo(note("hello")).await {
                Ok(_) => answered += 1,
                // hyper drops the requests that it has not sent yet when it reads a GOAWAY, and tonic does not repeat them.
                Err(status) => assert!(format!("{status:?}").contains("hyper::Error(Canceled"), "{status:?}"),
            }
            peers.extend(server.connection_infos().iter().map(|info| info.peer));
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    })
    .await;
    assert_eq!(server.stats().started, answered);

    assert!(server.shutdown(PATIENCE).now_or_never().is_none());
    assert_eq!(soon(watch.message()).await.unwrap().unwrap().status(), ServingStatus::NotServing);
}

/// Its runtime runs only during calls, so it reads a GOAWAY only after it has sent the next one.
#[test]
fn a_synchronous_tonic_client_loses_no_call_to_the_maximum_age() {
    let ageing = builder().max_connection_age(Duration::from_millis(700)).max_connection_age_grace(PATIENCE);
    let (server, address) = start(ageing);
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let mut client = runtime.block_on(async { ucrpc_http_interop::tonic_client(address) });

    let mut peers = std::collections::HashSet::new();
    // The pauses are longer than the age, and than a stopping server waits for an idle client.
    for pause in [0, 2500, 0, 2500] {
        std::thread::sleep(Duration::from_millis(pause));
        peers.extend(server.connection_infos().iter().map(|info| info.peer));
        runtime.block_on(client.echo(note("hello"))).unwrap();
    }
    assert_eq!(peers.len(), 2, "the client leaves its old connection");
}

/// With that, a client that sends a call before it reads knows that the call has not run.
#[test]
fn an_idle_client_gets_the_last_goaway_at_the_end_of_the_grace_period() {
    let time = Duration::from_millis(100);
    let (_server, address) = start(builder().max_connection_age(time).max_connection_age_grace(time));
    let client = Peer::new(std::net::TcpStream::connect(address).unwrap());
    client.send(&[PREFACE, &frame(SETTINGS, 0, 0, &[])].concat());

    let (kind, _, payload) = std::iter::from_fn(|| client.read()).last().unwrap();
    assert_eq!((kind, payload), (GOAWAY, vec![0; 8]));
}

#[tokio::test]
async fn a_stopping_server_does_not_wait_for_the_grace_period_of_an_old_connection() {
    let (server, address) = start(builder().max_connection_age(Duration::from_millis(100)));
    let client = Peer::new(std::net::TcpStream::connect(address).unwrap());
    client.send(&[PREFACE, &frame(SETTINGS, 0, 0, &[])].concat());
    client.next(GOAWAY);

    soon(server.shutdown(2 * PATIENCE)).await;
    assert_eq!(client.next(GOAWAY), [0; 8]);
}

/// Two servers that keep their ports.
struct Pair([(Server, u16); 2]);

impl Pair {
    /// A child of another test has a copy of the port's former socket until its `exec`.
    fn serve(port: u16) -> Server {
        eventually("the port is free", || builder().listen(format!("auto://127.0.0.1:{port}")).start())
    }

    fn new() -> Self {
        Self([free_port(), free_port()].map(|port| (Self::serve(port), port)))
    }

    fn addresses(&self) -> [String; 2] {
        [0, 1].map(|at| format!("127.0.0.1:{}", self.0[at].1))
    }

    async fn restart(&mut self, at: usize) {
        let (server, port) = &mut self.0[at];
        soon(server.shutdown(2 * PATIENCE)).await;
        *server = Self::serve(*port);
    }

    /// Restarts them in turn, each when both have calls. Ends early if the callers have failed.
    async fn roll(&mut self, mut has_failed: impl FnMut() -> bool) {
        let restarts = scaled(6, 50);
        for restart in 0..restarts {
            PATIENTLY
                .until("each server has had calls", || {
                    self.0.iter().all(|(server, _)| server.stats().started > 30) || has_failed()
                })
                .await;
            self.restart(restart % 2).await;
        }
    }
}

/// Starts a class of `client.py`, which goes on until its input ends. The file holds its schemas.
fn grpcio(class: &str, target: &str) -> (Child, tempfile::NamedTempFile) {
    let (mut command, schema) = grpcio::python("client.py", vec![("SERVER", target.to_owned())]);
    (command.arg(class).stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap(), schema)
}

#[tokio::test]
#[ignore = "needs grpcio"]
async fn grpcio_loses_no_call_in_rolling_restarts() {
    let mut pair = Pair::new();
    let (mut client, _schema) = grpcio("Rolling", &format!("ipv4:{}", pair.addresses().join(",")));
    pair.roll(|| client.try_wait().unwrap().is_some()).await;
    assert!(client.wait().unwrap().success());
}

#[tokio::test]
#[ignore = "needs grpcio"]
async fn grpcio_loses_no_call_to_the_maximum_age() {
    let (server, address) = start(builder().max_connection_age(Duration::from_millis(200)));
    let (mut client, _schema) = grpcio("Rolling", &address.to_string());

    let mut peers = std::collections::HashSet::new();
    PATIENTLY
        .until("the client has connected six times", || {
            peers.extend(server.connection_infos().iter().map(|info| info.peer));
            peers.len() >= 6 || client.try_wait().unwrap().is_some()
        })
        .await;
    assert!(client.wait().unwrap().success());
}

/// It does not read its socket between calls.
#[tokio::test]
#[ignore = "needs grpcio"]
async fn an_idle_grpcio_loses_no_call_in_a_restart() {
    let mut pair = Pair::new();
    let (mut client, _schema) = grpcio("Idle", &pair.addresses()[0]);
    let mut called = BufReader::new(client.stdout.take().unwrap()).lines();
    for _ in 0..2 {
        called.next().expect("the call succeeds").unwrap();
        pair.restart(0).await;
        writeln!(client.stdin.as_ref().unwrap()).unwrap();
    }
    assert!(client.wait().unwrap().success());
}

/// nginx also sends the channel a GOAWAY after every 100 calls, which refuses streams that are on their way.
#[tokio::test]
#[ignore = "needs nginx"]
async fn nginx_loses_no_call_in_rolling_restarts() {
    let mut pair = Pair::new();
    let nginx = Nginx::start(pair.addresses(), "keepalive_requests 100;").await;
    let (client, (is_over, _), mut callers) =
        (MirrorClient::new(channel(nginx.grpc)), watch::channel(false), JoinSet::new());
    for (number, client, is_over) in (0..16).map(|number| (number, client.clone(), is_over.clone())) {
        callers.spawn(async move {
            let mut done = 0;
            while !*is_over.borrow() {
                let result = match number % 2 {
                    0 => client.echo(note("ab")).await,
                    _ => client.join(Streaming::iter([Ok(note("a")), Ok(note("b"))])).await,
                };
                assert_eq!(result.inspect_err(|_| _ = is_over.send_replace(true))?.payload, "ab");
                done += 1;
            }
            Ok::<u64, Status>(done)
        });
    }
    pair.roll(|| *is_over.borrow()).await;
    is_over.send_replace(true);
    let done: Result<u64, _> = soon(callers.join_all()).await.into_iter().sum();
    let log = nginx.log();
    let log: Vec<_> = log.lines().filter(|line| !line.contains("Connection refused")).collect();
    println!("{} calls", done.unwrap_or_else(|status| panic!("{status}\n{}", log.join("\n"))));
}

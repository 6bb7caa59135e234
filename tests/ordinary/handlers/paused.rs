//! Processes that are stopped, as by a debugger, and go on later.

use std::{
    sync::atomic::{AtomicBool, Ordering::SeqCst},
    time::Duration,
};

use bytes::Bytes;
use tokio::{
    io::AsyncReadExt,
    net::{TcpListener, TcpStream},
    time::sleep,
};
use ucrpc::{
    Channel, Code,
    cluster::{Balance, Hash},
    transport::{ConnectionConfig, Keepalive},
};

use super::service::{BEYOND_KEEPALIVE, LONG, PATIENTLY, connect, open_stream, request, server};
use crate::case::{EchoRequest, Over, Peer, echo_client::EchoClient, parent_line};

/// Starts calls with more data than a connection's window and socket take. Returns a check that all of it comes back.
fn flood(client: &EchoClient, sleep_ms: u32) -> impl Future<Output = Result<(), ucrpc::Status>> + use<> {
    let data = Bytes::from(vec![7; 6 << 20]);
    let call = |_| client.echo(EchoRequest { sleep_ms, ..request("flood") }).attachment(data.clone()).into_future();
    let calls: Vec<_> = (0..5).map(call).collect();
    async move {
        for call in calls {
            assert!(call.await?.attachment() == &data);
        }
        Ok(())
    }
}

pub async fn stoppable_server(over: &'static Over) {
    let server = server(over.listen, |_| Ok(b"stoppable".to_vec())).start().unwrap();
    println!("{}", server.address());
    parent_line();
}

pub async fn stoppable_client(over: &'static Over) {
    let channel = Channel::builder(parent_line().unwrap());
    let client = connect(over, channel).await;
    let stream = open_stream(&client).await;
    flood(&client, 300).await.unwrap();
    stream.await;
    println!("survived");
}

/// One connection is idle, and one is full.
pub async fn calls_survive_a_stopped_server(over: &'static Over) {
    let mut server = Peer::start(over.name, "stoppable_server");
    let address = server.read_line();
    let (idle, full) =
        (connect(over, Channel::builder(&address)).await, connect(over, Channel::builder(&address)).await);
    let stream = open_stream(&idle).await;
    server.pause();
    let calls = flood(&full, 0);
    sleep(BEYOND_KEEPALIVE).await;
    server.resume();
    calls.await.unwrap();
    stream.await;
}

/// The client stops before the responses are sent.
pub async fn calls_survive_a_stopped_client(over: &'static Over) {
    static IS_STOPPED: AtomicBool = AtomicBool::new(false);
    let (tell, mut has_worked) = tokio::sync::mpsc::unbounded_channel();
    let server = server(over.listen, move |_| {
        let _ = tell.send(());
        while !IS_STOPPED.load(SeqCst) {
            std::thread::sleep(Duration::from_millis(1));
        }
        Ok(Vec::new())
    });
    let server = server.start().unwrap();
    let mut client = Peer::start(over.name, "stoppable_client");
    client.write_line(&server.address().to_string());
    has_worked.recv().await;
    client.pause();
    IS_STOPPED.store(true, SeqCst);
    sleep(BEYOND_KEEPALIVE).await;
    client.resume();
    assert_eq!(client.read_line(), "survived");
}

/// A relay pauses in the middle of a request on one connection, and of a response on another. Its kernel answers meanwhile, as
/// that of a stopped process does. Both brpc's frames and ucrpc's own are used.
pub async fn a_frame_may_pause_for_longer_than_ten_seconds(_: &'static Over) {
    async fn relay(mut from: impl AsyncReadExt + Unpin, mut to: impl tokio::io::AsyncWrite + Unpin, pauses: bool) {
        let _ = tokio::io::copy(&mut (&mut from).take(1 << 20), &mut to).await;
        sleep(Duration::from_secs(if pauses { 11 } else { 0 })).await;
        let _ = tokio::io::copy(&mut from, &mut to).await;
    }
    let server = server("tcp://127.0.0.1:0", |_| Ok(Vec::new())).start().unwrap();
    let behind = server.address().host_port().unwrap().literal().unwrap();
    let mut floods = Vec::new();
    for (scheme, in_request) in [("tcp", true), ("tcp", false), ("auto", true), ("auto", false)] {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let channel = Channel::builder(format!("{scheme}://{}", listener.local_addr().unwrap())).timeout(LONG);
        tokio::spawn(async move {
            let (client, server) = (listener.accept().await.unwrap().0, TcpStream::connect(behind).await.unwrap());
            let ((requests, to_client), (responses, to_server)) = (client.into_split(), server.into_split());
            tokio::join!(relay(requests, to_server, in_request), relay(responses, to_client, !in_request));
        });
        floods.push(flood(&EchoClient::new(channel.connect().await.unwrap()), 0));
    }
    for flood in floods {
        flood.await.unwrap();
    }
}

pub async fn a_stopped_server_is_dropped_if_the_program_says_so(over: &'static Over) {
    let mut server = Peer::start(over.name, "stoppable_server");
    let address = server.read_line();
    let client = |config| connect(over, Channel::builder(&address).transport(config));
    let impatient = || ConnectionConfig::default().pause_timeout(Duration::from_secs(2));
    let strict = client(ConnectionConfig::default().keepalive(Keepalive::default())).await;
    let (idle, full) = (client(impatient()).await, client(impatient()).await);
    let stream = open_stream(&idle).await;
    server.pause();
    let (small, large) = tokio::join!(strict.echo(request("")).into_future(), flood(&full, 0));
    for (error, setting) in [(small.unwrap_err(), "keepalive"), (large.unwrap_err(), "pause_timeout")] {
        assert!(error.code() == Code::ETIMEDOUT && error.to_string().contains(setting), "{error}");
    }
    // This connection has been silent for as long, but the server holds nothing of it.
    sleep(Duration::from_secs(1)).await;
    server.resume();
    stream.await;
}

/// Calls that may run twice move to the other server, and the others wait.
pub async fn a_cluster_avoids_a_stopped_server(over: &'static Over) {
    let (mut stopped, other) = (Peer::start(over.name, "stoppable_server"), server(over.listen, |_| Ok(Vec::new())));
    let other = other.start().unwrap();
    let name = format!("list://{},{}", stopped.read_line(), other.address());
    let mut clients = Vec::new();
    for balance in [Balance::Turns, Balance::Ring(Hash::Murmur3)] {
        let channel = Channel::cluster(&name).balance(balance).timeout(LONG).connect().await.unwrap();
        let client = EchoClient::new(channel.clone());
        while channel.transports() != [over.transport; 2] {
            EchoClient::new(channel.clone()).echo(request("")).key(fastrand::u64(..).to_string()).await.unwrap();
        }
        clients.push((channel, client));
    }
    let calls = |repeatable| -> Vec<_> {
        let call = |client: &EchoClient, key: u32| client.echo(request("")).key(key.to_string()).repeatable(repeatable);
        clients.iter().flat_map(|(_, client)| (0..30).map(|key| call(client, key).into_future())).collect()
    };
    stopped.pause();
    let (moved, waiting) = (calls(true), calls(false));
    for call in moved {
        assert_eq!(call.await.unwrap().payload, "");
    }
    let knows = |channel: &Channel| channel.health().iter().any(|server| server.why.contains("paused"));
    PATIENTLY.until("all channels know of the pause", || clients.iter().all(|(channel, _)| knows(channel))).await;
    for call in calls(false) {
        assert_eq!(call.await.unwrap().payload, "");
    }
    stopped.resume();
    let mut late = 0;
    for call in waiting {
        late += usize::from(call.await.unwrap().payload == "stoppable");
    }
    assert!(late >= 15, "{late}");
    let answers = async || clients[0].1.echo(request("")).await.unwrap().payload == "stoppable";
    PATIENTLY.asking("the resumed server gets calls", answers).await;
}

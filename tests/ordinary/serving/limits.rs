//! Responses that wait for their client, and the limits of running calls.

use std::{io::Write, net::TcpStream};

use bytes::Bytes;
use futures_util::{StreamExt, stream::FuturesUnordered};
use testkit::wait::until;
use tokio::sync::watch;
use ucrpc::{
    CallContext, Channel, Code, CompressType, Server, Status, Streaming,
    raw::{
        __private::wire::{FRAME_HEADER_LEN, RequestMeta, RpcMeta, Step, parse},
        wire::{Limits, MessageBuf},
    },
};

use super::{LONG, connect, serve, work};
use crate::case::{EchoRequest, EchoResponse, Over, echo_client::EchoClient, echo_server::Echo};

const BLOCK: usize = 1 << 20;

/// Answers with one cached block, once it is open.
struct Cache {
    block: Bytes,
    is_open: watch::Receiver<bool>,
}

fn cache() -> (watch::Sender<bool>, Cache) {
    let (open, is_open) = watch::channel(false);
    (open, Cache { block: vec![7; BLOCK].into(), is_open })
}

impl Echo for Cache {
    async fn echo(&self, context: &mut CallContext, request: EchoRequest) -> Result<EchoResponse, Status> {
        self.is_open.clone().wait_for(|is_open| *is_open).await.unwrap();
        work(request.sleep_ms);
        context.response.attachment = self.block.clone().into();
        Ok(EchoResponse::default())
    }

    async fn list(&self, _: &mut CallContext, _: EchoRequest) -> Result<Streaming<EchoResponse>, Status> {
        Ok(Streaming::new(futures_util::stream::pending()))
    }
}

/// The handlers work for longer than the server waits for a client that does not read.
pub async fn large_responses_of_handlers_that_work_wait_for_their_reader(over: &'static Over) {
    let (open, cache) = cache();
    let server = serve(over, Server::builder().max_running_bytes(64 << 20), cache);
    let (client, request) = (connect(&server).await, EchoRequest { sleep_ms: 60, ..EchoRequest::default() });
    let mut gets: FuturesUnordered<_> = (0..70).map(|_| client.echo(request.clone()).into_future()).collect();
    until("all handlers wait", || server.stats().running == 70).await;
    open.send_replace(true);
    while let Some(response) = gets.next().await {
        assert_eq!(response.unwrap().attachment().len(), BLOCK);
    }
}

/// All handlers are ready at the same time, and their responses are twice what a connection may leave unread.
pub async fn a_thousand_large_responses_wait_for_their_reader(over: &'static Over) {
    let (open, cache) = cache();
    let server = serve(over, Server::builder(), cache);
    let client = connect(&server).await;
    let get = |client: EchoClient| async move {
        client.echo(EchoRequest::default()).await.map(|response| response.attachment().len())
    };
    let mut gets: FuturesUnordered<_> = (0..1000).map(|_| tokio::spawn(get(client.clone()))).collect();
    until("all handlers wait", || server.stats().running == 1000).await;
    open.send_replace(true);
    while let Some(len) = gets.next().await {
        assert_eq!(len.unwrap().unwrap(), BLOCK);
    }
}

/// The test plays a protocol such as gRPC, which counts each response until its client has read it.
pub async fn responses_of_other_protocols_wait_for_their_reader(over: &'static Over) {
    let (open, cache) = cache();
    let server = serve(over, Server::builder().max_running_bytes(8 << 20), cache);
    let monitor = server.monitor();
    let connection = monitor.dispatchers()[0].connect(server.address(), Default::default()).await.unwrap();
    let calls = monitor.calls(&connection.sender());
    let (responses, mut unread) = tokio::sync::mpsc::unbounded_channel();
    let start = || {
        let (calls, responses, on) = (calls.clone(), responses.clone(), calls.dispatcher());
        on.spawn_task(move || async move {
            let call = calls.accept("Echo", "Echo", Default::default()).await.unwrap();
            call.run(Bytes::new(), CompressType::None).await.unwrap();
            responses.send(calls.hold_response(BLOCK)).unwrap();
        });
    };
    (0..40).for_each(|_| start());
    until("all handlers wait", || server.stats().running == 40).await;
    open.send_replace(true);
    until("the client has its share", || unread.len() >= 5).await;
    for _ in 0..40 {
        assert!(unread.len() <= 5, "half of the limit, and one response");
        drop(unread.recv().await.unwrap().expect("the client reads"));
    }
    // Now it stops reading.
    (0..8).for_each(|_| start());
    until("all calls have ended", || unread.len() == 8).await;
    let all: Vec<_> = std::iter::from_fn(|| unread.try_recv().ok()).collect();
    assert_eq!(all.iter().filter(|held| held.is_ok()).count(), 5);
    all.into_iter().skip(5).for_each(|refused| names(refused, "max_running_bytes"));
}

/// Connects and sends `count` requests, as a client whose process then stops.
fn ask_and_stop(server: &Server, count: i64) -> TcpStream {
    let mut socket = TcpStream::connect(("127.0.0.1", server.address().host_port().unwrap().port)).unwrap();
    let request = RequestMeta { service_name: "ucrpc.example.Echo", method_name: "Echo", ..RequestMeta::default() };
    for correlation_id in 0..count {
        let meta = RpcMeta { request: Some(request), correlation_id, ..RpcMeta::default() };
        let head = MessageBuf::with_capacity(0, 0).into_head(&meta, 0, &Limits::DEFAULT).unwrap();
        socket.write_all(&head.bytes).unwrap();
    }
    socket
}

/// Reads a response, and returns its error's text.
fn read_error(socket: &mut TcpStream) -> Option<String> {
    use std::io::Read;
    let mut frame = vec![0; FRAME_HEADER_LEN];
    socket.read_exact(&mut frame).unwrap();
    frame.resize(FRAME_HEADER_LEN + u32::from_be_bytes(frame[4..8].try_into().unwrap()) as usize, 0);
    socket.read_exact(&mut frame[FRAME_HEADER_LEN..]).unwrap();
    let Ok(Step::Prpc(head)) = parse(&frame, &Limits::DEFAULT) else { panic!("no response") };
    let response = head.meta.response.unwrap();
    (response.error_code != 0).then(|| String::from_utf8_lossy(response.error_text).into_owned())
}

pub async fn a_client_that_never_reads_is_bounded_and_does_not_prevent_a_shutdown(over: &'static Over) {
    let (open, cache) = cache();
    let linger = ucrpc::transport::ConnectionConfig::default().linger(std::time::Duration::from_millis(100));
    let listen = ucrpc::transport::ListenConfig::default().connection(linger);
    let server = serve(over, Server::builder().max_running_bytes(32 << 20).transport(listen), cache);
    let [mut resumed, _never] = [(); 2].map(|()| ask_and_stop(&server, 200));
    until("all handlers wait", || server.stats().running == 400).await;
    open.send_replace(true);
    connect(&server).await.echo(EchoRequest::default()).await.expect("another client is served");
    until("all handlers have ended", || server.stats().running == 0).await;
    // A pool may have finished 16 responses for each of them, and one on each worker, that are not refused yet.
    let waiting = if server.stats().workers == 0 { 0 } else { 2 * (16 + server.stats().workers) };
    assert!(server.stats().limited + waiting >= 400 - 32 - 2 * 32, "{:?}", server.stats());
    // The two share the limit. Each also has the transport's queue of 16 MiB, and what its sockets take.
    until("the other responses are refused", || server.stats().limited >= 400 - 32 - 2 * 32).await;
    let errors: Vec<_> = (0..200).filter_map(|_| read_error(&mut resumed)).collect();
    assert!(!errors.is_empty() && errors.iter().all(|text| text.contains("max_running_bytes")), "{errors:?}");
    tokio::time::timeout(LONG, server.shutdown(std::time::Duration::ZERO)).await.expect("the server stops");
}

fn names<T: std::fmt::Debug>(result: Result<T, Status>, setting: &str) {
    let status = result.expect_err(setting);
    assert!(status.code() == Code::ELIMIT && status.message().contains(setting), "{setting}: {status}");
}

/// The call that is one too many fails alone, and the others go on.
pub async fn limits_of_running_calls_and_streams_name_their_setting(over: &'static Over) {
    type Limit = fn(ucrpc::ServerBuilder) -> ucrpc::ServerBuilder;
    let limits: [(Limit, _); 3] = [
        (|server| server.max_concurrency(2), "max_concurrency is 2"),
        (|server| server.max_method_concurrency("Echo", "Echo", 2), "max_method_concurrency is 2"),
        (|server| server.max_running_bytes(5 << 20), "max_running_bytes"),
    ];
    for (limit, setting) in limits {
        let (open, cache) = cache();
        let server = Server::builder().service(crate::case::echo_server::EchoServer::new(cache));
        let server = (over.server)(limit(server)).listen(over.listen).start().unwrap();
        let client = connect(&server).await;
        let call = || client.echo(EchoRequest::default()).attachment(vec![0; 2 << 20]).into_future();
        let running = [(); 2].map(|()| tokio::spawn(call()));
        until("two calls run", || server.stats().running == 2).await;
        names(call().await, setting);
        open.send_replace(true);
        for call in running {
            call.await.unwrap().unwrap();
        }
    }
    for (at_server, at_client, setting) in [(1, 2, "server's max_streams"), (2, 1, "client's max_streams")] {
        let server = serve(over, Server::builder().max_streams(at_server), cache().1);
        let channel = Channel::builder(server.address()).max_streams(at_client).timeout(LONG);
        let client = EchoClient::new(channel.connect().await.unwrap());
        let first = client.list(EchoRequest::default()).await.unwrap();
        names(client.list(EchoRequest::default()).await, setting);
        drop(first);
        client.list(EchoRequest::default()).await.expect("the dropped stream has made room");
    }
}

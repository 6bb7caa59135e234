//! A call that its caller drops ends on the server, too.

use std::{
    io::{Read, Write},
    net::TcpStream,
    sync::atomic::{AtomicUsize, Ordering},
    time::Duration,
};

use futures_util::FutureExt;
use ucrpc::{
    Bytes, CallContext, Channel, Server, Status,
    raw::{
        __private::wire::{FRAME_HEADER_LEN, ResponseMeta, RpcMeta, Signal, Step, parse},
        service::StreamOffer,
        streaming::StreamConfig,
        wire::{Limits, MessageBuf},
    },
};

use super::scene::{HOUR, SOON, Service, connected, request, silent_server};
use crate::case::{
    EchoRequest, EchoResponse, Over,
    echo_client::EchoClient,
    echo_server::{Echo, EchoServer},
};

pub async fn a_stream_that_is_dropped_while_it_opens_ends_on_the_server(over: &Over) {
    let server = Service::default().serve(over);
    let client = connected(&server).await;
    // More rounds than a connection may have streams. The response arrives before the drop, after it, or at the same time.
    for round in 0..1500 {
        let opening = client.list(request("", HOUR)).into_future();
        match round % 3 {
            0 => drop(client.echo(EchoRequest::default()).timeout(HOUR).await.unwrap()),
            1 => std::thread::sleep(Duration::from_micros(round / 5)),
            _ => {}
        }
        drop(opening);
    }
    client.echo(EchoRequest::default()).timeout(HOUR).await.unwrap();
    SOON.until("all streams have ended", || server.stats().running == 0).await;
    client.list(request("", HOUR)).await.unwrap();
}

static STARTED: AtomicUsize = AtomicUsize::new(0);
static BROKEN: AtomicUsize = AtomicUsize::new(0);

/// Accepts streams of bytes, and counts those that break. A call with a payload holds up the server, as the case says.
struct Quiet(std::sync::Mutex<std::sync::mpsc::Receiver<()>>);

impl Echo for Quiet {
    async fn echo(&self, cx: &mut CallContext, request: EchoRequest) -> Result<EchoResponse, Status> {
        if !request.payload.is_empty() {
            self.0.lock().unwrap().recv().unwrap();
        } else if let Ok(offer) = StreamOffer::from_context(cx) {
            let mut stream = offer.accept(cx, StreamConfig::default())?;
            STARTED.fetch_add(1, Ordering::Relaxed);
            tokio::spawn(async move {
                assert!(stream.next().await.is_some_and(|end| end.is_err()));
                BROKEN.fetch_add(1, Ordering::Relaxed);
            });
        }
        Ok(EchoResponse::default())
    }
}

/// Their calls have ended on the server, so only the answer to their responses can tell it.
pub async fn byte_streams_that_are_dropped_behind_a_full_queue_end_on_the_server(over: &Over) {
    const STREAMS: usize = 200;
    let (go_on, held) = std::sync::mpsc::channel();
    let own = ucrpc::Dispatchers::spawn(1, &Default::default(), Default::default()).unwrap();
    let server = Server::builder().service(EchoServer::new(Quiet(held.into()))).on(own);
    let server = server.listen(over.listen).start().unwrap();
    let client = connected(&server).await;
    client.echo(EchoRequest::default()).await.unwrap();
    let hold = || client.echo(request("hold", Duration::ZERO)).timeout(HOUR).into_future();

    let first = hold();
    for _ in 0..STREAMS {
        let opening = client.echo(EchoRequest::default()).open_stream(StreamConfig::default());
        assert!(opening.now_or_never().is_none());
    }
    let second = hold();
    let block = Bytes::from(vec![7; 8 << 10]);
    let filler = |_| client.echo(EchoRequest::default()).attachment(block.clone()).timeout(HOUR).into_future();
    let fillers: Vec<_> = (0..6000).map(filler).collect();
    go_on.send(()).unwrap();
    first.await.unwrap();
    SOON.until("the streams are accepted", || STARTED.load(Ordering::Relaxed) == STREAMS).await;
    go_on.send(()).unwrap();
    second.await.unwrap();
    futures_util::future::try_join_all(fillers).await.unwrap();
    SOON.until("all streams have ended", || BROKEN.load(Ordering::Relaxed) == STREAMS).await;
}

pub async fn ten_thousand_dropped_calls_are_all_cancelled(over: &Over) {
    const CALLS: u64 = 10_000;
    let server = Service::default().serve(over);
    let client = connected(&server).await;
    let start = |_| client.echo(request("", HOUR)).timeout(HOUR).into_future();
    let calls: Vec<_> = (0..CALLS).map(start).collect();
    SOON.until("all handlers run", || server.stats().running == CALLS).await;
    drop(calls);
    SOON.until("all handlers are dropped", || server.stats().running == 0).await;

    // Now most of the requests still wait for room, or are just being sent.
    drop((0..CALLS).map(start).collect::<Vec<_>>());
    client.echo(EchoRequest::default()).timeout(HOUR).await.unwrap();
    SOON.until("all handlers are dropped again", || server.stats().running == 0).await;
    assert_eq!(client.caller().transports(), [over.transport]);
}

pub async fn the_first_call_of_a_connection_is_cancelled(over: &Over) {
    let server = Service::default().serve(over);
    for (round, waits_for_handler) in [(1, true), (2, false)] {
        let client = connected(&server).await;
        let call = client.echo(request("", HOUR)).timeout(HOUR).into_future();
        if waits_for_handler {
            SOON.until("the handler runs", || server.stats().running == 1).await;
        }
        drop(call);
        SOON.until("the handler is dropped", || server.stats().cancelled == round).await;
    }
}

/// The id and the signal of the next frame, and whether it is a request.
fn next_frame(socket: &mut TcpStream) -> (i64, Signal, bool) {
    let mut frame = vec![0; FRAME_HEADER_LEN];
    socket.read_exact(&mut frame).unwrap();
    frame.resize(FRAME_HEADER_LEN + u32::from_be_bytes(frame[4..8].try_into().unwrap()) as usize, 0);
    socket.read_exact(&mut frame[FRAME_HEADER_LEN..]).unwrap();
    let Ok(Step::Prpc(head)) = parse(&frame, &Limits::DEFAULT) else { panic!("no PRPC frame") };
    (head.meta.correlation_id, head.meta.signal, head.meta.request.is_some())
}

/// A released ucrpc server says what it is in its first response, and then gets the cancel. brpc's gets only requests.
pub async fn a_cancel_waits_until_the_server_says_what_it_is(_: &Over) {
    for signal in [Signal::Hello, Signal::None] {
        let (listener, address) = silent_server();
        let client = EchoClient::new(Channel::connect(&address).await.unwrap());
        let (mut socket, _) = listener.accept().unwrap();
        socket.set_read_timeout(Some(Duration::from_secs(30))).unwrap();
        let start = || client.echo(EchoRequest::default()).timeout(HOUR).into_future();
        drop(start());
        let answered = start();
        let [(dropped, _, true), (correlation_id, _, true)] = [(); 2].map(|()| next_frame(&mut socket)) else {
            panic!("a server that has not answered gets only requests");
        };
        let meta = RpcMeta { response: Some(ResponseMeta::default()), correlation_id, signal, ..RpcMeta::default() };
        let response = MessageBuf::with_capacity(0, 100).into_head(&meta, 0, &Limits::DEFAULT).unwrap();
        socket.write_all(&response.bytes).unwrap();
        answered.await.unwrap();
        let _next = start();
        if signal == Signal::Hello {
            assert_eq!(next_frame(&mut socket), (dropped, Signal::Cancel, false));
        }
        assert!(next_frame(&mut socket).2, "the next frame is a request");
    }
}

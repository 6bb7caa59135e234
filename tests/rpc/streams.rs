//! Streams of bytes next to ordinary calls: messages in both directions, in order, within windows.

use std::time::Duration;

use bytes::Bytes;
use testkit::{
    echo::{self, EchoClient, EchoRequest, EchoResponse, EchoServer},
    scale::{for_device, scaled},
    wait::eventually,
};
use ucrpc::raw::client::{RawCaller, RetryOn, RetryPolicy};
use ucrpc::raw::service::StreamOffer;
use ucrpc::raw::streaming::StreamConfig;
use ucrpc::transport::spawn_local;
use ucrpc::{CallContext, Channel, Code, Server, Status};

use crate::bed::{Bed, Case, cases};
use crate::unary::{bytes_of, request};

pub const CASES: &[Case] = cases![
    a_server_can_write_and_close_a_stream,
    stream_messages_before_a_close_still_arrive,
    finish_says_whether_all_messages_have_arrived,
    a_refused_stream_fails_its_call,
    callers_get_the_response_whatever_becomes_of_the_stream,
    a_stream_breaks_when_its_server_is_gone,
    a_slow_reader_holds_up_only_its_writer,
    streams_are_sinks_and_streams,
    no_message_is_missed_by_its_reader,
    streams_and_calls_share_a_connection,
    calls_begin_at_once_and_streams_wait_for_the_fastest_connection,
];

/// Sends or takes what the request asks for.
struct OneWay {
    taken: std::sync::mpsc::SyncSender<(usize, bool)>,
}

impl echo::echo_server::Echo for OneWay {
    async fn echo(&self, context: &mut CallContext, request: EchoRequest) -> Result<EchoResponse, Status> {
        let mut stream = StreamOffer::from_context(context)?.accept(context, StreamConfig::default())?;
        let taken = self.taken.clone();
        if request.payload == "give" {
            spawn_local(async move {
                for i in 0..200 {
                    stream.send(bytes_of(i, i * 1000)).await.unwrap();
                }
                stream.close();
            })
            .unwrap();
        } else {
            spawn_local(async move {
                let mut count = 0;
                let end = loop {
                    match stream.next().await {
                        Some(Ok(message)) => {
                            assert!(message == bytes_of(count, count * 1000), "message {count}");
                            count += 1;
                        }
                        Some(Err(_)) => break false,
                        None => break true,
                    }
                };
                taken.send((count, end)).unwrap();
            })
            .unwrap();
        }
        Ok(EchoResponse::default())
    }
}

fn one_way(bed: &Bed) -> (Server, Channel, std::sync::mpsc::Receiver<(usize, bool)>) {
    let (taken, hear) = std::sync::mpsc::sync_channel(10);
    let server = bed.serve(Server::builder().service(EchoServer::new(OneWay { taken })));
    let channel = bed.channel(&server).connect_lazy().unwrap();
    (server, channel, hear)
}

fn a_server_can_write_and_close_a_stream(bed: &Bed) {
    let (_server, channel, _) = one_way(bed);
    let client = EchoClient::new(channel.clone());
    for _ in 0..3 {
        let open = client.echo(request("give".into())).open_stream(StreamConfig::default());
        let (_, mut stream) = channel.block_on(open).unwrap();
        for i in 0..200 {
            assert!(channel.block_on(stream.next()).unwrap().unwrap() == bytes_of(i, i * 1000), "message {i}");
        }
        assert!(channel.block_on(stream.next()).is_none(), "closed by the server");
        assert_eq!(channel.block_on(stream.send(bytes_of(1, 1))).unwrap_err().code(), Code::ECLOSE);
    }
}

fn stream_messages_before_a_close_still_arrive(bed: &Bed) {
    let (_server, channel, hear) = one_way(bed);
    let client = EchoClient::new(channel.clone());
    for _ in 0..3 {
        let open = client.echo(request("take".into())).open_stream(StreamConfig::default());
        let (_, mut stream) = channel.block_on(open).unwrap();
        channel.block_on(async {
            for i in 0..200 {
                stream.send(bytes_of(i, i * 1000)).await.unwrap();
            }
        });
        // What was sent before the close still arrives.
        stream.close();
        assert_eq!(hear.recv_timeout(Duration::from_secs(30)).unwrap(), (200, true));
    }
}

/// Hands its streams to the test.
struct Hands(std::sync::mpsc::Sender<ucrpc::raw::streaming::ByteStream>);

impl echo::echo_server::Echo for Hands {
    async fn echo(&self, context: &mut CallContext, _: EchoRequest) -> Result<EchoResponse, Status> {
        self.0.send(StreamOffer::from_context(context)?.accept(context, StreamConfig::default())?).unwrap();
        Ok(EchoResponse::default())
    }
}

fn finish_says_whether_all_messages_have_arrived(bed: &Bed) {
    let (hand, accepted) = std::sync::mpsc::channel();
    let server = bed.serve(Server::builder().service(EchoServer::new(Hands(hand))));
    let channel = bed.channel(&server).max_streams(1).connect_lazy().unwrap();
    let client = EchoClient::new(channel.clone());
    let open = async |client_writes| {
        // A stream frees its slot just after it has woken its tasks.
        let began = std::time::Instant::now();
        let own = loop {
            match client.echo(EchoRequest::default()).open_stream(StreamConfig::default()).await {
                Err(status) if status.code() == Code::ELIMIT && began.elapsed() < testkit::wait::CALL_TIMEOUT => {
                    std::thread::yield_now();
                }
                opened => break opened.unwrap().1,
            }
        };
        let peer = accepted.recv().unwrap();
        if client_writes { (own, peer) } else { (peer, own) }
    };
    channel.block_on(async {
        for client_writes in [true, false] {
            // The answer needs no reader, and both sides learn the result.
            let (mut writer, mut reader) = open(client_writes).await;
            for len in [0, 10, 300_000] {
                writer.send(bytes_of(len, len)).await.unwrap();
            }
            writer.finish().await.unwrap();
            for len in [0, 10, 300_000] {
                assert!(reader.next().await.unwrap().unwrap() == bytes_of(len, len));
            }
            assert!(reader.next().await.is_none());
            reader.finish().await.unwrap();

            // The message crosses the reader's close, unless that has arrived already.
            let (mut writer, reader) = open(client_writes).await;
            reader.close();
            let was_sent = writer.send(Bytes::new()).await.is_ok();
            match writer.finish().await {
                Ok(()) => assert!(!was_sent, "the message is lost"),
                // A send that has failed while it waited for the connection has lost its message too.
                Err(status) => assert_eq!(status.code(), Code::ECLOSE),
            }

            let (writer, reader) = open(client_writes).await;
            drop(reader);
            assert_eq!(writer.finish().await.unwrap_err().code(), Code::ECONNRESET);
        }
    });
}

fn a_refused_stream_fails_its_call(bed: &Bed) {
    let server = bed.serve(Server::builder().service(EchoServer::new(Back)).max_streams(2));
    let channel = bed.channel(&server).connect_lazy().unwrap();
    let client = EchoClient::new(channel.clone());
    let open = |payload: &'static str| {
        channel.block_on(client.echo(request(payload.into())).open_stream(StreamConfig::default()))
    };
    assert_eq!(open("refuse").unwrap_err().code(), Code::EREQUEST);
    let streams = [open("keep").unwrap(), open("keep").unwrap()];
    assert_eq!(open("keep").unwrap_err().code(), Code::ELIMIT);
    drop(streams);
    eventually("there is room again", || open("keep").is_ok());
    client.echo(request(bytes_of(1, 10))).blocking().unwrap();
}

/// Accepts a stream, and keeps or drops it. Then returns, fails or panics, as the request asks.
struct Fickle {
    ended: std::sync::mpsc::SyncSender<bool>,
}

impl echo::echo_server::Echo for Fickle {
    async fn echo(&self, context: &mut CallContext, request: EchoRequest) -> Result<EchoResponse, Status> {
        let Ok(offer) = StreamOffer::from_context(context) else { return Ok(EchoResponse::default()) };
        assert_eq!(offer.count(), 1);
        let mut stream = offer.accept(context, StreamConfig::default())?;
        if request.payload.starts_with(b"keep") {
            let ended = self.ended.clone();
            spawn_local(async move {
                let sent = stream.send(Bytes::from_static(b"never")).await;
                ended.send(sent.is_err_and(|status| status.code() == Code::ECLOSE)).unwrap();
            })
            .unwrap();
        } else {
            drop(stream);
        }
        if request.sleep_ms > 0 {
            let later = std::time::Instant::now() + Duration::from_millis(request.sleep_ms.into());
            ucrpc::Dispatcher::current().unwrap().sleep_until(later).await;
        }
        match request.fail_with {
            0 => Ok(EchoResponse { payload: request.payload }),
            -1 => panic!("as asked"),
            code => Err(Status::new(Code::from_wire(code), "as asked")),
        }
    }
}

/// Whatever a handler does with its stream, the caller gets the response first.
fn callers_get_the_response_whatever_becomes_of_the_stream(bed: &Bed) {
    let (ended, hear) = std::sync::mpsc::sync_channel(10);
    let server = bed.serve(Server::builder().service(EchoServer::new(Fickle { ended })));
    let channel = bed.channel(&server).connect_lazy().unwrap();
    let client = EchoClient::new(channel.clone());
    let open = |payload: &'static str, fail_with, sleep_ms, timeout| {
        let request = EchoRequest { payload: payload.into(), fail_with, sleep_ms };
        let call = client.echo(request).timeout(Duration::from_millis(timeout));
        channel.block_on(call.open_stream(StreamConfig::default()))
    };
    let (response, mut stream) = open("drop", 0, 0, 20_000).unwrap();
    assert_eq!(response.payload, &b"drop"[..]);
    let end = channel.block_on(stream.next()).map(|end| end.unwrap_err().code());
    assert_eq!(end, Some(Code::ECONNRESET), "dropped after the response, and not closed");
    for (fail_with, code) in [(4242, Code::from_wire(4242)), (-1, Code::EINTERNAL)] {
        assert_eq!(open("drop", fail_with, 0, 20_000).unwrap_err().code(), code);
        assert_eq!(open("keep", fail_with, 0, 20_000).unwrap_err().code(), code);
        assert!(hear.recv_timeout(Duration::from_secs(20)).unwrap(), "the stream ended with its call");
    }
    assert_eq!(open("keep", 0, 10_000, 500).unwrap_err().code(), Code::ERPCTIMEDOUT);
    assert!(hear.recv_timeout(Duration::from_secs(5)).unwrap(), "the stream ended with its call's deadline");
    client.echo(EchoRequest::default()).blocking().unwrap();
}

fn a_stream_breaks_when_its_server_is_gone(bed: &Bed) {
    let (server, channel, hear) = one_way(bed);
    let client = EchoClient::new(channel.clone());
    // Dropping the call before its response leaves nothing behind.
    drop(client.echo(request("take".into())).open_stream(StreamConfig::default()));
    let (_, stream) =
        channel.block_on(client.echo(request("take".into())).open_stream(StreamConfig::default())).unwrap();
    let (_, mut other) =
        channel.block_on(client.echo(request("take".into())).open_stream(StreamConfig::default())).unwrap();
    // Too long for a message.
    let error = channel.block_on(other.send(vec![0; 17 << 20])).unwrap_err();
    assert_eq!(error.code(), Code::EMSGSIZE);
    drop(stream);
    assert!(hear.recv_timeout(Duration::from_secs(30)).unwrap().0 == 0);
    // If the server stops, the stream breaks.
    drop(server);
    let end = channel.block_on(other.next());
    assert!(end.is_none_or(|end| end.is_err()));
    assert!(channel.block_on(other.send(&b"late"[..])).is_err());
}

/// Accepts a stream, and reads nothing from it until the test says so.
struct Reluctant {
    go: std::sync::Arc<std::sync::atomic::AtomicBool>,
    taken: std::sync::mpsc::SyncSender<usize>,
}

impl echo::echo_server::Echo for Reluctant {
    async fn echo(&self, context: &mut CallContext, _: EchoRequest) -> Result<EchoResponse, Status> {
        let Ok(offer) = StreamOffer::from_context(context) else { return Ok(EchoResponse::default()) };
        let mut stream = offer.accept(context, StreamConfig::default())?;
        let (go, taken) = (self.go.clone(), self.taken.clone());
        spawn_local(async move {
            while !go.load(std::sync::atomic::Ordering::SeqCst) {
                let soon = std::time::Instant::now() + Duration::from_millis(1);
                ucrpc::Dispatcher::current().unwrap().sleep_until(soon).await;
            }
            let mut count = 0;
            while let Some(Ok(message)) = stream.next().await {
                assert!(message == bytes_of(count, MESSAGE), "message {count}");
                count += 1;
            }
            taken.send(count).unwrap();
        })
        .unwrap();
        Ok(EchoResponse::default())
    }
}

const MESSAGE: usize = 16 << 10;

/// Unread messages hold up the writer, while other calls on the connection continue.
fn a_slow_reader_holds_up_only_its_writer(bed: &Bed) {
    use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
    let (go, (taken, hear)) = (std::sync::Arc::new(AtomicBool::new(false)), std::sync::mpsc::sync_channel(1));
    let server = bed.serve(Server::builder().service(EchoServer::new(Reluctant { go: go.clone(), taken })));
    let channel = bed.channel(&server).connect_lazy().unwrap();
    let client = EchoClient::new(channel.clone());
    let mut config = StreamConfig::default();
    config.window = 256 << 10;
    let (_, mut stream) = channel.block_on(client.echo(EchoRequest::default()).open_stream(config)).unwrap();
    let sent = AtomicUsize::new(0);
    std::thread::scope(|scope| {
        scope.spawn(|| {
            for i in 0..100 {
                channel.block_on(stream.send(bytes_of(i, MESSAGE))).unwrap();
                sent.fetch_add(1, Ordering::SeqCst);
            }
            stream.close();
        });
        let full = (256 << 10) / MESSAGE;
        eventually("the window is full", || sent.load(Ordering::SeqCst) >= full);
        for _ in 0..50 {
            client.echo(EchoRequest::default()).blocking().unwrap();
        }
        std::thread::sleep(Duration::from_millis(50));
        assert_eq!(sent.load(Ordering::SeqCst), full, "no more than the window");
        go.store(true, Ordering::SeqCst);
        assert_eq!(hear.recv_timeout(Duration::from_secs(30)).unwrap(), 100);
    });
}

/// Uses the traits of `futures`: feeds, flushes and closes a `Sink`, and reads a `Stream` to its end.
fn streams_are_sinks_and_streams(bed: &Bed) {
    use std::pin::Pin;
    async fn feed<T, S: futures_sink::Sink<T, Error = Status> + Unpin>(sink: &mut S, items: impl Iterator<Item = T>) {
        for item in items {
            std::future::poll_fn(|cx| Pin::new(&mut *sink).poll_ready(cx)).await.unwrap();
            Pin::new(&mut *sink).start_send(item).unwrap();
        }
        std::future::poll_fn(|cx| Pin::new(&mut *sink).poll_flush(cx)).await.unwrap();
    }
    async fn close<S: futures_sink::Sink<Bytes, Error = Status> + Unpin>(sink: &mut S) -> Result<(), Status> {
        std::future::poll_fn(|cx| Pin::new(&mut *sink).poll_close(cx)).await
    }
    async fn next<S: futures_core::Stream + Unpin>(stream: &mut S) -> Option<S::Item> {
        std::future::poll_fn(|cx| Pin::new(&mut *stream).poll_next(cx)).await
    }
    let server = bed.serve(Server::builder().service(EchoServer::new(Back)));
    let channel = bed.channel(&server).connect_lazy().unwrap();
    let client = EchoClient::new(channel.clone());
    channel.block_on(async {
        let open = || client.echo(EchoRequest::default()).open_stream(StreamConfig::default());
        let (_, mut stream) = open().await.unwrap();
        feed(&mut stream, (0..20).map(|i| bytes_of(i, i * 50))).await;
        for i in 0..20 {
            assert_eq!(next(&mut stream).await.unwrap().unwrap(), bytes_of(i, i * 50));
        }
        let (mut reader, mut writer) = stream.split();
        feed(&mut writer, std::iter::once(Bytes::from_static(b"close"))).await;
        assert!(next(&mut reader).await.is_none(), "the server closed");
        let (_, mut stream) = open().await.unwrap();
        close(&mut stream).await.unwrap();
        let late = close(&mut stream).await;
        assert_eq!(late.unwrap_err().code(), Code::ECLOSE);
        assert!(next(&mut stream).await.is_none());
    });
}

/// Sends each message back.
struct Back;

impl echo::echo_server::Echo for Back {
    async fn echo(&self, context: &mut CallContext, request: EchoRequest) -> Result<EchoResponse, Status> {
        let Ok(offer) = StreamOffer::from_context(context) else {
            let attachment = context.take_attachment();
            context.set_attachment(attachment);
            return Ok(EchoResponse { payload: request.payload });
        };
        if request.payload == "refuse" {
            return Ok(EchoResponse::default());
        }
        let mut stream = offer.accept(context, StreamConfig::default())?;
        spawn_local(async move {
            while let Some(Ok(message)) = stream.next().await {
                if message == "close" {
                    return stream.close();
                }
                stream.send(message).await.unwrap();
            }
        })
        .unwrap();
        Ok(EchoResponse::default())
    }
}

fn calls_begin_at_once_and_streams_wait_for_the_fastest_connection(bed: &Bed) {
    let server = bed.serve(Server::builder().service(EchoServer::new(Back)));
    // A retry would hide a call that the change of connections has lost.
    let mut never = RetryPolicy::default();
    never.on = RetryOn::Never;
    let client = || EchoClient::new(bed.channel(&server).retry(never.clone()).connect_lazy().unwrap());
    let (first, last) = (bed.backend.transports()[0], bed.backend.transport);
    let streamer = client();
    let opened = streamer.caller().block_on(streamer.echo(EchoRequest::default()).open_stream(StreamConfig::default()));
    assert_eq!((opened.unwrap().0.stats().transport, streamer.caller().stats().connects), (last, 1));
    for _ in 0..10 {
        let client = client();
        let call = || client.echo(request(bytes_of(1, 1))).blocking().unwrap().stats().transport;
        assert_eq!(call(), first);
        std::thread::scope(|scope| {
            for _ in 0..3 {
                // No pause, so that some calls begin while the connection changes.
                scope.spawn(|| while call() != last {});
            }
            let open = client.echo(EchoRequest::default()).open_stream(StreamConfig::default());
            assert_eq!(client.caller().block_on(open).unwrap().0.stats().transport, last);
        });
        bed.lost_none(client.caller());
    }
    drop(streamer);
    eventually("the first connections are closed", || server.connection_infos().is_empty());
}

/// The reader looks for a message just when one arrives.
fn no_message_is_missed_by_its_reader(bed: &Bed) {
    let server = bed.serve(Server::builder().service(EchoServer::new(Back)));
    let channel = bed.channel(&server).connect_lazy().unwrap();
    let client = EchoClient::new(channel.clone());
    let open = client.echo(EchoRequest::default()).open_stream(StreamConfig::default());
    let (_, mut stream) = channel.block_on(open).unwrap();
    channel.block_on(async {
        for round in 0..for_device(scaled(1_000, 5_000)) {
            for _ in 0..3 {
                stream.send(Bytes::from_static(b"ping")).await.unwrap();
            }
            for _ in 0..3 {
                assert_eq!(stream.next().await.unwrap().unwrap(), "ping", "round {round}");
            }
        }
    });
}

/// Several streams and many calls share a connection. Each stream stays in order, and each call gets its own response.
fn streams_and_calls_share_a_connection(bed: &Bed) {
    let server = bed.serve(Server::builder().service(EchoServer::new(Back)));
    let channel = bed.channel(&server).connect_lazy().unwrap();
    let client = EchoClient::new(channel.clone());
    std::thread::scope(|scope| {
        for thread in 0..3 {
            let (channel, client) = (&channel, &client);
            scope.spawn(move || {
                let open = client.echo(EchoRequest::default()).open_stream(StreamConfig::default());
                let (_, mut stream) = channel.block_on(open).unwrap();
                for round in 0..20 {
                    let payload = |i: usize| bytes_of(thread * 1000 + round * 10 + i, (round * 10 + i) * 211);
                    channel.block_on(async {
                        for i in 0..10 {
                            stream.send(payload(i)).await.unwrap();
                        }
                        for i in 0..10 {
                            assert!(stream.next().await.unwrap().unwrap() == payload(i), "round {round}, {i}");
                        }
                    });
                }
            });
            scope.spawn(move || {
                for i in 0..100 {
                    let attachment = bytes_of(i, i * 700);
                    let call = client.echo(request(bytes_of(i, 30))).attachment(attachment.clone());
                    let response = call.blocking().unwrap();
                    assert!(response.payload == bytes_of(i, 30) && response.attachment() == &attachment);
                }
            });
        }
    });
    bed.lost_none(&channel);
}

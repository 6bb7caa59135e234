//! Streams whose readers are slow, or work on each message.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering::SeqCst},
    },
    time::Duration,
};

use bytes::Bytes;
use futures_util::{FutureExt, TryStreamExt};
use testkit::wait::until;
use ucrpc::raw::__private::tunnel;
use ucrpc::raw::service::StreamOffer;
use ucrpc::raw::streaming::{ByteStream, StreamConfig};
use ucrpc::{CallContext, Channel, Dispatcher, DispatcherConfig, Server, Status, Streaming, transport::PoolConfig};

use super::{LONG, connect, serve, work};
use crate::case::{EchoRequest, EchoResponse, Over, echo_client::EchoClient, echo_server::Echo};

/// Counts the messages that it has made or taken.
#[derive(Clone, Default)]
struct Counts {
    messages: Arc<AtomicU32>,
    /// Lets the reader of requests begin.
    go: Arc<tokio::sync::Notify>,
}

impl Counts {
    fn get(&self) -> u32 {
        self.messages.load(SeqCst)
    }

    /// `count` times `message`, with `ms` of work for each.
    fn repeat<T: Clone + Send + 'static>(&self, message: T, count: u32, ms: u32) -> Streaming<T> {
        let made = self.messages.clone();
        Streaming::iter((0..count).map(move |_| {
            work(ms);
            made.fetch_add(1, SeqCst);
            Ok(message.clone())
        }))
    }

    /// Waits until no more messages are made. The calls pass through the same connection and the same threads as they do.
    async fn at_rest(&self, client: &EchoClient) -> u32 {
        loop {
            let before = self.get();
            for _ in 0..20 {
                client.echo(EchoRequest::default()).await.unwrap();
            }
            if self.get() == before {
                return before;
            }
        }
    }
}

impl Echo for Counts {
    async fn echo(&self, _: &mut CallContext, request: EchoRequest) -> Result<EchoResponse, Status> {
        Ok(EchoResponse { payload: request.payload })
    }

    async fn list(&self, _: &mut CallContext, request: EchoRequest) -> Result<Streaming<EchoResponse>, Status> {
        Ok(self.repeat(EchoResponse { payload: request.payload }, request.fail_with as u32, request.sleep_ms))
    }

    async fn join(&self, _: &mut CallContext, mut all: Streaming<EchoRequest>) -> Result<EchoResponse, Status> {
        all.next().await;
        self.go.notified().await;
        while let Some(request) = all.next().await {
            work(request?.sleep_ms);
            self.messages.fetch_add(1, SeqCst);
        }
        Ok(EchoResponse::default())
    }
}

/// Asks for `count` messages with this payload, and `sleep_ms` of work for each.
fn list(payload: Bytes, count: u32, sleep_ms: u32) -> EchoRequest {
    EchoRequest { payload, sleep_ms, fail_with: count as i32 }
}

async fn count<T>(mut messages: Streaming<T>) -> Result<u32, Status> {
    let mut count = 0;
    while messages.next().await.transpose()?.is_some() {
        count += 1;
    }
    Ok(count)
}

pub async fn empty_messages_wait_for_their_reader(over: &'static Over) {
    const WINDOW: u32 = 1 << 16;
    // Until the reader's first grant arrives, only the connection holds the writer back.
    const MOST: u32 = 4 * WINDOW;
    let counts = Counts::default();
    let server = serve(over, Server::builder(), counts.clone());
    let client = connect(&server).await;
    let mut unread = client.list(list(Bytes::new(), u32::MAX >> 1, 0)).await.unwrap();
    let stop = until("the writer has not been held back", || counts.get() > MOST);
    let made = tokio::select! { made = counts.at_rest(&client) => made, () = stop => MOST + 1 };
    assert!((WINDOW..=MOST).contains(&made), "{made}");
    for _ in 0..made + 1 {
        unread.next().await.unwrap().unwrap();
    }
    drop(unread);
    until("the producer is dropped", || server.stats().running == 0).await;

    let sent = Counts::default();
    let upload = tokio::spawn(client.join(sent.repeat(EchoRequest::default(), MOST / 2, 0)).into_future());
    until("the window is full", || sent.get() >= WINDOW).await;
    assert!(sent.at_rest(&client).await < MOST / 2);
    counts.go.notify_one();
    upload.await.unwrap().unwrap();
}

/// Asserts that calls are answered after a few messages each, while the server is busy with a stream.
async fn calls_pass(client: &EchoClient, counts: &Counts) {
    let begun = counts.get();
    until("the server works", || counts.get() > begun).await;
    let mut fewest = u32::MAX;
    for _ in 0..20 {
        let before = counts.get();
        client.echo(EchoRequest::default()).await.unwrap();
        fewest = fewest.min(counts.get() - before);
    }
    assert!(fewest <= 24, "each call has waited for {fewest} messages");
    let during = counts.get();
    until("the stream goes on", || counts.get() > during).await;
}

pub async fn work_on_each_message_lets_other_calls_pass(over: &'static Over) {
    for is_upload in [true, false] {
        let (counts, on) = (Counts::default(), Dispatcher::spawn(DispatcherConfig::default()).unwrap());
        let server = serve(over, Server::builder().on(&on), counts.clone());
        let client = connect(&server).await;
        if is_upload {
            let sent = Counts::default();
            tokio::spawn(client.join(sent.repeat(list(Bytes::new(), 0, 2), 10_000, 0)).into_future());
            until("all requests wait", || sent.get() == 10_000).await;
            counts.go.notify_one();
        } else {
            tokio::spawn(count(client.list(list("entry".into(), 10_000, 2)).await.unwrap()));
        }
        calls_pass(&client, &counts).await;
    }
}

pub async fn a_timeout_around_a_reading_loop_fires(over: &'static Over) {
    let counts = Counts::default();
    let server = serve(over, Server::builder(), counts.clone());
    let client = connect(&server).await;
    let mut messages = client.list(list("entry".into(), 5000, 0)).await.unwrap();
    until("all messages are sent", || server.stats().running == 0).await;
    client.echo(EchoRequest::default()).await.unwrap();
    let reading = async {
        while messages.next().await.is_some() {
            work(1);
        }
    };
    tokio::time::timeout(Duration::from_millis(50), reading).await.expect_err("the loop takes 5 s");
    // Whoever only asks whether a message is there still gets it.
    for _ in 0..3 {
        work(12);
        assert!(messages.next().now_or_never().is_some());
    }
}

/// The streams that are not read yet have more than a connection may keep ahead of their windows.
pub async fn streams_that_are_read_one_after_the_other_all_arrive(over: &'static Over) {
    let counts = Counts::default();
    let server = serve(over, Server::builder(), counts.clone());
    let (client, block, mut streams) = (connect(&server).await, Bytes::from(vec![7; 1 << 20]), Vec::new());
    for _ in 0..40 {
        streams.push(client.list(list(block.clone(), 5, 0)).await.unwrap());
    }
    // Two messages fill a window. The server has made a third for the first 16 streams or so.
    until("the windows are full", || counts.get() >= 2 * 40).await;
    assert!(counts.at_rest(&client).await < 3 * 40);
    for stream in streams.into_iter().rev() {
        assert_eq!(count(stream).await.unwrap(), 5);
    }
}

/// The windows of the streams are eight times the client's receive quota.
pub async fn writers_wait_while_unread_streams_fill_the_quota(over: &'static Over) {
    const BLOCK: u32 = 60 << 10;
    let counts = Counts::default();
    let server = serve(over, Server::builder(), counts.clone());
    let on = Dispatcher::spawn(DispatcherConfig::default().pool(PoolConfig::default().receive_quota(16 << 20)));
    let channel = Channel::builder(server.address()).on(on.unwrap()).timeout(LONG);
    let (client, block) = (EchoClient::new(channel.connect().await.unwrap()), Bytes::from(vec![7; BLOCK as usize]));
    let mut streams = Vec::new();
    for _ in 0..64 {
        streams.push(client.list(list(block.clone(), 50, 0)).await.unwrap());
    }

    // The quota, the connection's own window and credit, and one message that each producer has made ahead.
    let made = counts.at_rest(&client).await * BLOCK;
    assert!(made <= (16 << 20) + (14 << 20) + 65 * BLOCK, "{made} bytes");
    client.echo(list(vec![1; 1 << 20].into(), 0, 0)).await.expect("calls still have room");
    // The last streams have got no credit, so each of their messages needs a pass.
    for stream in streams.into_iter().rev() {
        assert_eq!(count(stream).await.unwrap(), 50);
    }
}

/// Hands over the streams of bytes that it accepts.
struct Accepts(tokio::sync::mpsc::UnboundedSender<ByteStream>);

impl Echo for Accepts {
    async fn echo(&self, cx: &mut CallContext, _: EchoRequest) -> Result<EchoResponse, Status> {
        if let Ok(offer) = StreamOffer::from_context(cx) {
            self.0.send(offer.accept(cx, StreamConfig::default())?).unwrap();
        }
        Ok(EchoResponse::default())
    }
}

/// The credit of the first connections lets 320 MiB through, and the server's limit is 256 MiB above its quota.
pub async fn finished_streams_of_many_connections_are_kept_and_further_writers_wait(over: &'static Over) {
    const LEN: usize = 5 << 20;
    let on = Dispatcher::spawn(DispatcherConfig::default().pool(PoolConfig::default().receive_quota(8 << 20)));
    let (sender, mut accepted) = tokio::sync::mpsc::unbounded_channel();
    let server = serve(over, Server::builder().on(on.unwrap()), Accepts(sender));
    let open = async |client: &EchoClient| {
        client.echo(EchoRequest::default()).open_stream(StreamConfig::default()).await.unwrap().1
    };
    let block = Bytes::from(vec![7; LEN]);
    let write = |mut stream: ByteStream| {
        let block = block.clone();
        tokio::spawn(async move {
            stream.send(block).await?;
            stream.finish().await
        })
    };
    let read = async |stream: ByteStream| stream.map_ok(|message| message.len()).try_collect::<Vec<_>>().await;

    let mut streams = Vec::new();
    for _ in 0..32 {
        let client = connect(&server).await;
        streams.extend([open(&client).await, open(&client).await]);
    }
    let mut unread = Vec::new();
    for stream in streams {
        write(stream).await.unwrap().unwrap();
        unread.push(accepted.recv().await.unwrap());
    }

    let late = connect(&server).await;
    let [waits, is_read] = [write(open(&late).await), write(open(&late).await)];
    unread.push(accepted.recv().await.unwrap());
    assert_eq!(read(accepted.recv().await.unwrap()).await.unwrap(), [LEN]);
    is_read.await.unwrap().unwrap();
    late.echo(EchoRequest::default()).await.unwrap();
    assert!(!waits.is_finished(), "a new connection has got credit");

    let last = unread.pop().unwrap();
    for stream in unread {
        assert_eq!(read(stream).await.unwrap(), [LEN]);
    }
    waits.await.unwrap().unwrap();
    assert_eq!(read(last).await.unwrap(), [LEN]);
}

/// The client names its streams' kind, sends none of the tunnel's settings, and writes 390 MiB without credit.
pub async fn a_tunnels_server_limits_an_ordinary_client_that_ignores_its_credit(over: &'static Over) {
    let config = tunnel::TunnelConfig {
        stream_window: 1 << 20,
        connection_window: 1 << 20,
        unread: None,
        pings: None,
        has_given_up: Arc::default(),
        runtime: tokio::runtime::Handle::current(),
    };
    let on = Dispatcher::spawn(DispatcherConfig::default().pool(PoolConfig::default().receive_quota(8 << 20)));
    let (sender, mut accepted) = tokio::sync::mpsc::unbounded_channel();
    let server = serve(over, tunnel::tunnel_server(Server::builder().on(on.unwrap()), config), Accepts(sender));
    let (client, block) = (connect(&server).await, Bytes::from(vec![7; 5 << 20]));
    let mut streams = Vec::new();
    for _ in 0..78 {
        let (_, stream) = client.echo(EchoRequest::default()).open_stream(StreamConfig::default()).await.unwrap();
        let (reader, mut writer) = stream.split();
        tunnel::forge_pass(&writer);
        _ = writer.send(block.clone()).await;
        streams.push((reader, writer));
    }
    client.echo(EchoRequest::default()).await.unwrap();

    let mut failures = Vec::new();
    while let Ok(mut stream) = accepted.try_recv() {
        failures.extend(stream.next().await.unwrap().err());
    }
    assert!(!failures.is_empty(), "the server has kept everything");
    assert!(failures.iter().all(|status| status.message().contains("receive_quota")), "{failures:?}");
}

/// The windows of the streams are several times the quota, and each reader is slower than its writer.
pub async fn streams_that_are_read_slowly_may_exceed_the_quota(over: &'static Over) {
    let config = DispatcherConfig::default().pool(PoolConfig::default().receive_quota(16 << 20));
    let [serving, calling] = [(); 2].map(|()| Dispatcher::spawn(config.clone()).unwrap());
    let server = serve(over, Server::builder().on(serving), SlowEcho);
    let channel = Channel::builder(server.address()).on(calling).timeout(LONG).connect().await.unwrap();
    let (client, block) = (EchoClient::new(channel), Bytes::from(vec![7; 256 << 10]));
    let download = |_| async {
        let mut messages = client.list(list(block.clone(), 12, 0)).await?;
        while let Some(message) = messages.next().await {
            assert_eq!(message?.payload, block);
            tokio::time::sleep(SLOW).await;
        }
        Ok::<_, Status>(())
    };
    futures_util::future::try_join_all((0..40).map(download)).await.unwrap();
    let upload = |_| client.join(Streaming::iter(vec![Ok(list(block.clone(), 0, 0)); 12])).into_future();
    futures_util::future::try_join_all((0..40).map(upload)).await.unwrap();
}

/// What a slow reader takes for each message.
const SLOW: Duration = Duration::from_millis(100);

struct SlowEcho;

impl Echo for SlowEcho {
    async fn list(&self, cx: &mut CallContext, request: EchoRequest) -> Result<Streaming<EchoResponse>, Status> {
        Counts::default().list(cx, request).await
    }

    async fn join(&self, _: &mut CallContext, mut all: Streaming<EchoRequest>) -> Result<EchoResponse, Status> {
        while let Some(request) = all.next().await {
            request?;
            tokio::time::sleep(SLOW).await;
        }
        Ok(EchoResponse::default())
    }
}

//! How far writers get while nobody reads, and that they then wait and lose nothing.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst};
use std::time::Duration;

use bytes::Bytes;
use futures::{FutureExt, StreamExt, future::join_all, stream};
use prost::Message;
use testkit::relay::{Pass, Relay};
use testkit::wait::{eventually, holds, until};
use tokio::{task::yield_now, time::sleep};
use tonic::{
    Request, Response, Streaming, body::Body, codegen::http, service::Routes, transport::Server, tunnel::Tunnel,
};
use ucrpc_rpc::__private::tunnel::{TunnelConfig, offer, tunnel_channel, tunnel_server};
use ucrpc_rpc::{call::MethodName, client::RawCall, wire::MessageBuf};

use crate::bed::{Build, listen};
use crate::puppet::{Client, Note, ask, open, service, single, sized, start};

const MIB: usize = 1 << 20;
const MESSAGE: usize = 64 << 10;

/// The bytes that gRPC puts before each message.
const PREFIX: usize = 5;

/// A connection's credit, by which it may exceed each limit.
const CREDIT: usize = 8 * MIB;

#[derive(Clone, Copy, PartialEq)]
enum Direction {
    Up,
    Down,
}

/// Streams that nobody reads yet.
struct Unread {
    client: Client,
    direction: Direction,
    /// The bytes that their writers have taken.
    written: Arc<AtomicUsize>,
    /// The reader, its number of messages, and the other direction.
    streams: Vec<(Streaming<Note>, usize, Streaming<Note>)>,
}

impl Unread {
    fn new(client: &Client, direction: Direction) -> Self {
        Self { client: client.clone(), direction, written: Arc::default(), streams: Vec::new() }
    }

    async fn add(&mut self, bytes: usize) {
        let written = self.written.clone();
        let note = sized(MESSAGE);
        let count = bytes / MESSAGE;
        let notes = stream::iter(0..count).map(move |number| {
            written.fetch_add(MESSAGE, SeqCst);
            Note { text: number.to_string(), ..note.clone() }
        });

        if self.direction == Direction::Up {
            let (replies, requests) = open(&self.client, Request::new(notes.boxed()), stream::pending().boxed()).await;
            self.streams.push((requests, count, replies));
        } else {
            let (replies, requests) = open(&self.client, single(), notes.map(Ok).boxed()).await;
            self.streams.push((replies, count, requests));
        }
    }

    async fn reaches(&self, bytes: usize) {
        until("the writers get far enough", || holds(self.written.load(SeqCst) >= bytes, || self.written.clone()))
            .await;
    }

    async fn stays_below(&self, bytes: usize) {
        let mut before = 0;
        while before != self.written.load(SeqCst) {
            before = self.written.load(SeqCst);
            sleep(Duration::from_millis(200)).await;
        }
        assert!(before < bytes, "{before} bytes were written");
    }

    /// Begins with the last stream, for which the others have left no room.
    async fn read_one_by_one(self) {
        for (reader, count, _other) in self.streams.into_iter().rev() {
            let numbers: Vec<usize> = reader.map(|note| note.unwrap().text.parse::<usize>().unwrap()).collect().await;
            assert_eq!(numbers, Vec::from_iter(0..count));
        }
    }
}

pub async fn a_writer_fills_the_window_of_its_reader(build: Build) {
    let plain = serve!(build);
    let wide = serve!(build, .initial_stream_window_size(24 << 20).initial_connection_window_size(64 << 20));
    let reader =
        connect!(build, plain.address, .initial_stream_window_size(24 << 20).initial_connection_window_size(64 << 20));

    for (client, direction) in [(reader, Direction::Down), (connect!(build, wide.address), Direction::Up)] {
        let mut unread = Unread::new(&client, direction);
        unread.add(32 * MIB).await;
        unread.reaches(23 * MIB).await;
        unread.stays_below(30 * MIB).await;
        unread.read_one_by_one().await;
    }
}

/// The tunnel adds a byte to each message that travels alone, and that must not come out of the reader's window.
pub async fn short_messages_fill_the_default_window(build: Build) {
    let server = serve!(build);
    let client = connect!(build, server.address);
    let note = sized(300);
    let count = 2 * MIB / (PREFIX + note.encoded_len());

    let written = Arc::new(AtomicUsize::new(0));
    let counter = written.clone();
    let notes = stream::repeat(note).take(count).then(|note| yield_now().map(|()| Ok(note)));
    let notes = notes.inspect(move |_| _ = counter.fetch_add(1, SeqCst));
    let (replies, _) = open(&client, single(), notes.boxed()).await;

    until("the writer finishes", || holds(written.load(SeqCst) == count, || written.clone())).await;
    assert_eq!(replies.map(Result::unwrap).count().await, count);
}

pub async fn writers_wait_at_the_limit_while_calls_go_on() {
    let server = serve!(from Server::builder().max_unread_bytes(4 << 20));
    let endpoint =
        crate::mixing::endpoint(server.address).max_unread_bytes(4 << 20).initial_connection_window_size(1 << 20);
    let client = crate::bed::checked(Build::New, endpoint.connect().await.unwrap()).await;

    for direction in [Direction::Up, Direction::Down] {
        let mut unread = Unread::new(&client, direction);
        for _ in 0..24 {
            unread.add(MIB).await;
        }
        unread.reaches(5 * MIB).await;
        unread.stays_below(5 * MIB + CREDIT + 24 * 2 * MESSAGE).await;
        Build::New.check(&ask(&client, "carrier").await.unwrap());

        // Another connection has its window, however much it has sent before.
        let other = crate::bed::checked(Build::New, endpoint.connect().await.unwrap()).await;
        for bytes in [CREDIT + MIB, MIB] {
            let mut own = Unread::new(&other, direction);
            own.add(bytes).await;
            own.reaches(MIB).await;
            own.read_one_by_one().await;
        }
        unread.read_one_by_one().await;

        // Streams that are dropped give their room and their credit back. Their writers may use that credit too, so only the room is certain.
        for _ in 0..3 {
            let mut dropped = Unread::new(&client, direction);
            for _ in 0..12 {
                dropped.add(2 * MIB).await;
            }
            dropped.reaches(4 * MIB).await;
        }
    }
}

/// Release 0.1.3 gives each of these streams 2 MiB.
pub async fn a_wide_stream_leaves_room_for_the_others() {
    let server = serve!(Build::New);
    let client = connect!(Build::New, server.address, .initial_stream_window_size(1 << 30));
    let mut wide = Unread::new(&client, Direction::Down);
    wide.add(20 * MIB).await;
    wide.reaches(5 * MIB).await;
    wide.stays_below(6 * MIB + CREDIT).await;

    let mut others = Unread::new(&client, Direction::Down);
    for _ in 0..8 {
        others.add(2 * MIB).await;
    }
    others.reaches(16 * MIB).await;
    wide.read_one_by_one().await;
}

fn large() -> Request<stream::BoxStream<'static, Note>> {
    Request::new(stream::iter([sized(MIB)]).boxed())
}

pub async fn requests_that_wait_for_a_limit_stay_with_the_client() {
    for server in
        [serve!(Build::New, .max_concurrent_streams(1)), serve!(Build::New, .concurrency_limit_per_connection(1))]
    {
        let sent = Arc::new(AtomicUsize::new(0));
        let counter = sent.clone();
        let relay = Relay::start(server.address.to_string(), move |link| {
            let counter = counter.clone();
            let up = move |bytes: &[u8]| {
                counter.fetch_add(bytes.len(), SeqCst);
                Pass::All
            };
            link.forward_through(up, |_| Pass::All);
        });
        let client = connect!(Build::New, relay.address());
        let (_first, handler) = start(&client, single());
        let handler = handler.await.unwrap();

        let echo = |mut client: Client| tokio::spawn(async move { client.echo(sized(MIB)).await });
        let calls: Vec<_> = (0..32).map(|_| echo(client.clone())).collect();
        let waiting = Unread { written: sent, ..Unread::new(&client, Direction::Up) };
        waiting.reaches(15 * MIB).await;
        waiting.stays_below(17 * MIB).await;

        drop(handler);
        for call in calls {
            assert!(call.await.unwrap().unwrap().into_inner() == sized(MIB));
        }
    }
}

/// No call is answered, no memory is left for unread messages, and the last handler reads first.
pub async fn each_running_handler_gets_its_request() {
    let server = serve!(from Server::builder().max_unread_bytes(0));
    let client = connect!(Build::New, server.address);
    let (_calls, handlers): (Vec<_>, Vec<_>) = (0..40).map(|_| start(&client, large())).unzip();

    let mut handlers = join_all(handlers).await;
    for handler in handlers.iter_mut().rev() {
        let requests = handler.as_mut().unwrap().request.get_mut();
        assert!(requests.message().await.unwrap() == Some(sized(MIB)));
        assert!(requests.message().await.unwrap().is_none());
    }
}

fn config() -> TunnelConfig {
    let runtime = tokio::runtime::Handle::current();
    TunnelConfig {
        stream_window: 1 << 20,
        connection_window: 1 << 20,
        unread: None,
        pings: None,
        has_given_up: Arc::default(),
        runtime,
    }
}

pub async fn a_writer_without_credit_loses_its_stream() {
    let deaf = tower::service_fn(|request: http::Request<Body>| async move {
        let _unread = request;
        std::future::pending::<Result<http::Response<Body>, !>>().await
    });
    let incoming = listen();
    let address = format!("auto://{}", incoming.local_addr().unwrap());
    let server = Server::builder().initial_stream_window_size(1 << 30).max_unread_bytes(0);
    tokio::spawn(server.serve_with_incoming(deaf, incoming));

    let channel = tunnel_channel(ucrpc_rpc::Channel::builder(address).timeout(None), config()).connect().await.unwrap();
    let method = MethodName::from_static("ucrpc.Tunnel1", "Call");
    let message = MessageBuf::copy_from_slice(b"\x01\x04\0\0\0POST\x09\0\0\0http://a/\xff", 0);
    let (_, stream) = offer(&channel, RawCall { method, message, options: Default::default() }).await.unwrap();

    let (mut reader, mut writer) = stream.unwrap().split();
    for _ in 0..28 {
        ucrpc_rpc::__private::tunnel::forge_pass(&writer);
        _ = writer.send(Bytes::from(vec![2; MIB])).await;
    }
    let status = reader.next().await.unwrap().unwrap_err();
    assert!(status.message().contains("credit"), "{status}");
}

pub async fn a_paused_client_gets_all_its_responses() {
    static IS_PAUSED: AtomicBool = AtomicBool::new(false);
    let builder = ucrpc_rpc::Server::builder().service(Tunnel::new(Routes::new(service()))).max_running_bytes(4 << 20);
    let server = tunnel_server(builder, config()).listen("tcp://127.0.0.1:0").start().unwrap();
    let relay = Relay::start(server.address().to_string().trim_start_matches("tcp://"), |link| {
        let down = |_: &[u8]| {
            eventually("the client goes on", || !IS_PAUSED.load(SeqCst));
            Pass::All
        };
        link.forward_through(|_| Pass::All, down);
    });
    let channel = ucrpc_rpc::Channel::builder(format!("tcp://{}", relay.address())).timeout(None);
    let client = Client::new(channel.connect_lazy().unwrap().into());

    let (calls, handlers): (Vec<_>, Vec<_>) = (0..24).map(|_| start(&client, single())).unzip();
    let handlers = join_all(handlers).await;
    IS_PAUSED.store(true, SeqCst);
    for handler in handlers {
        _ = handler.unwrap().respond.send(Ok(Response::new(stream::iter([Ok(sized(3 * MIB))]).boxed())));
    }

    // Other servers refuse responses after 2 s.
    sleep(Duration::from_secs(3)).await;
    IS_PAUSED.store(false, SeqCst);
    for call in calls {
        assert_eq!(call.await.unwrap().unwrap().into_inner().map(Result::unwrap).count().await, 1);
    }
}

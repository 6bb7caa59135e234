//! A user's program with default settings, which serves and calls. It takes commands on stdin, and a check that fails
//! ends it.
//!
//! `xtask/scripts/released.sh` also builds this file against each release, as an example. So it must stay one file, and may use only
//! what ec01c64 has.

use std::{sync::Mutex, time::Duration};

use bytes::Bytes;
use futures_util::StreamExt;
use tokio::time::sleep;
use ucrpc::{CallContext, Channel, Server, Status, Streaming};

#[allow(unreachable_pub, reason = "generated code is public")]
mod api {
    ucrpc::include_proto!("ucrpc.example");
}
use api::{
    EchoRequest, EchoResponse,
    echo_client::EchoClient,
    echo_server::{Echo, EchoServer},
};

/// Longer than the 2.3 s after which a release gives up a peer that sends no heartbeats.
const SILENCE: Duration = Duration::from_millis(3500);

/// Longer than the 5 s after which an idle connection stops its heartbeats, and the 2.3 s after that.
const IDLE: Duration = Duration::from_secs(8);

/// How long a reader lets its sender run into the window.
const LATE: Duration = Duration::from_millis(50);

/// The messages of a stream: how many, and the lengths of their payloads, which repeat.
#[derive(Clone, Copy)]
struct Shape(usize, &'static [usize]);

/// Only empty messages, of which a release acknowledges none. They are more than the 65,536 that a writer may be ahead.
const EMPTY: Shape = Shape(70_000, &[0]);
/// Several windows, of messages that a side which counted more than their payload would acknowledge wrongly.
const MIXED: Shape = Shape(4000, &[0, 1, 0, 0, 9000, 100, 0, 3]);
/// Messages above the window, between empty ones.
const LARGE: Shape = Shape(7, &[0, 3 << 20]);

const SHAPES: [Shape; 3] = [EMPTY, MIXED, LARGE];

impl Shape {
    fn payloads(self) -> impl Iterator<Item = Bytes> + Send {
        let Self(count, lengths) = self;
        (0..count).map(move |index| content(index, lengths[index % lengths.len()]))
    }

    fn requests(self) -> Streaming<EchoRequest> {
        Streaming::iter(self.payloads().map(|payload| Ok(request(payload))))
    }

    /// Begins late, and reads exactly these messages.
    async fn expect<M: Send + 'static>(self, stream: &mut Streaming<M>, payload: fn(M) -> Bytes) {
        sleep(LATE).await;
        for (index, expected) in self.payloads().enumerate() {
            let message = stream.next().await.unwrap_or_else(|| panic!("the stream ends after {index} messages"));
            let message = message.unwrap_or_else(|status| panic!("message {index}: {status}"));
            assert!(payload(message) == expected, "message {index} has another payload");
        }
        assert!(stream.next().await.is_none(), "the stream does not end after {} messages", self.0);
    }
}

/// The lengths of the pieces of lists, which repeat. Between builds that know parts, these travel joined, each piece as a
/// part, and in both ways.
const LISTS: [&[usize]; 3] = [&[4096], &[256 << 10], &[1, 300_000, 0, 4096, 65_535, 65_536, 100, 1 << 20]];
/// The bytes of a list: more parts than a sender announces at a time, and a short one at the end.
const LIST_LEN: usize = (3 << 20) + 5;

fn cut(mut whole: Bytes, lengths: &[usize]) -> Vec<Bytes> {
    let next = |len: &usize| (!whole.is_empty()).then(|| whole.split_to(whole.len().min(*len)));
    lengths.iter().cycle().map_while(next).collect()
}

/// Bytes with a prime period, so that a piece in the wrong place shows.
fn content(seed: usize, len: usize) -> Bytes {
    let mut bytes: Vec<u8> = (0..len.min(251)).map(|at| (seed * 31 + at * 7) as u8).collect();
    while bytes.len() < len {
        bytes.extend_from_within(..bytes.len().min(len - bytes.len()));
    }
    bytes.into()
}

fn request(payload: Bytes) -> EchoRequest {
    EchoRequest { payload, ..EchoRequest::default() }
}

/// The number in the metadata under `key`.
fn number(context: &CallContext, key: &str) -> Option<usize> {
    Some(context.metadata().get(key)?.parse().expect("a number"))
}

/// Keeps every attachment.
#[derive(Default)]
struct Store(Mutex<Vec<Bytes>>);

impl Echo for Store {
    /// Returns the attachment with the index `get`. Without that key, it keeps the request's attachment and returns it.
    /// With the key `list`, it returns the attachment in pieces. With `nth`, it checks how many it has kept before.
    async fn echo(&self, context: &mut CallContext, request: EchoRequest) -> Result<EchoResponse, Status> {
        if request.sleep_ms > 0 {
            sleep(Duration::from_millis(request.sleep_ms.into())).await;
        }
        let mut kept = self.0.lock().expect("not poisoned");
        if let Some(nth) = number(context, "nth") {
            assert_eq!(kept.len(), nth, "a call has overtaken another");
        }
        let index = number(context, "get").unwrap_or_else(|| {
            kept.push(context.take_attachment());
            kept.len() - 1
        });
        match number(context, "list") {
            Some(list) => context.set_attachment(cut(kept[index].clone(), LISTS[list])),
            None => context.set_attachment(kept[index].clone()),
        }
        Ok(EchoResponse { payload: request.payload })
    }

    async fn chat(&self, _: &mut CallContext, all: Streaming<EchoRequest>) -> Result<Streaming<EchoResponse>, Status> {
        Ok(Streaming::new(all.map(|request| request.map(|request| EchoResponse { payload: request.payload }))))
    }

    async fn list(&self, context: &mut CallContext, _: EchoRequest) -> Result<Streaming<EchoResponse>, Status> {
        let shape = SHAPES[number(context, "shape").expect("a shape")];
        Ok(Streaming::iter(shape.payloads().map(|payload| Ok(EchoResponse { payload }))))
    }

    async fn join(&self, context: &mut CallContext, mut all: Streaming<EchoRequest>) -> Result<EchoResponse, Status> {
        let shape = SHAPES[number(context, "shape").expect("a shape")];
        shape.expect(&mut all, |request| request.payload).await;
        Ok(EchoResponse::default())
    }
}

/// Both sides keep attachments of many sizes while others follow. All of them are unchanged at the end.
async fn attachments(client: &EchoClient) {
    let rare = [0, 1, 1000, 8 << 10, 16 << 10, 64 << 10, 300_000, 1 << 20, (1 << 20) + 1, 5 << 20, 9 << 20];
    let lengths = rare.into_iter().chain([9000; 150]).chain([700_000; 20]);
    let sent: Vec<Bytes> = lengths.enumerate().map(|(index, len)| content(index, len)).collect();
    let mut kept = Vec::new();
    for attachment in &sent {
        let response = client.echo(EchoRequest::default()).attachment(attachment.clone()).await.expect("a put");
        kept.push(response.attachment().clone());
    }
    let gets = (0..sent.len()).map(|index| client.echo(EchoRequest::default()).metadata("get", index.to_string()));
    for (index, get) in gets.map(IntoFuture::into_future).collect::<Vec<_>>().into_iter().enumerate() {
        assert!(*get.await.expect("a get").attachment() == sent[index], "the server's attachment {index} has changed");
        assert!(kept[index] == sent[index], "the client's attachment {index} has changed");
    }
    // Only a peer that says so gets a long list in parts.
    let list: Vec<Bytes> = sent[..9].to_vec();
    let response = client.echo(EchoRequest::default()).attachment(list.clone()).await.expect("a list");
    assert!(*response.attachment() == list.concat(), "a list has changed");
}

/// Lists go to the server and come back with other cuts. All are in flight at once, with small calls between them.
async fn lists(client: &EchoClient) {
    let mut calls = Vec::new();
    for (index, lengths) in LISTS.iter().enumerate() {
        let back = (index + 1) % LISTS.len();
        for whole in [content(index, LIST_LEN), content(index, 10)] {
            let call = client.echo(EchoRequest::default()).attachment(cut(whole.clone(), lengths));
            calls.push((call.metadata("list", back.to_string()).into_future(), whole));
        }
    }
    for (index, (call, whole)) in calls.into_iter().enumerate() {
        assert!(*call.await.expect("a list").attachment() == whole, "list {index} has changed");
    }
}

/// Small calls that start together leave in batches between builds that know those. They keep their order and their bytes.
async fn bursts(client: &EchoClient) {
    const BURSTS: usize = 10;
    // The first two releases promise no order behind a full queue, and so many do not fill it.
    const CALLS: usize = 100;
    // Around the 2,048 bytes of the largest frame in a batch, and one that ends every batch.
    const LENGTHS: [usize; 9] = [0, 1, 64, 0, 1900, 2048, 7, 500, 9000];
    let attachment = |nth: usize| content(nth, LENGTHS[nth % LENGTHS.len()]);
    let start = |nth: usize| {
        let call = client.echo(request(content(nth, nth % 5))).attachment(attachment(nth));
        call.metadata("nth", nth.to_string()).into_future()
    };
    for burst in (0..BURSTS).map(|burst| burst * CALLS..(burst + 1) * CALLS) {
        // In those releases, a call may leave only when it is polled. This polls them in their order.
        let calls: futures_util::stream::FuturesOrdered<_> = burst.clone().map(start).collect();
        for (nth, response) in burst.zip(calls.collect::<Vec<_>>().await) {
            let response = response.unwrap_or_else(|status| panic!("call {nth}: {status}"));
            assert!(response.payload == content(nth, nth % 5), "call {nth} has another payload");
            assert!(*response.attachment() == attachment(nth), "call {nth} has another attachment");
        }
    }
}

/// Streams of these shapes come from the server, go to it, and go there and back.
async fn streams(client: &EchoClient, shapes: impl Iterator<Item = usize>) {
    for index in shapes {
        let shape = SHAPES[index];
        eprintln!("shape {index}, from the server");
        let call = client.list(EchoRequest::default()).metadata("shape", index.to_string());
        shape.expect(&mut call.await.expect("a stream"), |response| response.payload).await;
        eprintln!("shape {index}, to the server");
        client.join(shape.requests()).metadata("shape", index.to_string()).await.expect("an upload");
        if shape.1 != EMPTY.1 {
            eprintln!("shape {index}, there and back");
            let call = client.chat(shape.requests());
            shape.expect(&mut call.await.expect("a stream"), |response| response.payload).await;
        }
    }
}

/// A call and a stream outlast a time in which the connection carries nothing but heartbeats.
async fn silence(client: &EchoClient) {
    let (mut requests, stream) = Streaming::channel(1);
    let mut responses = client.chat(stream).await.expect("a stream");
    let slow = client.echo(EchoRequest { sleep_ms: SILENCE.as_millis() as u32, ..EchoRequest::default() });
    assert_eq!(slow.await.expect("a slow call").stats().attempts, 1);
    requests.send(request(content(1, 9))).await.expect("the stream is open");
    assert_eq!(responses.next().await.expect("a message").expect("no error").payload, content(1, 9));
}

/// A connection without calls stays open, whether or not its two sides stop their heartbeats.
async fn idle(client: &EchoClient) {
    client.echo(EchoRequest::default()).await.expect("the first call");
    let connects = client.caller().stats().connects;

    sleep(IDLE).await;
    client.echo(EchoRequest::default()).await.expect("a call after the pause");
    assert_eq!(client.caller().stats().connects, connects);
}

/// The number of open side connections. It comes from the text of the statistics, because the first releases lack the field.
fn side_connections(server: &Server) -> String {
    let stats = format!("{:?}", server.stats());
    let count = stats.split_once(" side_connections: ").map_or("0", |(_, rest)| rest);
    count.chars().take_while(char::is_ascii_digit).collect()
}

/// Runs a check, and returns the channel that it used.
async fn check(name: &str, address: &str) -> Channel {
    // The timeout is for busy machines.
    let channel = Channel::builder(address).timeout(Duration::from_secs(60)).connect().await.expect("a channel");
    channel.connected().await.expect("the fastest connection");
    let client = EchoClient::new(channel.clone());
    match name {
        "attachments" => attachments(&client).await,
        // A concurrent server offers side connections, which a client that does not know them must ignore.
        "offers" => {
            attachments(&client).await;
            let connects = channel.stats().connects;

            // A newer server sends keep-alives on the side connection meanwhile.
            sleep(Duration::from_millis(1500)).await;
            streams(&client, 2..SHAPES.len()).await;
            assert_eq!(channel.stats().connects, connects);
        }
        "lists" => lists(&client).await,
        "bursts" => bursts(&client).await,
        "empty-streams" => streams(&client, 0..1).await,
        "streams" => streams(&client, 1..SHAPES.len()).await,
        "silence" => silence(&client).await,
        "idle" => idle(&client).await,
        other => panic!("unknown check {other:?}"),
    }
    channel
}

/// Stands in for the builder's own method in the releases that lack it.
#[allow(dead_code, reason = "a method of the type itself comes first")]
trait Concurrent: Sized {
    fn concurrent(self, _: bool) -> Self {
        self
    }
}

impl<T> Concurrent for T {}

#[tokio::main]
pub(crate) async fn main() {
    println!("@up");
    let mut servers = Vec::new();
    let mut channels = Vec::new();
    for line in std::io::stdin().lines().map_while(Result::ok) {
        match line.split_whitespace().collect::<Vec<_>>()[..] {
            ["serve", check, address] => {
                let server = Server::builder().service(EchoServer::new(Store::default())).listen(address);
                let server = server.concurrent(check == "offers");
                let server = server.start().expect("a server");
                println!("@serving\taddr={}", server.address());
                servers.push(server);
            }
            ["check", name, address] => {
                let channel = check(name, address).await;
                println!("@checked\ttransport={}", channel.connection_infos().first().expect("a connection").transport);
                channels.push(channel);
            }
            ["sides"] => println!("@sides\topen={}", side_connections(&servers[0])),
            ["quit"] => break,
            _ => panic!("unknown command {line:?}"),
        }
    }
    for server in servers {
        server.shutdown(Duration::from_secs(5)).await;
    }
}

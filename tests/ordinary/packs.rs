//! Short messages of a stream that share frames.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};

use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use testkit::wait::until;
use tokio::sync::{mpsc, oneshot};
use ucrpc::raw::__private::unpack;
use ucrpc::raw::__private::wire::StreamFrameKind::{self, Data};
use ucrpc::raw::{
    __private::wire::{FRAME_HEADER_LEN, RequestMeta, RpcMeta, Step, StreamFrameMeta, parse},
    wire::{Limits, MessageBuf, StreamSettings},
};
use ucrpc::{CallContext, Channel, Code, Server, ServerBuilder, Status, Streaming};

use crate::case::{
    CONCURRENT_TCP, Case, EchoRequest, EchoResponse, Over, SHM, TCP, UCX, cases, echo_client::EchoClient,
    echo_server::Echo,
};
use crate::serving::{LONG, serve};
use crate::sides::scene::content;

pub const CASES: &[Case] = cases![
    packed_messages_keep_their_order_and_precede_every_end: &[SHM, UCX, CONCURRENT_TCP],
    packs_wait_for_no_message_and_fill_exactly_the_window: &[TCP],
    a_window_is_announced_once_even_if_the_second_message_is_packed: &[TCP],
    packs_are_not_allowed_beyond_a_limit: &[TCP],
    an_invalid_pack_breaks_only_its_stream: &[TCP],
];

const PACK: StreamFrameKind = StreamFrameKind::Other(124);
const WINDOW: StreamFrameKind = StreamFrameKind::Other(125);

/// A call's requests, and what takes its replies.
type Arrived = (Streaming<EchoRequest>, oneshot::Sender<Streaming<Bytes>>);

struct HandsOver(mpsc::UnboundedSender<Arrived>);

impl Echo for HandsOver {
    async fn chat(&self, _: &mut CallContext, all: Streaming<EchoRequest>) -> Result<Streaming<EchoResponse>, Status> {
        let (sender, replies) = oneshot::channel();
        assert!(self.0.send((all, sender)).is_ok());
        let replies = stream::once(replies).flat_map(|replies| replies.unwrap_or_else(|_| Streaming::iter([])));
        Ok(Streaming::new(replies.map_ok(|payload| EchoResponse { payload })))
    }
}

fn start(over: &Over, server: ServerBuilder) -> (Server, mpsc::UnboundedReceiver<Arrived>) {
    let (sender, calls) = mpsc::unbounded_channel();
    (serve(over, server, HandsOver(sender)), calls)
}

const COUNT: usize = 6000;

/// Most are short. Some have about the longest length that is packed, and one moves the stream to a side connection.
fn payload(number: usize) -> Bytes {
    let len = match number {
        3000 => 200_000,
        _ if number % 500 < 8 => 1017 + number % 500,
        _ => number % 7 * (number % 20),
    };
    content(number, len)
}

/// Ends with the error `EIO`, with a panic for any other code, or in good order.
fn payloads(end: Option<Code>) -> Streaming<Bytes> {
    Streaming::iter((0..).map_while(move |number| match end {
        _ if number < COUNT => Some(Ok(payload(number))),
        None => None,
        Some(Code::EIO) => Some(Err(Code::EIO.into())),
        Some(_) => std::panic::resume_unwind(Box::new("as planned")),
    }))
}

async fn expect_payloads(mut all: Streaming<Bytes>, end: Option<Code>) {
    for number in 0..COUNT {
        assert!(all.next().await.unwrap().unwrap() == payload(number), "message {number}");
    }
    assert_eq!(all.next().await.map(|last| last.unwrap_err().code()), end);
}

async fn packed_messages_keep_their_order_and_precede_every_end(over: &'static Over) {
    let (server, mut calls) = start(over, Server::builder().stream_window(20_000));
    let channel = Channel::builder(server.address()).timeout(LONG).stream_window(20_000).connect().await.unwrap();
    let client = EchoClient::new(channel);

    for (up, down) in [(None, None), (Some(Code::EIO), Some(Code::EIO)), (Some(Code::ECANCELED), Some(Code::EINTERNAL))]
    {
        let requests = payloads(up).map_ok(|payload| EchoRequest { payload, ..EchoRequest::default() });
        let replies = client.chat(Streaming::new(requests)).await.unwrap();
        let (requests, answer) = calls.recv().await.unwrap();
        expect_payloads(Streaming::new(requests.map_ok(|request| request.payload)), up).await;
        answer.send(payloads(down)).unwrap();
        expect_payloads(Streaming::new(replies.map_ok(|reply| reply.payload)), down).await;
    }

    for stats in server.monitor().connections().iter().map(|connection| connection.stats()) {
        assert!(stats.frames_sent.max(stats.frames_received) < 2 * COUNT as u64, "{stats:?}");
    }
}

/// A client that writes its own frames.
struct RawClient {
    socket: TcpStream,
    /// Its own id of the latest stream, and the server's.
    stream: i64,
    peer: i64,
}

impl RawClient {
    fn connect(server: &Server) -> Self {
        let socket = TcpStream::connect(("127.0.0.1", server.address().host_port().unwrap().port)).unwrap();
        socket.set_nodelay(true).unwrap();
        socket.set_read_timeout(Some(LONG)).unwrap();
        Self { socket, stream: 0, peer: 0 }
    }

    fn call(&mut self, method_name: &str, stream_settings: Option<StreamSettings>) {
        let request = Some(RequestMeta { service_name: "ucrpc.example.Echo", method_name, ..RequestMeta::default() });
        let meta = RpcMeta { request, stream_settings, correlation_id: self.stream, ..RpcMeta::default() };
        let head = MessageBuf::with_capacity(0, 0).into_head(&meta, 0, &Limits::DEFAULT).unwrap();
        self.socket.write_all(&head.bytes).unwrap();
    }

    /// Opens a stream on which this side may read `packs`, and returns whether the server does.
    fn open(&mut self, packs: bool) -> bool {
        self.stream += 1;
        let settings = StreamSettings { need_feedback: true, writable: true, ends: true, packs, ..Default::default() };
        self.call("Chat", Some(StreamSettings { stream_id: self.stream, ..settings }));
        let (meta, response) = self.read().unwrap();
        self.peer = meta.source_stream_id.unwrap();
        let Ok(Step::Prpc(response)) = parse(&response, &Limits::DEFAULT) else {
            panic!("a response opens the stream")
        };
        response.meta.stream_settings.unwrap().packs
    }

    fn write(&mut self, kind: StreamFrameKind, continues: bool, data: &[u8]) {
        let meta = StreamFrameMeta { has_continuation: Some(continues), ..StreamFrameMeta::new(kind, self.peer, None) };
        self.socket.write_all(&[&meta.encode_head(data.len(), &Limits::DEFAULT).unwrap(), data].concat()).unwrap();
    }

    /// The next frame of the stream, or `None` for a response.
    fn read(&mut self) -> Option<(StreamFrameMeta, Vec<u8>)> {
        loop {
            let mut frame = vec![0; FRAME_HEADER_LEN];
            self.socket.read_exact(&mut frame).unwrap();
            frame.resize(FRAME_HEADER_LEN + u32::from_be_bytes(frame[4..8].try_into().unwrap()) as usize, 0);
            self.socket.read_exact(&mut frame[FRAME_HEADER_LEN..]).unwrap();

            let Step::Strm(head) = parse(&frame, &Limits::DEFAULT).unwrap() else { return None };
            if head.meta.stream_id == self.stream {
                return Some((head.meta, frame[head.layout.head_len()..].to_vec()));
            }
        }
    }

    /// Waits until the server has handled all frames so far. Returns the kinds of those that it has sent meanwhile.
    fn round_trip(&mut self) -> Vec<StreamFrameKind> {
        self.call("Nothing", None);
        std::iter::from_fn(|| self.read()).map(|(meta, _)| meta.kind).collect()
    }

    /// Reads exactly so many messages, and returns how many packs that took.
    fn read_messages(&mut self, mut count: usize) -> usize {
        let mut packs = 0;
        while count > 0 {
            let (meta, data) = self.read().unwrap();
            count -= if meta.kind == PACK { unpack(&data).unwrap().len() } else { usize::from(meta.kind == Data) };
            packs += usize::from(meta.kind == PACK);
        }
        packs
    }
}

async fn packs_wait_for_no_message_and_fill_exactly_the_window(over: &'static Over) {
    // Each message has ten bytes, and the last one may exceed the window.
    let (server, mut calls) = start(over, Server::builder().stream_window(9995));
    let mut client = RawClient::connect(&server);

    for (allows, ready, written) in
        [(true, 1, 1), (true, 3, 3), (true, 300, 300), (true, 2000, 1000), (false, 2000, 1000)]
    {
        client.open(allows);

        let taken = Arc::new(AtomicUsize::new(0));
        let count = taken.clone();
        let replies = stream::repeat_with(move || Ok(content(count.fetch_add(1, SeqCst), 8)));
        let (_requests, answer) = calls.recv().await.unwrap();
        answer.send(Streaming::new(replies.take(ready).chain(stream::pending()))).unwrap();

        let packs = client.read_messages(written);
        if !allows || ready == 1 {
            assert_eq!(packs, 0);
        } else if ready >= 300 {
            assert!((1..written / 4).contains(&packs), "{packs}");
        }
        until("the producer is at most one message ahead", || taken.load(SeqCst) == ready.min(written + 1)).await;
        assert_eq!(client.round_trip(), []);
    }
}

/// Without that frame, a reader sends feedback whenever it has caught up.
async fn a_window_is_announced_once_even_if_the_second_message_is_packed(over: &'static Over) {
    let (server, mut calls) = start(over, Server::builder());
    let mut client = RawClient::connect(&server);

    for (allows, messages, announcements) in [(true, 1, 0), (true, 2, 1), (true, 2000, 1), (false, 2000, 1)] {
        client.open(allows);
        let (_requests, answer) = calls.recv().await.unwrap();
        answer.send(Streaming::iter((0..messages).map(|number| Ok(content(number, 8))))).unwrap();

        let kinds = std::iter::from_fn(|| client.read()).map(|(meta, _)| meta.kind);
        let windows = kinds.take_while(|kind| *kind != StreamFrameKind::End).filter(|kind| *kind == WINDOW);
        assert_eq!(windows.count(), announcements, "{messages} messages");
    }
}

async fn packs_are_not_allowed_beyond_a_limit(over: &'static Over) {
    let narrow = Server::builder().max_message(1000).limits(Limits::DEFAULT.max_body_size(4000).max_meta_size(1000));
    for (server, allows) in [(Server::builder(), true), (narrow, false)] {
        let (server, _calls) = start(over, server);
        let mut client = RawClient::connect(&server);
        assert_eq!(client.open(true), allows);
        client.write(PACK, false, &[0, 0]);
        assert_eq!(client.round_trip().contains(&StreamFrameKind::Rst), !allows);
    }
}

async fn an_invalid_pack_breaks_only_its_stream(over: &'static Over) {
    let (server, mut calls) = start(over, Server::builder());
    let mut client = RawClient::connect(&server);

    // It is cut, is too long, or interrupts a message.
    for (before, interrupts, pack) in [(0, false, &[0, 0, 9, 0][..]), (3, false, &[0; 4002]), (3, true, &[0, 0])] {
        client.open(true);
        let (requests, _answer) = calls.recv().await.unwrap();
        (0..before).for_each(|_| client.write(Data, false, b""));
        if interrupts {
            client.write(Data, true, b"\x0a");
        }
        client.write(PACK, false, pack);
        assert!(client.round_trip().contains(&StreamFrameKind::Rst));

        let mut all: Vec<_> = requests.collect().await;
        assert_eq!((all.pop().unwrap().unwrap_err().code(), all.len()), (Code::EREQUEST, before));
    }

    // Valid packs are stopped when their writer ignores its window.
    client.open(true);
    let full = [&3998_u16.to_le_bytes()[..], &[0; 3998]].concat();
    (0..(20 << 20) / 3998).for_each(|_| client.write(PACK, false, &full));
    assert!(!client.round_trip().contains(&StreamFrameKind::Rst));
    client.write(PACK, false, &full);
    assert!(client.round_trip().contains(&StreamFrameKind::Rst));
}

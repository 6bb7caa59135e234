//! A peer with 1,024 streams on each of several connections, whose messages nobody reads. The tests measure the memory of
//! their process, so each runs in one of its own.

use std::io::{Read, Write};
use std::net::TcpStream;

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::time::Duration;

use prost::Message;
use testkit::{
    echo::{EchoClient, EchoRequest, EchoResponse, echo_server},
    memory,
    wait::Wait,
};
use ucrpc::raw::client::RawCaller;
use ucrpc::raw::{
    __private::wire::{RequestMeta, RpcMeta, StreamFrameKind, StreamFrameMeta},
    wire::{Limits, MessageBuf, StreamSettings},
};
use ucrpc::transport::PoolConfig;
use ucrpc::{CallContext, Channel, Dispatcher, DispatcherConfig, Server, Status, Streaming};

use crate::bed::is_alone;

const MIB: usize = 1 << 20;
const CONNECTIONS: usize = 4;
const STREAMS: usize = 1024;

/// How long a busy machine may take to open or end all streams.
const TIMEOUT: Duration = Duration::from_secs(120);
/// The server's receive quota.
const QUOTA: usize = 16 * MIB;

/// What an open stream may take without any messages: its call, its task and its state.
const EACH_STREAM: usize = 8 << 10;

/// The length of the server's messages.
const MESSAGE: usize = 256 << 10;

/// Counts the messages that it makes.
struct Service(Arc<AtomicUsize>);

impl echo_server::Echo for Service {
    async fn list(&self, _: &mut CallContext, _: EchoRequest) -> Result<Streaming<EchoResponse>, Status> {
        let made = self.0.clone();
        Ok(Streaming::iter(std::iter::repeat_with(move || {
            made.fetch_add(1, SeqCst);
            Ok(EchoResponse { payload: vec![7; MESSAGE].into() })
        })))
    }

    /// Reads one request, and then waits for something that never happens.
    async fn join(&self, _: &mut CallContext, mut all: Streaming<EchoRequest>) -> Result<EchoResponse, Status> {
        all.next().await;
        std::future::pending().await
    }

    async fn chat(&self, _: &mut CallContext, all: Streaming<EchoRequest>) -> Result<Streaming<EchoResponse>, Status> {
        use futures_util::TryStreamExt;
        Ok(Streaming::new(all.map_ok(|request| EchoResponse { payload: request.payload })))
    }
}

struct StreamServer {
    server: Server,
    made: Arc<AtomicUsize>,
    honest: EchoClient,
    peak_before: usize,
}

impl StreamServer {
    fn new() -> Self {
        let config = DispatcherConfig::default().pool(PoolConfig::default().receive_quota(QUOTA as u64));
        let (on, made) = (Dispatcher::spawn(config).unwrap(), Arc::<AtomicUsize>::default());
        let server = Server::builder().service(echo_server::EchoServer::new(Service(made.clone())));
        let server = server.on(on).listen("tcp://127.0.0.1:0").start().unwrap();
        let honest = Channel::builder(server.address()).timeout(Duration::from_secs(60)).connect_lazy().unwrap();
        let bed = Self { server, made, honest: EchoClient::new(honest), peak_before: 0 };
        bed.check_honest();
        Self { peak_before: memory::peak("self"), ..bed }
    }

    /// Another client's stream works in both directions.
    fn check_honest(&self) {
        let request = EchoRequest { payload: vec![1; 64 << 10].into(), ..EchoRequest::default() };
        let chat = self.honest.chat(Streaming::iter(vec![Ok(request); 16])).into_future();
        let mut responses = self.honest.caller().block_on(chat).unwrap();
        assert_eq!(std::iter::from_fn(|| responses.blocking_next()).map(Result::unwrap).count(), 16);
    }

    /// Opens all streams of all connections. The server numbers those of each connection from 1.
    fn open(&self, method_name: &str) -> Vec<TcpStream> {
        let request = RequestMeta { service_name: "ucrpc.example.Echo", method_name, ..RequestMeta::default() };
        let open = |id| {
            let offered =
                StreamSettings { stream_id: id, need_feedback: true, writable: true, ends: true, ..Default::default() };
            let meta = RpcMeta {
                request: Some(request),
                correlation_id: id,
                stream_settings: Some(offered),
                ..RpcMeta::default()
            };
            MessageBuf::with_capacity(0, 0).into_head(&meta, 0, &Limits::DEFAULT).unwrap().bytes
        };
        let requests: Vec<u8> = (1..=STREAMS as i64).flat_map(open).collect();
        let port = self.server.address().host_port().unwrap().port;
        let mut sockets: Vec<_> = (0..CONNECTIONS).map(|_| TcpStream::connect(("127.0.0.1", port)).unwrap()).collect();
        sockets.iter_mut().for_each(|socket| socket.write_all(&requests).unwrap());
        Wait::up_to(TIMEOUT)
            .blocking("all streams are open", || self.server.stats().running == (CONNECTIONS * STREAMS) as u64);
        sockets
    }

    /// Checks that messages have taken at most `limit` bytes, and that nothing stays after the peer has left.
    fn finish(self, sockets: Vec<TcpStream>, limit: usize) {
        self.check_honest();
        let (grown, allowed) = (memory::peak("self") - self.peak_before, limit + CONNECTIONS * STREAMS * EACH_STREAM);
        println!("memory has grown by {} of {} MiB", grown / MIB, allowed / MIB);
        assert!(grown <= allowed);
        drop(sockets);
        Wait::up_to(TIMEOUT).blocking("all streams have ended", || self.server.stats().running == 0);
        self.check_honest();
    }
}

/// The windows of these streams have room for 8 GiB.
#[test]
fn streams_that_the_peer_does_not_read_stay_within_the_limits() {
    if !is_alone() {
        return;
    }
    let bed = StreamServer::new();
    let sockets = bed.open("List");
    // The honest stream takes many turns of the server, in each of which a producer could be asked.
    let mut before = 0;
    Wait::up_to(TIMEOUT).blocking("the producers rest", || {
        bed.check_honest();
        std::mem::replace(&mut before, bed.made.load(SeqCst)) == before
    });
    // The transport's send queue, what streams may take ahead, and the window and last message of the one that exceeds that.
    bed.finish(sockets, CONNECTIONS * (16 * MIB + 16 * MIB + 2 * MIB + MESSAGE));
}

/// Reads until the server says that a stream has failed because of its quota.
fn hear_of_quota(socket: &mut TcpStream) {
    const SETTING: &[u8] = b"server's receive_quota";
    socket.set_read_timeout(Some(Duration::from_secs(60))).unwrap();
    let (mut heard, mut piece) = (Vec::<u8>::new(), [0; 4096]);
    while !heard.windows(SETTING.len()).any(|text| text == SETTING) {
        heard.drain(..heard.len().saturating_sub(SETTING.len()));
        let len = socket.read(&mut piece).unwrap();
        assert!(len > 0, "the server has closed the connection");
        heard.extend(&piece[..len]);
    }
}

/// Each connection sends more than the quota in its own way: long messages, short ones, empty ones, and some without an end.
#[test]
fn streams_that_the_handlers_do_not_read_stay_within_the_quota() {
    if !is_alone() {
        return;
    }
    let bed = StreamServer::new();
    let mut sockets = bed.open("Join");
    let ways = [(32 << 10, 3, false), (1000, 48, false), (0, 192, false), (32 << 10, 3, true)];
    for (socket, (len, rounds, goes_on)) in sockets.iter_mut().zip(ways) {
        let message = EchoRequest { payload: vec![7; len].into(), ..EchoRequest::default() }.encode_to_vec();
        let mut writer = std::io::BufWriter::new(&*socket);
        for id in (0..rounds).flat_map(|_| 1..=STREAMS as i64) {
            let meta = StreamFrameMeta::new(StreamFrameKind::Data, id, None);
            let meta = StreamFrameMeta { has_continuation: Some(goes_on), ..meta };
            writer.write_all(&meta.encode_head(message.len(), &Limits::DEFAULT).unwrap()).unwrap();
            writer.write_all(&message).unwrap();
        }
        drop(writer);
        hear_of_quota(socket);
        bed.check_honest();
    }
    // One quota for the streams and one for the transport. A buffer may be a quarter larger than its data.
    bed.finish(sockets, 2 * (QUOTA + QUOTA / 4));
}

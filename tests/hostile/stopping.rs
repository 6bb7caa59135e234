//! A client of brpc that reads late, while its server stops.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::time::Duration;

use testkit::echo::{EchoRequest, EchoResponse, echo_server};
use testkit::wait::eventually;
use ucrpc::raw::wire::{Limits, MessageBuf, RequestMeta, RpcMeta, Step, StreamFrameKind, StreamSettings, parse};
use ucrpc::transport::{ConnectionConfig, ListenConfig};
use ucrpc::{CallContext, Server, Status, Streaming};

/// Together, their messages are more than the kernel's buffers take.
const STREAMS: usize = 48;
const MESSAGE: usize = 256 << 10;

/// Each stream has one message. This counts those that were made.
struct Service(Arc<AtomicUsize>);

impl echo_server::Echo for Service {
    async fn list(&self, _: &mut CallContext, _: EchoRequest) -> Result<Streaming<EchoResponse>, Status> {
        self.0.fetch_add(1, SeqCst);
        Ok(Streaming::iter([Ok(EchoResponse { payload: vec![7; MESSAGE].into() })]))
    }
}

fn request(id: i64) -> Vec<u8> {
    let request = RequestMeta { service_name: "ucrpc.example.Echo", method_name: "List", ..RequestMeta::default() };
    let offered = StreamSettings { stream_id: id, writable: true, ..StreamSettings::default() };
    let meta =
        RpcMeta { request: Some(request), correlation_id: id, stream_settings: Some(offered), ..RpcMeta::default() };
    MessageBuf::with_capacity(0, 0).into_head(&meta, 0, &Limits::DEFAULT).unwrap().bytes.into()
}

/// Counts the frames of streams that end a message, and those that close a stream.
fn count_frames(mut bytes: &[u8]) -> [usize; 2] {
    let mut kinds = Vec::new();
    while !bytes.is_empty() {
        let layout = match parse(bytes, &Limits::DEFAULT).unwrap() {
            Step::Prpc(head) => head.layout,
            Step::Strm(head) => {
                kinds.extend(Some(head.meta.kind).filter(|_| head.meta.has_continuation != Some(true)));
                head.layout
            }
            other => panic!("the connection has ended with {other:?}"),
        };
        bytes = &bytes[layout.frame_len() as usize..];
    }
    [StreamFrameKind::Data, StreamFrameKind::Close].map(|kind| kinds.iter().filter(|it| **it == kind).count())
}

/// The streams have ended on the server, but their last frames still wait for room in its send queue.
#[test]
fn a_graceful_stop_sends_the_ends_of_streams_to_a_client_of_brpc() {
    let (made, narrow) = (Arc::<AtomicUsize>::default(), ConnectionConfig::default().send_queue_bytes(1 << 20));
    let server = Server::builder().service(echo_server::EchoServer::new(Service(made.clone())));
    let server = server.transport(ListenConfig::default().connection(narrow)).listen("tcp://127.0.0.1:0");
    let server = server.start().unwrap();

    let mut socket = TcpStream::connect(("127.0.0.1", server.address().host_port().unwrap().port)).unwrap();
    socket.write_all(&(1..=STREAMS as i64).flat_map(request).collect::<Vec<_>>()).unwrap();
    eventually("all streams have begun", || made.load(SeqCst) == STREAMS);

    let reader = std::thread::spawn(move || {
        let mut bytes = Vec::new();
        socket.read_to_end(&mut bytes).map(|_| bytes)
    });
    testkit::block_on::block_on(server.shutdown(Duration::from_secs(60)));
    assert_eq!(count_frames(&reader.join().unwrap().unwrap()), [STREAMS; 2]);
}

//! A client of brpc that reads late, while its server stops.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::time::Duration;

use testkit::echo::{EchoRequest, EchoResponse, echo_server};
use testkit::wait::eventually;
use ucrpc::raw::{
    __private::wire::{RequestMeta, RpcMeta, Step, StreamFrameKind, parse},
    wire::{Limits, MessageBuf, StreamSettings},
};
use ucrpc::transport::{ConnectionConfig, ListenConfig};
use ucrpc::{Bytes, CallContext, Server, Status, Streaming};

/// More than the kernel's buffers take, so that all later frames stay in the send queue.
const LARGE: usize = 12 << 20;

/// Its response is large, and its stream has one message. This says that the stream has begun.
struct Service(Arc<AtomicBool>);

impl echo_server::Echo for Service {
    async fn echo(&self, _: &mut CallContext, _: EchoRequest) -> Result<EchoResponse, Status> {
        Ok(EchoResponse { payload: vec![7; LARGE].into() })
    }

    async fn list(&self, _: &mut CallContext, _: EchoRequest) -> Result<Streaming<EchoResponse>, Status> {
        self.0.store(true, SeqCst);
        Ok(Streaming::iter([Ok(EchoResponse { payload: "last".into() })]))
    }
}

fn request(method_name: &str, stream_id: Option<i64>) -> Bytes {
    let request = RequestMeta { service_name: "ucrpc.example.Echo", method_name, ..RequestMeta::default() };
    let stream_settings = stream_id.map(|stream_id| StreamSettings { stream_id, writable: true, ..Default::default() });
    let meta = RpcMeta {
        request: Some(request),
        correlation_id: 1 + stream_id.unwrap_or(0),
        stream_settings,
        ..RpcMeta::default()
    };
    MessageBuf::with_capacity(0, 0).into_head(&meta, 0, &Limits::DEFAULT).unwrap().bytes
}

/// The kinds of the frames that belong to the stream.
fn kinds_of_frames(mut bytes: &[u8]) -> Vec<StreamFrameKind> {
    let mut kinds = Vec::new();
    while !bytes.is_empty() {
        let layout = match parse(bytes, &Limits::DEFAULT).unwrap() {
            Step::Prpc(head) => head.layout,
            Step::Strm(head) => {
                kinds.push(head.meta.kind);
                head.layout
            }
            other => panic!("the connection has ended with {other:?}"),
        };
        bytes = &bytes[layout.frame_len() as usize..];
    }
    kinds
}

/// The stream has ended on the server, but its last frame still waits for room in the send queue.
#[test]
fn a_graceful_stop_sends_the_end_of_a_stream_to_a_client_of_brpc() {
    let (has_begun, narrow) = (Arc::<AtomicBool>::default(), ConnectionConfig::default().send_queue_frames(2));
    let server = Server::builder().service(echo_server::EchoServer::new(Service(has_begun.clone())));
    let server = server.transport(ListenConfig::default().connection(narrow)).listen("tcp://127.0.0.1:0");
    let server = server.start().unwrap();

    let mut socket = TcpStream::connect(("127.0.0.1", server.address().host_port().unwrap().port)).unwrap();
    socket.write_all(&request("Echo", None)).unwrap();
    socket.peek(&mut [0]).unwrap();
    socket.write_all(&request("List", Some(1))).unwrap();
    eventually("the call ends", || has_begun.load(SeqCst) && server.stats().running == 0);

    let reader = std::thread::spawn(move || {
        let mut bytes = Vec::new();
        // The pause lets the server notice that it stops while its queue is still full.
        std::thread::sleep(Duration::from_millis(100));
        socket.read_to_end(&mut bytes).map(|_| bytes)
    });
    testkit::block_on::block_on(server.shutdown(Duration::from_secs(60)));

    // The response that opens the stream is a frame with data too.
    let expected = [StreamFrameKind::Data, StreamFrameKind::Data, StreamFrameKind::Close];
    assert_eq!(kinds_of_frames(&reader.join().unwrap().unwrap()), expected);
}

//! Bad requests, and clients that stop half-way. They fail alone, and stay within the server's limits.

use std::io::Write;

use h2::{
    SendStream,
    client::{ResponseFuture, SendRequest},
};
use tonic::codegen::http::Request;
use ucrpc::{Bytes, Code, CompressType, Streaming};
use ucrpc_http_interop::api::mirror_client::MirrorClient;

use crate::{
    frames::{PREFACE, framed},
    *,
};

struct Raw(SendRequest<Bytes>);

impl Raw {
    async fn connect(address: SocketAddr) -> Self {
        let socket = tokio::net::TcpStream::connect(address).await.unwrap();
        socket.set_nodelay(true).unwrap();
        let (requests, connection) = h2::client::handshake(socket).await.unwrap();
        tokio::spawn(connection);
        Self(requests)
    }

    fn send(&self, method: &str, header: (&str, &str), body: &[u8], end: bool) -> (ResponseFuture, SendStream<Bytes>) {
        let request = Request::post(format!("http://localhost/interop.Mirror/{method}"));
        let request = request.header("content-type", "application/grpc+proto").header(header.0, header.1);
        let (response, mut stream) = self.0.clone().send_request(request.body(()).unwrap(), false).unwrap();
        stream.send_data(Bytes::copy_from_slice(body), end).unwrap();
        (response, stream)
    }
}

const PLAIN: (&str, &str) = ("te", "trailers");

/// The status of a response that is one frame of headers.
async fn early_status((response, _stream): (ResponseFuture, SendStream<Bytes>)) -> Option<u8> {
    soon(response).await.unwrap().headers().get("grpc-status")?.to_str().unwrap().parse().ok()
}

#[tokio::test]
async fn a_bad_request_fails_alone() {
    let (server, address) = start(builder());
    let (raw, commas) = (Raw::connect(address).await, ",".repeat(600));
    let cases: [(_, _, &[u8], _); 13] = [
        ("Echo", PLAIN, b"", 13),
        ("Echo", PLAIN, &[0; 10], 13),
        ("Echo", PLAIN, b"\0\0\0\0\x09abc", 13),
        ("Join", PLAIN, &[0; 7], 13),
        ("Echo", PLAIN, b"\x01\0\0\0\0", 13),
        ("Echo", PLAIN, b"\0\xff\xff\xff\xff", 8),
        ("Echo", PLAIN, b"\0\0\0\0\x01\xff", 3),
        ("Echo", ("grpc-encoding", "gzip"), b"\x01\0\0\0\x01a", 3),
        ("Echo", ("grpc-encoding", "zstd"), &[0; 5], 12),
        ("Echo", ("grpc-timeout", "soon"), &[0; 5], 3),
        ("Echo", ("key-bin", "*"), &[0; 5], 3),
        ("Echo", ("key-bin", &commas), &[0; 5], 3),
        ("Echo/More", PLAIN, &[0; 5], 12),
    ];
    for (method, header, body, code) in cases {
        assert_eq!(early_status(raw.send(method, header, body, true)).await, Some(code), "{header:?} {body:?}");
    }
    assert_eq!(early_status(raw.send("Echo", ("grpc-timeout", "20m"), &[0; 3], false)).await, Some(4));
    assert_eq!(early_status(raw.send("Echo", ("grpc-timeout", "99999999H"), &[0; 5], true)).await, None);
    assert_eq!(server.stats().running, 0);
}

#[tokio::test]
async fn a_refusal_of_json_waits_for_the_end_of_its_request() {
    let (_server, address) = start(builder());
    let request = Request::post("http://localhost/Mirror/Nothing").body(()).unwrap();
    let (mut response, mut body) = Raw::connect(address).await.0.send_request(request, false).unwrap();
    assert!(tokio::time::timeout(Duration::from_millis(200), &mut response).await.is_err());
    body.send_data("{}".into(), true).unwrap();
    assert_eq!(soon(response).await.unwrap().status(), 404);
}

#[tokio::test]
async fn unfinished_requests_count_by_what_has_arrived() {
    let (server, address) = start(builder().max_running_bytes(3 << 20));
    let (raw, request) = (Raw::connect(address).await, framed(&note(vec![7; 2 << 20])));
    let claims: Vec<_> = (0..100).map(|_| raw.send("Echo", PLAIN, &request[..10], false)).collect();
    let half = raw.send("Echo", PLAIN, &request[..1 << 20], false);
    PATIENTLY.until("the request takes memory", || server.stats().running_bytes > 2 << 20).await;
    assert_eq!(early_status(raw.send("Echo", PLAIN, &request, true)).await, Some(8));
    drop((claims, half));
    PATIENTLY.until("the memory returns", || server.stats().running_bytes == 0).await;
    assert_eq!(early_status(raw.send("Echo", PLAIN, &request, true)).await, None);
}

#[tokio::test]
async fn long_headers_count_and_usual_ones_do_not() {
    let (server, address) = start(builder().max_running_bytes(100_000));
    let raw = Raw::connect(address).await;
    let long = "a".repeat(15_000);
    let mut waiting: Vec<_> = (0..100).map(|_| raw.send("Echo", ("token", &long[..2000]), &[], false)).collect();
    assert_eq!(early_status(raw.send("Echo", ("token", &long), &[0; 5], true)).await, None);
    PATIENTLY.until("nothing counts", || server.stats().running_bytes == 0).await;

    waiting.extend((0..8).map(|_| raw.send("Echo", ("token", &long), &[], false)));
    assert_eq!(early_status(raw.send("Echo", ("token", &long), &[], false)).await, Some(8));
    drop(waiting);
    PATIENTLY.until("the memory returns", || server.stats().running_bytes == 0).await;
}

/// Each of these takes 30 s, so they share a test.
#[tokio::test]
async fn requests_that_never_complete_time_out_and_quiet_streams_do_not() {
    let (_server, address) = start(builder());
    let (raw, (mut sender, requests)) = (Raw::connect(address).await, Streaming::channel(1));
    let mut quiet = MirrorClient::new(channel(address)).chat(requests).await.unwrap();
    let begin = |path: &str, kind: &str| {
        let request = Request::post(format!("http://localhost/{path}")).header("content-type", kind);
        raw.0.clone().send_request(request.body(()).unwrap(), false).unwrap()
    };
    let (json, mut body) = begin("Mirror/Echo", "application/json");
    for call in [
        raw.send("Echo", PLAIN, &[], false),
        raw.send("Echo", PLAIN, &[0; 5], false),
        raw.send("Repeat", PLAIN, &[0; 3], false),
        begin("grpc.health.v1.Health/Watch", "application/grpc"),
    ] {
        assert_eq!(early_status(call).await, Some(4));
    }
    body.send_data("{".into(), false).unwrap();
    assert_eq!(soon(json).await.unwrap().status(), 504);
    sender.send(note("late")).await.unwrap();
    assert_eq!(soon(quiet.next()).await, Some(Ok(note("late"))));
}

#[tokio::test]
async fn unread_responses_are_limited_and_hold_back_a_stream() {
    let (server, address) = start(builder().max_running_bytes(8 << 20));
    let (raw, large) = (Raw::connect(address).await, note(vec![7; 1 << 20]));
    let mut unread = vec![raw.send("Repeat", PLAIN, &framed(&Note { count: 1000, ..large.clone() }), true).0.await];
    let other = MirrorClient::new(channel(address));
    other.echo(large.clone()).await.unwrap();
    assert_eq!((server.stats().running, server.stats().limited), (1, 0));
    for _ in 0..8 {
        unread.push(soon(raw.send("Echo", PLAIN, &framed(&large), true).0).await);
    }
    assert!(server.stats().limited >= 4);
    other.echo(large).await.unwrap();
}

#[tokio::test]
async fn the_servers_limits_hold_for_grpc() {
    let (_server, address) = start(builder().max_message(100_000).max_method_concurrency("Mirror", "Repeat", 1));
    let (client, bomb) = (MirrorClient::new(channel(address)), note(vec![0; 100_000]));
    let one = client.echo(bomb.clone()).compress(CompressType::Gzip).await;
    let many = client.join(Streaming::iter([Ok(bomb)])).compress(CompressType::Gzip).await;
    assert_eq!([one, many].map(|result| result.unwrap_err().code()), [Code::EMSGSIZE; 2]);
    let _first = client.repeat(hang()).await.unwrap();
    assert_eq!(client.repeat(hang()).await.unwrap_err().code(), Code::ELIMIT);
}

#[tokio::test]
async fn a_silent_client_does_not_keep_the_server_from_stopping() {
    let (server, address) = start(builder());
    let mut silent = std::net::TcpStream::connect(address).unwrap();
    silent.write_all(PREFACE).unwrap();
    PATIENTLY.until("the connection is open", || !server.connection_infos().is_empty()).await;
    soon(server.shutdown(2 * PATIENCE)).await;
}

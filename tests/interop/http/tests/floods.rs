//! Floods of frames take little memory. This is a program of its own, because it measures the heap of its process.

#[path = "grpc/frames.rs"]
mod frames;

use std::{
    io::{Read, Write},
    net::{SocketAddr, TcpListener},
    sync::{Mutex, PoisonError},
    time::Duration,
};

use frames::*;
use futures_util::future::join_all;
use peak_alloc::PeakAlloc;
use testkit::{scale::scaled, wait::until};
use ucrpc::{Code, Server, ServerBuilder, Streaming};
use ucrpc_http::{GrpcChannel, Http};
use ucrpc_http_interop::{
    Mirror, Note,
    api::{mirror_client::MirrorClient, mirror_server::MirrorServer},
    note,
};

#[global_allocator]
static HEAP: PeakAlloc = PeakAlloc;

/// Runs a flood next to a server, and asserts that the heap grows by less than so many MiB.
fn bounded(mebibytes: usize, flood: impl FnOnce(SocketAddr)) {
    bounded_at(Server::builder(), mebibytes, flood);
}

fn bounded_at(builder: ServerBuilder, mebibytes: usize, flood: impl FnOnce(SocketAddr)) {
    static ALONE: Mutex<()> = Mutex::new(());
    let _alone = ALONE.lock().unwrap_or_else(PoisonError::into_inner);
    let builder = builder.service(MirrorServer::new(Mirror::default())).protocol(Http::new().grpc(true).json(true));
    let server = builder.listen("tcp://127.0.0.1:0").start().unwrap();
    let address = server.address().host_port().unwrap().literal().unwrap();
    let other = MirrorClient::new(GrpcChannel::builder(address).timeout(None).connect_lazy().unwrap());
    other.echo(note("before")).blocking().unwrap();
    let before = HEAP.current_usage();
    HEAP.reset_peak_usage();
    flood(address);
    let grown = HEAP.peak_usage().saturating_sub(before);
    println!("the heap grew by {} KiB", grown >> 10);
    assert!(grown < mebibytes << 20);
    other.echo(note("after")).blocking().unwrap();
}

/// A connected channel, the server's end of its connection, and its listener. The server has sent `settings`.
fn with_scripted_server(settings: &[u8]) -> (MirrorClient<GrpcChannel>, Peer, TcpListener) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let channel = GrpcChannel::builder(listener.local_addr().unwrap()).timeout(None);
    let connecting = std::thread::spawn(move || block_on(channel.connect()).unwrap());
    let server = Peer::new(listener.accept().unwrap().0);
    (&server.0).read_exact(&mut [0; PREFACE.len()]).unwrap();
    server.send(&[frame(SETTINGS, 0, 0, settings), frame(SETTINGS, ACK, 0, &[])].concat());
    server.send(&frame(PING, ACK, 0, &server.next(PING)));
    (MirrorClient::new(connecting.join().unwrap()), server, listener)
}

fn block_on<F: Future>(future: F) -> F::Output {
    tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(future)
}

#[test]
fn calls_that_are_cancelled_at_once() {
    bounded(10, |address| {
        let client = Peer::connect(address);
        let pairs = (0..20_000).flat_map(|n| [call(2 * n + 1, "Echo"), frame(RESET, 0, 2 * n + 1, &CANCEL)]);
        client.send(&pairs.flatten().collect::<Vec<_>>());
        client.sync();
    });
}

#[test]
fn frames_of_one_byte_that_the_handler_does_not_read() {
    bounded(8, |address| {
        let client = Peer::connect(address);
        client.send(&[call(1, "Join"), frame(DATA, 0, 1, &framed(&Note { hang: true, ..Note::default() }))].concat());
        client.send(&frame(DATA, 0, 1, &[0]).repeat(100_000));
        client.sync();
    });
}

/// The server answers each with a reset, and cannot send it.
#[test]
fn invalid_requests_of_a_client_that_does_not_read() {
    bounded(12, |address| {
        let (client, most) = (Peer::connect(address), (1_u32 << 30).to_be_bytes());
        let endless = framed(&Note { count: u32::MAX, ..note(vec![7; 10_000]) });
        client.send(&[call(1, "Repeat"), frame(DATA, END_STREAM, 1, &endless)].concat());
        client.send(&[0, 1].map(|stream| frame(WINDOW_UPDATE, 0, stream, &most)).concat());
        client.0.set_write_timeout(Some(Duration::from_secs(2))).unwrap();
        let is_held_up = (0..5000).any(|batch| {
            let requests = (0..1000).flat_map(|n| frame(HEADERS, END_HEADERS, 2 * (1000 * batch + n) + 3, b"\x86"));
            (&client.0).write_all(&requests.collect::<Vec<_>>()).is_err()
        });
        assert!(is_held_up);
    });
}

#[test]
fn headers_without_an_end() {
    bounded(32, |address| {
        let client = Peer::connect(address);
        // One value claims to have 256 MiB.
        client.send(&frame(HEADERS, 0, 1, &[&fields("Echo")[..], b"\x00\x01a\x7f\xff\xff\xff\x7f"].concat()));
        let more = frame(CONTINUATION, 0, 1, &[b'a'; 16 << 10]);
        let _ = (0..4000).try_for_each(|_| (&client.0).write_all(&more));
        assert!(client.next_error().ends_with(b"too_many_continuations"));
    });
}

/// `count` headers of the fewest bytes, as HPACK writes them.
fn short_headers(count: usize) -> Vec<u8> {
    b"\x00\x01k\x01v".repeat(count)
}

/// Opens 256 calls, and waits until the server has read them. `frames` gets the number of each stream.
fn with_calls(address: SocketAddr, frames: impl Fn(u32) -> Vec<u8>) -> Peer {
    let client = Peer::connect(address);
    (0..256).for_each(|n| client.send(&frames(2 * n + 1)));
    // The server may answer the first ping before the calls have had their turn.
    client.sync();
    client.sync();
    client
}

#[test]
fn calls_with_many_headers_and_no_message() {
    let watch = b"\x83\x86\x04\x1c/grpc.health.v1.Health/Watch\x0f\x10\x10application/grpc".to_vec();
    for fields in [fields("Echo"), fields("Join"), watch, b"\x83\x86\x04\x0c/Mirror/Echo".to_vec()] {
        bounded_at(Server::builder().max_running_bytes(2 << 20), 10, |address| {
            let block = [fields, short_headers(400)].concat();
            drop([(); 2].map(|()| with_calls(address, |stream| frame(HEADERS, END_HEADERS, stream, &block))));
        });
    }
}

#[test]
fn running_calls_with_many_trailers() {
    for method in ["Echo", "Join"] {
        bounded(8, |address| {
            let hang = framed(&Note { hang: true, ..Note::default() });
            let trailers = short_headers(1000);
            with_calls(address, |stream| {
                let trailers = frame(HEADERS, END_HEADERS | END_STREAM, stream, &trailers);
                [call(stream, method), frame(DATA, 0, stream, &hang), trailers].concat()
            });
        });
    }
}

/// A header's value is a part of the buffer that h2 has read its frame into.
#[test]
fn short_headers_behind_long_frames() {
    const UNKNOWN: u8 = 0xf0;
    for fields in [fields("Echo"), b"\x83\x86\x04\x0c/Mirror/Echo".to_vec()] {
        bounded(8, |address| {
            let long = frame(UNKNOWN, 0, 0, &[0; 100_000]);
            let block = [fields, short_headers(1)].concat();
            with_calls(address, |stream| [&long[..], &frame(HEADERS, END_HEADERS, stream, &block)].concat());
        });
    }
}

/// An honest server in Go does this to a caller that reads late. So all messages must arrive.
#[test]
fn tiny_messages_that_a_channel_does_not_read() {
    const COUNT: usize = 100_000;
    bounded(8, |_| {
        let (client, server, _listener) = with_scripted_server(&[]);
        let calling = std::thread::spawn(move || client.repeat(note("")).blocking().unwrap());
        server.next(DATA);
        server.send(&frame(HEADERS, END_HEADERS, 1, b"\x88\x0f\x10\x10application/grpc"));
        let mut notes = calling.join().unwrap();
        server.send(&frame(DATA, 0, 1, &[0; 5]).repeat(COUNT));
        server.send(&frame(HEADERS, END_HEADERS | END_STREAM, 1, b"\x00\x0bgrpc-status\x010"));
        server.sync();
        assert_eq!(std::iter::from_fn(|| notes.blocking_next()).map(Result::unwrap).count(), COUNT);
    });
}

/// Lets `rounds` times 100 requests of `bytes` time out, and waits until their memory has returned.
async fn time_out(client: &MirrorClient<GrpcChannel>, rounds: usize, bytes: usize, is_stream: bool) {
    let (before, timeout) = (HEAP.current_usage(), Duration::from_millis(if bytes > 100_000 { 300 } else { 10 }));
    for _ in 0..rounds {
        let calls = (0..100).map(|_| async {
            let request = note(vec![7; bytes]);
            match is_stream {
                true => client.join(Streaming::iter([Ok(request)])).timeout(timeout).await,
                false => client.echo(request).timeout(timeout).await,
            }
        });
        for result in join_all(calls).await {
            assert_eq!(result.unwrap_err().code(), Code::ERPCTIMEDOUT);
        }
    }
    let kept = || HEAP.current_usage().saturating_sub(before);
    until("the requests are freed", || if kept() < 8 << 20 { Ok(()) } else { Err(kept()) }).await;
    println!("{} KiB stay after {} timeouts of {bytes} bytes", kept() >> 10, 100 * rounds);
}

/// A connection whose server reads nothing after its handshake. Only its socket and the windows of its streams limit the data.
fn with_stopped_server() -> (MirrorClient<GrpcChannel>, Peer, TcpListener) {
    let (client, server, listener) = with_scripted_server(&[]);
    server.send(&frame(WINDOW_UPDATE, 0, 0, &(1_u32 << 30).to_be_bytes()));
    (client, server, listener)
}

#[test]
fn requests_that_time_out_at_a_stopped_server() {
    for (rounds, bytes) in [(10, 30_000), (scaled(10, 1000), 100_000)] {
        bounded(32, |_| {
            let (client, _server, _listener) = with_stopped_server();
            block_on(time_out(&client, rounds, bytes, false));
        });
    }
}

/// The socket is full when the calls end, so h2 cannot write their resets.
#[test]
fn requests_that_a_stopped_server_has_taken_in_part() {
    for is_stream in [false, true] {
        bounded(256, |_| {
            let (client, _server, _listener) = with_stopped_server();
            block_on(time_out(&client, 1, 1 << 20, is_stream));
        });
    }
}

#[test]
fn requests_that_time_out_without_a_stream_are_never_sent() {
    let max_streams = |count: u8| [0, 3, 0, 0, 0, count];
    for (bytes, is_stream) in [(30_000, false), (100_000, false), (100_000, true)] {
        bounded(32, |_| {
            let (client, server, _listener) = with_scripted_server(&max_streams(0));
            block_on(time_out(&client, 10, bytes, is_stream));
            let calling = std::thread::spawn(move || client.echo(note("next")).blocking());
            server.send(&frame(SETTINGS, 0, 0, &max_streams(1)));
            assert_eq!(server.next(DATA), framed(&note("next")));
            drop(server);
            calling.join().unwrap().unwrap_err();
        });
    }
}

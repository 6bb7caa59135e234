//! Lies in the negotiation of UCX: invalid worker addresses, missing proofs, and limits that were not granted.

use std::{
    net::{Shutdown, SocketAddr, TcpStream},
    time::Duration,
};

use libtest_mimic::Trial;
use testkit::raw::{CLOSES, expect_closed, hello};
use ucrpc::transport::__private::proto::hello::{
    ClientHello, Fallback, LaneSets, Message, Offer, Ready, Response, Transport, Want,
};

use super::WitnessedPeer;
use crate::{
    Outcome,
    process::{Env, KEY, Peer},
    relay::{self, HandshakeRelay, Side},
};

const TCP: Env<'static> = &[("UCX_TLS", "tcp")];
const POSIX: Env<'static> = &[("UCX_TLS", "posix")];
const PLAIN: Env<'static> = &[("UCRPC_UCX_LIBRARY", "none")];

pub(super) fn trials() -> Vec<Trial> {
    let mut trials = Vec::new();
    for (name, env) in [("tcp", TCP), ("posix", POSIX)] {
        trials.push(Trial::test(format!("hostile/worker-addresses/{name}"), move || worker_addresses(env)));
        trials.push(Trial::test(format!("hostile/proofs/{name}"), move || proofs(env)));
        trials.push(Trial::test(format!("hostile/dead-worker/{name}"), move || dead_worker(env)));
        trials.push(Trial::test(format!("hostile/stale-after-abort/{name}"), move || stale_after_abort(env)));
    }
    for (name, env) in [("tcp", PLAIN), ("ucx-tcp", TCP), ("ucx-posix", POSIX)] {
        trials.push(Trial::test(format!("hostile/too-large/{name}"), move || too_large(env)));
        trials.push(Trial::test(format!("hostile/overrun/{name}"), move || overrun(env)));
    }
    trials
}

fn port(bed: &WitnessedPeer) -> SocketAddr {
    bed.port().parse().expect("an address")
}

/// The description of UCX from a real client that is still running.
fn real_response(bed: &mut WitnessedPeer) -> Response {
    let relay = HandshakeRelay::start(port(bed), relay::honest, relay::honest);
    let opened = bed.witness.connect(&format!("ucx://{}", relay.address()));
    bed.server.expect("accepted");
    bed.witness.say(&format!("abort {}", opened.get("id")));
    bed.witness.expect_of("ended", opened.get("id"));
    bed.server.expect("ended");
    relay.response()
}

/// Completes the handshake with the right key, and sends `response`.
fn show(bed: &WitnessedPeer, want: Want, response: &Response) -> Side {
    let stream = TcpStream::connect(bed.port()).expect("the server listens");
    stream.set_read_timeout(Some(CLOSES)).expect("a timeout");
    let mut side = Side::new(stream);
    let offer = Offer { nonce: [9; 32], lanes: LaneSets { rdma: false, all: true }, key: Some(KEY.id()), open: false };
    side.greet(&ClientHello { offer: Some(offer), ..hello(want) });
    match side.read() {
        Some((Message::Challenge(_), _)) => side.say(&Message::Response(response.clone())),
        other => panic!("no challenge but {other:?}"),
    }
    side
}

/// Addresses that UCX has not made, and some that it has.
fn addresses(real: &[u8]) -> Vec<(String, Vec<u8>)> {
    let mut all: Vec<(String, Vec<u8>)> = Vec::new();
    let mut rng = fastrand::Rng::with_seed(1);
    for n in 0..60 {
        let mut bytes = vec![0; rng.usize(1..=300)];
        rng.fill(&mut bytes);
        all.push((format!("random {n}"), bytes));
    }
    all.extend((1..real.len()).map(|len| (format!("cut to {len}"), real[..len].to_vec())));
    all.push(("zeroes".to_owned(), vec![0; 4096]));
    all.push(("ones".to_owned(), vec![0xff; 4096]));
    all.push(("longer".to_owned(), [real, &[0; 100]].concat()));
    all.push(("twice".to_owned(), [real, real].concat()));
    all.push(("huge".to_owned(), real.iter().copied().cycle().take(4096).collect()));
    all
}

fn worker_addresses(env: Env<'static>) -> Outcome {
    let mut bed = WitnessedPeer::new(env, "ucx", "mode=echo connect_timeout_ms=2000");
    let real = real_response(&mut bed);
    for (n, (what, bytes)) in addresses(&real.ucx.worker_address).into_iter().enumerate() {
        let mut response = real.clone();
        response.ucx.worker_address = bytes;
        let mut side = show(&bed, if n % 3 == 0 { Want::Ucx } else { Want::Auto }, &response);
        match side.read() {
            Some((Message::Accept(accept), _)) => {
                assert_eq!(accept.transport, Transport::Tcp, "{what} was taken for a worker address");
                assert!(accept.fallback.is_some(), "{what}: no reason");
                let accepted = bed.server.expect("accepted");
                assert_eq!(accepted.get("transport"), "tcp");
                let _ = side.stream.shutdown(Shutdown::Write);
                bed.server.expect("ended");
            }
            Some((Message::Reject(reject), _)) => assert_eq!(reject.code, 4, "{what}: {}", reject.text),
            other => panic!("{what}: {other:?}"),
        }
        if n % 20 == 0 {
            bed.check_witness();
        }
    }
    bed.finish()
}

/// Completes the handshake for UCX, and then sends messages that a real client would not send.
fn proofs(env: Env<'static>) -> Outcome {
    let mut bed = WitnessedPeer::new(env, "ucx", "mode=echo connect_timeout_ms=1500");
    let real = real_response(&mut bed);
    let fallback = || Message::Fallback(Fallback { code: 6, text: "no lane".to_owned() });
    let cases: Vec<(&str, Vec<Message>, bool)> = vec![
        ("ready without a proof", vec![Message::Ready(Ready)], false),
        ("a second hello", vec![Message::ClientHello(hello(Want::Auto))], false),
        ("silence", vec![], false),
        ("a second response", vec![Message::Response(real.clone())], false),
        ("fallback, then ready", vec![fallback(), Message::Ready(Ready)], true),
        ("fallback twice", vec![fallback(), fallback()], true),
    ];
    for (what, messages, opens) in cases {
        let failed = bed.server.stat("handshakes_failed");
        let mut side = show(&bed, Want::Auto, &real);
        match side.read() {
            Some((Message::Accept(accept), _)) => assert_eq!(accept.transport, Transport::Ucx, "{what}"),
            other => panic!("{what}: {other:?}"),
        }
        for message in &messages {
            side.say(message);
        }
        if opens {
            // After the first Fallback this is a TCP connection, so the other bytes are not a valid frame.
            let accepted = bed.server.expect("accepted");
            assert_eq!((accepted.get("transport"), accepted.get("reason")), ("tcp", "Unreachable"), "{what}");
            bed.expect_end(what, &["Protocol"]);
        }
        expect_closed(&mut side.stream, what);
        if !opens {
            testkit::wait::eventually(what, || bed.server.stat("handshakes_failed") == failed + 1);
            assert!(!bed.server.has_said("accepted"), "{what} opened a connection");
        }
        bed.check_witness();
    }
    bed.finish()
}

/// Repeats the hello of a client that has died. Nobody uses its worker address any more.
fn dead_worker(env: Env<'static>) -> Outcome {
    let mut bed = WitnessedPeer::new(env, "ucx", "mode=echo connect_timeout_ms=1500");
    let relay = HandshakeRelay::start(port(&bed), relay::honest, relay::honest);
    let mut client = Peer::start("client", env);
    client.connect(&format!("ucx://{}", relay.address()));
    bed.server.expect("accepted");
    client.kill();
    bed.expect_end("killed", &["Reset", "TimedOut"]);
    drop(client);
    for _ in 0..5 {
        let mut side = show(&bed, Want::Auto, &relay.response());
        match side.read() {
            Some((Message::Accept(accept), _)) if accept.transport == Transport::Tcp => {
                bed.server.expect("accepted");
                let _ = side.stream.shutdown(Shutdown::Write);
                bed.server.expect("ended");
            }
            Some((Message::Reject(reject), _)) => println!("the server refused: {}", reject.text),
            Some((Message::Accept(_), _)) => {
                // Either UCX reports an error, or the deadline passes.
                while let Some((message, _)) = side.read() {
                    let Message::Fallback(fallback) = message else { panic!("{message:?}") };
                    println!("the server gave up: {}", fallback.text);
                }
            }
            other => panic!("{other:?}"),
        }
        bed.check_witness();
    }
    bed.finish()
}

/// The server aborts a connection under load. Frames that still arrive must not be taken for those of another
/// connection.
fn stale_after_abort(env: Env<'static>) -> Outcome {
    let mut bed = WitnessedPeer::new(env, "ucx", "mode=load");
    let mut client = Peer::start("client", env);
    for _ in 0..5 {
        let opened = client.connect(&format!("{} mode=load", bed.address));
        let accepted = bed.server.expect("accepted");
        std::thread::sleep(Duration::from_millis(100));
        bed.server.say(&format!("abort {}", accepted.get("id")));
        let (ours, theirs) = (bed.server.expect("ended"), client.expect_of("ended", opened.get("id")));
        assert_eq!((ours.get("kind"), ours.get("pending")), ("Closed", ""), "{ours:?}");
        assert_eq!(theirs.get("pending"), "", "{theirs:?}");
        client.check_balance();
        bed.check_witness();
    }
    println!("stale messages: {}", bed.server.stat("stale_messages"));
    client.quit();
    bed.finish()
}

/// The relay tells the client a larger limit than the server's. The server refuses its large frame before it allocates
/// memory.
fn too_large(env: Env<'static>) -> Outcome {
    let scheme = if env == PLAIN { "tcp" } else { "ucx" };
    let mut bed = WitnessedPeer::new(env, scheme, "mode=echo");
    let raise = |message: &mut Message| {
        if let Message::Accept(accept) = message {
            accept.max_message = 1 << 30;
            accept.credit.bytes = 1 << 30;
        }
    };
    let relay = HandshakeRelay::start(port(&bed), relay::honest, raise);
    let before = bed.server.stat("peak_kb");
    let mut client = Peer::start("client", env);
    client.connect(&format!("{scheme}://{} mode=flood max_message=1073741824", relay.address()));
    bed.server.expect("accepted");
    let ended = bed.expect_end("200 MiB", &["Limit"]);
    client.expect("ended");
    let grown = bed.server.stat("peak_kb").saturating_sub(before);
    println!("{}: the server grew by {grown} KiB", ended.get("text"));
    assert!(grown < 32 << 10, "memory was taken for a frame above the limit: {grown} KiB");
    client.check_balance();
    client.quit();
    bed.finish()
}

/// The relay tells the client a larger window than the server's, and nobody reads at the server.
fn overrun(env: Env<'static>) -> Outcome {
    let scheme = if env == PLAIN { "tcp" } else { "ucx" };
    let mut bed = WitnessedPeer::new(env, scheme, "mode=deaf window_frames=8 window_bytes=1048576");
    let raise = |message: &mut Message| {
        if let Message::Accept(accept) = message {
            accept.credit.messages = 1000;
            accept.credit.bytes = 1 << 30;
        }
    };
    let relay = HandshakeRelay::start(port(&bed), relay::honest, raise);
    let before = bed.server.stat("peak_kb");
    let mut client = Peer::start("client", env);
    client.connect(&format!("{scheme}://{} mode=load", relay.address()));
    bed.server.expect("accepted");
    bed.expect_end("overrun", &["Protocol", "Limit"]);
    let theirs = client.expect("ended");
    assert_eq!(theirs.get("pending"), "", "{theirs:?}");
    let grown = bed.server.stat("peak_kb").saturating_sub(before);
    assert!(grown < 64 << 10, "the server grew by {grown} KiB");
    client.check_balance();
    client.quit();
    bed.finish()
}

//! Tests of `ucx+cm://`: the parts of the transport's contract that this protocol can keep, and its own limits.
//!
//! Each case runs in a process of its own, because UCX reads its settings once per process, and aborts on misuse. To
//! run one case in this process, for a debugger, set `UCRPC_CHILD=ucx-cm-tcp/frames_come_back_unchanged`.

mod bed;

use std::{
    process::ExitCode,
    time::{Duration, Instant},
};

use bytes::Bytes;
use libtest_mimic::Trial;
use testkit::{bed::finish, block_on::block_on, child, frames::random_bytes, scale::scaled, wait};
use ucrpc::transport::{
    Address, ConnectionConfig, DispatcherConfig, ErrorKind, Frame, Keepalive, ListenConfig, LocalDispatcher, SendError,
    framing::{Cut, Detect, Framer},
};

use crate::bed::{
    BACKENDS, any_port, dispatcher, exchange, new_bed, on_one_dispatcher, pair, pair_on, pair_with, peer, start_peer,
};

const CASES: &[(&str, fn())] = &[
    ("frames_come_back_unchanged", echo),
    ("frames_of_every_size_arrive_in_one_piece", sizes),
    ("small_frames_do_not_overtake_large_ones", order),
    ("everything_sent_before_a_close_arrives", close_with_data_in_flight),
    ("both_sides_can_close_at_once", both_close),
    ("a_reader_that_stops_holds_its_sender_back", flow),
    ("a_message_may_contain_several_frames", framer),
    ("the_death_of_a_peer_is_noticed", killed),
    ("a_stopped_peer_is_noticed", stopped),
    ("a_peer_that_stops_during_a_transfer_is_noticed", stopped_in_transfer),
    ("connecting_fails_if_nobody_listens", refused),
    ("connecting_fails_if_nobody_answers", connect_timeout),
    ("a_full_listener_turns_clients_away", turned_away),
    ("listening_fails_on_unusable_addresses", listen),
    ("nothing_is_left_after_many_cycles", cycles),
];

fn main() -> ExitCode {
    child::main(trials, run, Duration::from_secs(150))
}

fn trials() -> Vec<Trial> {
    let trials = BACKENDS.iter().flat_map(|backend| {
        CASES.iter().map(|(case, _)| child::trial(format!("{}/{case}", backend.name), backend.environment))
    });
    trials.collect()
}

fn run(_backend: &str, case: &str) {
    if case == "peer" {
        peer();
    } else {
        let (_, run) = CASES.iter().find(|(n, _)| *n == case).expect("a known case");
        run();
    }
}

fn echo() {
    let bed = new_bed();
    let (mut client, mut server) = pair(&bed);
    for i in 0..1000_u32 {
        client.try_send(i.to_le_bytes().to_vec()).unwrap();
        let frame = server.blocking_recv().unwrap();
        assert_eq!(frame.head, i.to_le_bytes().as_slice());
        server.try_send(frame).unwrap();
        assert_eq!(client.blocking_recv().unwrap().head, i.to_le_bytes().as_slice());
    }
    block_on(client.close()).unwrap();
    assert_eq!(server.blocking_recv().unwrap_err().kind(), ErrorKind::PeerClosed);
    bed.finish();
}

/// Sends a frame. It arrives in one piece, because this protocol does not say where the head ends.
fn sizes() {
    let bed = new_bed();
    let largest: usize = scaled(32 << 20, 256 << 20);
    let config = ConnectionConfig::default().max_message(largest as u64);
    let (mut client, mut server) = pair_with(&bed, config.clone(), config);
    for (i, middle) in
        [0, 1, 64, 512, 1 << 10, 4 << 10, 8 << 10, 16 << 10, 64 << 10, 256 << 10, 1 << 20, 8 << 20].iter().enumerate()
    {
        for len in [middle.max(&1) - 1, *middle, middle + 1] {
            let body = random_bytes(i as u64 + 7, len);
            exchange(&client, &mut server, Bytes::new(), body.clone());
            exchange(&server, &mut client, body.clone(), Bytes::new());
            exchange(&client, &mut server, Bytes::from_static(b"head"), body.clone());
            let (left, right) = (body.slice(..len / 3), body.slice(len / 3..));
            exchange(&server, &mut client, body.slice(..len.min(5000)), vec![left, right]);
        }
    }
    exchange(&client, &mut server, Bytes::from_static(b"largest"), random_bytes(3, largest - 7));
    let above = Frame::new(Bytes::from_static(b"12345678"), Bytes::from(vec![0; largest - 7]));
    std::assert_matches!(client.try_send(above), Err(SendError::TooLarge(..)));
    drop((client, server));
    bed.finish();
}

/// Small frames overtake large ones on the way, but reach the application in order.
fn order() {
    let bed = new_bed();
    let (client, mut server) = pair(&bed);
    let frames = scaled(600_u64, 3000);
    let length = |i: u64| [8, 100, 0, 3000, 40_000, 8, 8, 300_000, 1_000_000, 8][(i.wrapping_mul(i) % 10) as usize];
    let sender = client.sender();
    let sending = std::thread::spawn(move || {
        for i in 0..frames {
            block_on(sender.send(Frame::new(i.to_le_bytes().to_vec(), random_bytes(i, length(i))))).unwrap();
        }
    });
    for i in 0..frames {
        let frame = server.blocking_recv().unwrap();
        assert_eq!(frame.head[..8], i.to_le_bytes());
        assert_eq!(frame.head.slice(8..), random_bytes(i, length(i)), "frame {i}");
    }
    sending.join().unwrap();
    let stats = server.stats();
    assert_eq!(stats.frames_received, frames);
    assert!(stats.rendezvous_received > 0);
    drop((client, server));
    bed.finish();
}

fn close_with_data_in_flight() {
    let bed = new_bed();
    let (client, mut server) = pair(&bed);
    let frames = 500_usize;
    let sender = client.sender();
    let sending = std::thread::spawn(move || {
        for i in 0..frames {
            let body = random_bytes(i as u64, i * 97 % 700_000);
            block_on(sender.send(Frame::new(i.to_le_bytes().to_vec(), body))).unwrap();
        }
        block_on(sender.close())
    });
    for i in 0..frames {
        let frame = server.blocking_recv().unwrap();
        assert_eq!(frame.head[..8], i.to_le_bytes());
        assert_eq!(frame.head.slice(8..), random_bytes(i as u64, i * 97 % 700_000));
    }
    assert_eq!(server.blocking_recv().unwrap_err().kind(), ErrorKind::PeerClosed);
    sending.join().unwrap().unwrap();
    drop(client);
    bed.finish();
}

fn both_close() {
    let bed = on_one_dispatcher();
    let mut listener = bed.listen(ListenConfig::default());
    for _ in 0..50 {
        let (client, server) = pair_on(&bed, &mut listener, ConnectionConfig::default());
        client.try_send(&b"last"[..]).unwrap();
        server.try_send(&b"words"[..]).unwrap();
        let closing = std::thread::spawn(move || block_on(client.close()));
        block_on(server.close()).unwrap();
        closing.join().unwrap().unwrap();
    }
    drop(listener);
    bed.finish();
}

/// A receiver that takes nothing stops its sender. When it continues, everything arrives.
fn flow() {
    let bed = on_one_dispatcher();
    let window = 1 << 20;
    let small = ConnectionConfig::default().recv_window_bytes(window).recv_window_frames(256);
    for len in [0_usize, 16, 3000, 100_000, 2_000_000] {
        let (client, mut server) = pair_with(&bed, ConnectionConfig::default(), small.clone());
        let mut sent = 0_u64;
        let mut quiet = Instant::now();
        // Send until nothing has moved for a while.
        while quiet.elapsed() < Duration::from_millis(200) {
            match client.try_send(Frame::new(sent.to_le_bytes().to_vec(), random_bytes(sent, len))) {
                Ok(()) => (sent, quiet) = (sent + 1, Instant::now()),
                Err(SendError::Full(_)) => std::thread::sleep(Duration::from_millis(1)),
                Err(other) => panic!("{other:?}"),
            }
        }
        let stats = server.stats();
        println!("{len}: {sent} sent, {} frames, {} bytes received", stats.frames_received, stats.bytes_received);
        assert!(stats.bytes_received <= 2 * window + (2 << 20) + 2 * (len as u64 + 8), "{stats:?}");
        assert!(stats.frames_received <= 256 + 2 * 1024, "{stats:?}");
        assert!(client.is_open() && server.is_open());
        for i in 0..sent {
            let frame = server.blocking_recv().unwrap();
            assert_eq!(frame.head[..8], i.to_le_bytes());
            assert_eq!(frame.head.len(), len + 8);
        }
        block_on(client.close()).unwrap();
    }
    bed.finish();
}

/// Frames that begin with a letter, the head's length and the body's length.
struct Letters;

impl Framer for Letters {
    fn name(&self) -> &'static str {
        "letters"
    }

    fn detect(&self, first: &[u8]) -> Detect {
        if first[0] == b'L' { Detect::Yes } else { Detect::No }
    }

    fn cut(&self, bytes: &[u8]) -> Cut {
        match bytes {
            [b'L', head, body, ..] => Cut::Frame { head: 3 + usize::from(*head), body: u64::from(*body) },
            [b'L', ..] => Cut::NeedMore(3),
            _ => Cut::Bad("no letter".into()),
        }
    }
}

/// One message may hold several frames. An incomplete frame ends only its own connection.
fn framer() {
    let bed = on_one_dispatcher();
    let config = ConnectionConfig::default().framer(Letters);
    let mut listener = bed.listen(ListenConfig::default().connection(config));
    let (bad, mut bad_server) = pair_on(&bed, &mut listener, ConnectionConfig::default());
    let (client, mut server) = pair_on(&bed, &mut listener, ConnectionConfig::default());
    assert_eq!(server.info().unwrap().framing, Some("letters"));
    client.try_send(&b"L\x01\x02abbL\x00\x00L\x02\x00cc"[..]).unwrap();
    client.try_send(Frame::new(&b"L\x00\x04"[..], Bytes::from_static(b"body"))).unwrap();
    for (head, body) in [("L\x01\x02a", "bb"), ("L\x00\x00", ""), ("L\x02\x00cc", ""), ("L\x00\x04", "body")] {
        let frame = server.blocking_recv().unwrap();
        assert_eq!((&frame.head[..], frame.body.into_bytes().unwrap()), (head.as_bytes(), Bytes::from(body)));
    }
    for bytes in [&b"L\x01\x01a"[..], &b"L\x01"[..], &b"L\x00\x00x"[..], &b"x"[..]] {
        let (one, mut other) = pair_on(&bed, &mut listener, ConnectionConfig::default());
        one.try_send(bytes).unwrap();
        let end = loop {
            match other.blocking_recv() {
                Ok(_) => {}
                Err(error) => break error,
            }
        };
        assert_eq!(end.kind(), ErrorKind::Protocol, "{end}");
        assert_eq!(block_on(one.closed()).kind(), ErrorKind::Reset);
    }
    bad.try_send(&b"L\x00\x00"[..]).unwrap();
    assert_eq!(bad_server.blocking_recv().unwrap().head.len(), 3, "others are not touched");
    drop((bad, bad_server, client, server, listener));
    bed.finish();
}

fn killed() {
    let (peer, address) = start_peer();
    let client = dispatcher("client");
    let mut connection = client.connect(&address, ConnectionConfig::default()).blocking().unwrap();
    connection.try_send(&b"alive"[..]).unwrap();
    assert_eq!(connection.blocking_recv().unwrap().head, "alive");
    peer.signal(rustix::process::Signal::KILL);
    drop(peer);
    let start = Instant::now();
    let end = block_on(connection.closed());
    assert_eq!(end.kind(), ErrorKind::Reset, "{end}");
    assert!(end.text().contains("does not tell"), "{end}");
    assert!(start.elapsed() < Duration::from_secs(3), "{:?}", start.elapsed());
    drop(connection);
    finish(&client);
}

fn stopped() {
    let (peer, address) = start_peer();
    let client = dispatcher("client");
    let keepalive = Keepalive { interval: Duration::from_millis(300), deadline: Duration::from_millis(1200) };
    let config = ConnectionConfig::default().keepalive(keepalive);
    let connection = client.connect(&address, config).blocking().unwrap();
    // Pings keep an idle connection alive.
    std::thread::sleep(keepalive.deadline * 2);
    assert!(connection.is_open(), "{:?}", connection.error());
    peer.signal(rustix::process::Signal::STOP);
    let start = Instant::now();
    let end = block_on(connection.closed());
    assert_eq!(end.kind(), ErrorKind::TimedOut, "{end}");
    assert!(start.elapsed() < Duration::from_secs(6), "{:?}", start.elapsed());
    peer.signal(rustix::process::Signal::CONT);
    drop(connection);
    finish(&client);
}

/// The same deadline holds while frames of a megabyte are on the way in both directions.
fn stopped_in_transfer() {
    let (peer, address) = start_peer();
    let client = dispatcher("client");
    let mut connection = client.connect(&address, ConnectionConfig::default()).blocking().unwrap();
    let sender = connection.sender();
    let body = random_bytes(1, 1 << 20);
    let sending = std::thread::spawn(move || {
        loop {
            match sender.try_send(Frame { head: Bytes::new(), body: body.clone().into() }) {
                Ok(_) => {}
                Err(SendError::Full(_)) => std::thread::sleep(Duration::from_millis(1)),
                Err(_) => break,
            }
        }
    });
    for _ in 0..20 {
        assert_eq!(connection.blocking_recv().unwrap().head.len(), 1 << 20);
    }
    peer.signal(rustix::process::Signal::STOP);
    let start = Instant::now();
    let end = loop {
        match connection.blocking_recv() {
            Ok(_) => {}
            Err(end) => break end,
        }
    };
    assert_eq!(end.kind(), ErrorKind::TimedOut, "{end}");
    assert!(start.elapsed() < Duration::from_secs(6), "{:?}", start.elapsed());
    sending.join().unwrap();
    // This side has given it up, so its process can end as well.
    drop(peer);
    drop(connection);
    finish(&client);
}

fn refused() {
    let client = dispatcher("client");
    // The socket is bound but does not listen, so nobody else can take the port.
    let taken = rustix::net::socket(rustix::net::AddressFamily::INET, rustix::net::SocketType::STREAM, None).unwrap();
    rustix::net::bind(&taken, &std::net::SocketAddr::from(([127, 0, 0, 1], 0))).unwrap();
    let at: std::net::SocketAddr = rustix::net::getsockname(&taken).unwrap().try_into().unwrap();
    let address: Address = format!("ucx+cm://{at}").parse().unwrap();
    let start = Instant::now();
    let error = client.connect(&address, ConnectionConfig::default()).blocking().unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Refused, "{error}");
    assert!(start.elapsed() < Duration::from_secs(3));
    finish(&client);
}

fn connect_timeout() {
    let client = dispatcher("client");
    // The listener accepts connections and sends nothing.
    let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let address: Address = format!("ucx+cm://{}", silent.local_addr().unwrap()).parse().unwrap();
    let config = ConnectionConfig::default().connect_timeout(Duration::from_millis(300));
    let start = Instant::now();
    let error = client.connect(&address, config).blocking().unwrap_err();
    assert_eq!(error.kind(), ErrorKind::TimedOut, "{error}");
    assert!((300..3000).contains(&start.elapsed().as_millis()), "{:?}", start.elapsed());
    drop(silent);
    finish(&client);
}

fn turned_away() {
    let bed = on_one_dispatcher();
    let mut listener = bed.listen(ListenConfig::default().accept_queue(2));
    let mut open = Vec::new();
    for _ in 0..2 {
        let connecting = bed.client.connect(listener.local_address(), ConnectionConfig::default());
        open.push(connecting.blocking().unwrap());
    }
    for _ in 0..30 {
        let connecting = bed.client.connect(listener.local_address(), ConnectionConfig::default());
        let error = connecting.blocking().unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Refused, "{error}");
    }
    let mut first = listener.blocking_accept().unwrap();
    let connecting = bed.client.connect(listener.local_address(), ConnectionConfig::default());
    open.push(connecting.blocking().unwrap());
    open[0].try_send(&b"x"[..]).unwrap();
    assert_eq!(first.blocking_recv().unwrap().head, "x");
    drop((listener, open, first));
    bed.finish();
}

fn listen() {
    let bed = new_bed();
    let listener = bed.listen(ListenConfig::default());
    let address = listener.local_address().clone();
    assert_ne!(address.host_port().unwrap().port, 0);
    let taken = bed.client.listen(&address, ListenConfig::default()).unwrap_err();
    println!("taken: {taken}");
    let foreign = bed.client.listen("ucx+cm://192.0.2.1:0", ListenConfig::default()).unwrap_err();
    println!("not ours: {foreign}");
    drop(listener);
    // Listens on a dispatcher of this thread, before it runs and while it runs.
    let local = LocalDispatcher::new(DispatcherConfig::default()).unwrap();
    let handle = local.handle();
    let mut before = handle.listen(any_port(), ListenConfig::default()).unwrap();
    local.block_on(async {
        let inside = handle.listen(any_port(), ListenConfig::default()).unwrap();
        assert_ne!(inside.local_address(), before.local_address());
        let client = bed.client.connect(before.local_address(), ConnectionConfig::default()).into_connection();
        client.try_send(&b"hello"[..]).unwrap();
        assert_eq!(before.accept().await.unwrap().recv().await.unwrap().head, "hello");
    });
    drop(before);
    drop(local);
    assert_eq!(handle.listen(any_port(), ListenConfig::default()).unwrap_err().kind(), ErrorKind::Stopped);
    bed.finish();
}

fn open_fds() -> usize {
    std::fs::read_dir("/proc/self/fd").unwrap().count()
}

fn cycles() {
    let bed = on_one_dispatcher();
    let mut listener = bed.listen(ListenConfig::default());
    let settle = || {
        wait::eventually("the endpoints close", || {
            bed.server.stats().ucx_endpoints + bed.client.stats().ucx_endpoints == 0
        });
        open_fds()
    };
    let mut after_some = 0;
    for cycle in 0..scaled(200, 1000) {
        let (client, mut server) = pair_on(&bed, &mut listener, ConnectionConfig::default());
        client.try_send(&b"hello"[..]).unwrap();
        assert_eq!(server.blocking_recv().unwrap().head, "hello");
        if cycle % 2 == 0 {
            block_on(client.close()).unwrap();
        } else {
            server.abort();
        }
        drop((client, server));
        if cycle == 50 {
            after_some = settle();
        }
    }
    println!("descriptors after 50 cycles: {after_some}, at the end: {}", settle());
    // UCX closes the sockets of an endpoint a moment after it.
    wait::eventually("no descriptors leak", || open_fds() <= after_some + 4);
    drop(listener);
    bed.finish();
}

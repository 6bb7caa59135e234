//! Protocols with their own frame formats, over the same sockets and the same port.

use std::{borrow::Cow, thread, time::Duration};

use bytes::{Bytes, BytesMut};
use ucrpc_transport::{
    Announcement, Body, Connection, ConnectionConfig, Dispatcher, DispatcherConfig, ErrorKind, Frame, RecvBuf,
    RecvPlan, SendError,
    framing::{Cut, Detect, Framer},
};

use super::{Case, On};
use crate::{
    bed::{Bed, bed_with},
    tools::{block_for, block_on, eventually, exchange, full_after, random_bytes},
};

pub const CASES: &[Case] = &[
    Case::on("frames_of_another_protocol_arrive_whole", On::Streams, foreign_echo),
    Case::on("limits_hold_for_another_protocol", On::Streams, foreign_limits),
    Case::on("one_port_serves_two_protocols", On::Streams, two_protocols),
    Case::on("connections_that_can_wait_go_to_the_background", On::Streams, foreign_background),
    Case::on("plans_hold_for_another_protocol", On::Streams, foreign_planner),
    Case::on("a_reader_that_stops_holds_another_protocol_back", On::Streams, foreign_reader_stops),
    Case::on("a_close_of_another_protocol_loses_nothing", On::Streams, foreign_close),
    Case::on("a_closed_connection_of_another_protocol_goes_when_its_peer_has_sent_all", On::Streams, foreign_leaving),
];

/// `TOY!`, two little-endian lengths, head, body. The head that the application sees includes those 12 bytes.
struct Toy {
    can_wait: bool,
}

const START: usize = 12;

impl Framer for Toy {
    fn name(&self) -> &'static str {
        "toy"
    }

    fn detect(&self, first: &[u8]) -> Detect {
        let known = first.len().min(4);
        match first[..known] == b"TOY!"[..known] {
            true if known == 4 => Detect::Yes,
            true => Detect::NeedMore,
            false => Detect::No,
        }
    }

    fn cut(&self, bytes: &[u8]) -> Cut {
        if self.detect(bytes) == Detect::No {
            return Cut::Bad(Cow::Borrowed("not a toy"));
        }
        let Some(lengths) = bytes.get(4..START) else { return Cut::NeedMore(START) };
        let word = |at: usize| u32::from_le_bytes(lengths[at..at + 4].try_into().expect("four bytes"));
        Cut::Frame { head: START + word(0) as usize, body: word(4).into() }
    }

    fn is_background(&self) -> bool {
        self.can_wait
    }
}

fn toy(head: &[u8], body: impl Into<Body>) -> Frame {
    let body = body.into();
    let mut start = b"TOY!".to_vec();
    start.extend_from_slice(&(head.len() as u32).to_le_bytes());
    start.extend_from_slice(&(body.len() as u32).to_le_bytes());
    start.extend_from_slice(head);
    Frame::new(start, body)
}

fn with_toy() -> ConnectionConfig {
    ConnectionConfig::default().framer(Toy { can_wait: false })
}

/// A connection whose ends both speak the toy protocol. The server recognises it by the first frame.
fn pair(bed: &Bed, client: &ConnectionConfig, server: &ConnectionConfig) -> (Connection, Connection) {
    let mut listener = bed.listen_as(server);
    let client = bed.connect(listener.local_address(), client.clone()).blocking().unwrap();
    client.try_send(toy(b"hi", Bytes::new())).unwrap();
    let mut server = listener.blocking_accept().unwrap();
    assert_eq!(server.blocking_recv().unwrap().head[START..], *b"hi");
    for end in [&client, &server] {
        assert_eq!(end.info().unwrap().framing, Some("toy"));
    }
    (client, server)
}

fn foreign_echo(bed: &Bed) {
    let (mut client, mut server) = pair(bed, &with_toy(), &with_toy());
    for (i, len) in [0, 1, 500, 4096, 16_383, 16_384, 16_385, 100_000, 1 << 20, 9 << 20].into_iter().enumerate() {
        for head in [0, 1, 5000, 100_000] {
            let frame = || toy(&random_bytes(!(i as u64), head), random_bytes(i as u64, len));
            let expected = frame();
            client.try_send(frame()).unwrap();
            let got = server.blocking_recv().unwrap();
            assert_eq!(got.head, expected.head);
            server.try_send(got).unwrap();
            let got = client.blocking_recv().unwrap();
            assert_eq!(got.head, expected.head);
            assert_eq!(got.body.into_bytes(), expected.body.into_bytes());
        }
    }
    let sender = client.sender();
    let many = thread::spawn(move || {
        for i in 0..20_000_u32 {
            block_on(sender.send(toy(&i.to_le_bytes(), vec![7; i as usize % 50]))).unwrap();
        }
    });
    for i in 0..20_000_u32 {
        let frame = server.blocking_recv().unwrap();
        assert_eq!((&frame.head[START..], frame.body.len()), (&i.to_le_bytes()[..], u64::from(i) % 50));
    }
    many.join().unwrap();
}

fn foreign_limits(bed: &Bed) {
    let limited = with_toy().max_message(50_000).max_head(1000);
    for (head, body) in [(1000, 10), (10, 50_001)] {
        let (client, mut server) = pair(bed, &with_toy(), &limited);
        client.try_send(toy(&vec![1; 988], vec![2; 49_000])).unwrap();
        assert_eq!(server.blocking_recv().unwrap().body.len(), 49_000);
        client.try_send(toy(&vec![1; head], vec![2; body])).unwrap();
        assert_eq!(server.blocking_recv().unwrap_err().kind(), ErrorKind::Limit, "head {head} body {body}");
        block_for(Duration::from_secs(10), client.closed()).expect("the peer hears of it");
    }
    let (client, mut server) = pair(bed, &with_toy(), &with_toy());
    client.try_send(&b"no toy"[..]).unwrap();
    let error = server.blocking_recv().unwrap_err();
    assert!(error.kind() == ErrorKind::Protocol && error.text().contains("not a toy"), "{error}");
}

/// On one port, the first bytes tell ucrpc's clients from those of the toy protocol.
fn two_protocols(bed: &Bed) {
    let mut listener = bed.listen_as(&with_toy());
    for round in 0..10_u8 {
        let plain = ConnectionConfig::default();
        let (client, mut server) = bed.pair_on(&mut listener, &plain);
        assert_eq!(server.info().unwrap().framing, None);
        exchange(&client.sender(), &mut server, Bytes::from(vec![round]), random_bytes(2, 70_000));
        let client = bed.connect(listener.local_address(), with_toy()).blocking().unwrap();
        client.try_send(toy(&[round], random_bytes(3, 70_000))).unwrap();
        let mut server = listener.blocking_accept().unwrap();
        assert_eq!(server.info().unwrap().framing, Some("toy"));
        let frame = server.blocking_recv().unwrap();
        assert_eq!((frame.head[START], frame.body.into_bytes().unwrap()), (round, random_bytes(3, 70_000)));
        block_on(client.close()).unwrap();
    }
}

/// Connections that can wait go to a dispatcher of their own, and lose nothing on the way. The others stay.
fn foreign_background(bed: &Bed) {
    let background = Dispatcher::spawn(DispatcherConfig::default().nice(1)).unwrap();
    let opened = || {
        let stats = background.stats();
        stats.opened_tcp + stats.opened_unix + stats.opened_mem
    };
    let config = ConnectionConfig::default().framer(Toy { can_wait: true });
    let mut listener = bed.listen_as(&config);
    listener.set_background(&background);
    for round in 1..=5 {
        let (client, mut server) = bed.pair_on(&mut listener, &ConnectionConfig::default());
        exchange(&client.sender(), &mut server, Bytes::from(vec![1]), random_bytes(2, 70_000));
        assert_eq!(opened(), round - 1);
        let client = bed.connect(listener.local_address(), with_toy()).blocking().unwrap();
        client.try_send(toy(b"first", random_bytes(round, 70_000))).unwrap();
        client.try_send(toy(b"second", random_bytes(round, 700_000))).unwrap();
        let mut server = listener.blocking_accept().unwrap();
        assert_eq!(opened(), round);
        for (head, len) in [(&b"first"[..], 70_000), (b"second", 700_000)] {
            let frame = server.blocking_recv().unwrap();
            assert_eq!((&frame.head[START..], frame.body.into_bytes().unwrap()), (head, random_bytes(round, len)));
        }
        block_on(client.close()).unwrap();
    }
    drop(listener);
    background.shutdown();
}

fn foreign_planner(bed: &Bed) {
    let plan = |a: &Announcement<'_>| match a.head[START] {
        0 => RecvPlan::Into(RecvBuf::Bytes(BytesMut::zeroed(a.body_len as usize))),
        1 => RecvPlan::Later,
        2 => RecvPlan::Refuse("two".into()),
        _ => RecvPlan::Pool,
    };
    let server = with_toy().planner(plan);
    let (client, mut server) = pair(bed, &with_toy(), &server);
    for (i, len) in [10, 20_000, 400_000].into_iter().enumerate() {
        let body = random_bytes(i as u64, len);
        for how in 0..4 {
            client.try_send(toy(&[how], body.clone())).unwrap();
        }
        let Body::Buf(buf) = server.blocking_recv().unwrap().body else { panic!("into") };
        assert_eq!(buf.as_slice(), body);
        let Body::Pending(pending) = server.blocking_recv().unwrap().body else { panic!("later") };
        assert_eq!(block_on(pending.fetch_pooled()).unwrap().as_slice(), body);
        let pool = server.blocking_recv().unwrap();
        assert_eq!((pool.head[START], pool.body.into_bytes().unwrap()), (3, body));
    }
    assert_eq!(server.stats().refused, 3);
    assert_eq!(client.stats().refused_by_peer, 0, "nothing of ours goes into a foreign stream");
}

/// Without credit, the kernel's buffers stop the sender. Its queue still fills up, and memory stays bounded on both
/// sides.
fn foreign_reader_stops(bed: &Bed) {
    let config =
        with_toy().recv_window_bytes(1 << 20).recv_window_frames(500).send_queue_bytes(1 << 20).send_queue_frames(500);
    for body in [100_000, 10] {
        let (client, mut server) = pair(bed, &config, &config);
        let mut sent = 0_u32;
        loop {
            match client.try_send(toy(&sent.to_le_bytes(), vec![5; body])) {
                Ok(()) => sent += 1,
                Err(SendError::Full(_)) => {
                    if block_for(full_after(false), client.ready()).is_none() {
                        break;
                    }
                }
                Err(other) => panic!("{other:?}"),
            }
            assert!(u64::from(sent) * (body as u64 + 20) < 64 << 20, "a sender that is never told to stop");
        }
        let waiting = server.stats().frames_received - 1;
        // One read can exceed the window by at most the dispatcher's buffer.
        assert!(waiting <= 500 + (256 << 10) / (body as u64 + 16), "{waiting} frames received, nobody reads");
        for i in 0..sent {
            let frame = block_for(Duration::from_secs(10), server.recv()).expect("reading goes on").unwrap();
            assert_eq!((&frame.head[START..], frame.body.len()), (&i.to_le_bytes()[..], body as u64));
        }
        block_on(client.close()).unwrap();
    }
}

/// A foreign protocol has no goodbye. A close ends the stream after everything that was sent.
fn foreign_close(bed: &Bed) {
    let (client, mut server) = pair(bed, &with_toy(), &with_toy());
    for i in 0..50_u32 {
        client.try_send(toy(&i.to_le_bytes(), vec![1; 200_000])).unwrap();
    }
    let sender = client.sender();
    let closing = thread::spawn(move || block_on(sender.close()));
    for i in 0..50_u32 {
        assert_eq!(server.blocking_recv().unwrap().head[START..], i.to_le_bytes());
    }
    assert_eq!(server.blocking_recv().unwrap_err().kind(), ErrorKind::PeerClosed);
    closing.join().unwrap().unwrap();
}

/// The closing side reads and drops what still comes, in as many turns as that takes.
fn foreign_leaving(bed: &Bed) {
    let bed = bed_with(bed.backend, &DispatcherConfig::default().turn_bytes(40_000), &DispatcherConfig::default());
    let (client, mut server) = pair(&bed, &with_toy(), &with_toy());
    let sent = thread::spawn(move || {
        (0..30).for_each(|_| drop(block_on(client.send(toy(b"more", vec![1; 100_000])))));
        client
    });
    assert_eq!(server.blocking_recv().unwrap().body.len(), 100_000);
    drop(server);
    drop(sent.join().unwrap());
    eventually("the connection goes", || bed.server.stats().connections == 0);
    bed.finish();
}

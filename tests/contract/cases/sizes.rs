//! Frames of every size arrive whole, however the transport sends them.

use std::{thread, time::Duration};

use bytes::Bytes;
use fastrand::Rng;
use ucrpc_transport::{Body, ConnectionConfig, ErrorKind, Frame, Keepalive, SendError, SharedBuf};

use super::Case;
use crate::{
    bed::Bed,
    tools::{block_on, check_numbered, exchange, numbered, random_bytes, scaled, sizes_around},
};

pub const CASES: &[Case] = &[
    Case::all("frames_come_back_unchanged", echo).and_auto(),
    Case::all("bodies_of_every_size_arrive", body_sizes).and_auto(),
    Case::all("bodies_of_whole_pages_begin_on_a_page", whole_pages),
    Case::all("heads_of_every_size_arrive", head_sizes),
    Case::all("all_sizes_of_heads_and_bodies_go_together", heads_and_bodies),
    Case::all("the_threshold_of_rendezvous_can_be_set", rendezvous_from),
    Case::all("bodies_in_many_pieces_arrive_whole", segments),
    Case::all("shared_buffers_arrive_like_other_bytes", shared_buffers).and_auto(),
    Case::all("the_largest_message_arrives_and_a_larger_one_is_refused", largest).and_auto(),
    Case::all("frames_move_in_both_directions_at_once", both_directions).and_auto(),
];

fn echo(bed: &Bed) {
    let (mut client, mut server) = bed.pair(&ConnectionConfig::default());
    for i in 0..1000_u32 {
        client.try_send(i.to_le_bytes().to_vec()).unwrap();
        let frame = server.blocking_recv().unwrap();
        assert_eq!(frame.head, i.to_le_bytes().as_slice());
        server.try_send(frame).unwrap();
        assert_eq!(client.blocking_recv().unwrap().head, i.to_le_bytes().as_slice());
    }
    assert_eq!((client.stats().frames_sent, client.stats().frames_received), (1000, 1000));
    block_on(client.close()).unwrap();
    assert_eq!(server.blocking_recv().unwrap_err().kind(), ErrorKind::PeerClosed);
}

fn whole_pages(bed: &Bed) {
    let (client, mut server) = bed.pair(&ConnectionConfig::default());
    for head in [8, 5001, 20_001] {
        for pages in [1, 2, 3, 4, 16, 256] {
            client.try_send(numbered(0, pages, head, pages as usize * 4096)).unwrap();
            let Frame { head, body } = server.blocking_recv().unwrap();
            let body = body.into_bytes().unwrap();
            assert_eq!(body.as_ptr() as usize % 4096, 0, "{pages} pages after a head of {} bytes", head.len());
            assert_eq!(check_numbered(Frame::new(head, body)), (0, pages));
        }
    }
}

fn body_sizes(bed: &Bed) {
    let (mut client, mut server) = bed.pair(&ConnectionConfig::default());
    for (i, len) in sizes_around(8 << 20).into_iter().enumerate() {
        let body = random_bytes(i as u64, len);
        exchange(&client.sender(), &mut server, Bytes::new(), body.clone());
        exchange(&server.sender(), &mut client, Bytes::from_static(b"head"), body);
    }
}

fn shared_buffers(bed: &Bed) {
    let (client, mut server) = bed.pair(&ConnectionConfig::default());
    let mut buf = SharedBuf::new(2 << 20).unwrap();
    buf.copy_from_slice(&random_bytes(1, 2 << 20));
    let bytes = buf.freeze().unwrap();
    for len in sizes_around(1 << 20) {
        exchange(&client.sender(), &mut server, Bytes::from_static(b"head"), bytes.slice(len / 2..len / 2 + len));
    }
}

fn head_sizes(bed: &Bed) {
    let config = ConnectionConfig::default().max_head((1 << 20) + 1);
    let (mut client, mut server) = bed.pair(&config);
    for (i, len) in sizes_around(1 << 20).into_iter().enumerate() {
        let head = random_bytes(i as u64, len);
        exchange(&client.sender(), &mut server, head.clone(), Body::Empty);
        exchange(&server.sender(), &mut client, head.clone(), Bytes::from_static(b"x"));
        // Some thresholds apply to the sum of both lengths.
        exchange(&client.sender(), &mut server, head.slice(..len / 3), head.slice(len / 3..));
    }
}

/// All combinations of head and body sizes around the thresholds for sending them separately.
fn heads_and_bodies(bed: &Bed) {
    let (mut client, mut server) = bed.pair(&ConnectionConfig::default());
    let sizes = [0, 1, 991, 992, 993, 4095, 8191, 8192, 8193, 20_000, 40_000, 262_144, 300_001, 1 << 20];
    let sender = client.sender();
    let make = move |i: usize, j: usize| (random_bytes(i as u64, sizes[i]), random_bytes(!(j as u64), sizes[j]));
    let pairs = || (0..sizes.len()).flat_map(|i| (0..sizes.len()).map(move |j| (i, j)));
    thread::scope(|scope| {
        scope.spawn(|| {
            for (i, j) in pairs() {
                let (head, body) = make(i, j);
                block_on(sender.send(Frame::new(head, body))).unwrap();
            }
        });
        for (i, j) in pairs() {
            let (head, body) = make(i, j);
            let frame = server.blocking_recv().unwrap();
            assert_eq!(frame.head, head, "head {} body {}", sizes[i], sizes[j]);
            assert_eq!(frame.body.into_bytes().unwrap(), body, "head {} body {}", sizes[i], sizes[j]);
        }
    });
    exchange(&server.sender(), &mut client, random_bytes(1, 1 << 20), random_bytes(2, 1 << 20));
}

/// The threshold of rendezvous can be set to any value, from 0 to the maximum.
fn rendezvous_from(bed: &Bed) {
    for from in [1, 9_000, 100_000, u64::MAX] {
        let config = ConnectionConfig::default().rendezvous_from(from);
        let (client, mut server) = bed.pair(&config);
        let sizes = [1, 8191, 8192, 8193, 8999, 9000, 9001, 99_999, 100_000, 100_001, 1 << 20];
        for (i, len) in sizes.into_iter().enumerate() {
            exchange(&client.sender(), &mut server, Bytes::from_static(b"h"), random_bytes(i as u64, len));
            exchange(&client.sender(), &mut server, random_bytes(i as u64, len), random_bytes(!(i as u64), len));
        }
        if bed.backend.is_ucx() {
            let (sent, received) = (client.stats().rendezvous_sent, server.stats().rendezvous_received);
            assert_eq!((sent > 0, received), (from != u64::MAX, sent), "rendezvous from {from}");
        }
        block_on(client.close()).unwrap();
    }
}

fn segments(bed: &Bed) {
    let (client, mut server) = bed.pair(&ConnectionConfig::default());
    let piece = |i: u64, len: usize| random_bytes(i, len);
    let many = |count: u64, len: usize| (0..count).map(|i| piece(i, len)).collect::<Vec<_>>();
    let bodies = [
        vec![],
        vec![Bytes::new()],
        vec![Bytes::new(), piece(1, 5), Bytes::new()],
        vec![piece(1, 100_000)],
        vec![piece(1, 1), piece(2, 300_000), piece(3, 3)],
        many(63, 100),
        many(64, 1000),
        // More pieces than one system call takes.
        many(2000, 33),
        many(1100, 1024),
    ];
    for body in bodies {
        exchange(&client.sender(), &mut server, Bytes::from_static(b"pieces"), body.clone());
        exchange(&client.sender(), &mut server, random_bytes(9, 5000), body);
    }
}

fn largest(bed: &Bed) {
    let largest: usize = scaled(32 << 20, 256 << 20);
    // On a busy machine, one message may take longer than the default keepalive allows.
    let keepalive = Keepalive { deadline: Duration::from_secs(60), ..Keepalive::default() };
    let (mut client, mut server) =
        bed.pair(&ConnectionConfig::default().keepalive(keepalive).max_message(largest as u64));
    let body = random_bytes(3, largest);
    let sum = crc32c::crc32c(&body);
    for to_server in [true, false] {
        let frame = Frame::new(Bytes::new(), body.clone());
        let (from, to) = if to_server { (client.sender(), &mut server) } else { (server.sender(), &mut client) };
        from.try_send(frame).unwrap();
        let got = to.blocking_recv();
        let got = got.unwrap_or_else(|error| panic!("{error}; the sender's end: {}", block_on(from.closed())));
        let got = got.body.into_bytes().unwrap();
        assert_eq!((got.len(), crc32c::crc32c(&got)), (largest, sum));
    }
    let Err(SendError::TooLarge(back, error)) = client.try_send(Frame::new(vec![1], body)) else { panic!("too large") };
    assert_eq!((back.len(), error.kind()), (largest as u64 + 1, ErrorKind::Limit));
    drop(back);
    exchange(&client.sender(), &mut server, Bytes::from_static(b"still open"), Body::Empty);
}

fn both_directions(bed: &Bed) {
    let (mut client, mut server) = bed.pair(&ConnectionConfig::default());
    let count = 600;
    thread::scope(|scope| {
        for (id, end) in [&mut client, &mut server].into_iter().enumerate() {
            let (id, sender) = (id as u32, end.sender());
            scope.spawn(move || {
                let mut rng = Rng::with_seed(id.into());
                for i in 0..count {
                    let body = [0, 100, 10_000, 400_000][rng.usize(..4)];
                    let frame = numbered(id, i, rng.usize(..3000), rng.usize(..=body));
                    block_on(sender.send(frame)).unwrap();
                }
            });
            scope.spawn(move || {
                for i in 0..count {
                    assert_eq!(check_numbered(end.blocking_recv().unwrap()), (1 - id, i));
                }
            });
        }
    });
    for end in [&client, &server] {
        assert_eq!((end.stats().frames_sent, end.stats().frames_received), (count.into(), count.into()));
    }
}

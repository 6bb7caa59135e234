//! Readers that stop, and quotas that are used up. Memory stays bounded, senders notice it, and nothing is lost.

use std::{thread, time::Duration};

use bytes::Bytes;
use ucrpc_transport::{
    Announcement, ConnectionConfig, DispatcherConfig, ErrorKind, Frame, PoolConfig, RecvPlan, SendError,
};

use super::{Case, On};
use crate::{
    bed::{Bed, POOL_BUFFER, bed_with},
    tools::{
        Holdings, block_for, block_on, check_numbered, eventually, full_after, numbered, random_bytes, while_paused,
    },
};

pub const CASES: &[Case] = &[
    Case::all("a_reader_that_stops_holds_its_sender_back", reader_stops).and_auto(),
    Case::all("small_frames_are_limited_by_their_number", reader_stops_small),
    Case::all("a_frame_larger_than_the_window_is_sent_alone", window_below_frame),
    Case::all("bodies_wait_while_the_quota_is_used_up", quota),
    Case::all("small_bodies_do_not_starve_a_large_one", quota_mixed),
    Case::all("a_body_above_the_quota_is_an_error", quota_below_frame),
    Case::all("frames_without_a_receiver_are_thrown_away", receiver_dropped),
    Case::all("both_sides_can_fill_their_windows_at_once", credit_both_ways),
    Case::on("connections_with_large_frames_take_turns", On::Streams, large_in_turn),
    Case::on("large_frames_arrive_even_if_each_turn_is_used_up", On::Streams, turns_used_up),
];

/// Sends until the window is used up and the queue has been full for a while. Returns how many frames it accepted.
fn fill(
    bed: &Bed,
    config: &ConnectionConfig,
    body: usize,
) -> (u32, ucrpc_transport::Connection, ucrpc_transport::Connection) {
    let (client, server) = bed.pair(config);
    let mut sent = 0;
    loop {
        match client.try_send(numbered(0, sent, 8, body)) {
            Ok(()) => sent += 1,
            Err(SendError::Full(_)) => {
                if block_for(full_after(false), client.ready()).is_none() && client.stats().credit_stalls > 0 {
                    return (sent, client, server);
                }
            }
            Err(other) => panic!("{other:?}"),
        }
        assert!(u64::from(sent) * body as u64 <= 1 << 30, "a sender that is never told to stop");
    }
}

fn drain(mut server: ucrpc_transport::Connection, client: &ucrpc_transport::Connection, sent: u32, body: usize) {
    for i in 0..sent {
        assert_eq!(check_numbered(server.blocking_recv().unwrap()), (0, i));
    }
    let sender = client.sender();
    let more = thread::spawn(move || {
        for i in 0..20 {
            block_on(sender.send(numbered(1, i, 8, body))).unwrap();
        }
    });
    for i in 0..20 {
        assert_eq!(check_numbered(server.blocking_recv().unwrap()), (1, i));
    }
    more.join().unwrap();
}

fn reader_stops(bed: &Bed) {
    let (window, queue, body) = (2 << 20, 1 << 20, 300_000);
    // Two workers allocate their receive memory once, over RDMA tens of megabytes each. That does not depend on the
    // reader.
    let start = Holdings::now().rss;
    let (first, mut reads) = bed.pair(&ConnectionConfig::default());
    first.try_send(numbered(0, 0, 8, body)).unwrap();
    assert_eq!(check_numbered(reads.blocking_recv().unwrap()), (0, 0));
    let before = Holdings::now().rss;
    let config = ConnectionConfig::default().recv_window_bytes(window).send_queue_bytes(queue);
    let (sent, client, server) = fill(bed, &config, body);
    let taken = u64::from(sent) * body as u64;
    // The sum of a window, a queue, one frame that waits for credit, and one that exceeds the rest of the queue.
    let most = window + queue + 2 * body as u64;
    assert!(taken <= most, "{taken} bytes taken with a window of {window} and a queue of {queue}");
    assert!(server.stats().bytes_received <= window, "{} received", server.stats().bytes_received);

    let in_use = bed.server.pool().stats().receive_in_use;
    assert!(in_use <= window / body as u64 * POOL_BUFFER, "{in_use} bytes of the pool in use");
    let grown = Holdings::now().rss.saturating_sub(before);
    println!(
        "{} bytes of memory for the first connection, {grown} while the reader stops",
        before.saturating_sub(start)
    );
    assert!(grown < 32 << 20, "{grown} bytes more of memory while the reader stops");
    drain(server, &client, sent, body);
}

/// The number of small frames is limited.
fn reader_stops_small(bed: &Bed) {
    let config = ConnectionConfig::default().recv_window_frames(100).send_queue_frames(50);
    let (sent, client, server) = fill(bed, &config, 10);
    assert!(sent <= 100 + 50 + 1, "{sent} frames taken with a window of 100 and a queue of 50");
    eventually("the window has arrived", || server.stats().frames_received >= 100);
    assert_eq!(server.stats().frames_received, 100);
    drain(server, &client, sent, 10);
}

/// A frame that is larger than the window and the queue is sent alone.
fn window_below_frame(bed: &Bed) {
    let config = ConnectionConfig::default().recv_window_bytes(1000).send_queue_bytes(1000);
    let (client, mut server) = bed.pair(&config);
    let sender = client.sender();
    let sizes = [10, 5000, 10, 400_000, 10, 999, 1000, 1001, 3 << 20, 0];
    let sending = thread::spawn(move || {
        for (i, body) in sizes.into_iter().enumerate() {
            block_on(sender.send(numbered(0, i as u32, 8, body))).unwrap();
        }
    });
    for i in 0..sizes.len() {
        assert_eq!(check_numbered(server.blocking_recv().unwrap()), (0, i as u32));
    }
    sending.join().unwrap();
}

/// Eight connections have a long queue each. When one of them is through, the others must not have waited.
fn large_in_turn(bed: &Bed) {
    const FRAMES: u32 = 60;
    let config = ConnectionConfig::default().send_queue_bytes(u64::from(FRAMES) << 20);
    let mut pairs: Vec<_> = (0..8).map(|_| bed.pair(&config)).collect();
    let body = random_bytes(1, 1 << 20);
    while_paused(&bed.server, || {
        for (client, _) in &pairs {
            (0..FRAMES).for_each(|_| client.try_send(Frame::new(Bytes::new(), body.clone())).expect("room"));
        }
    });
    let mut received = [0; 8];
    while !received.contains(&FRAMES) {
        for ((_, server), count) in pairs.iter_mut().zip(&mut received) {
            *count += u32::from(server.try_recv().expect("open").is_some());
        }
        thread::yield_now();
    }
    assert!(
        received.iter().all(|count| *count >= FRAMES / 10),
        "{received:?} of {FRAMES} frames when the first was through"
    );
    pairs.iter().for_each(|(client, _)| client.abort());
}

/// With such short turns, somebody else has always read enough.
fn turns_used_up(bed: &Bed) {
    let bed = bed_with(bed.backend, &DispatcherConfig::default().turn_bytes(0), &DispatcherConfig::default());
    let (client, mut server) = bed.pair(&ConnectionConfig::default());
    for i in 0..3 {
        client.try_send(numbered(0, i, 8, 40_000)).unwrap();
        let frame = block_for(Duration::from_secs(20), server.recv()).expect("a frame").unwrap();
        assert_eq!(check_numbered(frame), (0, i));
    }
    drop((client, server));
    bed.finish();
}

/// A bed whose server may hold `quota` bytes of received bodies.
fn bed_with_quota(bed: &Bed, quota: u64) -> Bed {
    let pool = PoolConfig::default().receive_quota(quota);
    let server = DispatcherConfig::default().pool(pool);
    bed_with(bed.backend, &server, &DispatcherConfig::default())
}

/// The plan sends all bodies to the pool. Otherwise `mem://` would not use it.
fn pooled() -> ConnectionConfig {
    let planner = |_: &Announcement<'_>| RecvPlan::Pool;
    ConnectionConfig::default()
        .planner(planner)
        // The receiver must fetch all bodies, and not get copies.
        .rendezvous_from(16 << 10)
}

/// When the quota is used up, bodies wait until the application takes others. Those that it keeps do not count.
fn quota(bed: &Bed) {
    let quota = 3 * POOL_BUFFER;
    let bed = bed_with_quota(bed, quota);
    let (client, mut server) = bed.pair(&pooled());
    let (sender, count) = (client.sender(), 20);
    let sending = thread::spawn(move || {
        for i in 0..count {
            block_on(sender.send(numbered(0, i, 8, 1 << 20))).unwrap();
        }
    });
    eventually("a body finds the quota used up", || bed.server.pool().stats().refused > 0);
    assert!(bed.server.pool().stats().receive_in_use <= quota && server.stats().frames_received <= 3);
    let kept: Vec<_> = (0..count).map(|_| server.blocking_recv().unwrap()).collect();
    assert_eq!(bed.server.pool().stats().receive_in_use, 0);
    for (i, frame) in (0..).zip(kept) {
        assert_eq!(check_numbered(frame), (0, i));
    }
    sending.join().unwrap();
    drop((client, server));
    bed.finish();
}

/// Later bodies do not take the memory that an earlier, larger one waits for.
fn quota_mixed(bed: &Bed) {
    let bed = bed_with_quota(bed, 9 << 20);
    let (client, mut server) = bed.pair(&pooled());
    let (sender, rounds) = (client.sender(), 6);
    let sending = thread::spawn(move || {
        for i in 0..rounds {
            for j in 0..8 {
                let body = if j == 2 { 8 << 20 } else { 1 << 20 };
                block_on(sender.send(numbered(0, i * 8 + j, 8, body))).unwrap();
            }
        }
    });
    for i in 0..rounds * 8 {
        // Hold one body more than fits next to the large one, until the next frame has had time to arrive.
        let frame = block_for(Duration::from_secs(30), server.recv()).expect("bodies wait for each other").unwrap();
        assert_eq!(check_numbered(frame), (0, i));
    }
    sending.join().unwrap();
    drop((client, server));
    bed.finish();
}

/// A body that exceeds the quota is an error. It does not wait forever.
fn quota_below_frame(bed: &Bed) {
    let bed = bed_with_quota(bed, 1 << 20);
    let (client, mut server) = bed.pair(&pooled());
    // The length of the body counts, not the size class of its buffer.
    client.try_send(numbered(0, 0, 8, (1 << 20) - 1)).unwrap();
    assert_eq!(check_numbered(server.blocking_recv().unwrap()), (0, 0));
    client.try_send(numbered(0, 1, 8, (1 << 20) + 1)).unwrap();
    let error = block_for(Duration::from_secs(10), server.recv()).expect("a body that can't fit").unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Limit, "{error}");
    assert!(error.text().contains("quota"), "{error}");
    let end = block_for(Duration::from_secs(10), client.closed()).expect("the peer hears of it");
    std::assert_matches!(end.kind(), ErrorKind::Reset | ErrorKind::PeerClosed, "{end:?}");
    drop((client, server));
    bed.finish();
}

/// If the application has dropped the receiver but not the sender, arriving frames are thrown away, and the peer can
/// continue.
fn receiver_dropped(bed: &Bed) {
    let config = ConnectionConfig::default().recv_window_frames(16).send_queue_frames(16);
    let (mut client, server) = bed.pair(&config);
    let reply = server.sender();
    for i in 0..16 {
        client.try_send(numbered(0, i, 8, 100)).unwrap();
    }
    eventually("the window is used up", || server.stats().frames_received == 16);
    drop(server);
    let sending = block_for(Duration::from_secs(10), async {
        for i in 0..200 {
            client.send(numbered(0, i, 8, 100)).await.unwrap();
        }
    });
    assert!(sending.is_some(), "the peer waits for a receiver that is gone");
    reply.try_send(&b"one way"[..]).unwrap();
    assert_eq!(client.blocking_recv().unwrap().head, "one way");
    block_on(client.close()).unwrap();
}

/// Both ends send without reading until both queues are full. Then both read.
fn credit_both_ways(bed: &Bed) {
    let config = ConnectionConfig::default().recv_window_frames(8).send_queue_frames(8).recv_window_bytes(1 << 20);
    let (mut client, mut server) = bed.pair(&config);
    let body = random_bytes(1, 50_000);
    let full = |end: &ucrpc_transport::Sender| {
        let mut sent = 0_u32;
        while block_for(full_after(sent < 16), end.send(Frame::new(sent.to_le_bytes().to_vec(), body.clone())))
            .is_some()
        {
            sent += 1;
            assert!(sent < 100, "a sender that is never told to stop");
        }
        sent
    };
    let (there, back) = (full(&client.sender()), full(&server.sender()));
    assert!(there >= 16 && back >= 16, "{there} and {back} frames");
    for (count, end) in [(there, &mut server), (back, &mut client)] {
        for i in 0..count {
            let frame = end.blocking_recv().unwrap();
            assert_eq!(
                (frame.head, frame.body.into_bytes().unwrap()),
                (Bytes::from(i.to_le_bytes().to_vec()), body.clone())
            );
        }
    }
}

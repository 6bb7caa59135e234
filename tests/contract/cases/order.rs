//! Many senders share a connection. Nothing is lost, the frames of each sender stay in order, and `Full` returns the
//! frame.

use std::{
    pin::pin,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    task::{Context, Waker},
    thread,
};

use fastrand::Rng;
use ucrpc_transport::{__private::write_burst, Connection, ConnectionConfig, Frame, SendError, Sender, Transport};

use super::Case;
use crate::{
    bed::{Bed, dialling, patient_over_verbs},
    tools::{Count, Sum, block_on, check_numbered, eventually, numbered, scaled},
};

pub const CASES: &[Case] = &[
    Case::all("many_senders_keep_their_order", senders),
    Case::all("many_senders_keep_their_order_on_short_queues", senders_on_short_queues),
    Case::all("short_frames_do_not_overtake_long_ones", order_of_mixed_sizes),
    Case::all("bursts_overtake_no_frame", bursts),
    Case::all("ready_wakes_when_the_queue_has_room", ready_wakes),
    Case::all("frames_sent_before_the_opening_arrive_in_order", send_before_open).and_auto(),
];

/// Sends the frames of one sender. `Full` must return the same frame.
fn send_all(sender: &Sender, id: u32, count: u32, saw_full: &AtomicBool) {
    let mut rng = Rng::with_seed(id.into());
    for number in 0..count {
        let body = [0, 50, 3000, 40_000, 300_000][rng.usize(..5)];
        let mut frame = numbered(id, number, 8 + rng.usize(..40), body);
        loop {
            let (head, body) = (frame.head.as_ptr(), frame.body.len());
            match sender.try_send(frame) {
                Ok(()) => break,
                Err(SendError::Full(back)) => {
                    assert_eq!((back.head.as_ptr(), back.body.len()), (head, body), "the same frame comes back");
                    saw_full.store(true, Ordering::SeqCst);
                    frame = back;
                }
                Err(other) => panic!("{other:?}"),
            }
            block_on(sender.ready()).unwrap();
        }
    }
}

/// Receives `count` frames of each of the `senders`.
fn receive_all(from: &mut Connection, senders: u32, count: u32) {
    let mut next = vec![0; senders as usize];
    for _ in 0..senders * count {
        let (sender, number) = check_numbered(from.blocking_recv().unwrap());
        let expected = &mut next[sender as usize];
        assert_eq!(number, *expected, "sender {sender} out of order");
        *expected += 1;
    }
    assert!(from.try_recv().unwrap().is_none(), "a frame too many");
}

fn run_senders(bed: &Bed, config: &ConnectionConfig, senders: u32, threads: u32, count: u32, late_reader: bool) {
    let (client, mut server) = bed.pair(config);
    let saw_full = AtomicBool::new(false);
    thread::scope(|scope| {
        for first in 0..threads {
            let (client, saw_full) = (client.sender(), &saw_full);
            scope.spawn(move || {
                // Each thread sends for its senders in turn. Each sender has its own clone of the handle.
                for id in (first..senders).step_by(threads as usize) {
                    send_all(&client.clone(), id, count, saw_full);
                }
            });
        }
        if late_reader {
            eventually("a sender sees Full", || saw_full.load(Ordering::SeqCst));
        }
        receive_all(&mut server, senders, count);
    });
    block_on(client.close()).unwrap();
}

fn senders(bed: &Bed) {
    for (senders, threads, count) in [(1, 1, 400), (2, 2, 200), (8, 4, 60), (64, 8, 12)] {
        run_senders(bed, &ConnectionConfig::default(), senders, threads, count, false);
    }
}

fn senders_on_short_queues(bed: &Bed) {
    let config = ConnectionConfig::default()
        .send_queue_frames(4)
        .send_queue_bytes(64 << 10)
        .recv_window_frames(8)
        .recv_window_bytes(512 << 10);
    for (senders, threads, count) in [(1, 1, 200), (16, 8, 20)] {
        run_senders(bed, &config, senders, threads, count, true);
    }
}

fn order_of_mixed_sizes(bed: &Bed) {
    let (client, mut server) = bed.pair(&ConnectionConfig::default());
    let count = testkit::scale::for_device(scaled(300, 1500));
    let sender = client.sender();
    let sending = thread::spawn(move || {
        for i in 0..count {
            // Short frames directly follow long ones, so they would overtake them if they could.
            let (head, body) = match i % 5 {
                0 => (20, 0),
                1 => (20, 500_000),
                2 => (20, 9_000),
                3 => (5000, 40_000),
                _ => (9000, 70_000),
            };
            block_on(sender.send(numbered(7, i, head, body))).unwrap();
        }
    });
    for i in 0..count {
        assert_eq!(check_numbered(server.blocking_recv().unwrap()), (7, i));
    }
    sending.join().unwrap();
    drop(client);
}

/// Sends 40 frames from the number `first` on, of which a few are too long for a burst. Returns how many this thread has written.
fn send_burst(sender: &Sender, id: u32, first: u32, rng: &mut Rng) -> usize {
    let frame = |number| match rng.u8(..30) {
        0 => numbered(id, number, 8, 40_000),
        _ => numbered(id, number, 8 + rng.usize(..8000), 0),
    };
    let frames: Vec<Frame> = (first..first + 40).map(frame).collect();
    let written = write_burst(sender, frames.iter());
    for frame in frames.into_iter().skip(written) {
        block_on(sender.send(frame)).unwrap();
    }
    written
}

fn bursts(bed: &Bed) {
    // A window ends in the middle of some bursts.
    let (client, mut server) = bed.pair(&ConnectionConfig::default().recv_window_frames(100));
    let count = 40 * scaled(3, 10);
    thread::scope(|scope| {
        for id in 0..3 {
            let (sender, mut rng) = (client.sender(), Rng::with_seed(id.into()));
            scope.spawn(move || (0..count).step_by(40).for_each(|first| _ = send_burst(&sender, id, first, &mut rng)));
        }
        receive_all(&mut server, 3, count);
    });

    if client.transport() == Some(&Transport::Tcp) {
        let mut rng = Rng::with_seed(3);
        eventually("a burst on an idle socket leaves without the dispatcher", || {
            let written = send_burst(&client.sender(), 0, 0, &mut rng);
            receive_all(&mut server, 1, 40);
            written > 1
        });
    }
    block_on(client.close()).unwrap();
}

/// `ready` is pending while the queue is full, and wakes its task when there is room.
fn ready_wakes(bed: &Bed) {
    let config = ConnectionConfig::default().send_queue_frames(2).recv_window_frames(2);
    let (client, mut server) = bed.pair(&config);
    let mut sent = 0;
    let fill = |sent: &mut u32| loop {
        match client.try_send(numbered(0, *sent, 8, 100)) {
            Ok(()) => *sent += 1,
            Err(SendError::Full(frame)) => {
                assert_eq!(Sum::of_frame(frame), Sum::of_frame(numbered(0, *sent, 8, 100)));
                break;
            }
            Err(other) => panic!("{other:?}"),
        }
    };
    fill(&mut sent);
    // The dispatcher may still be taking frames out of the queue. Continue until the peer's window is used up, too. The
    // dispatcher takes one more frame before it notices that there is no credit.
    while server.stats().frames_received < 2 || client.stats().credit_stalls == 0 || client.queued().0 < 2 {
        thread::yield_now();
        fill(&mut sent);
    }
    let woken = Arc::new(Count::default());
    let waker: Waker = woken.clone().into();
    let mut ready = pin!(client.ready());
    assert!(ready.as_mut().poll(&mut Context::from_waker(&waker)).is_pending());
    for i in 0..2 {
        assert_eq!(check_numbered(server.blocking_recv().unwrap()), (0, i));
    }
    eventually("the waker of ready() is called", || woken.get() > 0);
    block_on(ready).unwrap();
    for i in 2..sent {
        assert_eq!(check_numbered(server.blocking_recv().unwrap()), (0, i));
    }
}

/// Frames that are sent before the connection is open leave in order when it opens.
fn send_before_open(bed: &Bed) {
    let mut listener = bed.listen_as(&ConnectionConfig::default());
    let config = ConnectionConfig::default().send_queue_frames(100);
    let client = bed.connect(listener.local_address(), patient_over_verbs(bed, config)).into_connection();
    let mut sent = 0;
    while sent < 50 {
        client.try_send(numbered(0, sent, 30, 3000)).unwrap();
        sent += 1;
    }
    let mut server = listener.blocking_accept().unwrap();
    for i in 0..sent {
        assert_eq!(check_numbered(server.blocking_recv().unwrap()), (0, i));
    }
    // A connection that is closed before it is open still sends the frames that it has accepted.
    let client = bed.connect(listener.local_address(), dialling(bed)).into_connection();
    client.try_send(Frame::from(&b"last will"[..])).unwrap();
    drop(client);
    let mut server = listener.blocking_accept().unwrap();
    assert_eq!(server.blocking_recv().unwrap().head, "last will");
    assert!(server.blocking_recv().is_err());
}

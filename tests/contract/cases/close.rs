//! How connections end: gracefully, by an abort, with data in flight, or without a reader.

use std::{
    thread,
    time::{Duration, Instant},
};

use bytes::Bytes;
use testkit::wait::eventually;
use ucrpc_transport::{ConnectionConfig, ErrorKind, Frame, SendError, Sent};

use super::Case;
use crate::{
    bed::{Bed, dialling, new_bed},
    tools::{block_for, block_on, check_numbered, numbered, random_bytes},
};

pub const CASES: &[Case] = &[
    Case::all("everything_sent_before_a_close_arrives", close_with_data_in_flight).and_auto(),
    Case::all("a_close_ends_both_directions_in_order", close_with_data_both_ways).and_auto(),
    Case::all("both_sides_can_close_at_once", close_at_once),
    Case::all("a_close_gives_up_if_the_peer_does_not_read", close_nobody_reads),
    Case::all("dropping_the_last_handle_closes_the_connection", drop_is_close),
    Case::all("a_split_connection_closes_with_its_second_half", drop_of_a_half),
    Case::all("an_abort_ends_every_frame_once", abort_with_data_in_flight).and_auto(),
    Case::all("every_operation_after_the_end_says_why", after_the_end),
    Case::all("a_dispatcher_can_stop_with_data_in_flight", shutdown_with_data_in_flight),
    Case::all("connecting_to_a_server_that_closes_at_once_works", close_before_the_client_looks).and_auto(),
];

/// Everything that was sent before a graceful close arrives before the end.
fn close_with_data_in_flight(bed: &Bed) {
    for (count, largest) in [(500, 70_000), (40, 3 << 20), (3000, 40)] {
        let (client, mut server) = bed.pair(&ConnectionConfig::default());
        let body = move |i: u32| i as usize * 7919 % largest;
        let sender = client.sender();
        let sending = thread::spawn(move || {
            for i in 0..count {
                block_on(sender.send(numbered(0, i, 8, body(i)))).unwrap();
            }
            block_on(sender.close())
        });
        for i in 0..count {
            assert_eq!(check_numbered(server.blocking_recv().unwrap()), (0, i));
        }
        assert_eq!(server.blocking_recv().unwrap_err().kind(), ErrorKind::PeerClosed);
        sending.join().unwrap().unwrap();
        assert_eq!(client.error().unwrap().kind(), ErrorKind::Closed);
    }
}

/// One side closes while both send. All its frames arrive in order. Of the other side's frames, the first ones arrive,
/// in order. Every operation ends once, with a reason.
fn close_with_data_both_ways(bed: &Bed) {
    for round in 0..6 {
        let (mut client, mut server) = bed.pair(&ConnectionConfig::default());
        let count = 100 + round * 40;
        let closing = client.sender();
        let answering = server.sender();
        thread::scope(|scope| {
            scope.spawn(move || {
                for i in 0..count {
                    block_on(closing.send(numbered(0, i, 8, i as usize * 997 % 90_000))).unwrap();
                }
                block_on(closing.close()).unwrap();
                let refused = closing.try_send(&b"late"[..]).unwrap_err();
                std::assert_matches!(refused, SendError::Closed(_, error) if error.kind() == ErrorKind::Closed);
            });
            scope.spawn(move || {
                let end = (0..u32::MAX)
                    .find_map(|i| block_on(answering.send(numbered(1, i, 8, i as usize * 991 % 90_000))).err());
                assert_eq!(end.unwrap().kind(), ErrorKind::PeerClosed);
            });
            scope.spawn(|| {
                for i in 0.. {
                    match client.blocking_recv() {
                        Ok(frame) => assert_eq!(check_numbered(frame), (1, i)),
                        Err(error) => return assert_eq!(error.kind(), ErrorKind::Closed),
                    }
                }
            });
            for i in 0..count {
                assert_eq!(check_numbered(server.blocking_recv().unwrap()), (0, i));
            }
            assert_eq!(server.blocking_recv().unwrap_err().kind(), ErrorKind::PeerClosed);
        });
    }
}

fn close_at_once(bed: &Bed) {
    for round in 0..30_usize {
        let (mut client, mut server) = bed.pair(&ConnectionConfig::default());
        let frames = [0, 1, 5][round % 3];
        for i in 0..frames {
            client.try_send(numbered(0, i, 8, 50_000)).unwrap();
            server.try_send(numbered(1, i, 8, 50_000)).unwrap();
        }
        thread::scope(|scope| {
            for end in [client.sender(), server.sender()] {
                scope.spawn(move || block_on(end.close()).unwrap());
            }
        });
        // Both sides had sent before both closed. But the side that closed first may not have waited for the other's
        // queue.
        for (sender, end) in [(1, &mut client), (0, &mut server)] {
            for i in 0.. {
                match end.blocking_recv() {
                    Ok(frame) => assert_eq!(check_numbered(frame), (sender, i)),
                    Err(error) => {
                        std::assert_matches!(error.kind(), ErrorKind::Closed | ErrorKind::PeerClosed, "{error}");
                        break;
                    }
                }
            }
        }
    }
}

/// The peer never reads, so the close fails at its deadline.
fn close_nobody_reads(bed: &Bed) {
    let linger = Duration::from_millis(400);
    let config = ConnectionConfig::default().linger(linger).recv_window_frames(4);
    let (client, server) = bed.pair(&config);
    for i in 0..20 {
        client.try_send(numbered(0, i, 8, 1000)).unwrap();
    }
    crate::tools::eventually("the window is full", || server.stats().frames_received == 4);
    let started = Instant::now();
    let end = block_for(Duration::from_secs(10), client.close()).expect("the deadline ends it");
    assert_eq!(end.unwrap_err().kind(), ErrorKind::TimedOut);
    let took = started.elapsed();
    assert!(took >= linger && took < linger * 10, "closing took {took:?} with a deadline of {linger:?}");
    let mut server = server;
    for i in 0..4 {
        assert_eq!(check_numbered(server.blocking_recv().unwrap()), (0, i));
    }
    let error = server.blocking_recv().unwrap_err();
    std::assert_matches!(error.kind(), ErrorKind::Reset | ErrorKind::PeerClosed, "{error}");
}

/// Dropping the last handle closes the connection. Dropping another one does not.
fn drop_is_close(bed: &Bed) {
    let (client, mut server) = bed.pair(&ConnectionConfig::default());
    let (one, two) = (client.sender(), client.sender());
    drop(client);
    one.try_send(&b"by a sender"[..]).unwrap();
    assert_eq!(server.blocking_recv().unwrap().head, "by a sender");
    drop(one);
    let large = random_bytes(5, 5 << 20);
    two.try_send(Frame::new(&b"last"[..], large.clone())).unwrap();
    drop(two);
    let last = server.blocking_recv().unwrap();
    assert_eq!((last.head, last.body.into_bytes().unwrap()), (Bytes::from_static(b"last"), large));
    assert_eq!(server.blocking_recv().unwrap_err().kind(), ErrorKind::PeerClosed);
    assert!(!server.is_open());
}

/// A split connection closes when both halves have been dropped, and not before.
fn drop_of_a_half(bed: &Bed) {
    let (client, mut server) = bed.pair(&ConnectionConfig::default());
    let (sender, mut receiver) = client.split();
    drop(sender);
    server.try_send(&b"to the other half"[..]).unwrap();
    assert_eq!(receiver.blocking_recv().unwrap().head, "to the other half");
    drop(receiver);
    assert_eq!(server.blocking_recv().unwrap_err().kind(), ErrorKind::PeerClosed);
}

/// One or both sides abort while frames are queued and on the way. Every tracked frame gets exactly one result. The
/// frames that arrive are the first ones, without gaps. Nothing leaks.
fn abort_with_data_in_flight(bed: &Bed) {
    // Every third round aborts the same sides.
    let rounds = if bed.backend.is_verbs() { 6 } else { 12 };
    for round in 0..rounds {
        let (client, mut server) = bed.pair(&ConnectionConfig::default());
        let mut sents: Vec<Sent> = Vec::new();
        for i in 0..200 {
            match client.send_tracked(numbered(0, i, 8, (i * 977 % 90_000) as usize)) {
                Ok(sent) => sents.push(sent),
                Err(SendError::Full(_)) => break,
                Err(other) => panic!("{other:?}"),
            }
            if i < 100 {
                server.try_send(numbered(1, i, 8, 60_000)).unwrap();
            }
        }
        let receive: u32 = round * 3;
        for i in 0..receive {
            assert_eq!(check_numbered(server.blocking_recv().unwrap()), (0, i));
        }
        if round % 3 != 1 {
            client.abort();
        }
        if round % 3 != 0 {
            server.abort();
        }
        for end in [&client, &server] {
            let error = block_for(Duration::from_secs(10), end.closed()).expect("an abort ends both sides");
            std::assert_matches!(error.kind(), ErrorKind::Closed | ErrorKind::Reset, "{error}");
        }
        for i in receive.. {
            match server.blocking_recv() {
                Ok(frame) => assert_eq!(check_numbered(frame), (0, i)),
                Err(_) => break,
            }
        }
        let results = sents.into_iter().map(|sent| block_for(Duration::from_secs(10), sent).expect("a result"));
        let oks = results.map(|r| r.is_ok()).collect::<Vec<_>>();
        assert!(oks.len() > receive as usize);
        if round % 3 == 0 {
            assert_eq!(client.error().unwrap().kind(), ErrorKind::Closed, "who aborts has closed");
        }
    }
}

/// After the end, every operation returns the reason, and its frame.
fn after_the_end(bed: &Bed) {
    let (mut client, mut server) = bed.pair(&ConnectionConfig::default());
    server.try_send(&b"unread"[..]).unwrap();
    eventually("the frame arrives", || client.stats().frames_received > 0);
    block_on(server.close()).unwrap();
    let end = block_on(client.closed());
    assert_eq!(end.kind(), ErrorKind::PeerClosed);
    block_on(client.opened()).expect("it was open");
    assert_eq!(client.blocking_recv().unwrap().head, "unread", "what had arrived is still there");
    for _ in 0..3 {
        assert_eq!(client.blocking_recv().unwrap_err(), end);
        assert_eq!(client.try_recv().unwrap_err(), end);
        assert_eq!(block_on(client.ready()).unwrap_err(), end);
        let SendError::Closed(frame, error) = client.try_send(&b"frame"[..]).unwrap_err() else { panic!("closed") };
        assert_eq!((frame.head, error), (Bytes::from_static(b"frame"), end.clone()));
        assert_eq!(client.send_tracked(&b"frame"[..]).unwrap_err().into_frame().head, "frame");
        block_on(client.close()).unwrap();
        client.abort();
        assert_eq!(client.error(), Some(&end), "the first reason stays");
        assert_eq!(client.readiness_fd().unwrap_err(), end);
    }
    assert_eq!(server.blocking_recv().unwrap_err().kind(), ErrorKind::Closed);
}

/// A dispatcher stops with data in flight. Its connections end with `Stopped` and the other side's with `Reset`, and
/// handles that still exist are harmless.
fn shutdown_with_data_in_flight(bed: &Bed) {
    let own = new_bed(bed.backend);
    let (mut client, server) = own.pair(&ConnectionConfig::default());
    let mut sents = Vec::new();
    for i in 0..100 {
        sents.extend(client.send_tracked(numbered(0, i, 8, 60_000)).ok());
        let _ = server.try_send(numbered(1, i, 8, 60_000));
    }
    let frame = client.blocking_recv().unwrap();
    own.client.shutdown();
    assert_eq!(block_for(Duration::from_secs(10), client.closed()).expect("stopped").kind(), ErrorKind::Stopped);
    for sent in sents {
        block_for(Duration::from_secs(10), sent).expect("a result").ok();
    }
    let end = block_for(Duration::from_secs(10), server.closed()).expect("the peer hears of it");
    // UCX's own tcp lane calls a closed peer a timeout.
    std::assert_matches!(end.kind(), ErrorKind::Reset | ErrorKind::PeerClosed | ErrorKind::TimedOut, "{end}");
    assert_eq!(check_numbered(frame), (1, 0));
    assert!(client.try_send(&b"late"[..]).is_err());
    let late = own.client.connect(own.backend.address(), ConnectionConfig::default());
    assert_eq!(block_for(Duration::from_secs(10), late).expect("refused").unwrap_err().kind(), ErrorKind::Stopped);
    drop((client, server));
    testkit::bed::finish(&own.server);
}

/// The server sends something and closes before the client looks at its connection. That opened, all the same.
fn close_before_the_client_looks(bed: &Bed) {
    let mut listener = bed.listen_as(&ConnectionConfig::default());
    let connecting = bed.connect(listener.local_address(), dialling(bed));
    let server = listener.blocking_accept().unwrap();
    server.try_send(&b"the time"[..]).unwrap();
    // The client has answered the goodbye.
    block_on(server.close()).unwrap();
    let mut client = connecting.blocking().expect("it opened");
    assert_eq!(client.blocking_recv().unwrap().head, "the time");
    assert_eq!(client.blocking_recv().unwrap_err().kind(), ErrorKind::PeerClosed);
}

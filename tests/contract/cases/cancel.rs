//! Futures dropped at any moment lose nothing and leak nothing.

use std::{pin::pin, thread, time::Duration};

use bytes::BytesMut;
use fastrand::Rng;
use ucrpc_transport::{Announcement, Body, Connection, ConnectionConfig, Frame, RecvBuf, RecvPlan, SendError};

use super::Case;
use crate::{
    bed::{Bed, dialling},
    tools::{block_for, block_on, check_numbered, numbered, poll_times, scaled},
};

pub const CASES: &[Case] = &[
    Case::all("dropping_a_connect_leaves_nothing_open", drop_connecting).and_auto(),
    Case::all("dropping_an_accept_loses_no_connection", drop_accept),
    Case::all("dropping_a_recv_loses_no_frame", drop_recv),
    Case::all("a_dropped_send_has_sent_its_frame_or_not", drop_send_wait),
    Case::all("a_close_goes_on_without_its_future", drop_close_and_sent),
    Case::all("a_fetch_goes_on_without_its_future", drop_fetch),
    Case::all("both_ends_can_be_dropped_with_data_in_flight", drop_connection_with_data_in_flight),
    Case::all("a_listener_can_be_dropped_with_connections_waiting", drop_dialled_and_listener),
];

/// Waits for a different time in each round, so that the other threads are at another point.
fn pause(rng: &mut Rng) {
    match rng.u64(..4) {
        0 => {}
        1 => thread::yield_now(),
        2 => (0..rng.u64(..20_000)).for_each(|_| std::hint::spin_loop()),
        _ => thread::sleep(Duration::from_micros(rng.u64(..3000))),
    }
}

fn drop_connecting(bed: &Bed) {
    let config = dialling(bed).linger(Duration::from_millis(500));
    let mut listener = bed.listen_as(&config);
    let mut rng = Rng::with_seed(1);
    let (rounds, mut opened) = (scaled(60, 150), 0);
    for round in 0..rounds {
        let mut connecting = pin!(bed.connect(listener.local_address(), config.clone()));
        let polls = rng.u64(..4);
        let result = poll_times(connecting.as_mut(), polls, &mut rng);
        pause(&mut rng);
        if let Some(connection) = result {
            connection.unwrap();
            opened += 1;
        } else if round % 10 == 9 {
            block_on(connecting).unwrap();
            opened += 1;
        }
    }
    assert!(opened >= rounds / 10);
    // The server accepted some of them before they were dropped. Each of these ends.
    let client = bed.connect(listener.local_address(), config).blocking().unwrap();
    client.try_send(&b"still works"[..]).unwrap();
    let frame = loop {
        let mut server = listener.blocking_accept().unwrap();
        if let Ok(frame) = block_for(Duration::from_secs(20), server.recv()).expect("its end") {
            break frame;
        }
    };
    assert_eq!(frame.head, "still works");
}

fn drop_accept(bed: &Bed) {
    let config = dialling(bed);
    let mut listener = bed.listen_as(&config);
    let mut rng = Rng::with_seed(2);
    for _ in 0..30 {
        let connecting = bed.connect(listener.local_address(), config.clone());
        let mut accepted = None;
        while accepted.is_none() {
            let polls = rng.u64(..3);
            accepted = poll_times(pin!(listener.accept()), polls, &mut rng);
            pause(&mut rng);
        }
        let (client, mut server) = (connecting.blocking().unwrap(), accepted.unwrap().unwrap());
        client.try_send(&b"hello"[..]).unwrap();
        assert_eq!(server.blocking_recv().unwrap().head, "hello");
    }
}

fn drop_recv(bed: &Bed) {
    let (client, mut server) = bed.pair(&ConnectionConfig::default());
    let (sender, count) = (client.sender(), 400);
    let sending = thread::spawn(move || {
        let mut rng = Rng::with_seed(3);
        for i in 0..count {
            block_on(sender.send(numbered(0, i, 8, rng.usize(..60_000)))).unwrap();
            pause(&mut rng);
        }
    });
    let (mut rng, mut next) = (Rng::with_seed(4), 0);
    while next < count {
        let polls = rng.u64(..3);
        match poll_times(pin!(server.recv()), polls, &mut rng) {
            Some(frame) => {
                assert_eq!(check_numbered(frame.unwrap()), (0, next));
                next += 1;
            }
            None => pause(&mut rng),
        }
    }
    sending.join().unwrap();
}

/// If a `send` is dropped, its frame was sent exactly if the future was ready.
fn drop_send_wait(bed: &Bed) {
    let config = ConnectionConfig::default().send_queue_frames(2).recv_window_frames(4).recv_window_bytes(100_000);
    let (client, mut server) = bed.pair(&config);
    let receiving = thread::spawn(move || {
        let (mut rng, mut got) = (Rng::with_seed(5), Vec::new());
        while let Ok(frame) = server.blocking_recv() {
            got.push(check_numbered(frame).1);
            if rng.u64(..8) == 0 {
                pause(&mut rng);
            }
        }
        got
    });
    let (mut rng, mut sent, mut dropped) = (Rng::with_seed(6), Vec::new(), 0);
    for i in 0..600 {
        let polls = rng.u64(..3);
        let frame = numbered(0, i, 8, rng.usize(..30_000));
        let mut sending = pin!(client.send(frame));
        let early = poll_times(sending.as_mut(), polls, &mut rng);
        let done = if early.is_none() && i % 4 == 0 { Some(block_on(sending)) } else { early };
        match done {
            Some(result) => {
                result.unwrap();
                sent.push(i);
            }
            None => dropped += 1,
        }
        let polls = rng.u64(..2);
        let _ = poll_times(pin!(client.ready()), polls, &mut rng);
    }
    block_on(client.close()).unwrap();
    assert_eq!(receiving.join().unwrap(), sent);
    assert!(dropped > 50 && sent.len() > 50, "{dropped} dropped, {} sent", sent.len());
}

/// A close continues without its future, and so does a tracked frame.
fn drop_close_and_sent(bed: &Bed) {
    let mut rng = Rng::with_seed(7);
    for round in 0..20 {
        let (client, mut server) = bed.pair(&ConnectionConfig::default());
        for i in 0..20 {
            let sent = client.send_tracked(numbered(0, i, 8, 30_000)).unwrap();
            if i % 2 == 0 {
                let polls = rng.u64(..3);
                let _ = poll_times(pin!(sent), polls, &mut rng);
            }
        }
        let polls = 1 + rng.u64(..3);
        let _ = poll_times(pin!(client.close()), polls, &mut rng);
        let _ = poll_times(pin!(client.closed()), polls, &mut rng);
        assert!(client.try_send(&b"late"[..]).is_err(), "round {round}: a close that was polled has begun");
        for i in 0..20 {
            assert_eq!(check_numbered(server.blocking_recv().unwrap()), (0, i));
        }
        assert!(server.blocking_recv().is_err());
        block_for(Duration::from_secs(10), client.closed()).expect("closed without the future");
    }
}

/// A dropped fetch continues into memory that it owns, and later frames are not disturbed.
fn drop_fetch(bed: &Bed) {
    let planner = |_: &Announcement<'_>| RecvPlan::Later;
    let config = ConnectionConfig::default().planner(planner);
    let (client, mut server) = bed.pair(&config);
    let (mut rng, mut fetched) = (Rng::with_seed(8), 0);
    for i in 0..120 {
        let len = [300, 20_000, 300_000, 2 << 20][rng.usize(..4)];
        client.try_send(numbered(0, i, 8, len)).unwrap();
        client.try_send(numbered(1, i, 8, 0)).unwrap();
        let frame = server.blocking_recv().unwrap();
        let Body::Pending(pending) = frame.body else { panic!("later") };
        let fetch = match i % 2 {
            0 => pending.fetch(RecvBuf::Bytes(BytesMut::zeroed(len))),
            _ => pending.fetch_pooled(),
        };
        let polls = rng.u64(..4);
        let mut fetch = pin!(fetch);
        let early = poll_times(fetch.as_mut(), polls, &mut rng);
        let done = if early.is_none() && i % 5 == 0 { Some(block_on(fetch)) } else { early };
        if let Some(buf) = done {
            assert_eq!(check_numbered(Frame::new(frame.head, Body::Buf(buf.unwrap()))), (0, i));
            fetched += 1;
        }
        assert_eq!(check_numbered(server.blocking_recv().unwrap()), (1, i));
    }
    assert!(fetched >= 24);
}

/// Both ends are dropped while frames are queued, on the way, and received but unread.
fn drop_connection_with_data_in_flight(bed: &Bed) {
    let config = ConnectionConfig::default().linger(Duration::from_millis(300)).recv_window_frames(64);
    let mut listener = bed.listen_as(&config);
    let mut rng = Rng::with_seed(9);
    let fill = |end: &Connection, rng: &mut Rng| {
        for i in 0..rng.u64(..200) {
            match end.try_send(numbered(0, i as u32, 8, rng.usize(..100_000))) {
                Ok(()) | Err(SendError::Full(_)) => {}
                // This side already knows that the other one was dropped.
                Err(SendError::Closed(..)) => break,
                Err(other) => panic!("{other:?}"),
            }
        }
    };
    for round in 0..testkit::scale::for_device(scaled(10, 40)) {
        let (client, mut server) = bed.pair_on(&mut listener, &config);
        fill(&client, &mut rng);
        fill(&server, &mut rng);
        pause(&mut rng);
        for i in 0..rng.u64(..4) {
            if let Ok(Some(frame)) = server.try_recv() {
                assert_eq!(check_numbered(frame), (0, i as u32));
            } else {
                break;
            }
        }
        if round % 2 == 0 {
            drop(client);
            pause(&mut rng);
            fill(&server, &mut rng);
            drop(server);
        } else {
            drop(server);
            pause(&mut rng);
            fill(&client, &mut rng);
            drop(client);
        }
    }
}

/// A listener can be dropped while it has handshakes and connections that nobody has accepted.
fn drop_dialled_and_listener(bed: &Bed) {
    let mut rng = Rng::with_seed(10);
    for _ in 0..25 {
        let mut listener = bed.listen_as(&ConnectionConfig::default());
        let dial = || bed.connect(listener.local_address(), ConnectionConfig::default());
        let mut dialled: Vec<_> = (0..4).map(|_| dial().into_connection()).collect();
        let polls = rng.u64(..3);
        let accepted = poll_times(pin!(listener.accept()), polls, &mut rng);
        pause(&mut rng);
        drop(listener);
        for client in &mut dialled {
            // It ends when the listener is dropped, whether it was open or not. The accepted one stays open.
            if accepted.is_none() {
                block_for(Duration::from_secs(10), client.closed()).expect("the listener is gone");
            }
        }
        if let Some(accepted) = accepted {
            block_on(accepted.unwrap().close()).unwrap();
        }
    }
}

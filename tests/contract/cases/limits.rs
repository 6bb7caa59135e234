//! The limits that both sides agree on for messages and heads, and the limit of connections.

use std::time::Duration;

use bytes::Bytes;
use ucrpc_transport::{Body, ConnectionConfig, DispatcherConfig, ErrorKind, Frame, SendError};

use super::Case;
use crate::{
    bed::{Bed, bed_with, dialling, listening},
    tools::{Sum, block_for, block_on, exchange, random_bytes, while_paused},
};

pub const CASES: &[Case] = &[
    Case::all("each_side_keeps_the_limits_of_its_peer", limits_are_agreed).and_auto(),
    Case::all("a_frame_sent_too_early_and_too_large_ends_the_connection", too_large_before_open),
    Case::all("connections_above_the_limit_are_refused", too_many_connections),
    Case::all("a_full_accept_queue_makes_clients_wait", accept_queue),
];

/// Each side's limit applies to the frames that it receives. The sender gets a larger frame back, and nothing else
/// happens.
fn limits_are_agreed(bed: &Bed) {
    let config = |max_message, max_head| ConnectionConfig::default().max_message(max_message).max_head(max_head);
    let (mut client, mut server) = bed.pair_with(&config(100_000, 3000), &config(40_000, 500));
    assert_eq!((client.info().unwrap().max_message, client.info().unwrap().max_head), (40_000, 500));
    assert_eq!((server.info().unwrap().max_message, server.info().unwrap().max_head), (100_000, 3000));
    let (to_server, to_client) = (client.sender(), server.sender());
    for (sender, receiver, largest, head) in
        [(&to_server, &mut server, 40_000, 500), (&to_client, &mut client, 100_000, 3000)]
    {
        for (head, total, fits) in
            [(head, largest, true), (head, largest + 1, false), (head + 1, head + 2, false), (0, largest + 1, false)]
        {
            let (head, body) = (random_bytes(1, head), random_bytes(2, total - head));
            let sum = Sum::of(&head, &body);
            if fits {
                exchange(sender, receiver, head, body);
                continue;
            }
            let frame = || Frame::new(head.clone(), body.clone());
            let Err(SendError::TooLarge(back, error)) = sender.try_send(frame()) else { panic!("too large") };
            assert_eq!((Sum::of_frame(back), error.kind()), (sum, ErrorKind::Limit));
            assert!(error.text().contains(&largest.to_string()), "{error}");
            assert_eq!(block_on(sender.send(frame())).unwrap_err().kind(), ErrorKind::Limit);
            let Err(SendError::TooLarge(..)) = sender.send_tracked(frame()) else { panic!("too large") };
            // In several pieces it is just as large.
            let pieces = Body::Segments(vec![body.slice(..body.len() / 2), body.slice(body.len() / 2..)]);
            let Err(SendError::TooLarge(..)) = sender.try_send(Frame::new(head.clone(), pieces)) else {
                panic!("large")
            };
        }
        exchange(sender, receiver, Bytes::from_static(b"still open"), Body::Empty);
    }
}

/// Before the connection is open, the sender does not know the limit. A larger frame then ends the connection. The
/// sender learns the reason, and the peer never sees the frame.
fn too_large_before_open(bed: &Bed) {
    let mut listener = bed.listen_as(&ConnectionConfig::default().max_message(10_000));
    let (client, tracked) = while_paused(&bed.client, || {
        let client = bed.client.connect(listener.local_address(), dialling(bed)).into_connection();
        let tracked = client.send_tracked(vec![1; 20_000]);
        (client, tracked)
    });
    let (tracked, mut server) = (tracked.unwrap(), listener.blocking_accept().unwrap());
    let end = block_for(Duration::from_secs(10), client.closed()).expect("an end");
    assert_eq!(end.kind(), ErrorKind::Limit, "{end}");
    block_for(Duration::from_secs(10), tracked).expect("a result").unwrap_err();
    let error = block_for(Duration::from_secs(10), server.recv()).expect("an end").unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Reset, "{error}");
}

fn too_many_connections(bed: &Bed) {
    let limited = DispatcherConfig::default().max_connections(5);
    let own = bed_with(bed.backend, &limited, &DispatcherConfig::default());
    let mut listener = own.listen_as(&ConnectionConfig::default());
    let pairs: Vec<_> = (0..5).map(|_| own.pair_on(&mut listener, &ConnectionConfig::default())).collect();
    let refused = own.client.connect(listener.local_address(), ConnectionConfig::default()).blocking().unwrap_err();
    std::assert_matches!(refused.kind(), ErrorKind::Reset | ErrorKind::Refused | ErrorKind::Limit, "{refused}");
    let from_full = own.server.connect(listener.local_address(), ConnectionConfig::default()).blocking().unwrap_err();
    assert_eq!(from_full.kind(), ErrorKind::Limit, "{from_full}");
    for (client, mut server) in pairs {
        exchange(&client.sender(), &mut server, Bytes::from_static(b"not disturbed"), random_bytes(2, 5_000));
        block_on(client.close()).unwrap();
        block_on(server.closed());
    }
    crate::tools::eventually("there is room again", || own.server.stats().connections == 0);
    drop(own.pair_on(&mut listener, &ConnectionConfig::default()));
    drop(listener);
    own.finish();
}

/// Nobody accepts, so the queue fills up to its limit, and later clients wait or are refused. After that, accepting
/// works again.
fn accept_queue(bed: &Bed) {
    let mut listener = bed.listen(listening(bed).accept_queue(3));
    let dial = || bed.client.connect(listener.local_address(), dialling(bed)).into_connection();
    let clients: Vec<_> = (0..12).map(|_| dial()).collect();
    crate::tools::eventually("the queue is full", || clients.iter().filter(|c| c.is_open()).count() >= 3);
    // Sockets wait in the kernel's queue. `mem://` has none, and refuses the client.
    let (least, mut served) = (if bed.backend.has_socket() { 12 } else { 3 }, 0);
    while let Some(server) =
        block_for(Duration::from_millis(if served < least { 20_000 } else { 100 }), listener.accept())
    {
        server.unwrap().try_send(&b"served"[..]).unwrap();
        served += 1;
    }
    assert!((least..=12).contains(&served), "{served} were served");
    for client in clients {
        match block_for(Duration::from_secs(10), client.opened()).expect("open or refused") {
            Ok(()) => {}
            Err(error) => assert!(matches!(error.kind(), ErrorKind::Refused | ErrorKind::PeerClosed), "{error}"),
        }
    }
}

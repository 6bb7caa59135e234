//! The stall watchdog names the side that is responsible when nothing moves.

use std::{
    thread,
    time::{Duration, Instant},
};

use bytes::Bytes;
use testkit::bed::with_long_deadlines;
use testkit::wait::{Wait, holds};
use ucrpc_transport::{
    Announcement, Connection, ConnectionConfig, Dispatcher, DispatcherConfig, Frame, Keepalive, ListenConfig,
    LocalDispatcher, PoolConfig, RecvPlan, SendError, Stall,
};

use super::Case;
use crate::{
    bed::{Bed, POOL_BUFFER, bed_with, suits},
    tools::{block_on, check_numbered, numbered},
};

pub const CASES: &[Case] = &[
    Case::all("a_stall_names_the_application_that_does_not_read", stalled_application).and_auto(),
    Case::all("a_stall_names_the_pool_that_is_used_up", stalled_pool),
    Case::all("a_stall_names_the_path_that_takes_nothing", stalled_path),
    Case::all("slow_and_idle_connections_are_not_stalled", not_stalled),
];

/// The watchdog looks once per interval. The deadline is long, because one side is blocked here.
fn watched() -> ConnectionConfig {
    ConnectionConfig::default()
        .keepalive(Keepalive { interval: Duration::from_millis(100), deadline: Duration::from_secs(60) })
}

fn becomes(what: &str, connection: &Connection, wanted: Option<Stall>) {
    let start = Instant::now();
    let wait = Wait::up_to(Duration::from_secs(15)).every(Duration::from_millis(5));
    wait.blocking(&format!("{what} reports {wanted:?}"), || {
        holds(connection.stalled() == wanted, || (connection.stalled(), connection.stats()))
    });
    println!("{what}: {wanted:?} after {:?}", start.elapsed());
}

/// Keeps the queue full until the sender reports this stall. Returns how many frames it has sent.
fn fill(client: &Connection, body: usize, wanted: Stall) -> u32 {
    let (mut sent, start) = (0, Instant::now());
    loop {
        match client.try_send(numbered(0, sent, 8, body)) {
            Ok(()) => sent += 1,
            Err(SendError::Full(_)) if client.stalled() == Some(wanted) => return sent,
            Err(SendError::Full(_)) => {
                assert!(
                    start.elapsed() < Duration::from_secs(60),
                    "{:?} instead of {wanted:?}, {:?}",
                    client.stalled(),
                    client.stats()
                );
                thread::sleep(Duration::from_millis(1));
            }
            Err(other) => panic!("{other:?}"),
        }
    }
}

/// The server's application does not receive. The server reports itself, and the client reports its peer.
fn stalled_application(bed: &Bed) {
    let config = watched().recv_window_frames(20).send_queue_frames(20);
    let (client, mut server) = bed.pair(&config);
    assert_eq!((client.stalled(), server.stalled()), (None, None));
    let sent = fill(&client, 1000, Stall::PeerApplication);
    becomes("the receiving side", &server, Some(Stall::Application));

    for i in 0..sent {
        assert_eq!(check_numbered(server.blocking_recv().unwrap()), (0, i));
    }
    becomes("the receiving side, later", &server, None);
    becomes("the sending side, later", &client, None);
}

/// Bodies wait for the application until the pool's quota is used up. The next body waits.
fn stalled_pool(bed: &Bed) {
    let pool = PoolConfig::default().receive_quota(3 * POOL_BUFFER);
    let server = DispatcherConfig::default().pool(pool);
    let bed = bed_with(bed.backend, &server, &DispatcherConfig::default());
    let planner = |_: &Announcement<'_>| RecvPlan::Pool;
    let config = watched().planner(planner).rendezvous_from(16 << 10);
    let (client, mut server) = bed.pair(&config);
    for i in 0..4 {
        client.try_send(numbered(0, i, 8, 1 << 20)).unwrap();
    }
    becomes("the receiving side", &server, Some(Stall::Pool));
    for i in 0..4 {
        assert_eq!(check_numbered(server.blocking_recv().unwrap()), (0, i));
    }
    becomes("the receiving side, later", &server, None);
    drop((client, server));
    bed.finish();
}

/// The peer's dispatcher is blocked, so its socket or its UCX accepts nothing.
fn stalled_path(bed: &Bed) {
    let config = watched().recv_window_bytes(1 << 30).recv_window_frames(60_000).send_queue_bytes(16 << 20);
    let config = with_long_deadlines(config);
    let server = DispatcherConfig::default().name("stands still");
    let local = LocalDispatcher::new(suits(bed.backend, &server)).expect("a dispatcher");
    let handle = local.handle();
    let (mut client, mut server) = local.block_on(async {
        let listen = ListenConfig::default().connection(config.clone());
        let mut listener = handle.listen(bed.backend.address(), listen).expect("listens");
        let connecting = bed.client.connect(listener.local_address(), config.clone());
        let server = listener.accept().await.expect("accepts");
        let client = thread::spawn(|| connecting.blocking());
        while !client.is_finished() {
            handle.sleep_until(Instant::now() + Duration::from_millis(1)).await;
        }
        let client = client.join().expect("no panic").expect("connects");

        // A sender that reads nothing until it can send again is not the cause.
        server.send(Frame::new("unread", Bytes::new())).await.expect("room");
        while client.stats().frames_received == 0 {
            handle.sleep_until(Instant::now() + Duration::from_millis(1)).await;
        }
        (client, server)
    });
    let sent = fill(&client, 100_000, Stall::Path);
    client.blocking_recv().unwrap();
    local.block_on(async {
        for i in 0..sent {
            assert_eq!(check_numbered(server.recv().await.unwrap()), (0, i));
        }
    });
    // Keepalive may still send PINGs.
    let watch = thread::spawn(move || {
        becomes("the sending side, later", &client, None);
        client
    });
    local.block_on(async {
        while !watch.is_finished() {
            handle.sleep_until(Instant::now() + Duration::from_millis(1)).await;
        }
    });
    drop((watch.join().expect("no panic"), server));
    drop_idle(&local, &handle);
}

/// Runs a dispatcher until nothing is left on it.
fn drop_idle(local: &LocalDispatcher, handle: &Dispatcher) {
    local.block_on(async {
        let deadline = Instant::now() + Duration::from_secs(20);
        while handle.stats().connections > 0 {
            assert!(Instant::now() < deadline, "{:?}", handle.stats());
            handle.sleep_until(Instant::now() + Duration::from_millis(1)).await;
        }
    });
    assert_eq!(handle.stats().wake_detector_hits, 0);
}

/// Connections that are slow or idle are not stalled.
fn not_stalled(bed: &Bed) {
    let config = watched().recv_window_frames(4).send_queue_frames(4);
    let (client, mut server) = bed.pair(&config);
    let sender = client.sender();
    let sending = thread::spawn(move || {
        for i in 0..40 {
            block_on(sender.send(Frame::new(Bytes::new(), vec![i; 5000]))).unwrap();
        }
    });
    // If a busy machine holds up a thread for an interval, a stall is real. Each report lasts for five of these samples.
    let mut stalled = 0;
    for _ in 0..40 {
        thread::sleep(Duration::from_millis(20));
        stalled += u32::from((client.stalled(), server.stalled()) != (None, None));
        server.blocking_recv().unwrap();
    }
    assert!(stalled < 20, "it moves, and counted as stalled {stalled} times");
    sending.join().unwrap();
    becomes("the sending side", &client, None);
    becomes("the receiving side", &server, None);
    for _ in 0..6 {
        thread::sleep(Duration::from_millis(50));
        assert_eq!((client.stalled(), server.stalled()), (None, None), "it is idle");
    }
}

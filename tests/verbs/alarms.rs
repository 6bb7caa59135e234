//! UCX reports no progress within a transfer, which must not make a slow one look stalled.

use std::time::{Duration, Instant};

use libtest_mimic::Trial;
use testkit::{bed::with_long_deadlines, child, wait::Wait};
use ucrpc::{
    Bytes, Dispatcher, DispatcherConfig,
    transport::{ConnectionConfig, Frame, Keepalive, ListenConfig},
};

use crate::store::PATIENCE;

pub fn trials() -> Vec<Trial> {
    vec![child::trial("alarms/a_slow_transfer_is_no_stall".to_owned(), &[("CARD_GBIT", "1"), ("UCX_TLS", "rc")])]
}

pub async fn run() {
    let [near, far] = [(); 2].map(|()| Dispatcher::spawn(DispatcherConfig::default()).expect("a dispatcher"));
    let keepalive = Keepalive { interval: Duration::from_millis(50), deadline: PATIENCE };
    let config = with_long_deadlines(ConnectionConfig::default()).keepalive(keepalive).send_queue_bytes(1 << 30);
    let mut listener =
        far.listen("ucx://127.0.0.1:0", ListenConfig::default().connection(config.clone())).expect("a port");
    let client = near.connect(listener.local_address(), config).await.expect("a connection");
    let server = listener.accept().await.expect("a client");

    // The first takes all credit, and at the card's rate at least ten intervals.
    let body = Bytes::from(vec![1; 60 << 20]);
    let earliest_end = Instant::now() + 10 * keepalive.interval;
    for _ in 0..3 {
        client.send(Frame::new("", body.clone())).await.expect("room in the queue");
    }

    // This stays unread, like a request to a server whose responses wait.
    server.send(Frame::new("request", Bytes::new())).await.expect("room in the queue");

    let has_arrived = || {
        let stall = client.stalled();
        assert!(stall.is_none() || Instant::now() >= earliest_end, "{stall:?}");
        server.stats().frames_received > 0
    };
    let wait = Wait::up_to(PATIENCE).every(Duration::from_millis(5));
    wait.until("the first frame arrives", has_arrived).await;
    wait.until("a stall is reported once nothing moves", || client.stalled().is_some()).await;
}

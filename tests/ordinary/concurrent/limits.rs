//! A call that only waits for a worker is not refused by a limit.

use std::sync::atomic::Ordering::SeqCst;

use testkit::wait::until;
use ucrpc::{CompressType, ServerBuilder};

use super::service::{PoolServer, Step::*, request};
use crate::case::{EchoRequest, Over};

pub async fn calls_wait_for_a_place_that_a_working_handler_has(over: &'static Over) {
    let limits: [fn(ServerBuilder) -> ServerBuilder; 3] = [
        |server| server.max_concurrency(4),
        |server| server.max_method_concurrency("Echo", "Echo", 4),
        |server| server.max_running_bytes(4500),
    ];
    for (limit, calls) in limits.into_iter().zip([16, 16, 8]) {
        let scene = PoolServer::with(over, limit).await;
        let blocking = EchoRequest { payload: vec![0; 1000].into(), ..request(Block, 0) };
        let all = scene.start_both(calls, &blocking);
        until("four block, and the others wait", || {
            (scene.state.blocked.load(SeqCst), scene.server.stats().queued) == (4, calls as u64 - 4)
        })
        .await;
        assert_eq!(scene.server.stats().running, 4);
        scene.finish(all).await;
        for _ in 0..10 {
            scene
                .finish(scene.start_both(calls, &EchoRequest { payload: blocking.payload.clone(), ..request(Work, 1) }))
                .await;
        }
        assert_eq!(scene.server.stats().limited, 0);
    }
}

/// The first handler may be waiting for the third call, as the head of a chain of replicas does.
pub async fn a_large_request_that_waits_for_memory_holds_up_no_call_that_fits(over: &'static Over) {
    let scene = PoolServer::with(over, |server| server.max_running_bytes(10_000)).await;
    let sized = |len, step| EchoRequest { payload: vec![0; len].into(), ..request(step, 0) };
    let mut calls = vec![scene.start(sized(3000, Block))];
    scene.until_blocked(1).await;
    calls.push(scene.start(sized(8000, Work)));
    until("the large one waits", || scene.server.stats().queued == 1).await;

    scene.start(sized(3000, Work)).await.unwrap().unwrap();
    scene.finish(calls).await;
}

pub async fn a_limited_method_holds_up_no_other(over: &'static Over) {
    let scene = PoolServer::with(over, |server| server.max_method_concurrency("Echo", "Echo", 2)).await;
    let calls = scene.start_both(200, &request(Block, 0));
    until("two block, and the others wait", || {
        (scene.state.blocked.load(SeqCst), scene.server.stats().queued) == (2, 198)
    })
    .await;

    // These are more than the connection's window holds.
    let flood: Vec<_> = (0..1500).map(|_| scene.start(request(Block, 0))).collect();
    until("the flood waits", || scene.server.stats().queued == 1698).await;
    scene.call_other_method().await;

    flood.iter().for_each(|call| call.abort());
    until("its cancellations are read", || scene.server.stats().queued == 198).await;
    scene.finish(calls).await;
}

/// To the server, a client that sends all this at once looks like one that wants to fill its memory.
pub async fn a_flood_of_calls_without_a_place_meets_backpressure(over: &'static Over) {
    for (calls, len, most_queued) in [(1300, 0, 1025), (100, 100_000, 11)] {
        let scene = PoolServer::with(over, |server| server.max_concurrency(1).max_running_bytes(1 << 20)).await;
        let blocking = EchoRequest { payload: vec![0; len].into(), ..request(Block, 0) };
        let all: Vec<_> = (0..calls).map(|_| scene.start(blocking.clone())).collect();
        until("the queue is full", || {
            scene.state.blocked.load(SeqCst) == 1 && scene.server.stats().queued >= most_queued
        })
        .await;
        tokio::time::sleep(std::time::Duration::from_millis(100)).await;
        assert_eq!(scene.server.stats().queued, most_queued);
        scene.finish(all).await;
    }
}

/// The limit has room for two of the messages, which are small before decompression.
pub async fn compressed_requests_wait_for_memory(over: &'static Over) {
    let scene = PoolServer::with(over, |server| server.max_running_bytes(5 << 20)).await;
    let blocking = EchoRequest { payload: vec![0; 2 << 20].into(), ..request(Block, 0) };
    let start = |_| tokio::spawn(scene.client.echo(blocking.clone()).compress(CompressType::Snappy).into_future());
    let calls = (0..12).map(start).collect();
    until("two block, and the others wait", || {
        (scene.state.blocked.load(SeqCst), scene.server.stats().queued) == (2, 10)
    })
    .await;
    scene.finish(calls).await;
    let too_large = EchoRequest { payload: vec![0; 6 << 20].into(), ..request(Work, 0) };
    let status = scene.client.echo(too_large).compress(CompressType::Snappy).await.unwrap_err();
    assert!(status.message().contains("max_running_bytes"), "{status}");
}

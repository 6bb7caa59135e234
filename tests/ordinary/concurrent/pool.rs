//! Slow methods run on the pool, and quick ones in place.

use std::{
    sync::atomic::Ordering::SeqCst,
    time::{Duration, Instant},
};

use bytes::Bytes;
use futures_util::{StreamExt, future::join_all};
use testkit::{scale::scaled, wait::until};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use ucrpc::{Code, CompressType, Deadline, ServerInterceptor, Streaming};

use super::service::{PoolServer, Step::*, WORKERS, is_from_pool, request};
use crate::case::{EchoRequest, Over};

pub async fn blocked_handlers_delay_no_other_call_of_their_connection(over: &'static Over) {
    let scene = PoolServer::new(over).await;
    let blocked = scene.start_both(8, &request(Block, 0));
    scene.until_blocked(8).await;
    for _ in 0..100 {
        scene.call_other_method().await;
        scene.client.echo(request(Work, 0)).await.unwrap();
        scene.grpc.echo(request(Work, 0)).await.unwrap();
    }
    scene.finish(blocked).await;
}

pub async fn handlers_that_block_after_an_await_delay_no_other_call(over: &'static Over) {
    let scene = PoolServer::new(over).await;
    scene.until_in_place().await;
    while !is_from_pool(&scene.client.echo(request(AwaitAndWork, 5)).await.unwrap()) {}
    let blocked = scene.start_both(8, &request(AwaitAndBlock, 1));
    scene.until_blocked(8).await;
    scene.call_other_method().await;
    scene.finish(blocked).await;
}

pub async fn a_method_moves_to_the_pool_and_returns_by_itself(over: &'static Over) {
    let scene = PoolServer::new(over).await;
    assert!(is_from_pool(&scene.client.echo(request(Work, 0)).await.unwrap()), "nothing is known of the method");
    for _ in 0..2 {
        scene.until_in_place().await;
        for _ in 0..2 {
            scene.client.echo(request(Work, 6)).await.unwrap();
        }
        assert!(is_from_pool(&scene.grpc.echo(request(Work, 6)).await.unwrap()), "two slow calls are enough");
    }
}

pub async fn a_waiting_handler_moves_when_its_method_turns_slow(over: &'static Over) {
    let scene = PoolServer::new(over).await;
    let mut waiting = Vec::new();
    // A busy machine can send the method back to the pool at any time, so this goes on until a call has started in place.
    loop {
        scene.until_in_place().await;
        let (pooled, started) = (scene.server.stats().pooled, scene.state.started.load(SeqCst));
        waiting.extend(scene.start_both(2, &request(Await, 0)));
        until("both have started", || scene.state.started.load(SeqCst) == started + 2).await;
        if scene.server.stats().pooled == pooled {
            break;
        }
    }
    for _ in 0..5 {
        scene.client.echo(request(Work, 6)).await.unwrap();
    }
    scene.state.open();
    for call in waiting {
        assert!(is_from_pool(&call.await.unwrap().unwrap()));
    }
}

/// Otherwise a stream that has begun on the pool would stay there. A busy machine can send the method back to the pool at any time,
/// so this goes on until that has not happened.
pub async fn a_waiting_handler_returns_when_its_method_turns_quick(over: &'static Over) {
    loop {
        let scene = PoolServer::new(over).await;
        let waiting = scene.start_both(2, &request(Await, 0));
        until("both have started", || scene.state.started.load(SeqCst) == 2).await;
        assert_eq!(scene.server.stats().pooled, 2);
        scene.until_in_place().await;
        scene.state.open();
        if join_all(waiting).await.into_iter().all(|end| !is_from_pool(&end.unwrap().unwrap())) {
            return scene.finish(Vec::new()).await;
        }
    }
}

/// Gives the calls with this metadata a deadline that only the server knows.
struct Shortens;

impl ServerInterceptor for Shortens {
    fn request(&self, cx: &mut ucrpc::CallContext) -> Result<(), ucrpc::Status> {
        if cx.metadata().get("short").is_some() {
            cx.limit_deadline(Deadline::after(Instant::now(), Duration::from_millis(20)));
        }
        Ok(())
    }
}

pub async fn deadlines_and_cancellations_take_effect_while_all_workers_block(over: &'static Over) {
    let scene = PoolServer::with(over, |server| server.max_workers(WORKERS).interceptor(Shortens)).await;
    let mut blocked = scene.start_both(WORKERS, &request(Block, 0));
    scene.until_blocked(WORKERS).await;
    let of_brpc = scene.client.echo(request(Work, 0)).metadata("short", "").await.unwrap_err();
    let of_grpc = scene.grpc.echo(request(Work, 0)).metadata("short", "").await.unwrap_err();
    assert_eq!([of_brpc.code(), of_grpc.code()], [Code::ERPCTIMEDOUT; 2]);
    assert_eq!(of_brpc.origin(), ucrpc::Origin::Server, "its handler has not started");
    let queued = scene.start_both(2, &request(Work, 0));
    until("only these are in the queue", || scene.server.stats().queued == 2).await;
    queued.iter().for_each(|call| call.abort());
    blocked.drain(..2).for_each(|call| call.abort());
    until("two queued and two blocked calls are cancelled", || scene.server.stats().cancelled == 4).await;
    until("calls that never started have freed their places", || {
        (scene.server.stats().running, scene.server.stats().queued) == (WORKERS as u64, 0)
    })
    .await;
    scene.finish(blocked).await;
    assert_eq!(scene.state.started.load(SeqCst), WORKERS, "no handler starts after its call has ended");
    assert_eq!(scene.server.stats().expired, 2);
}

/// Makes the dispatcher late: the call with the metadata `late` has expired when a worker sees it, and the one with `hold` keeps the
/// timers from firing.
struct Delays;

impl ServerInterceptor for Delays {
    fn request(&self, cx: &mut ucrpc::CallContext) -> Result<(), ucrpc::Status> {
        if cx.metadata().get("late").is_some() {
            cx.limit_deadline(Deadline::after(Instant::now(), Duration::from_millis(100)));
        }
        if cx.metadata().get("hold").is_some() {
            std::thread::sleep(Duration::from_millis(400));
        }
        Ok(())
    }
}

pub async fn a_call_that_a_worker_found_expired_frees_its_place_while_all_workers_block(over: &'static Over) {
    let scene =
        PoolServer::with(over, |server| server.max_workers(1).all_methods_blocking(true).interceptor(Delays)).await;
    let marked =
        |name| tokio::spawn(scene.client.echo(request(Work, 0)).metadata(name, "").max_attempts(1).into_future());

    let first = scene.start(request(Work, 200));
    let late = marked("late");
    let blocked = scene.start(request(Block, 0));
    until("they have arrived", || scene.server.stats().pooled == 3 || late.is_finished()).await;
    let last = marked("hold");

    assert_eq!(late.await.unwrap().unwrap_err().code(), Code::ERPCTIMEDOUT);
    first.await.unwrap().unwrap();
    scene.until_blocked(1).await;
    until("only two calls have a place", || scene.server.stats().running == 2).await;
    scene.finish(vec![blocked, last]).await;
}

pub async fn calls_that_no_worker_has_started_may_go_elsewhere(over: &'static Over) {
    let scene = PoolServer::with(over, |server| server.max_workers(WORKERS)).await;
    let blocked: Vec<_> = (0..WORKERS).map(|_| scene.start(request(Block, 0))).collect();
    scene.until_blocked(WORKERS).await;
    let queued: Vec<_> = (0..5).map(|_| scene.start(request(Work, 0))).collect();
    until("five wait", || scene.server.stats().queued == 5).await;
    let callers = async {
        for (calls, did_not_run) in [(blocked, false), (queued, true)] {
            for call in calls {
                let status = call.await.unwrap().unwrap_err();
                assert_eq!(status.did_not_run(), did_not_run, "{status:?}");
            }
        }
        scene.state.open();
    };
    tokio::join!(scene.server.shutdown(Duration::ZERO), callers);
    assert_eq!(scene.state.started.load(SeqCst), WORKERS);
}

/// The other method is new, so it runs on the pool too. In one queue for all, it would come last.
pub async fn a_flood_of_one_method_delays_another_only_until_a_worker_is_free(over: &'static Over) {
    let scene = PoolServer::with(over, |server| server.max_workers(WORKERS)).await;
    let mut calls = scene.start_both(WORKERS - 1, &request(Block, 0));
    scene.until_blocked(WORKERS - 1).await;
    let flood: Vec<_> = (0..500).map(|_| scene.start(request(Work, 20))).collect();
    until("the flood has arrived", || scene.server.stats().pooled == 500 + calls.len() as u64).await;
    scene.call_other_method().await;
    assert!(scene.server.stats().queued > 0);
    calls.extend(flood);
    scene.finish(calls).await;
}

async fn page(port: u16, path: &'static str) -> String {
    let (mut socket, mut text) = (tokio::net::TcpStream::connect(("127.0.0.1", port)).await.unwrap(), String::new());
    let request = format!("GET {path} HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\n\r\n");
    socket.write_all(request.as_bytes()).await.unwrap();
    socket.read_to_string(&mut text).await.unwrap();
    text
}

pub async fn the_pages_show_a_pool_that_is_stuck(over: &'static Over) {
    let scene = PoolServer::with(over, |server| server.max_workers(WORKERS)).await;
    let (port, all) = (scene.server.address().host_port().unwrap().port, WORKERS);
    let mut blocked = scene.start_both(all - 1, &request(Block, 0));
    scene.until_blocked(all - 1).await;
    assert!(page(port, "/livez").await.starts_with("HTTP/1.1 200"), "one worker is free");
    blocked.extend(scene.start_both(1 + 2 * all, &request(Block, 0)));
    until("the others wait", || {
        scene.state.blocked.load(SeqCst) == all && scene.server.stats().queued == 2 * all as u64
    })
    .await;
    // Clients share an answer for 100 ms.
    tokio::time::sleep(Duration::from_millis(110)).await;
    assert!(page(port, "/livez").await.starts_with("HTTP/1.1 200"), "all workers are only busy");
    let (status, metrics) = (page(port, "/status").await, page(port, "/metrics").await);
    assert!(status.contains(&format!("{} calls of slow methods wait for one of {all} workers", 2 * all)), "{status}");
    assert!(metrics.contains(&format!("\nucrpc_server_busy_workers {all}\n")), "{metrics}");
    // A worker counts as stuck after 8 s.
    tokio::time::sleep(Duration::from_millis(8100)).await;
    let live = tokio::spawn(page(port, "/livez"));
    tokio::time::sleep(Duration::from_millis(300)).await;
    assert!(!live.is_finished());
    scene.finish(blocked).await;
    assert!(live.await.unwrap().starts_with("HTTP/1.1 200"));
}

fn text(len: usize) -> Bytes {
    (0..len).map(|at| b'a' + (at * at / 97 % 23) as u8).collect()
}

pub async fn large_compressed_messages_delay_no_other_call(over: &'static Over) {
    let scene = PoolServer::with(over, |server| server.max_workers(WORKERS).interceptor(Shortens)).await;
    let large = EchoRequest { payload: text(300_000), ..request(Compress, 0) };
    // With all workers blocked, the requests cannot even be decompressed. The frame behind them is read all the same.
    let blocked = scene.start_both(WORKERS, &request(Block, 0));
    scene.until_blocked(WORKERS).await;
    let calls = [
        tokio::spawn(scene.client.echo(large.clone()).compress(CompressType::Gzip).into_future()),
        tokio::spawn(scene.grpc.echo(large.clone()).compress(CompressType::Gzip).into_future()),
    ];
    until("both wait", || scene.server.stats().queued >= 3).await;
    let refused = scene.client.echo(request(Work, 0)).metadata("short", "").await.unwrap_err();
    assert!(refused.message().contains("before the handler ended"), "{refused}");
    scene.state.open();
    for call in calls {
        let response = call.await.unwrap().unwrap();
        assert!(response.payload == large.payload && is_from_pool(&response));
    }
    scene.finish(blocked).await;
    // The handler is quick, and only the compression of its response is slow.
    scene.until_in_place().await;
    while !is_from_pool(&scene.client.echo(large.clone()).await.unwrap()) {}
}

pub async fn a_panic_on_the_pool_fails_only_its_call(over: &'static Over) {
    let scene = PoolServer::with(over, |server| server.max_workers(WORKERS)).await;
    for call in scene.start_both(2 * WORKERS, &request(Panic, 1)) {
        assert_eq!(call.await.unwrap().unwrap_err().code(), Code::EINTERNAL);
    }
    let blocked = scene.start_both(WORKERS, &request(Block, 0));
    scene.until_blocked(WORKERS).await;
    scene.finish(blocked).await;
    assert_eq!(scene.server.stats().panicked, 2 * WORKERS as u64);
}

/// With `UCRPC_LONG`, this is the soak of the pool. The method is slow and quick by turns, and callers drop calls or give them
/// too little time.
pub async fn calls_of_all_kinds_end_once_with_the_right_bytes(over: &'static Over) {
    let time = Duration::from_secs(scaled(2, 60));
    let scene = PoolServer::with(over, |server| server.measure_latency(true).interceptor(Shortens)).await;
    let (begun, block) = (Instant::now(), text(1 << 20));
    let caller = async |seed| {
        let mut random = fastrand::Rng::with_seed(seed);
        while begun.elapsed() < time {
            let ms = u32::from(begun.elapsed().as_millis() % 1000 < 300 && random.bool());
            let step = [Work, Work, Work, AwaitAndWork, Compress][random.usize(..5)];
            let mut slice =
                |most: usize| block.slice(random.usize(..100)..).slice(..random.usize(..most) >> random.usize(..16));
            let (request, attachment) =
                (EchoRequest { payload: slice(100_000), ..request(step, ms) }, slice(1_000_000));
            let call = scene.client.echo(request.clone()).attachment(attachment.clone());
            match random.u8(..10) {
                0 => _ = tokio::time::timeout(Duration::from_micros(random.u64(..2000)), call).await,
                1 => match call.timeout(Duration::from_millis(2)).await {
                    Ok(response) => assert!(response.payload == request.payload),
                    Err(status) => assert!([Code::ERPCTIMEDOUT, Code::ELIMIT].contains(&status.code()), "{status}"),
                },
                2 => assert!(scene.grpc.echo(request.clone()).await.unwrap().payload == request.payload),
                3 => {
                    let messages = Streaming::iter([Ok(request.clone()), Ok(request.clone())]);
                    let answers = match random.bool() {
                        true => scene.client.chat(messages).await.unwrap().collect::<Vec<_>>().await,
                        false => scene.grpc.chat(messages).await.unwrap().collect().await,
                    };
                    let is_right = |answer: Result<crate::case::EchoResponse, _>| {
                        answer.is_ok_and(|it| it.payload == request.payload)
                    };
                    assert_eq!(answers.into_iter().map(is_right).collect::<Vec<_>>(), [true; 2]);
                }
                _ => {
                    let response = call.await.unwrap();
                    assert!(response.payload == request.payload && *response.attachment() == attachment);
                }
            }
        }
    };
    join_all((0..16).map(caller)).await;
    scene.finish(Vec::new()).await;
    let (monitor, stats) = (scene.server.monitor(), scene.server.stats());
    let ended = || monitor.latencies().iter().map(|method| method.count()).sum::<u64>();
    until("each call that has started is counted once", || ended() == scene.server.stats().started).await;
    assert!(stats.pooled > 0 && stats.panicked == 0, "{stats:?}");
    assert!(monitor.dispatchers().iter().all(|dispatcher| dispatcher.stats().wake_detector_hits == 0));
}

//! Handlers that block for long stop no other method, and a graceful stop knows of them.

use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use testkit::wait::until;
use tokio::runtime::Handle;
use tokio::time::{sleep, timeout};
use ucrpc::{Server, ServerBuilder, Streaming};

use super::service::{PoolServer, Step::*, cores, is_from_pool, request};
use crate::case::Over;
use crate::serving::LONG;

/// The first call stands for one that holds a lock across an await.
pub async fn the_pool_grows_for_handlers_that_wait_for_another_call(over: &'static Over) {
    let scene = PoolServer::new(over).await;
    let mut calls = vec![scene.start(request(AwaitAndOpen, 0))];
    until("it has started", || scene.state.started.load(SeqCst) == 1).await;

    calls.extend(scene.start_both(cores() + 50, &request(Block, 0)));
    scene.until_blocked(cores() + 50).await;
    scene.call_other_method().await;

    scene.state.resume.notify_one();
    scene.until_blocked(0).await;
    scene.finish(calls).await;
}

pub async fn a_full_pool_has_threads_for_other_methods_and_resumed_handlers(over: &'static Over) {
    let scene = PoolServer::with(over, |server| server.max_workers(32).all_methods_blocking(true)).await;
    let mut calls = vec![scene.start(request(AwaitAndOpen, 0))];
    until("it has started", || scene.state.started.load(SeqCst) == 1).await;

    calls.extend(scene.start_both(50, &request(Block, 0)));
    until("the method has its share", || (scene.state.blocked.load(SeqCst), scene.server.stats().queued) == (23, 27))
        .await;
    scene.call_other_method().await;

    scene.state.resume.notify_one();
    scene.until_blocked(0).await;
    scene.finish(calls).await;
    assert!(scene.server.stats().workers <= 32);
}

pub async fn a_method_that_is_declared_blocking_never_runs_in_place(over: &'static Over) {
    let one = PoolServer::with(over, |server| server.blocking_method("Echo", "Echo")).await;
    let all = PoolServer::with(over, |server| server.all_methods_blocking(true)).await;
    stays_on_the_pool(&one).await;
    stays_on_the_pool(&all).await;

    let error = |server: ServerBuilder| server.listen(over.listen).start().unwrap_err().to_string();
    assert!(error(Server::builder().concurrent(true).blocking_method("Echo", "Eco")).contains("Echo/Eco"));
    assert!(error(Server::builder().all_methods_blocking(true)).contains("concurrent(true)"));
    assert!(error(Server::builder().concurrent(true).max_workers(0)).contains("max_workers"));
}

pub async fn the_pool_does_not_grow_for_handlers_that_compute(over: &'static Over) {
    let scene = PoolServer::new(over).await;
    let width = cores() + 8;
    let mut calls = Vec::new();
    for started in 1..=width {
        calls.push(scene.start(request(Compute, 0)));
        until("it computes", || scene.state.started.load(SeqCst) == started).await;
    }

    calls.extend((0..20).map(|_| scene.start(request(Compute, 0))));
    until("all have arrived", || scene.server.stats().pooled == calls.len() as u64).await;
    sleep(Duration::from_millis(100)).await;

    // A thread also sleeps in a page fault.
    let started = scene.state.started.load(SeqCst);
    scene.finish(calls).await;
    assert!(started < width + 10, "{started}");
}

pub async fn a_graceful_stop_waits_for_a_handler_whose_caller_has_gone(over: &'static Over) {
    let check = async |settings: fn(ServerBuilder) -> ServerBuilder, grace| {
        let scene = PoolServer::with(over, settings).await;
        let call = scene.start(request(Block, 0));
        scene.until_blocked(1).await;
        call.abort();

        let mut stopping = Box::pin(scene.server.shutdown(grace));
        if grace == LONG {
            assert!(timeout(Duration::from_millis(2500), &mut stopping).await.is_err(), "the handler still runs");
            scene.state.open();
        }
        timeout(LONG / 2, stopping).await.unwrap();
        assert_eq!(scene.state.blocked.load(SeqCst), usize::from(grace != LONG));
        scene.state.open();
    };
    tokio::join!(
        check(|server| server, LONG),
        check(|server| server.on_runtime(Handle::current()), LONG),
        check(|server| server, Duration::from_millis(100)),
    );
}

/// The server's only dispatcher also has its timers.
pub async fn a_stuck_dispatcher_does_not_prevent_a_shutdown(over: &'static Over) {
    let dispatcher = ucrpc::Dispatcher::spawn(ucrpc::DispatcherConfig::default()).unwrap();
    let scene = PoolServer::with(over, |server| server.on(&dispatcher)).await;
    let calls = async {
        loop {
            scene.burst(BlockInPlace).await;
        }
    };
    tokio::select! {
        () = calls => {}
        () = scene.until_blocked(1) => {}
    }

    timeout(LONG / 2, scene.server.shutdown(Duration::from_millis(100))).await.unwrap();
    scene.state.open();
}

pub async fn a_method_that_has_used_a_blocking_function_stays_on_the_pool(over: &'static Over) {
    let scene = PoolServer::new(over).await;
    scene.client.echo(request(BlockingNext, 0)).await.unwrap();
    stays_on_the_pool(&scene).await;
}

async fn stays_on_the_pool(scene: &PoolServer) {
    for _ in 0..12 {
        scene.burst(Nothing).await;
    }
    assert!(is_from_pool(&scene.grpc.echo(request(Work, 0)).await.unwrap()));
    assert_eq!(scene.server.stats().pooled, scene.server.stats().started);
}

pub async fn a_flood_of_a_limited_method_gets_no_other_refused(over: &'static Over) {
    const TIMEOUT: Duration = Duration::from_millis(1000);

    let scene = PoolServer::with(over, |server| server.max_method_concurrency("Echo", "Echo", 2)).await;
    let flood = async {
        let mut ticks = tokio::time::interval(Duration::from_millis(8));
        loop {
            ticks.tick().await;
            tokio::spawn(scene.client.echo(request(Work, 50)).timeout(TIMEOUT).max_attempts(1).into_future());
        }
    };
    let others = async {
        until("the flood is being refused", || scene.server.stats().limited > 0).await;
        for _ in 0..40 {
            let call = scene.client.chat(Streaming::iter([Ok(request(Work, 20))]));
            match call.timeout(TIMEOUT).max_attempts(1).await {
                Ok(mut answers) => while answers.next().await.is_some() {},
                Err(status) => assert!(!status.message().contains("work are ahead"), "{status}"),
            }
        }
    };
    tokio::select! {
        () = flood => {}
        () = others => {}
    }
}

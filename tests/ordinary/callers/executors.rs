//! Callers get their answers, and other tasks their turns, however tokio schedules them.

use std::{
    sync::{
        Arc, Barrier,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    task::{Context, Wake},
    thread,
    time::{Duration, Instant},
};

use futures_util::future::join_all;
use testkit::wait::Wait;
use tokio::{
    runtime::{Builder, Runtime},
    task::{LocalSet, block_in_place, spawn_blocking, spawn_local},
};
use ucrpc::{Channel, Server, Streaming, WaitPolicy};

use super::{LONG, call, connect, dispatchers, request, serve};
use crate::case::{Over, echo_client::EchoClient};

/// In a debug build, callers keep the loop only with a long time for spinning.
async fn start(over: &Over) -> (Server, EchoClient) {
    let server = serve(over);
    let client = connect(over, Channel::builder(server.address())).await;
    for dispatcher in dispatchers() {
        dispatcher.set_wait_policy(WaitPolicy::Adaptive { spin: Duration::from_millis(1) });
    }
    (server, client)
}

fn runtime(workers: usize) -> Runtime {
    Builder::new_multi_thread().worker_threads(workers).enable_all().build().unwrap()
}

async fn alone_and_together(client: EchoClient) {
    for number in 2..30 {
        call(&client, number).await.unwrap();
    }
    for result in join_all((2..30).map(|number| call(&client, number))).await {
        result.unwrap();
    }
}

pub(super) async fn calls_end_on_every_kind_of_executor(over: &'static Over) {
    let (_server, client) = start(over).await;
    let calls = move || alone_and_together(client.clone());

    let run = move || {
        for is_paused in [false, true] {
            let single = Builder::new_current_thread().enable_time().start_paused(is_paused).build().unwrap();
            single.block_on(single.spawn(calls())).unwrap();
        }

        let wide = runtime(32);
        wide.block_on(wide.spawn(calls())).unwrap();
        let (handle, nested) = (wide.handle().clone(), calls());
        wide.block_on(wide.spawn(async move { block_in_place(|| handle.block_on(nested)) })).unwrap();

        // These callers have a runtime, but none of its workers is free.
        let blocked = runtime(2);
        let barrier = Arc::new(Barrier::new(3));
        for barrier in [barrier.clone(), barrier.clone()] {
            blocked.spawn(async move { (barrier.wait(), barrier.wait()) });
        }
        barrier.wait();
        LocalSet::new().block_on(&blocked, async { spawn_local(calls()).await }).unwrap();
        let (handle, nested) = (blocked.handle().clone(), calls());
        blocked.block_on(blocked.spawn_blocking(move || handle.block_on(nested))).unwrap();
        let tasks = blocked.metrics().num_alive_tasks();
        barrier.wait();
        assert_eq!(tasks, 2, "a caller has waited for a worker");
    };
    spawn_blocking(run).await.unwrap();
}

pub(super) async fn a_lone_caller_lets_tasks_and_timers_run(over: &'static Over) {
    let (_server, client) = start(over).await;

    let caller = async move {
        let begun = Instant::now();
        let neighbour = tokio::spawn(async {
            for _ in 0..10 {
                tokio::time::sleep(Duration::from_millis(1)).await;
                tokio::task::yield_now().await;
            }
        });
        while !neighbour.is_finished() {
            assert!(begun.elapsed() < LONG, "the other task does not run");
            call(&client, 2).await.unwrap();
        }
    };

    let run = move || {
        let runtime = runtime(2);
        let barrier = Arc::new(Barrier::new(2));
        let of_worker = barrier.clone();
        runtime.spawn(async move { (of_worker.wait(), of_worker.wait()) });

        barrier.wait();
        let result = runtime.block_on(runtime.spawn(caller));
        barrier.wait();
        result.unwrap();
    };
    spawn_blocking(run).await.unwrap();
}

#[derive(Default)]
struct Woken(AtomicBool);

impl Wake for Woken {
    fn wake(self: Arc<Self>) {
        self.0.store(true, Relaxed);
    }
}

pub(super) async fn a_leader_that_blocks_its_worker_loses_no_wake_up(over: &'static Over) {
    let (_server, client) = start(over).await;

    let rounds = async move {
        for round in 0..40 {
            call(&client, 2).await.unwrap();
            let mut waiting: Vec<_> = (2..12).map(|n| (Box::pin(call(&client, n)), Arc::<Woken>::default())).collect();
            let mut poll_all = || {
                waiting.retain_mut(|(call, woken)| {
                    woken.0.store(false, Relaxed);
                    call.as_mut().poll(&mut Context::from_waker(&woken.clone().into())).map(Result::unwrap).is_pending()
                });
            };

            // One poll as the leader sends the requests, and a later one reads their answers.
            poll_all();
            for _ in 0..=round % 4 {
                tokio::task::yield_now().await;
                thread::sleep(Duration::from_micros(200));
                poll_all();
            }

            let are_woken = || waiting.iter().all(|(_, woken)| woken.0.load(Relaxed));
            Wait::up_to(LONG / 2).blocking("no wake-up waits for this worker", are_woken);
        }
    };

    let run = move || {
        let runtime = runtime(2);
        runtime.block_on(runtime.spawn(rounds)).unwrap();
    };
    spawn_blocking(run).await.unwrap();
}

pub(super) async fn a_quiet_stream_gets_messages_during_and_after_a_burst(over: &'static Over) {
    let (_server, client) = start(over).await;

    let rounds = async move {
        let (mut sender, requests) = Streaming::channel(1);
        let mut echoes = client.chat(requests).timeout(LONG).await.unwrap();
        for number in 2..8 {
            let reader = tokio::spawn(async move { (echoes.next().await, echoes) });
            for _ in 0..40 {
                call(&client, 2).await.unwrap();
            }

            sender.send(request(number)).await.unwrap();
            while number % 2 == 0 && !reader.is_finished() {
                call(&client, 2).await.unwrap();
            }
            let (echo, rest) = reader.await.unwrap();
            assert_eq!(echo.unwrap().unwrap().payload, request(number).payload);
            echoes = rest;
        }
    };
    tokio::spawn(rounds).await.unwrap();

    assert!(dispatchers().iter().all(|dispatcher| dispatcher.stats().wake_detector_hits == 0));
}

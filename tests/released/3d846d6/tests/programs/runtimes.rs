//! A channel depends on no runtime: not on the one that made it, and not on the one that has called last.

use std::{
    pin::Pin,
    sync::mpsc,
    task::{Context, Waker},
    thread,
};

use tokio::runtime::{Builder, Runtime};

use super::*;

const CALLS: usize = 200;

fn one_thread() -> Runtime {
    Builder::new_current_thread().enable_all().build().unwrap()
}

/// Makes a channel inside `runtime`, and uses it there.
fn connect(runtime: &Runtime, server: &Server) -> IndexClient {
    let channel = runtime.block_on(async { Channel::builder(server.address()).timeout(LONG).connect().await });
    let client = IndexClient::new(channel.unwrap());
    runtime.block_on(runtime.spawn(calls(client.clone()))).unwrap();
    client
}

async fn calls(client: IndexClient) {
    for length in 0..CALLS {
        let hits = client.search(query(&"x".repeat(length))).await.unwrap();
        assert_eq!(hits.hits[0].score, length as u64);
    }
}

fn blocking_calls(client: &IndexClient) {
    for length in 0..CALLS {
        let hits = client.search(query(&"x".repeat(length))).blocking().unwrap();
        assert_eq!(hits.hits[0].score, length as u64);
    }
}

#[test]
fn a_channel_outlives_its_runtime() {
    let ([server], first) = (shards(["a"]), one_thread());
    let client = connect(&first, &server);
    drop(first);
    one_thread().block_on(calls(client.clone()));
    blocking_calls(&client);
}

#[test]
fn a_channel_works_while_a_runtime_with_a_waiting_call_is_blocked() {
    let ([server], first) = (shards(["a"]), one_thread());
    let client = connect(&first, &server);
    first.block_on(async {
        for _ in 0..3 {
            calls(client.clone()).await;
            let mut waiting = Box::pin(client.search(query("hang a")).into_future());
            assert!(waiting.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending());
            let other = client.clone();
            thread::spawn(move || one_thread().block_on(calls(other))).join().unwrap();
        }
    });
}

#[test]
fn requests_leave_and_answers_arrive_while_their_thread_is_blocked() {
    struct Tell(mpsc::Sender<()>);
    impl std::task::Wake for Tell {
        fn wake(self: std::sync::Arc<Self>) {
            _ = self.0.send(());
        }
    }
    let ([server], runtime) = (shards(["a"]), one_thread());
    let client = connect(&runtime, &server);
    runtime.block_on(async {
        let (tell, woken) = mpsc::channel();
        let waker = Waker::from(std::sync::Arc::new(Tell(tell)));
        let mut waiting: Vec<Pin<Box<_>>> =
            (0..16).map(|_| Box::pin(client.search(query("x")).into_future())).collect();
        loop {
            waiting.retain_mut(|call| {
                call.as_mut().poll(&mut Context::from_waker(&waker)).map(Result::unwrap).is_pending()
            });
            if waiting.is_empty() {
                break;
            }
            woken.recv_timeout(LONG / 2).unwrap();
        }
    });
}

#[test]
fn a_task_makes_blocking_calls() {
    let ([server], runtime) = (shards(["a"]), Builder::new_multi_thread().worker_threads(1).build().unwrap());
    let client = connect(&runtime, &server);
    runtime.block_on(runtime.spawn(async move { blocking_calls(&client) })).unwrap();
}

#[test]
fn a_runtime_needs_neither_io_nor_timers() {
    let ([server], runtime) = (shards(["a"]), Builder::new_current_thread().build().unwrap());
    let client = connect(&runtime, &server);
    let late = runtime.block_on(client.search(query("hang a")).timeout(Duration::from_millis(20)).into_future());
    assert_eq!(late.unwrap_err().code(), ucrpc::Code::ERPCTIMEDOUT);
}

#[test]
fn several_runtimes_and_threads_share_a_channel() {
    let [server] = shards(["a"]);
    let client = connect(&one_thread(), &server);
    thread::scope(|scope| {
        scope.spawn(|| blocking_calls(&client));
        for runtime in [one_thread(), one_thread(), Runtime::new().unwrap()] {
            let tasks: Vec<_> = (0..4).map(|_| runtime.spawn(calls(client.clone()))).collect();
            scope.spawn(move || tasks.into_iter().for_each(|task| runtime.block_on(task).unwrap()));
        }
    });
}

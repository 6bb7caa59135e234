//! The calls that one task starts reach their handlers in that order, and those of one connection are polled one at a time.

use std::sync::atomic::{AtomicBool, Ordering};

use super::*;

const CALLS: u64 = 100;

/// Some of the jobs are slow, and the first ones are slow enough to show in any statistics.
fn jobs() -> impl Iterator<Item = Job> {
    (0..CALLS).map(|number| job(number, if number < 5 { 5 } else { u64::from(number % 4 == 0) }))
}

/// Its handlers note their start, and fail if another one is being polled.
fn noting(server: ServerBuilder, address: &str, started: &Notes<u64>) -> Server {
    let (started, is_polled) = (started.clone(), Arc::new(AtomicBool::new(false)));
    serve(server, address, move |job| {
        let (started, is_polled) = (started.clone(), is_polled.clone());
        async move {
            let work_alone = || {
                assert!(!is_polled.swap(true, Ordering::SeqCst), "two handlers are polled at once");
                work(&job);
                is_polled.store(false, Ordering::SeqCst);
            };
            started.add(job.number);
            work_alone();
            if job.number % 3 != 0 {
                tokio::time::sleep(Duration::from_millis(2)).await;
                work_alone();
            }
        }
    })
}

/// Starts all calls, and awaits the last one first.
async fn check(client: &JobsClient, started: &Notes<u64>) {
    for call in jobs().map(|job| client.run(job).into_future()).collect::<Vec<_>>().into_iter().rev() {
        call.await.unwrap();
    }
    assert_eq!(started.take(), Vec::from_iter(0..CALLS));
}

async fn check_twice(server: impl Fn() -> ServerBuilder) {
    for address in ADDRESSES {
        let started = Notes::new();
        let server = noting(server(), address, &started);
        let client = connect(&server).await;
        check(&client, &started).await;
        check(&client, &started).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn handlers_start_in_order_and_take_turns() {
    check_twice(Server::builder).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn handlers_on_the_runtime_start_in_order_and_take_turns() {
    let app = App::new();
    check_twice(|| Server::builder().on_runtime(app.handle())).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn calls_keep_their_order_while_the_channel_connects() {
    let started = Notes::new();
    let server = noting(Server::builder(), ADDRESSES[0], &started);
    let channel = Channel::builder(server.address()).timeout(LONG).connect_lazy().unwrap();
    check(&JobsClient::new(channel), &started).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_call_is_sent_without_being_polled() {
    for address in ADDRESSES {
        let started = Notes::new();
        let server = noting(Server::builder(), address, &started);
        let client = JobsClient::new(Channel::builder(server.address()).timeout(LONG).connect_lazy().unwrap());
        let call = client.run(job(7, 0)).into_future();
        assert_eq!(started.wait_for(1).await, [7]);
        assert_eq!(call.await.unwrap().number, 7);
    }
}

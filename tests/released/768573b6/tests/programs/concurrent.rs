//! A concurrent server: where its handlers run, what its limits do, and its side connections.

use std::{
    sync::{Arc, mpsc},
    time::Instant,
};

use ucrpc::{Dispatcher, raw::ServerInterceptor};

use super::*;

/// Its `Run` blocks until the test lets it go on.
struct Blocks(Mutex<mpsc::Receiver<()>>);

impl Jobs for Blocks {
    async fn run(&self, _: &mut CallContext, job: Job) -> Result<Job, Status> {
        assert!(Dispatcher::current().is_none(), "the first calls of a method run on the pool");
        self.0.lock().unwrap().recv_timeout(LONG).unwrap();
        Ok(tokio::spawn(async move { job }).await.unwrap())
    }

    async fn get(&self, _: &mut CallContext, job: Job) -> Result<Job, Status> {
        Ok(job)
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_blocked_handler_delays_no_other_call_of_its_connection() {
    for address in ADDRESSES {
        let (go_on, gate) = mpsc::channel();
        let server = serve(Server::builder().concurrent(true), address, Blocks(Mutex::new(gate)));
        let client = connect(&server).await;

        let blocked = tokio::spawn(client.run(job(1)).into_future());
        until("a worker is busy", || server.stats().busy_workers == 1).await;
        assert_eq!(client.get(job(2)).await.unwrap().number, 2);
        assert!(!blocked.is_finished());

        go_on.send(()).unwrap();
        assert_eq!(blocked.await.unwrap().unwrap().number, 1);
        let stats = server.stats();
        assert!(stats.pooled >= 1 && stats.workers >= 1 && stats.queued == 0, "{stats:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn calls_beyond_the_limit_of_a_blocking_method_wait_instead_of_failing() {
    let server = Server::builder().concurrent(true).service(JobsServer::new(Store::default()));
    let server = server.max_method_concurrency("jobs.Jobs", "Run", 1).listen(ADDRESSES[1]).start().unwrap();
    let client = connect(&server).await;

    let began = Instant::now();
    let start = |number| client.run(Job { number, work_ms: 10 }).max_attempts(1).into_future();
    for call in (0..10).map(start).collect::<Vec<_>>() {
        call.await.unwrap();
    }
    assert!(began.elapsed() >= Duration::from_millis(100), "they ran one at a time");
}

#[tokio::test(flavor = "multi_thread")]
async fn interceptors_see_requests_on_the_dispatcher() {
    struct Notes(Arc<Mutex<Vec<bool>>>);

    impl ServerInterceptor for Notes {
        fn request(&self, _: &mut CallContext) -> Result<(), Status> {
            self.0.lock().unwrap().push(Dispatcher::current().is_some());
            Ok(())
        }
    }

    let notes = Arc::<Mutex<Vec<bool>>>::default();
    let server = Server::builder().concurrent(true).interceptor(Notes(notes.clone()));
    let server = serve(server, ADDRESSES[1], Store::default());
    let client = connect(&server).await;

    for number in 0..5 {
        client.run(Job { number, work_ms: 5 }).await.unwrap();
    }
    assert_eq!(*notes.lock().unwrap(), [true; 5]);
}

#[tokio::test(flavor = "multi_thread")]
async fn large_messages_open_a_side_connection() {
    for address in ADDRESSES {
        let server = serve(Server::builder().concurrent(true), address, Store::default());
        let client = connect(&server).await;

        for seed in 0..4 {
            client.put(job(0)).attachment(block(seed)).await.unwrap();
            assert!(*client.get(job(0)).await.unwrap().attachment() == block(seed));
            until("a side connection is open", || server.stats().side_connections > 0).await;
        }
        assert_eq!(server.stats().refused_side_connections, 0);
    }
}

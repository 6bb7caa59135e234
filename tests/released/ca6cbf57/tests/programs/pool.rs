//! The pool of a concurrent server: it grows while handlers sleep, has a limit, and runs the methods that are declared blocking.

use std::sync::{
    Arc, Condvar,
    atomic::{AtomicU64, Ordering::SeqCst},
};

use ucrpc::Dispatcher;

use super::*;

#[derive(Default)]
struct Disk {
    is_ready: Mutex<bool>,
    changed: Condvar,
    waiting: AtomicU64,
}

impl Disk {
    fn wait(&self) {
        self.waiting.fetch_add(1, SeqCst);
        drop(self.changed.wait_timeout_while(self.is_ready.lock().unwrap(), LONG, |is_ready| !*is_ready));
    }

    fn become_ready(&self) {
        *self.is_ready.lock().unwrap() = true;
        self.changed.notify_all();
    }
}

/// Its `Run` sleeps until the disk is ready. Its `Get` answers 1 on a dispatcher, and 0 elsewhere.
struct Sleeps(Arc<Disk>);

impl Jobs for Sleeps {
    async fn run(&self, _: &mut CallContext, job: Job) -> Result<Job, Status> {
        self.0.wait();
        Ok(job)
    }

    async fn get(&self, _: &mut CallContext, _: Job) -> Result<Job, Status> {
        Ok(job(Dispatcher::current().is_some().into()))
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_pool_grows_while_its_handlers_sleep() {
    const CALLS: u64 = 100;
    let disk = Arc::<Disk>::default();
    let server = serve(Server::builder().concurrent(true), ADDRESSES[1], Sleeps(disk.clone()));
    let client = connect(&server).await;

    let calls: Vec<_> = (0..CALLS).map(|number| tokio::spawn(client.run(job(number)).into_future())).collect();
    until("all handlers sleep at once", || disk.waiting.load(SeqCst) == CALLS).await;
    client.get(job(0)).await.unwrap();

    disk.become_ready();
    for (number, call) in (0..).zip(calls) {
        assert_eq!(call.await.unwrap().unwrap().number, number);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn calls_beyond_the_most_workers_wait() {
    let disk = Arc::<Disk>::default();
    let server = Server::builder().concurrent(true).all_methods_blocking(true).max_workers(2);
    let server = serve(server, ADDRESSES[1], Sleeps(disk.clone()));
    let client = connect(&server).await;

    let start = |number| tokio::spawn(client.run(job(number)).max_attempts(1).into_future());
    let calls: Vec<_> = (0..6).map(start).collect();
    until("two run and four wait", || disk.waiting.load(SeqCst) == 2 && server.stats().queued == 4).await;
    assert_eq!(server.stats().workers, 2);

    disk.become_ready();
    for call in calls {
        call.await.unwrap().unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_quick_method_that_is_declared_blocking_never_runs_on_a_dispatcher() {
    let server = || Server::builder().concurrent(true).service(JobsServer::new(Sleeps(Arc::default())));
    for server in [server().blocking_method("jobs.Jobs", "Get"), server().all_methods_blocking(true)] {
        let server = server.listen(ADDRESSES[1]).start().unwrap();
        let client = connect(&server).await;
        for _ in 0..300 {
            assert_eq!(client.get(job(0)).await.unwrap().number, 0);
        }
    }
}

#[test]
fn a_blocking_method_must_exist_and_have_threads() {
    let server = || Server::builder().service(JobsServer::new(Store::default())).listen(ADDRESSES[0]);
    assert!(server().concurrent(true).blocking_method("jobs.Jobs", "Missing").start().is_err());
    assert!(server().blocking_method("jobs.Jobs", "Get").start().is_err());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_graceful_stop_waits_for_a_handler_whose_caller_has_gone() {
    let disk = Arc::<Disk>::default();
    let server = serve(Server::builder().concurrent(true), ADDRESSES[0], Sleeps(disk.clone()));
    let client = connect(&server).await;

    let call = tokio::spawn(client.run(job(1)).into_future());
    until("the handler sleeps", || disk.waiting.load(SeqCst) == 1).await;
    call.abort();
    drop(client);

    let mut stopping = std::pin::pin!(server.shutdown(LONG));
    assert!(tokio::time::timeout(Duration::from_millis(300), &mut stopping).await.is_err());
    disk.become_ready();
    stopping.await;
}

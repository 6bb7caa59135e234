//! Programs that use what the release 89063b0 added, or rely on where it runs handlers. Do not edit them.

#![allow(deprecated, clippy::all, reason = "programs of users")]

mod generated;
mod handlers_on;
mod on_runtime;
mod order;
mod regions;
mod threads;

use std::{
    sync::{Arc, Mutex},
    thread,
    time::Duration,
};

use released_89063b0::proto::{
    Job,
    jobs_client::JobsClient,
    jobs_server::{Jobs, JobsServer},
};
use tokio::runtime::{Builder, Runtime};
use ucrpc::{CallContext, Channel, Code, Dispatcher, Server, ServerBuilder, Status};

/// Enough for anything on a busy machine.
const LONG: Duration = Duration::from_secs(60);

/// TCP, and shared memory.
const ADDRESSES: [&str; 2] = ["tcp://127.0.0.1:0", "auto://127.0.0.1:0"];

/// The name of the threads of an [`App`].
const APP: &str = "app";

/// A runtime of the application besides the test's own. Unlike tokio's type, it may be dropped inside a task.
struct App(Option<Runtime>);

impl App {
    fn new() -> Self {
        Self(Some(Builder::new_multi_thread().worker_threads(4).thread_name(APP).enable_all().build().unwrap()))
    }

    fn handle(&self) -> tokio::runtime::Handle {
        self.0.as_ref().unwrap().handle().clone()
    }
}

impl Drop for App {
    fn drop(&mut self) {
        self.0.take().unwrap().shutdown_background();
    }
}

fn is_on_app() -> bool {
    thread::current().name() == Some(APP)
}

/// A service whose method `Run` is a closure.
struct Runs<F>(F);

impl<F: Fn(Job) -> R + Send + Sync + 'static, R: Future<Output = ()> + Send> Jobs for Runs<F> {
    async fn run(&self, _: &mut CallContext, job: Job) -> Result<Job, Status> {
        (self.0)(job.clone()).await;
        Ok(job)
    }
}

fn serve<R: Future<Output = ()> + Send>(
    server: ServerBuilder,
    address: &str,
    handler: impl Fn(Job) -> R + Send + Sync + 'static,
) -> Server {
    server.service(JobsServer::new(Runs(handler))).listen(address).start().unwrap()
}

/// A client with one connection, which no faster one will replace.
async fn connect(server: &Server) -> JobsClient {
    let channel = Channel::builder(server.address()).timeout(LONG).connect().await.unwrap();
    channel.connected().await.unwrap();
    JobsClient::new(channel)
}

fn job(number: u64, work_ms: u64) -> Job {
    Job { number, work_ms }
}

fn work(job: &Job) {
    thread::sleep(Duration::from_millis(job.work_ms));
}

/// What handlers have noted, in that order.
struct Notes<T>(Arc<Mutex<Vec<T>>>);

impl<T> Notes<T> {
    fn new() -> Self {
        Self(Arc::default())
    }

    fn add(&self, note: T) {
        self.0.lock().unwrap().push(note);
    }

    fn take(&self) -> Vec<T> {
        std::mem::take(&mut self.0.lock().unwrap())
    }

    async fn wait_for(&self, count: usize) -> Vec<T> {
        let wait = async {
            while self.0.lock().unwrap().len() < count {
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
        };
        tokio::time::timeout(LONG, wait).await.expect("the notes arrive");
        self.take()
    }
}

impl<T> Clone for Notes<T> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

//! Programs that use what the release 768573b6 added. Do not edit them.

#![allow(deprecated, clippy::all, reason = "programs of users")]

mod concurrent;
mod embedded;
mod generated;
mod loans;
mod raw;

use std::{sync::Mutex, time::Duration};

use bytes::Bytes;
use released_768573b6::proto::{
    Job,
    jobs_client::JobsClient,
    jobs_server::{Jobs, JobsServer},
};
use ucrpc::{CallContext, Channel, Code, Server, ServerBuilder, Status, Streaming};

/// Enough for anything on a busy machine.
const LONG: Duration = Duration::from_secs(60);

/// TCP, and shared memory.
const ADDRESSES: [&str; 2] = ["tcp://127.0.0.1:0", "auto://127.0.0.1:0"];

/// Keeps the last block, and returns jobs as they are.
#[derive(Default)]
struct Store(Mutex<Bytes>);

impl Jobs for Store {
    async fn run(&self, _: &mut CallContext, job: Job) -> Result<Job, Status> {
        std::thread::sleep(Duration::from_millis(job.work_ms));
        Ok(job)
    }

    async fn put(&self, cx: &mut CallContext, job: Job) -> Result<Job, Status> {
        *self.0.lock().unwrap() = cx.take_attachment();
        Ok(job)
    }

    async fn get(&self, cx: &mut CallContext, job: Job) -> Result<Job, Status> {
        cx.set_attachment(self.0.lock().unwrap().clone());
        Ok(job)
    }

    async fn follow(&self, _: &mut CallContext, jobs: Streaming<Job>) -> Result<Streaming<Job>, Status> {
        Ok(jobs)
    }
}

fn serve(server: ServerBuilder, address: &str, service: impl Jobs) -> Server {
    server.service(JobsServer::new(service)).listen(address).start().unwrap()
}

/// A client with one connection, which no faster one will replace.
async fn connect(server: &Server) -> JobsClient {
    let channel = Channel::builder(server.address()).timeout(LONG).connect().await.unwrap();
    channel.connected().await.unwrap();
    JobsClient::new(channel)
}

fn job(number: u64) -> Job {
    Job { number, work_ms: 0 }
}

/// A block of 2 MiB, whose bytes depend on their place.
fn block(seed: u8) -> Bytes {
    let period: Vec<u8> = (0..251).map(|at| at ^ seed).collect();
    Bytes::from(period.repeat(8400)).slice(..2 << 20)
}

async fn until(what: &str, condition: impl Fn() -> bool) {
    let wait = async {
        while !condition() {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    };
    tokio::time::timeout(LONG, wait).await.expect(what);
}

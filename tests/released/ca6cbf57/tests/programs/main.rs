//! Programs that use what the release ca6cbf57 added. Do not edit them.

#![allow(deprecated, clippy::all, reason = "programs of users")]

mod election;
mod generated;
mod listeners;
mod memory;
mod pool;
mod sides;
mod streams;

use std::{sync::Mutex, time::Duration};

use bytes::Bytes;
use released_ca6cbf57::proto::{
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
    Job { number, data: Bytes::new() }
}

/// Bytes that depend on their place.
fn block(seed: u8, len: usize) -> Bytes {
    let period: Vec<u8> = (0..251).map(|at| at ^ seed).collect();
    Bytes::from(period.repeat(len / 251 + 1)).slice(..len)
}

async fn until(what: &str, condition: impl Fn() -> bool) {
    let wait = async {
        while !condition() {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    };
    tokio::time::timeout(LONG, wait).await.expect(what);
}

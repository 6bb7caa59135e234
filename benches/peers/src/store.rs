//! Large calls of a sequential program, over ucrpc: a concurrent server that keeps attachments or echoes them.

use std::{
    collections::HashMap,
    sync::Mutex,
    time::{Duration, Instant},
};

use measure::{Figures, Usage, median};
use ucrpc::{Bytes, CallContext, Channel, Status};

use crate::program::{self, Shape, TIMEOUT};

mod proto {
    ucrpc::include_proto!("ucrpc.store");
}
use proto::{
    Done, Key,
    store_client::StoreClient,
    store_server::{Store, StoreServer},
};

/// The bytes that the command `keep` stores. They fit into the buffers that a connection over shared memory may lend.
const KEPT: usize = 48 << 20;

#[derive(Default)]
struct Service(Mutex<HashMap<u64, Bytes>>);

impl Store for Service {
    async fn put(&self, cx: &mut CallContext, key: Key) -> Result<Done, Status> {
        self.0.lock().expect("no handler panics").insert(key.number, cx.take_attachment());
        Ok(Done {})
    }

    async fn get(&self, cx: &mut CallContext, key: Key) -> Result<Done, Status> {
        let value = self.0.lock().expect("no handler panics").get(&key.number).cloned();
        cx.set_attachment(value.ok_or_else(|| Status::not_found("no such key"))?);
        Ok(Done {})
    }

    async fn echo(&self, cx: &mut CallContext, _: Done) -> Result<Done, Status> {
        let attachment = cx.take_attachment();
        cx.set_attachment(attachment);
        Ok(Done {})
    }
}

pub(crate) async fn serve(transport: &str) {
    let server = program::listen(Shape::Concurrent, transport).service(StoreServer::new(Service::default()));
    let server = server.start().expect("the server starts");
    println!("{}", server.address());
    server.stopped().await;
}

/// Runs the command `mixed`, `keep` or `files` in a spawned task.
pub(crate) async fn measure(what: &str, transport: &str, address: &str, size: usize, time: Duration) -> Figures {
    let channel = Channel::builder(address).timeout(TIMEOUT).connect().await.expect("the channel connects");
    program::wait_for_transport(&channel, transport, None).await;
    let client = StoreClient::new(channel);
    client.echo(Done {}).await.expect("a response");

    let task = match what {
        "mixed" => tokio::spawn(mixed(client, size, time)),
        "keep" => tokio::spawn(keep(client, vec![size; KEPT / size])),
        // As in the demo, there are eight of each power of two from 1 KiB to 4 MiB, and their sizes alternate.
        "files" => tokio::spawn(keep(client, (0..104).map(|number| 1 << (10 + number * 5 % 13)).collect())),
        other => panic!("unknown command: {other}"),
    };
    task.await.expect("the calls succeed").map(|(name, value)| (name.to_owned(), value)).into()
}

fn server() -> String {
    std::env::var("UCRPC_BENCH_SERVER").expect("UCRPC_BENCH_SERVER names the server's process")
}

/// The minor page faults of both processes so far.
fn faults() -> u64 {
    let of = |process: &str| {
        let stat = std::fs::read_to_string(format!("/proc/{process}/stat")).ok()?;
        stat.rsplit_once(") ")?.1.split(' ').nth(7)?.parse::<u64>().ok()
    };
    ["self", &server()].map(|process| of(process).expect("the process has the field minflt")).iter().sum()
}

/// Times echoes of `size` bytes. A small call comes before each, and counts only in the context switches.
async fn mixed(client: StoreClient, size: usize, time: Duration) -> [(&'static str, f64); 3] {
    let block = Bytes::from(vec![7; size]);
    let run = async |time| {
        let (end, mut micros) = (Instant::now() + time, Vec::new());
        while micros.is_empty() || Instant::now() < end {
            client.echo(Done {}).await.expect("a response");
            let start = Instant::now();
            let len = client.echo(Done {}).attachment(block.clone()).await.expect("a response").attachment().len();
            micros.push(start.elapsed().as_secs_f64() * 1e6);
            assert_eq!(len, size);
        }
        micros
    };
    let switches = || Usage::own().switches + Usage::of(&server()).switches;

    run(time / 4).await;
    let before = switches();
    let micros = run(time).await;
    let count = micros.len() as f64;
    let switches = switches().saturating_sub(before) as f64 / count;
    [("p50_us", median(&micros).expect("at least one call")), ("switches", switches), ("count", count)]
}

/// Stores blocks of these sizes, and then fetches and compares them. The faults are those of storing one MiB.
async fn keep(client: StoreClient, sizes: Vec<usize>) -> [(&'static str, f64); 3] {
    let mib = sizes.iter().sum::<usize>() as f64 / f64::from(1 << 20);
    // A block of zeros would have no pages yet.
    let block = |(number, size)| (Key { number }, Bytes::from(vec![number as u8 | 1; size]));
    let blocks: Vec<_> = (0..).zip(sizes).map(block).collect();
    let millis = |since: Instant| since.elapsed().as_secs_f64() * 1e3;

    let (before, start) = (faults(), Instant::now());
    for (key, block) in &blocks {
        client.put(*key).attachment(block.clone()).await.expect("it is stored");
    }
    let (put, taken) = (millis(start), faults() - before);

    let start = Instant::now();
    for (key, block) in &blocks {
        assert!(client.get(*key).await.expect("it is there").attachment() == block, "a block has changed");
    }
    [("ms", put + millis(start)), ("put_ms", put), ("faults", taken as f64 / mib)]
}

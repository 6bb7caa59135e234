//! The client's process. It knows only its server's address, and makes the same calls in each case.

use std::{
    path::Path,
    time::{Duration, Instant},
};

use bytes::Bytes;
use tokio::runtime::Runtime;
use ucrpc_rpc::Channel;
use ucrpc_transport::Transport;

use crate::{
    case::{Case, TIMEOUT, connection_config},
    error::Result,
    files::{self, File},
    outcome::{Outcome, SIZES},
    server,
    store::StoreClient,
};

const WARM_UP: Duration = Duration::from_millis(100);
const MEASUREMENT: Duration = Duration::from_millis(300);

pub(crate) fn run(case: Case, folder: &Path) -> Result<()> {
    let files = files::read(folder)?;
    let (mut server, address) = server::spawn(case)?;

    let runtime = Runtime::new()?;
    let outcome = runtime.block_on(runtime.spawn(use_store(address, files)));

    // Waiting closes the server's input, which ends it.
    let status = server.wait()?;
    if !status.success() {
        return Err(format!("the server has ended with {status}").into());
    }
    outcome??.print();
    Ok(())
}

async fn connect(address: &str) -> Result<StoreClient> {
    let channel = Channel::builder(address).transport(connection_config()).timeout(TIMEOUT).connect().await?;
    channel.connected().await?;
    Ok(StoreClient(channel))
}

async fn use_store(address: String, files: Vec<File>) -> Result<Outcome> {
    let store = connect(&address).await?;

    let counts_before = CardCounts::read()?;
    let start = Instant::now();
    let bytes = put_and_check(&store, &files).await?;
    let took = start.elapsed();

    let info = store.0.connection_infos().pop().ok_or("the connection has closed")?;
    // The simulated card also slows down the other transports, because it counts each copy.
    let cost = match counts_before.zip(CardCounts::read()?) {
        Some(_) if info.transport == Transport::Tcp => "not timed".to_owned(),
        Some((before, after)) => format!("{} reads, {} sends", after.reads - before.reads, after.sends - before.sends),
        None => format!("{} ms", took.as_millis()),
    };

    let mut latencies = Vec::new();
    if counts_before.is_none() && info.fallback_reason.is_none() {
        // Over shared memory, the server keeps the files in the first connection's buffers. They fill the 64 MiB that a connection
        // may lend, so each further request on it would be copied once more.
        drop(store);
        let store = connect(&address).await?;
        if store.0.connection_infos().iter().any(|own| own.transport != info.transport) {
            return Err("the channel for the echoes has got another transport".into());
        }
        for (_, size) in SIZES {
            time_echoes(&store, size, WARM_UP).await?;
            latencies.push(median_and_p99(time_echoes(&store, size, MEASUREMENT).await?));
        }
    }

    let transport = match info.transport {
        // `auto://` uses UCX only for RDMA. A lane has a name such as `rc_verbs/sim0:1`.
        Transport::Ucx(lanes) => format!("RDMA ({})", lanes.split('/').next().unwrap_or_default()),
        Transport::Tcp => "TCP".to_owned(),
        other => other.to_string(),
    };
    let checked = format!("{} files, {} MB", files.len(), bytes / 1_000_000);
    let fallback_reason = info.fallback_reason.map(|reason| reason.to_string());
    Ok(Outcome { transport, checked, cost, fallback_reason, latencies })
}

/// Stores all files, fetches them again, and returns the number of bytes that it has compared.
async fn put_and_check(store: &StoreClient, files: &[File]) -> Result<usize> {
    for file in files {
        store.put(&file.name).attachment(file.content.clone()).await?;
    }

    let mut bytes = 0;
    for file in files {
        let reply = store.get(&file.name).await?;
        if *reply.attachment() != file.content {
            return Err(format!("the file {} has come back with other bytes", file.name).into());
        }
        bytes += reply.attachment().len();
    }
    Ok(bytes)
}

/// The RDMA operations of both processes on the simulated card.
#[derive(Clone, Copy)]
struct CardCounts {
    reads: u64,
    sends: u64,
}

impl CardCounts {
    /// Returns `None` unless this process runs on that card.
    fn read() -> Result<Option<Self>> {
        if std::env::var_os("CARD_FABRIC").is_none() {
            return Ok(None);
        }

        let count = |name: &str| -> Result<u64> {
            let path = format!("/sys/class/infiniband/sim0/ports/1/hw_counters/{name}");
            Ok(std::fs::read_to_string(path)?.trim().parse()?)
        };
        Ok(Some(Self { reads: count("reads")?, sends: count("rdma_sends")? }))
    }
}

/// Makes one call after the other for this time, and at least one.
async fn time_echoes(store: &StoreClient, size: usize, time: Duration) -> Result<Vec<Duration>> {
    let attachment = Bytes::from(vec![7; size]);
    let end = Instant::now() + time;

    let mut latencies = Vec::new();
    loop {
        let start = Instant::now();
        store.echo().attachment(attachment.clone()).await?;
        latencies.push(start.elapsed());
        if start >= end {
            return Ok(latencies);
        }
    }
}

fn median_and_p99(mut latencies: Vec<Duration>) -> String {
    latencies.sort_unstable();
    let [median, p99] = [50, 99].map(|percent| {
        let micros = latencies[latencies.len() * percent / 100].as_secs_f64() * 1e6;
        if micros < 10.0 { format!("{micros:.1}") } else { format!("{micros:.0}") }
    });
    format!("{median} us ({p99})")
}

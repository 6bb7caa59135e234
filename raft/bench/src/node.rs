//! One of the three processes of a run. Node 0 leads, writes and measures.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use openraft::async_runtime::WatchReceiver;
use openraft::{BasicNode, Config, LogIdOptionExt, RaftMetrics, SnapshotPolicy};
use tokio::runtime::{Builder, Handle, Runtime};
use tokio::task::JoinSet;
use ucrpc::{Bytes, Channel, DispatcherConfig, LocalDispatcher, Server};
use ucrpc_openraft::{Batcher, Blob, Groups, Network};

use crate::grpc;
use crate::log::Log;
use crate::machine::{Machine, Raft, Types, Write};

pub type Outcome<T = ()> = Result<T, Box<dyn std::error::Error>>;

const IN_FLIGHT: usize = 128;
const WARM_UP: Duration = Duration::from_millis(250);
const PATIENCE: Option<Duration> = Some(Duration::from_secs(30));

/// What the driver passes to a node.
pub struct Node<'a> {
    pub network: &'a str,
    pub setting: &'a str,
    pub size: usize,
    pub is_batched: bool,
    pub duration: Duration,
    /// Only the leader gets the addresses of the others.
    pub id: u64,
    pub followers: &'a [String],
}

impl Node<'_> {
    pub fn main(&self) -> Outcome {
        if self.setting != "one-thread" {
            // This is the runtime of `#[tokio::main]`.
            return Runtime::new()?.block_on(self.run(None));
        }
        let runtime = Builder::new_current_thread().enable_all().build()?;
        if self.network == "tonic" {
            return runtime.block_on(self.run(None));
        }
        let local = LocalDispatcher::new(DispatcherConfig::default())?;
        runtime.block_on(local.run_on_tokio(self.run(Some(local.handle()))))?
    }

    fn config(&self) -> Outcome<Arc<Config>> {
        let config = Config {
            // A busy machine must not end the leader's lease.
            election_timeout_min: 10_000,
            election_timeout_max: 20_000,
            heartbeat_interval: 500,
            enable_leader_restore: Some(false),
            snapshot_policy: SnapshotPolicy::LogsSinceLast(((16 << 20) / self.size as u64).clamp(1, 5000)),
            // The leader purges in `purge`.
            max_in_snapshot_log_to_keep: if self.id == 0 { u64::MAX / 2 } else { 0 },
            ..Config::default()
        };
        Ok(Arc::new(config.validate()?))
    }

    async fn run(&self, local: Option<ucrpc::Dispatcher>) -> Outcome {
        let (log, machine) = (Log::<Types>::default(), Machine::default());
        if self.network == "tonic" {
            let raft = Raft::new(self.id, self.config()?, grpc::Network, log, machine).await?;
            return self.work(&raft, grpc::serve(raft.clone())?).await;
        }
        let server = match (&local, self.setting) {
            (Some(local), _) => Server::builder().on(local.clone()),
            (None, "on-runtime") => Server::builder().on_runtime(Handle::current()),
            (None, _) => Server::builder(),
        };
        let network = Network::<Types>::new("bench", move |node| match &local {
            Some(local) => Channel::builder(&node.addr).on(local.clone()),
            None => Channel::builder(&node.addr),
        });
        let raft = Raft::new(self.id, self.config()?, network.group(0), log, machine).await?;
        let groups = Groups::new("bench");
        groups.insert(0, raft.clone(), 0);
        let scheme = if self.network == "shm" { "auto" } else { self.network };
        let server = server.service(groups.service()).listen(format!("{scheme}://127.0.0.1:0")).start()?;
        self.work(&raft, server.address().to_string()).await?;

        // The connections for entries and for heartbeats must both have the transport that the table names.
        let transports: Vec<_> = server.connection_infos().iter().map(|info| info.transport.to_string()).collect();
        let expected = if self.network == "shm" { "shared memory" } else { self.network };
        if self.id != 0 && transports.iter().filter(|name| name.starts_with(expected)).count() < 2 {
            return Err(format!("the connections use {transports:?} and not {expected}").into());
        }
        Ok(())
    }

    /// A follower prints its address, and the leader its rate. Both then live until their standard input ends.
    async fn work(&self, raft: &Raft, address: String) -> Outcome {
        if self.id == 0 {
            let addresses = std::iter::once(&address).chain(self.followers);
            raft.initialize((0..).zip(addresses.map(BasicNode::new)).collect::<BTreeMap<_, _>>()).await?;
            raft.wait(PATIENCE).applied_index_at_least(Some(1), "the election").await?;
            tokio::spawn(purge(raft.clone()));
            let data = Blob(Bytes::from_iter((0..self.size).map(|at| at as u8)));
            commits_per_second(raft, self.is_batched, &data, WARM_UP).await?;
            println!("{}", commits_per_second(raft, self.is_batched, &data, self.duration).await?);
        } else {
            println!("{address}");
        }
        tokio::task::spawn_blocking(|| std::io::stdin().lines().count()).await?;
        Ok(())
    }
}

/// The number of entries that all nodes have.
fn everywhere(metrics: &RaftMetrics<Types>) -> u64 {
    metrics.replication.iter().flat_map(BTreeMap::values).map(LogIdOptionExt::next_index).min().unwrap_or(0)
}

/// Purges only what both followers have, so that neither can catch up with an empty snapshot.
async fn purge(raft: Raft) {
    loop {
        tokio::time::sleep(Duration::from_millis(50)).await;
        let count = everywhere(&raft.metrics().borrow_watched());
        if count > 0 && raft.trigger().purge_log(count - 1).await.is_err() {
            return;
        }
    }
}

/// Writes one entry, and returns its index.
async fn write(raft: &Raft, batcher: Option<&Batcher<Types>>, data: Blob) -> Result<u64, String> {
    let written = match batcher {
        Some(batcher) => batcher.write(Write(data)).await,
        None => raft.client_write(Write(data)).await,
    };
    written.map(|written| written.log_id.index).map_err(|error| error.to_string())
}

/// The time includes that in which the slower follower catches up, so a network gains nothing by starving it.
async fn commits_per_second(raft: &Raft, is_batched: bool, data: &Blob, duration: Duration) -> Outcome<f64> {
    let batcher = is_batched.then(|| Batcher::new(raft.clone()));
    let (started, mut writers) = (Instant::now(), JoinSet::new());
    for _ in 0..IN_FLIGHT {
        let (raft, batcher, data) = (raft.clone(), batcher.clone(), data.clone());
        writers.spawn(async move {
            let (mut commits, mut last) = (0, 0);
            while started.elapsed() < duration {
                last = write(&raft, batcher.as_ref(), data.clone()).await?;
                commits += 1;
            }
            Ok::<_, String>((commits, last))
        });
    }
    let results = writers.join_all().await.into_iter().collect::<Result<Vec<(u64, u64)>, _>>()?;
    let last = results.iter().map(|(_, last)| *last).max().unwrap_or(0);
    raft.wait(PATIENCE).metrics(|metrics| everywhere(metrics) > last, "both followers have all entries").await?;
    Ok(results.iter().map(|(commits, _)| commits).sum::<u64>() as f64 / started.elapsed().as_secs_f64())
}

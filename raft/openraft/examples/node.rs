//! The node of README.md, which says how to run three of them.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::{env, fmt, io, ops::RangeBounds, time::Duration};

use futures_util::{Stream, TryStreamExt};
use openraft::storage::{EntryResponder, IOFlushed, RaftLogStorage, RaftStateMachine};
use openraft::type_config::alias::{EntryOf, LogIdOf, SnapshotMetaOf, SnapshotOf, StoredMembershipOf, VoteOf};
use openraft::{BasicNode, Config, EntryPayload, LogState, Raft, RaftLogReader, RaftSnapshotBuilder, Snapshot};
use ucrpc::{Bytes, Channel, Server};
use ucrpc_openraft::{Blob, Groups, Network, openraft};

openraft::declare_raft_types!(Types: D = Set, R = ());

/// The only command: it replaces the register's value.
#[derive(Clone, Debug, serde::Serialize, serde::Deserialize)]
struct Set(Blob);

impl fmt::Display for Set {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "set {} bytes", self.0.len())
    }
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let id: u64 = env::var("NODE")?.parse()?;
    let nodes: BTreeMap<u64, _> = (1..).zip(env::var("NODES")?.split(',').map(BasicNode::new)).collect();
    let address = nodes.get(&id).ok_or("NODE must be a position in NODES, from 1")?.addr.clone();
    // A node that restarts has lost its log. Leave `allow_log_reversion` out once yours is on a disk.
    let config = Config { enable_leader_restore: Some(false), allow_log_reversion: Some(true), ..Config::default() };

    let network = Network::<Types>::new("demo", |node| Channel::builder(&node.addr));
    let memory = Memory::default();
    let raft = Raft::new(id, Arc::new(config.validate()?), network.group(0), memory.clone(), memory).await?;
    raft.initialize(nodes).await?;
    let groups = Groups::new("demo");
    groups.insert(0, raft.clone(), 64 << 20); // A snapshot may have 64 MiB.
    let server = Server::builder().on_runtime(tokio::runtime::Handle::current());
    let _server = server.service(groups.service()).listen(address).start()?;

    loop {
        tokio::time::sleep(Duration::from_millis(500)).await;
        if raft.is_leader() {
            let value = format!("node {id} leads").into_bytes();
            if let Err(error) = raft.client_write(Set(value.into())).await {
                eprintln!("{error}");
            }
        }
    }
}

/// The log and the state machine.
#[derive(Clone, Default)]
struct Memory(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    vote: Option<VoteOf<Types>>,
    log: BTreeMap<u64, EntryOf<Types>>,
    purged: Option<LogIdOf<Types>>,
    applied: SnapshotMetaOf<Types>,
    value: Bytes,
}

impl RaftLogReader<Types> for Memory {
    async fn try_get_log_entries<R: RangeBounds<u64>>(&mut self, range: R) -> io::Result<Vec<EntryOf<Types>>> {
        Ok(self.0.lock().unwrap().log.range(range).map(|(_, entry)| entry.clone()).collect())
    }
    async fn read_vote(&mut self) -> io::Result<Option<VoteOf<Types>>> {
        Ok(self.0.lock().unwrap().vote)
    }
}

impl RaftLogStorage<Types> for Memory {
    type LogReader = Self;

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }
    async fn get_log_state(&mut self) -> io::Result<LogState<Types>> {
        let state = self.0.lock().unwrap();
        let last_log_id = state.log.values().next_back().map(|entry| entry.log_id).or(state.purged);
        Ok(LogState { last_purged_log_id: state.purged, last_log_id })
    }
    async fn save_vote(&mut self, vote: &VoteOf<Types>) -> io::Result<()> {
        self.0.lock().unwrap().vote = Some(*vote);
        Ok(())
    }
    async fn append<I: IntoIterator<Item = EntryOf<Types>>>(&mut self, new: I, io: IOFlushed<Types>) -> io::Result<()> {
        self.0.lock().unwrap().log.extend(new.into_iter().map(|entry| (entry.log_id.index, entry)));
        io.io_completed(Ok(()));
        Ok(())
    }
    async fn truncate_after(&mut self, last: Option<LogIdOf<Types>>) -> io::Result<()> {
        self.0.lock().unwrap().log.retain(|&index, _| last.is_some_and(|last| index <= last.index));
        Ok(())
    }
    async fn purge(&mut self, last: LogIdOf<Types>) -> io::Result<()> {
        let mut state = self.0.lock().unwrap();
        (state.log, state.purged) = (state.log.split_off(&(last.index + 1)), Some(last));
        Ok(())
    }
}

impl RaftStateMachine<Types> for Memory {
    type SnapshotData = Bytes;
    type SnapshotBuilder = Self;

    async fn applied_state(&mut self) -> io::Result<(Option<LogIdOf<Types>>, StoredMembershipOf<Types>)> {
        let applied = self.0.lock().unwrap().applied.clone();
        Ok((applied.last_log_id, applied.last_membership))
    }
    async fn apply<S: Stream<Item = io::Result<EntryResponder<Types>>> + Unpin>(&mut self, mut s: S) -> io::Result<()> {
        while let Some((entry, responder)) = s.try_next().await? {
            let mut state = self.0.lock().unwrap();
            state.applied.last_log_id = Some(entry.log_id);
            match entry.payload {
                EntryPayload::Normal(Set(value)) => state.value = value.0,
                EntryPayload::Membership(members) => {
                    state.applied.last_membership = StoredMembershipOf::<Types>::new(Some(entry.log_id), members);
                }
                EntryPayload::Blank => {}
            }
            println!("entry {}: {}", entry.log_id.index, state.value.escape_ascii());
            responder.into_iter().for_each(|responder| responder.send(()));
        }
        Ok(())
    }
    async fn get_snapshot_builder(&mut self) -> Self {
        self.clone()
    }
    async fn get_current_snapshot(&mut self) -> io::Result<Option<SnapshotOf<Types, Bytes>>> {
        Ok(Some(self.build_snapshot().await?).filter(|snapshot| snapshot.meta.last_log_id.is_some()))
    }
    async fn install_snapshot(&mut self, meta: &SnapshotMetaOf<Types>, value: Bytes) -> io::Result<()> {
        let mut state = self.0.lock().unwrap();
        (state.applied, state.value) = (meta.clone(), value);
        Ok(())
    }
}

impl RaftSnapshotBuilder<Types> for Memory {
    type SnapshotData = Bytes;

    async fn build_snapshot(&mut self) -> io::Result<SnapshotOf<Types, Bytes>> {
        let state = self.0.lock().unwrap();
        Ok(Snapshot { meta: state.applied.clone(), snapshot: state.value.clone() })
    }
}

// The tests of the README are a child module, so that they can use the private items above.
#[cfg(test)]
#[path = "../tests/raft/readme.rs"]
mod readme;

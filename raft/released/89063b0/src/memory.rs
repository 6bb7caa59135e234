//! A register with its log in memory, a codec and a kind of snapshot, as an application writes them.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::{fmt, io, ops::RangeBounds};

use futures_util::{Stream, StreamExt, TryStreamExt, stream};
use openraft::storage::{EntryResponder, IOFlushed, RaftLogStorage, RaftStateMachine};
use openraft::type_config::alias::{EntryOf, LogIdOf, SnapshotMetaOf, SnapshotOf, StoredMembershipOf, VoteOf};
use openraft::{EntryPayload, LogState, RaftLogReader, RaftSnapshotBuilder, Snapshot};
use serde::{Serialize, de::DeserializeOwned};
use ucrpc::Bytes;
use ucrpc_openraft::{Blob, Codec, Pieces, SnapshotData, openraft};

openraft::declare_raft_types!(pub Types: D = Set, R = ());

/// It has only the items that the trait required.
pub struct Json;

impl Codec for Json {
    const NAME: &'static str = "json";

    fn encode<T: Serialize>(value: &T, out: &mut Vec<u8>) -> io::Result<()> {
        Ok(serde_json::to_writer(out, value)?)
    }

    fn decode<T: DeserializeOwned>(bytes: &[u8]) -> io::Result<T> {
        Ok(serde_json::from_slice(bytes)?)
    }
}

/// It has only the items that the trait required, and is neither `Clone` nor `Debug`.
pub struct Parts(pub Vec<Bytes>);

impl SnapshotData for Parts {
    type Receiver = ();

    fn into_pieces(self) -> Pieces {
        stream::iter(self.0).map(Ok).boxed()
    }

    async fn from_pieces(_: &(), pieces: Pieces) -> io::Result<Self> {
        pieces.try_collect().await.map(Self)
    }
}

/// The only command: it replaces the register's value.
#[derive(Clone, Debug, serde::Serialize, serde::Deserialize)]
pub struct Set(pub Blob);

impl fmt::Display for Set {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "set {} bytes", self.0.len())
    }
}

/// The log and the state machine.
#[derive(Clone, Default)]
pub struct Memory(Arc<Mutex<State>>);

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

impl Memory {
    pub fn value(&self) -> Bytes {
        self.0.lock().unwrap().value.clone()
    }
}

//! The entries of the benchmark, and a state machine that discards them.

use std::sync::{Arc, Mutex};
use std::{fmt, io};

use futures_util::{Stream, TryStreamExt};
use openraft::storage::{EntryResponder, RaftStateMachine};
use openraft::type_config::alias::{LogIdOf, SnapshotMetaOf, SnapshotOf, StoredMembershipOf};
use openraft::{EntryPayload, RaftSnapshotBuilder, Snapshot, StoredMembership};
use serde::{Deserialize, Serialize};
use ucrpc::Bytes;
use ucrpc_openraft::Blob;

openraft::declare_raft_types!(pub Types: D = Write, R = ());

pub type Raft = openraft::Raft<Types, Machine>;

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Write(pub Blob);

impl fmt::Display for Write {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} bytes", self.0.len())
    }
}

/// Its snapshots are empty. They exist because openraft purges only what a snapshot covers.
#[derive(Clone, Default)]
pub struct Machine(Arc<Mutex<SnapshotMetaOf<Types>>>);

impl RaftStateMachine<Types> for Machine {
    type SnapshotData = Bytes;
    type SnapshotBuilder = Self;

    async fn applied_state(&mut self) -> io::Result<(Option<LogIdOf<Types>>, StoredMembershipOf<Types>)> {
        let meta = self.0.lock().unwrap().clone();
        Ok((meta.last_log_id, meta.last_membership))
    }

    async fn apply<S>(&mut self, mut entries: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<Types>>> + Unpin,
    {
        while let Some((entry, responder)) = entries.try_next().await? {
            let mut meta = self.0.lock().unwrap();
            meta.last_log_id = Some(entry.log_id);
            if let EntryPayload::Membership(members) = entry.payload {
                meta.last_membership = StoredMembership::new(Some(entry.log_id), members);
            }
            if let Some(responder) = responder {
                responder.send(());
            }
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> Self {
        self.clone()
    }

    async fn install_snapshot(&mut self, _: &SnapshotMetaOf<Types>, _: Bytes) -> io::Result<()> {
        Err(io::Error::other("a follower has skipped entries, so the measurement is void"))
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<SnapshotOf<Types, Bytes>>> {
        let snapshot = self.build_snapshot().await?;
        Ok(snapshot.meta.last_log_id.is_some().then_some(snapshot))
    }
}

impl RaftSnapshotBuilder<Types> for Machine {
    type SnapshotData = Bytes;

    async fn build_snapshot(&mut self) -> io::Result<SnapshotOf<Types, Bytes>> {
        Ok(Snapshot { meta: self.0.lock().unwrap().clone(), snapshot: Bytes::new() })
    }
}

//! A state machine that lists its commands.

use std::io;
use std::sync::{Arc, Mutex};

use futures_util::{Stream, TryStreamExt};
use openraft::entry::RaftEntry;
use openraft::storage::{EntryResponder, RaftStateMachine};
use openraft::type_config::alias::{LogIdOf, SnapshotMetaOf, SnapshotOf, StoredMembershipOf};
use openraft::{RaftSnapshotBuilder, Snapshot, StoredMembership};
use ucrpc::Bytes;
use ucrpc_openraft::Codec;

use crate::kinds::Kind;

#[derive(Clone)]
pub struct Machine<C: Kind>(Arc<Mutex<State<C>>>);

struct State<C: Kind> {
    applied: SnapshotMetaOf<C>,
    commands: Vec<C::D>,
}

impl<C: Kind> Machine<C> {
    pub fn new() -> Self {
        Self(Arc::new(Mutex::new(State { applied: Default::default(), commands: Vec::new() })))
    }

    pub fn commands(&self) -> Vec<C::D> {
        self.0.lock().unwrap().commands.clone()
    }
}

/// The snapshot of a machine that has applied `commands`.
pub fn image<C: Kind>(commands: &[C::D]) -> Bytes {
    let mut bytes = Vec::new();
    C::Codec::encode(&commands, &mut bytes).unwrap();
    bytes.into()
}

impl<C: Kind> RaftStateMachine<C> for Machine<C> {
    type SnapshotData = C::Data;
    type SnapshotBuilder = Self;

    async fn applied_state(&mut self) -> io::Result<(Option<LogIdOf<C>>, StoredMembershipOf<C>)> {
        let applied = self.0.lock().unwrap().applied.clone();
        Ok((applied.last_log_id, applied.last_membership))
    }

    async fn apply<S>(&mut self, mut entries: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<C>>> + Unpin,
    {
        while let Some((entry, responder)) = entries.try_next().await? {
            let mut state = self.0.lock().unwrap();
            state.applied.last_log_id = Some(entry.log_id());
            if let Some(members) = entry.get_membership() {
                state.applied.last_membership = StoredMembership::new(Some(entry.log_id()), members);
            }
            state.commands.extend(C::command(entry));
            if let Some(responder) = responder {
                responder.send(());
            }
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> Self {
        self.clone()
    }

    async fn install_snapshot(&mut self, meta: &SnapshotMetaOf<C>, snapshot: C::Data) -> io::Result<()> {
        *self.0.lock().unwrap() = State { applied: meta.clone(), commands: C::Codec::decode(&snapshot.into())? };
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<SnapshotOf<C, C::Data>>> {
        Ok(Some(self.build_snapshot().await?).filter(|snapshot| snapshot.meta.last_log_id.is_some()))
    }
}

impl<C: Kind> RaftSnapshotBuilder<C> for Machine<C> {
    type SnapshotData = C::Data;

    async fn build_snapshot(&mut self) -> io::Result<SnapshotOf<C, C::Data>> {
        let state = self.0.lock().unwrap();
        Ok(Snapshot { meta: state.applied.clone(), snapshot: image::<C>(&state.commands).into() })
    }
}

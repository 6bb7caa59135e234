//! Checkpoints: a sync of the image, and then a new file `state`.
//!
//! A crash may separate a block from its hash. So the replay after a crash gives a block that an entry changes in part a new hash,
//! without checking the rest. An orderly stop makes a checkpoint and records the end of the log in it, and the replay after that checks
//! every block.

use std::io;
use std::sync::Arc;

use openraft::type_config::alias::SnapshotOf;
use openraft::{LogIdOptionExt, RaftSnapshotBuilder};

use super::{Checkpoint, Live, Occasion, UNKNOWN, Volume};
use crate::machine::Machine;
use crate::proto::State;
use crate::store::changes::Changes;
use crate::store::file::blocking;
use crate::store::image::{Image, Synced};
use crate::store::snapshot::Snapshot;
use crate::store::state;
use crate::types::{LogId, Types};

impl Volume {
    /// Makes a last checkpoint, after which the next start need not trust any block. Call it when raft has stopped, with the last entry
    /// of the log. The image cannot change afterwards.
    pub(crate) async fn save_at_stop(&self, last: Option<LogId>) -> io::Result<()> {
        let is_applied = self.0.is_applied.lock().await;
        if !*is_applied {
            return Err(io::Error::other("a batch of entries was interrupted"));
        }

        let volume = self.clone();
        blocking(move || {
            *volume.0.may_apply.lock().unwrap() = false;
            let live = volume.live();
            if live.saved.meta.last_log_id == last {
                return Ok(());
            }

            // A replay after a crash may be unfinished.
            let is_settled = live.replays_to <= live.machine.meta.last_log_id;
            let snapshot = volume.snapshot(&live.machine, &live.image).snapshot;
            drop(live);
            volume.save(snapshot, Occasion::Stop(last.filter(|_| is_settled)))
        })
        .await
    }

    /// Makes `state` name this snapshot, unless a newer one has been installed meanwhile.
    pub(super) fn save(&self, Snapshot { machine, image, home, .. }: Snapshot, occasion: Occasion) -> io::Result<()> {
        let is_received = occasion == Occasion::Transfer;
        let _saving = self.0.saving.lock().unwrap();
        let synced = image.sync_for_state()?;
        let may_save = self.0.may_save.lock().unwrap();
        if !*may_save {
            return Err(io::Error::other("the replica is closed"));
        }
        let is_live = Arc::ptr_eq(&image, &self.live().image);
        if !is_received && (!is_live || machine.meta.last_log_id < self.live().saved.meta.last_log_id) {
            return Ok(());
        }
        // If the rename fails halfway, `state` may name either image.
        image.keep(true);
        if is_received {
            home.folder.sync()?;
        }
        if !is_live {
            self.live().ahead_to = UNKNOWN;
        }
        let stopped_at = if let Occasion::Stop(last) = occasion { last } else { None };
        self.write_state(&machine, &image, synced, stopped_at)?;
        let mut live = self.live();
        if !is_live {
            std::mem::replace(&mut live.image, image).keep(false);
            live.revise();
            live.complete_to = 0;
        }
        if is_received {
            *home.changes.lock().unwrap() = Changes::new(live.image.size(), machine.meta.last_log_id.next_index());
            (live.machine, live.unsaved_bytes) = (machine.clone(), 0);
        }
        live.saved = machine;
        Ok(())
    }

    fn write_state(
        &self,
        machine: &Machine,
        image: &Image,
        Synced { size, coverage }: Synced,
        stopped_at: Option<LogId>,
    ) -> io::Result<()> {
        let Live { patched_to, ahead_to, .. } = *self.live();
        let state = State {
            volume: Some(self.home().identity(size)),
            replica: self.replica(),
            image: image.number,
            machine: Some(machine.into()),
            summed: coverage.summed,
            hashed: coverage.hashed,
            patched_to,
            ahead_to,
            stopped_at: stopped_at.map(Into::into),
            ..State::default()
        };
        state::write(&self.home().folder, &state)?;
        image.note_saved(coverage);
        Ok(())
    }

    /// Records how far the image has checksums. An idle volume has no checkpoints that would.
    pub(crate) async fn save_summed(&self) -> io::Result<()> {
        let volume = self.clone();
        blocking(move || volume.rewrite_state()).await
    }

    /// Writes the last checkpoint again, with what is known of the image now.
    pub(super) fn rewrite_state(&self) -> io::Result<()> {
        let _saving = self.0.saving.lock().unwrap();
        let image = self.live().image.clone();
        let synced = image.sync_for_state()?;
        let may_save = self.0.may_save.lock().unwrap();
        let saved = Some(self.live()).filter(|live| Arc::ptr_eq(&image, &live.image)).map(|live| live.saved.clone());
        saved.filter(|_| *may_save).map_or(Ok(()), |saved| self.write_state(&saved, &image, synced, None))
    }

    pub(super) fn snapshot(&self, machine: &Machine, image: &Arc<Image>) -> SnapshotOf<Types, Snapshot> {
        let snapshot =
            Snapshot { machine: machine.clone(), image: image.clone(), home: self.home().clone(), base: None };
        SnapshotOf::<Types, _> { meta: machine.meta.clone(), snapshot }
    }
}

impl RaftSnapshotBuilder<Types> for Checkpoint {
    type SnapshotData = Snapshot;

    async fn build_snapshot(&mut self) -> io::Result<SnapshotOf<Types, Snapshot>> {
        let (volume, snapshot) = (self.0.clone(), self.1.snapshot.clone());
        blocking(move || volume.save(snapshot, Occasion::Checkpoint)).await.map(|()| self.1.clone())
    }
}

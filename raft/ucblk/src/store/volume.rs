//! openraft's state machine: applies entries to the image, and makes checkpoints.

mod checkpoint;
pub(crate) mod intake;

use std::collections::VecDeque;
use std::fs::File;
use std::io;
use std::ops::Range;
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, Weak};
use std::time::Duration;

use futures_util::{Stream, TryStreamExt};
use openraft::LogIdOptionExt;
use openraft::storage::{EntryResponder, RaftStateMachine};
use openraft::type_config::alias::{SnapshotMetaOf, SnapshotOf, StoredMembershipOf};
use tokio::sync::Semaphore;

use super::changes::Changes;
use super::file::{at, blocking, list};
use super::folder::Folder;
use super::frozen::Frozen;
use super::image::{Image, PIECE, Rest};
use super::log::{BATCH_BYTES, Log};
use super::repair::{self, Copy, Outcome};
use super::replay::Replay;
use super::snapshot::{Home, Snapshot, Transfers};
use super::state;
use super::sums::{Coverage, Sum};
use super::wal::Wal;
use crate::machine::{Effect, Machine};
use crate::pending::Pending;
use crate::proto::{ChecksumReply, Identity, Ownership, Patch, PieceReply, State};
use crate::types::{LogId, Types, damaged, unique, weight};

/// The checksums that a replica remembers. `verify` asks for one at a time.
const CHECKSUMS: usize = 64;

/// Reads of one volume that may wait for the disk, each in a thread.
const READERS: usize = 16;

/// Longer reads would hold up raft's thread even if they come from the page cache.
const SHORT_READ: usize = 128 << 10;

/// The value of `State::ahead_to` until the number is known.
const UNKNOWN: u64 = u64::MAX;

/// One replica's copy of a volume.
#[derive(Clone)]
pub(crate) struct Volume(Arc<Shared>);

struct Shared {
    home: Arc<Home>,
    replica: u64,
    live: Mutex<Live>,
    /// Held from the sync of the image until `state` describes it, so that an older description never replaces a newer one.
    saving: Mutex<()>,
    /// Held while `state` is replaced, by a checkpoint or by a snapshot from the leader. It is false after [`Volume::close`].
    may_save: Mutex<bool>,
    /// Held while entries change the image. It is false after [`Volume::close`].
    may_apply: Mutex<bool>,
    /// Held while raft applies entries. It is false if that has ended early, and `Live::machine` may be ahead of the image.
    is_applied: tokio::sync::Mutex<bool>,
    /// See `State::stopped_at`, as it was at the opening.
    stopped_at: Option<LogId>,
    /// Has the data that entries lack when they are applied.
    log: OnceLock<Log>,
    /// What clients are reading as snapshots.
    frozen: Mutex<Vec<Weak<Frozen>>>,
    /// Each transfer that may still change the image has a clone.
    intakes: Arc<()>,
    readers: Semaphore,
    /// Reads and batches of entries, which clients wait for. A checkpoint may take long on a healthy disk.
    accesses: Pending,
}

pub(crate) struct Live {
    /// It is ahead of the image while a batch is written.
    pub(crate) machine: Machine,
    pub(crate) image: Arc<Image>,
    /// What `state` has.
    saved: Machine,
    /// The weight of the entries since the last checkpoint began.
    pub(crate) unsaved_bytes: u64,
    pub(crate) checksums: VecDeque<(u64, ChecksumReply)>,
    /// The last entry that the log had when the replica was opened, unless that had stopped in order.
    pub(crate) replays_to: Option<LogId>,
    /// Changes before a batch of entries or a transfer changes the image.
    revision: u64,
    /// A transfer has given the image the effects of so many entries.
    complete_to: u64,
    /// See `State::patched_to`.
    patched_to: u64,
    /// See `State::ahead_to`.
    ahead_to: u64,
}

impl Live {
    /// Returns the new revision.
    fn revise(&mut self) -> u64 {
        self.revision = self.revision.wrapping_add(1);
        self.revision
    }

    /// The entries that a copy for a repair must include. Those that a transfer replaces never pass this replica, which would not notice
    /// that they have changed a block.
    pub(crate) fn reached(&self) -> u64 {
        self.machine.meta.last_log_id.next_index().max(self.patched_to)
    }

    /// Returns true if another replica's image was copied to this one, with any damage that no checksum shows.
    pub(crate) fn is_copy(&self) -> bool {
        self.image.is_copy() || (1..=self.machine.meta.last_log_id.next_index()).contains(&self.patched_to)
    }
}

impl Volume {
    /// Writes the files of an empty replica.
    pub(crate) fn create(folder: &Path, mut volume: Identity) -> io::Result<()> {
        let folder = &Folder::new(folder);
        Wal::create(folder)?;
        let image = Image::create(folder, 0, volume.size)?;
        image.keep(true);
        image.sync()?;

        let mut machine = Machine::default();
        if std::mem::take(&mut volume.is_unfinished) {
            machine.ownership = Ownership::unfinished();
        }
        let state = State {
            hashed: Some(volume.size),
            volume: Some(volume),
            replica: unique(),
            machine: Some((&machine).into()),
            ..State::default()
        };
        state::write(folder, &state)
    }

    /// The volume and the replica that a folder has, if its `state` can be read.
    pub(crate) fn identify(folder: &Path) -> Option<(Identity, u64)> {
        state::read(folder).ok().and_then(|state| Some((state.volume?, state.replica)))
    }

    /// Changes no file, except that it starts `hashes.N` for an image without hashes.
    pub(crate) fn open(folder: &Folder, id: u64, shared: Arc<Transfers>) -> io::Result<Self> {
        let State { volume, replica, image, machine, summed, hashed, patched_to, ahead_to, stopped_at, .. } =
            state::read(folder.path())?;
        let volume = volume
            .filter(|volume| volume.id == id)
            .ok_or_else(|| at(folder.path())(damaged("it has another volume")))?;
        // The sync after the last rename may have failed.
        folder.sync()?;
        let image = Arc::new(Image::open(folder, image, volume.size, Coverage { summed, hashed })?);
        let machine = Machine::from(machine.unwrap_or_default());
        let (folder, last_image) = (folder.clone(), image.number.into());
        let home = Arc::new(Home {
            id,
            name: volume.name,
            folder,
            shared,
            changes: Changes::new(volume.size, machine.meta.last_log_id.next_index()).into(),
            last_image,
            lacking: 0.into(),
            transfers: 0.into(),
            received: 0.into(),
            receiving: None.into(),
        });
        let live = Live {
            saved: machine.clone(),
            machine,
            image,
            unsaved_bytes: 0,
            checksums: VecDeque::new(),
            replays_to: None,
            revision: unique(),
            complete_to: 0,
            patched_to,
            ahead_to,
        };
        Ok(Self(Arc::new(Shared {
            home,
            replica,
            live: live.into(),
            saving: Mutex::default(),
            intakes: Arc::default(),
            may_save: true.into(),
            may_apply: true.into(),
            is_applied: true.into(),
            stopped_at: stopped_at.map(Into::into),
            log: OnceLock::new(),
            frozen: Mutex::default(),
            readers: Semaphore::new(READERS),
            accesses: Pending::default(),
        })))
    }

    /// Deletes what an interrupted transfer has left, and CRCs that are no longer kept up. Call it before the image changes.
    pub(crate) fn remove_other_images(&self) -> io::Result<()> {
        let folder = &self.home().folder;
        let image = self.live().image.clone();
        let is_other = |name: &&String| match name.split_once('.').map(|(kind, number)| (kind, number.parse::<u64>())) {
            Some(("data" | "hashes", Ok(number))) => number != image.number,
            Some(("sums", Ok(number))) => number != image.number || image.summed() == image.hashed(),
            _ => false,
        };
        list(folder.path())?.iter().filter(is_other).try_for_each(|name| folder.remove(name))
    }

    /// Call it before the first entry is applied, with the last one of the log.
    pub(crate) fn prepare_replay(&self, last: Option<LogId>) {
        self.live().replays_to = state::uncertain_to(self.0.stopped_at, last);
    }

    /// Names the log whose entries this volume applies. Call it before raft starts.
    pub(crate) fn replay_from(&self, log: Log) {
        self.0.log.get_or_init(|| log);
    }

    /// A checkpoint and a batch of entries can outlive raft. They must not write into the folder after that has been opened again,
    /// and a snapshot must not go on reading it.
    pub(crate) async fn close(&self) {
        let volume = self.clone();
        let close = move || {
            *volume.0.may_apply.lock().unwrap() = false;
            *volume.0.may_save.lock().unwrap() = false;
            let image = volume.live().image.clone();
            image.close();
        };
        let _ = tokio::task::spawn_blocking(close).await;
    }

    /// For how long a read or a batch of entries has been waiting for the disk.
    pub(crate) fn disk_wait(&self) -> Duration {
        self.0.accesses.longest()
    }

    pub(crate) fn home(&self) -> &Arc<Home> {
        &self.0.home
    }

    pub(crate) fn size(&self) -> u64 {
        self.live().image.size()
    }

    pub(crate) fn replica(&self) -> u64 {
        self.0.replica
    }

    pub(crate) fn live(&self) -> MutexGuard<'_, Live> {
        self.0.live.lock().unwrap()
    }

    pub(crate) async fn read(&self, image: Arc<Image>, offset: u64, len: usize) -> io::Result<Vec<u8>> {
        let range = offset..offset + len as u64;
        if let Some(data) = (len <= SHORT_READ).then(|| image.try_read(range.clone())).flatten() {
            return Ok(data);
        }
        self.access(move || image.read(range)).await
    }

    /// What is damaged in the piece at `offset`, and its data as it is.
    pub(crate) async fn inspect(&self, image: Arc<Image>, offset: u64) -> io::Result<(PieceReply, Vec<u8>)> {
        self.access(move || {
            let (data, bad) = image.inspect(image.piece(offset))?;
            Ok((PieceReply { hashes: image.hashes_of(&bad)?, bad }, data))
        })
        .await
    }

    /// Reads the piece at `offset` from the disk, and notes its damage for a repair.
    pub(crate) async fn scrub(&self, image: Arc<Image>, offset: u64) -> io::Result<()> {
        self.access(move || image.inspect_disk(image.piece(offset)).map(drop)).await
    }

    /// The offset of the first piece from `offset` on that is not all a hole, or else that of the last piece.
    pub(crate) async fn next_used(&self, image: Arc<Image>, offset: u64) -> io::Result<u64> {
        let last = image.size() - 1;
        self.access(move || image.next_used(offset)).await.map(|used| used.min(last - last % PIECE))
    }

    /// See [`repair::begin`].
    pub(crate) async fn begin_repair(&self, image: Arc<Image>, offset: u64) -> io::Result<Vec<Sum>> {
        self.between_batches(move || repair::begin(&image, offset)).await
    }

    /// See [`repair::mend`].
    pub(crate) async fn mend(
        &self,
        image: Arc<Image>,
        offset: u64,
        before: Vec<Sum>,
        copies: Vec<Copy>,
    ) -> io::Result<Outcome> {
        self.between_batches(move || repair::mend(&image, offset, &before, &copies)).await
    }

    /// See [`Image::convert`].
    pub(crate) async fn convert(&self, image: Arc<Image>, offset: u64) -> io::Result<()> {
        // This fills the page cache, so that clients do not wait for the disk while the image is locked.
        self.inspect(image.clone(), offset).await?;
        self.between_batches(move || image.convert(offset)).await
    }

    async fn between_batches<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let volume = self.clone();
        self.access(move || volume.may_apply().and_then(|_open| work())).await
    }

    /// The answer to a `ReadRequest` for extents. `range` is shorter than 4 GiB.
    pub(crate) async fn map(&self, image: Arc<Image>, range: Range<u64>, most: usize) -> io::Result<Vec<u8>> {
        let lengths = self.access(move || image.map(range, most)).await?;
        Ok(lengths.into_iter().flat_map(|len| (len as u32).to_le_bytes()).collect())
    }

    pub(crate) async fn is_allocated(&self, range: Range<u64>) -> io::Result<bool> {
        let image = self.live().image.clone();
        self.access(move || image.is_allocated(range)).await
    }

    /// Keeps the image as it is between two batches, if it has this generation and this size.
    pub(crate) async fn freeze(&self, generation: u64, size: u64) -> io::Result<Arc<Frozen>> {
        let volume = self.clone();
        blocking(move || {
            let _open = volume.may_apply()?;
            let image = volume.live().image.clone();
            if image.generation() != generation || image.size() != size {
                return Err(io::Error::other("it has restarted, or its image was replaced or resized meanwhile"));
            }
            let home = volume.home();
            volume.live().machine.ownership.check_finished(&home.name)?;
            let frozen = Arc::new(Frozen::new(image, home.scratch_image(size)?, File::open(home.folder.path())?));
            let mut all = volume.0.frozen.lock().unwrap();
            all.retain(|other| other.strong_count() > 0);
            all.push(Arc::downgrade(&frozen));
            Ok(frozen)
        })
        .await
    }

    /// See [`Frozen::next`].
    pub(crate) async fn read_frozen(&self, frozen: Arc<Frozen>) -> io::Result<Option<Patch>> {
        self.access(move || frozen.next()).await
    }

    async fn access<T: Send + 'static>(&self, work: impl FnOnce() -> io::Result<T> + Send + 'static) -> io::Result<T> {
        let _reader = self.0.readers.acquire().await;
        let access = self.0.accesses.begin();
        blocking(move || {
            let _access = access;
            work()
        })
        .await
    }

    fn may_apply(&self) -> io::Result<MutexGuard<'_, bool>> {
        Some(self.0.may_apply.lock().unwrap())
            .filter(|may| **may)
            .ok_or_else(|| io::Error::other("the replica is closed"))
    }

    fn carry_out(&self, effects: Vec<(LogId, Effect)>) -> io::Result<()> {
        let _access = self.0.accesses.begin();
        let _open = self.may_apply()?;
        let mut changes = self.home().changes.lock().unwrap();
        effects.iter().for_each(|(id, effect)| changes.note(id.index, effect));
        drop(changes);

        let mut live = self.live();
        live.revise();
        let rest = |id| if Some(id) <= live.replays_to { Rest::Trusted } else { Rest::Checked };
        let new = effects.into_iter().filter(|(id, _)| id.index >= live.complete_to);
        let effects = new.map(|(id, effect)| (effect, rest(id))).collect();
        let image = live.image.clone();
        drop(live);
        // Half of a batch is no state for a snapshot.
        self.change(&image, effects).inspect_err(|_| image.renew_generation())
    }

    /// The caller holds `may_apply`.
    fn change(&self, image: &Image, effects: Vec<(Effect, Rest)>) -> io::Result<()> {
        for frozen in self.0.frozen.lock().unwrap().iter().filter_map(Weak::upgrade) {
            effects.iter().for_each(|(effect, _)| frozen.prepare_for(effect));
        }
        effects.into_iter().try_for_each(|(effect, rest)| match effect {
            Effect::Write { offset, data } => image.write(offset, &data, rest),
            Effect::Zero(range) => image.zero(range, rest),
            Effect::Grow(size) => image.grow(size, rest),
            // The entry is replayed, so nobody can ask for its result.
            Effect::Checksum { .. } if rest == Rest::Trusted => Ok(()),
            Effect::Checksum { index, range } => image.checksum(range).map(|sum| {
                let checksums = &mut self.live().checksums;
                checksums.truncate(CHECKSUMS - 1);
                checksums.push_front((index, sum));
            }),
        })
    }
}

/// Why `state` gets another checkpoint.
#[derive(Clone, Copy, PartialEq)]
enum Occasion {
    Checkpoint,
    Transfer,
    /// It has the value of `State::stopped_at`.
    Stop(Option<LogId>),
}

/// The state between two batches, which becomes a checkpoint while later entries are applied.
pub(crate) struct Checkpoint(Volume, SnapshotOf<Types, Snapshot>);

impl RaftStateMachine<Types> for Volume {
    type SnapshotData = Snapshot;
    type SnapshotBuilder = Checkpoint;

    async fn applied_state(&mut self) -> io::Result<(Option<LogId>, StoredMembershipOf<Types>)> {
        let meta = self.live().machine.meta.clone();
        Ok((meta.last_log_id, meta.last_membership))
    }

    async fn apply<S: Stream<Item = io::Result<EntryResponder<Types>>> + Unpin + Send>(
        &mut self,
        mut entries: S,
    ) -> io::Result<()> {
        let mut is_applied = self.0.is_applied.lock().await;
        *is_applied = false;

        let (mut has_more, mut replay) = (true, Replay::new(self.0.log.get().cloned()));
        while has_more {
            let (mut effects, mut answers, mut bytes) = (Vec::new(), Vec::new(), 0);
            while has_more && bytes < BATCH_BYTES {
                let next = entries.try_next().await?;
                has_more = next.is_some();
                if let Some((entry, responder)) = next {
                    let entry = replay.complete(entry).await?;
                    bytes += weight(&entry);
                    let id = entry.log_id;
                    let (outcome, effect) = self.live().machine.apply(entry);
                    effects.extend(effect.map(|effect| (id, effect)));
                    answers.extend(responder.map(|responder| (responder, outcome)));
                }
            }
            if !effects.is_empty() {
                let volume = self.clone();
                blocking(move || volume.carry_out(effects)).await?;
            }
            self.live().unsaved_bytes += bytes as u64;
            answers.into_iter().for_each(|(responder, outcome)| responder.send(outcome));
        }

        *is_applied = true;
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> Checkpoint {
        let mut live = self.live();
        live.unsaved_bytes = 0;
        Checkpoint(self.clone(), self.snapshot(&live.machine, &live.image))
    }

    async fn install_snapshot(&mut self, _: &SnapshotMetaOf<Types>, snapshot: Snapshot) -> io::Result<()> {
        let volume = self.clone();
        blocking(move || volume.save(snapshot, Occasion::Transfer)).await
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<SnapshotOf<Types, Snapshot>>> {
        let live = self.live();
        Ok(live.saved.meta.last_log_id.map(|_| self.snapshot(&live.saved, &live.image)))
    }
}

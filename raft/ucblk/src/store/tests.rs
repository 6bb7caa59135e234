//! The log and the volume without a cluster.

mod damage;
mod patches;
mod replay;
mod tears;

use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use openraft::storage::{RaftLogStorage, RaftLogStorageExt, RaftStateMachine};
use openraft::testing::log::{StoreBuilder, Suite};
use openraft::type_config::alias::{SnapshotMetaOf, SnapshotOf, StoredMembershipOf};
use openraft::{RaftLogReader, RaftSnapshotBuilder, StorageError};
use raft_log::codeq::{Decode, Encode};
use rustix::fs::FallocateFlags;
use tempfile::TempDir;
use ucrpc_openraft::SnapshotData;

use super::directory::{Directory, parse_identity};
use super::file::list;
use super::folder::Folder;
use super::image::{Image, Rest};
use super::log::Log;
use super::record::Stored;
use super::repair::{self, Copy, Outcome};
use super::replay::Replay;
use super::snapshot::{Snapshot, Transfers, parse_piece};
use super::state;
use super::sums::{self, Coverage};
use super::volume::Volume;
use crate::proto::change::Kind;
use crate::proto::{self, Change, Identity, Open, Patch, Write};
use crate::types::{Command, Entry, LogId, Payload, Types, Vote};

const FILE_BYTES: usize = 128 << 10;

fn identity() -> Identity {
    Identity { id: 1, name: "v".to_owned(), size: 8 << 20, is_unfinished: false }
}

async fn open(folder: &Path) -> io::Result<(Log, Volume)> {
    let folder = Folder::new(folder);
    let volume = Volume::open(&folder, 1, Arc::new(Transfers::new(u64::MAX)))?;
    Ok((Log::open(&folder, FILE_BYTES).await?, volume))
}

async fn create() -> (TempDir, Log, Volume) {
    let folder = tempfile::tempdir().unwrap();
    Volume::create(folder.path(), identity()).unwrap();
    let (log, volume) = open(folder.path()).await.unwrap();
    (folder, log, volume)
}

fn id(term: u64, index: u64) -> LogId {
    proto::LogId { term, leader: 1, index }.into()
}

fn entry(log_id: LogId, kind: Kind, data: Vec<u8>) -> Entry {
    Entry { log_id, payload: Payload::Normal(Command::new(Change { kind: Some(kind) }, data.into())) }
}

fn write(log_id: LogId, offset: u64, data: Vec<u8>) -> Entry {
    entry(log_id, Kind::Write(Write { epoch: 1, number: log_id.index, done: log_id.index, offset, zeroes: 0 }), data)
}

async fn apply(volume: &mut Volume, entries: &[Entry]) {
    volume.apply(stream::iter(entries.iter().map(|entry| Ok((entry.clone(), None))))).await.unwrap();
}

async fn content(volume: &Volume) -> Vec<u8> {
    let image = volume.live().image.clone();
    volume.read(image, 0, identity().size as usize).await.unwrap()
}

/// The suite installs one state machine's snapshot in another, where it must arrive as it would over the network.
struct Received(Volume);

impl RaftStateMachine<Types> for Received {
    type SnapshotData = Snapshot;
    type SnapshotBuilder = <Volume as RaftStateMachine<Types>>::SnapshotBuilder;

    async fn applied_state(&mut self) -> io::Result<(Option<LogId>, StoredMembershipOf<Types>)> {
        self.0.applied_state().await
    }

    async fn apply<S>(&mut self, entries: S) -> io::Result<()>
    where
        S: stream::Stream<Item = io::Result<openraft::storage::EntryResponder<Types>>> + Unpin + Send,
    {
        self.0.apply(entries).await
    }

    async fn get_snapshot_builder(&mut self) -> Self::SnapshotBuilder {
        self.0.get_snapshot_builder().await
    }

    async fn install_snapshot(&mut self, meta: &SnapshotMetaOf<Types>, snapshot: Snapshot) -> io::Result<()> {
        let snapshot = Snapshot::from_pieces(&self.0, snapshot.into_pieces()).await?;
        self.0.install_snapshot(meta, snapshot).await
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<SnapshotOf<Types, Snapshot>>> {
        self.0.get_current_snapshot().await
    }
}

struct Builder;

impl StoreBuilder<Types, Log, Received, TempDir> for Builder {
    async fn build(&self) -> Result<(TempDir, Log, Received), StorageError<Types>> {
        let (folder, log, volume) = create().await;
        Ok((folder, log, Received(volume)))
    }
}

#[tokio::test]
async fn openrafts_own_suite_passes() {
    Suite::test_all(Builder).await.unwrap();
}

/// The entries are large enough to leave memory and raft-log's cache. A truncation may lower the term.
#[tokio::test]
async fn the_log_agrees_with_a_list_across_restarts() {
    let (mut rng, (folder, mut log, _)) = (fastrand::Rng::with_seed(38), create().await);
    let (mut model, mut purged, mut top_term) = (Vec::<(LogId, u8, usize)>::new(), None::<LogId>, 1);
    for step in 0..400 {
        let last = model.last().map(|(id, ..)| *id).or(purged);
        match rng.u8(..40) {
            0 if model.len() > 1 => {
                model.truncate(rng.usize(model.len() / 2..model.len()));
                log.truncate_after(model.last().map(|(id, ..)| *id)).await.unwrap();
            }
            1 if model.len() > 4 => {
                purged = model.drain(..rng.usize(1..model.len() / 2)).next_back().map(|(id, ..)| id);
                log.purge(purged.unwrap()).await.unwrap();
            }
            2 => {
                top_term += 1;
                log.save_vote(&Vote::new(top_term, 1)).await.unwrap();
                log.close().await;
                log = Log::open(&Folder::new(folder.path()), FILE_BYTES).await.unwrap();
                assert_eq!(log.read_vote().await.unwrap(), Some(Vote::new(top_term, 1)));
            }
            _ => {
                let term = last.map_or(1, |last| last.leader_id.term) + u64::from(rng.u8(..8) == 0);
                let (id, byte) = (id(term, last.map_or(0, |last| last.index + 1)), rng.u8(..));
                let len = [0, 4096, 50_000, 1 << 20][rng.usize(..4)];
                log.blocking_append([write(id, 0, vec![byte; len])]).await.unwrap();
                model.push((id, byte, len));
            }
        }
        let state = log.get_log_state().await.unwrap();
        assert_eq!(
            (state.last_purged_log_id, state.last_log_id),
            (purged, model.last().map(|(id, ..)| *id).or(purged))
        );
        if step % 20 == 19 {
            let mut all: Vec<_> = log.entries_stream(..).await.try_collect().await.unwrap();
            let mut replay = Replay::new(Some(log.clone()));
            for entry in &mut all {
                *entry = replay.complete(entry.clone()).await.unwrap();
            }
            assert_eq!((all.len(), log.try_get_log_entries(..).await.unwrap().len()), (model.len(), model.len()));
            for (entry, (id, byte, len)) in all.iter().zip(&model) {
                let Payload::Normal(command) = &entry.payload else { panic!("{entry}") };
                assert!(entry.log_id == *id && command.data.0 == vec![*byte; *len], "step {step}: {entry}");
            }
        }
    }
    assert!(model.iter().map(|(.., len)| len).sum::<usize>() > 8 << 20, "the test is too small");
}

#[tokio::test]
async fn a_damaged_log_is_refused_and_left_alone_and_a_torn_one_loses_only_its_end() {
    let (folder, mut log, _) = create().await;
    log.blocking_append((0..2).map(|index| write(id(1, index), 0, vec![7; 40]))).await.unwrap();
    let mark = std::fs::read(folder.path().join("log.end")).unwrap();
    log.blocking_append([write(id(1, 2), 0, vec![7; 40])]).await.unwrap();
    log.close().await;
    let name = list(&folder.path().join("log")).unwrap().into_iter().find(|name| name.ends_with(".wal")).unwrap();
    let path = folder.path().join("log").join(name);
    let whole = std::fs::read(&path).unwrap();
    for at in 0..whole.len() {
        let mut damaged = whole.clone();
        damaged[at] ^= 1 << (at % 8);
        std::fs::write(&path, &damaged).unwrap();
        assert!(
            Log::open(&Folder::new(folder.path()), FILE_BYTES).await.is_err(),
            "a flipped bit in byte {at} went unnoticed"
        );
        assert_eq!(std::fs::read(&path).unwrap(), damaged);
    }
    std::fs::write(&path, []).unwrap();
    assert!(Log::open(&Folder::new(folder.path()), FILE_BYTES).await.err().unwrap().to_string().contains("missing"));
    std::fs::write(&path, &whole[..whole.len() - 20]).unwrap();
    // A write that a power cut has torn was never synced, so the mark is before it.
    std::fs::write(folder.path().join("log.end"), mark).unwrap();
    let mut log = Log::open(&Folder::new(folder.path()), FILE_BYTES).await.unwrap();
    assert_eq!(log.get_log_state().await.unwrap().last_log_id, Some(id(1, 1)));
}

/// A log of several files, and their paths from the oldest to the newest.
async fn long_log() -> (TempDir, Vec<std::path::PathBuf>) {
    let (folder, mut log, _) = create().await;
    for index in 0..10 {
        log.blocking_append([write(id(1, index), 0, vec![7; 50_000])]).await.unwrap();
    }
    log.close().await;
    let path = folder.path().join("log");
    let mut files: Vec<_> =
        list(&path).unwrap().iter().filter(|name| name.ends_with(".wal")).map(|name| path.join(name)).collect();
    files.sort();
    assert_eq!(files.len(), 4);
    (folder, files)
}

#[tokio::test]
async fn a_log_that_has_lost_any_part_is_refused_each_time() {
    let refuses = async |folder: TempDir, why: &str| {
        for _ in 0..2 {
            let error = Log::open(&Folder::new(folder.path()), FILE_BYTES).await.err().expect(why).to_string();
            assert!(error.contains(why), "{error}");
        }
    };
    for (file, why) in [(0, "lost its oldest file"), (1, "Gap"), (2, "Gap"), (3, "lost its last")] {
        let (folder, files) = long_log().await;
        std::fs::remove_file(&files[file]).unwrap();
        refuses(folder, why).await;
    }
    for kept in [0, 10, 1000, 50_000] {
        let (folder, files) = long_log().await;
        std::fs::File::options().write(true).open(&files[3]).unwrap().set_len(kept).unwrap();
        refuses(folder, "lost its last").await;
    }
    let (folder, files) = long_log().await;
    std::fs::write(&files[3], vec![0; files[3].metadata().unwrap().len() as usize]).unwrap();
    refuses(folder, "lost its last").await;
}

#[tokio::test]
async fn a_snapshot_that_is_written_to_while_it_is_sent_is_repaired_by_the_log() {
    let ((_a, _, mut sender), (folder, _, mut receiver)) = (create().await, create().await);
    let mut rng = fastrand::Rng::with_seed(1);
    let open = entry(id(1, 0), Kind::Open(Open { from: 0, epoch: 1, owner: String::new() }), Vec::new());
    let changes = (1..200).map(|index| {
        let (offset, len) = (rng.u64(..7 << 20), rng.usize(1..100_000));
        let zero = Write { epoch: 1, number: index, done: index, offset, zeroes: len as u64 };
        if index % 4 == 0 {
            entry(id(1, index), Kind::Write(zero), Vec::new())
        } else {
            write(id(1, index), offset, vec![index as u8; len])
        }
    });
    let entries: Vec<_> = [open].into_iter().chain(changes).collect();
    apply(&mut sender, &entries[..40]).await;
    let snapshot = sender.get_snapshot_builder().await.build_snapshot().await.unwrap();
    let (mut pieces, mut sent, mut later) = (snapshot.snapshot.into_pieces(), Vec::new(), entries[40..].chunks(40));
    while let Some(piece) = pieces.try_next().await.unwrap() {
        sent.push(piece);
        apply(&mut sender, later.next().unwrap_or_default()).await;
    }
    assert_eq!(later.len(), 0);
    let replay = |pieces: &[Bytes]| stream::iter(pieces.to_vec()).map(Ok);
    let broken = replay(&sent[..2]).chain(stream::iter([Err(io::Error::other("cut off"))]));
    assert!(Snapshot::from_pieces(&receiver, broken.boxed()).await.is_err());
    let received = Snapshot::from_pieces(&receiver, replay(&sent).boxed()).await.unwrap();
    receiver.install_snapshot(&snapshot.meta, received).await.unwrap();
    assert!(content(&receiver).await != content(&sender).await, "the test did not write during the transfer");
    apply(&mut receiver, &entries[40..]).await;
    assert!(content(&receiver).await == content(&sender).await);
    assert_eq!(receiver.live().machine, sender.live().machine);
    let checksum = |volume: &Volume| volume.live().image.checksum(512..7 << 20).unwrap().hash;
    assert_eq!(checksum(&receiver), checksum(&sender));
    let images =
        || list(folder.path()).unwrap().into_iter().filter(|name| name.starts_with("data.")).collect::<Vec<_>>();
    for _ in 0..2000 {
        if images() == ["data.2"] {
            return;
        }
        tokio::time::sleep(std::time::Duration::from_millis(10)).await;
    }
    panic!("old images stay: {:?}", images());
}

#[tokio::test]
async fn a_transfer_keeps_written_zeroes_allocated_and_holes_free() {
    let ((_a, _, mut sender), (_b, _, receiver)) = (create().await, create().await);
    let open = entry(id(1, 0), Kind::Open(Open { from: 0, epoch: 1, owner: String::new() }), Vec::new());
    let mixed = [vec![0; 64 << 10], vec![1; 64 << 10], vec![0; 64 << 10]].concat();
    let writes = [(0, mixed), (512 << 10, vec![0; 1 << 20]), (7 << 20, vec![0; 64 << 10])];
    let writes = (1..).zip(writes).map(|(index, (offset, data))| write(id(1, index), offset, data));
    apply(&mut sender, &[open].into_iter().chain(writes).collect::<Vec<_>>()).await;
    let snapshot = sender.get_snapshot_builder().await.build_snapshot().await.unwrap().snapshot;
    let received = Snapshot::from_pieces(&receiver, snapshot.into_pieces()).await.unwrap();
    let extents = [0, 192 << 10, 1536 << 10].map(|offset| received.image.next_extent(offset).unwrap());
    assert_eq!(extents, [0..192 << 10, 512 << 10..1536 << 10, 7 << 20..7232 << 10]);
}

fn open_entry() -> Entry {
    entry(id(1, 0), Kind::Open(Open { from: 0, epoch: 1, owner: String::new() }), Vec::new())
}

/// Writes and trims of any alignment, with the indexes from 1 on.
fn random_changes(seed: u64, count: u64) -> Vec<Entry> {
    let mut rng = fastrand::Rng::with_seed(seed);
    let change = |index| {
        let offset = rng.u64(..identity().size);
        let len = (1 << rng.u8(..20)).min(identity().size - offset);
        match rng.u8(..4) {
            0 => entry(
                id(1, index),
                Kind::Write(Write { epoch: 1, number: index, done: index, offset, zeroes: len }),
                vec![],
            ),
            _ => write(id(1, index), offset, vec![rng.u8(..); len as usize]),
        }
    };
    (1..=count).map(change).collect()
}

#[tokio::test]
async fn frozen_images_keep_their_content_while_entries_change_it() {
    for seed in 0..6 {
        let (_folder, _, mut volume) = create().await;
        apply(&mut volume, &[open_entry()]).await;
        let generation = volume.live().image.generation();
        let mut readers = Vec::new();
        for (round, batch) in random_changes(seed, 360).chunks(30).enumerate() {
            apply(&mut volume, batch).await;
            if round < 3 {
                let frozen = volume.freeze(generation, identity().size).await.unwrap();
                readers.push((frozen, content(&volume).await, vec![0; identity().size as usize]));
                continue;
            }
            for (frozen, _, copy) in &mut readers {
                for run in volume.read_frozen(frozen.clone()).await.unwrap().unwrap_or_default().runs {
                    copy[run.offset as usize..][..run.data.len()].copy_from_slice(&run.data);
                }
            }
        }
        assert!(readers.iter().all(|(_, expected, copy)| expected == copy), "seed {seed}");
    }
}

#[tokio::test]
async fn damage_fails_a_frozen_image_and_no_entry() {
    let (folder, _, mut volume) = create().await;
    apply(&mut volume, &[open_entry(), write(id(1, 1), 0, vec![1; 4096])]).await;
    let generation = volume.live().image.generation();
    let frozen = volume.freeze(generation, identity().size).await.unwrap();
    std::fs::File::options().write(true).open(folder.path().join("data.0")).unwrap().write_all_at(&[3], 9).unwrap();
    assert!(volume.read_frozen(frozen.clone()).await.is_err());
    apply(&mut volume, &[write(id(1, 2), 0, vec![2; 4096])]).await;
    assert!(volume.read_frozen(frozen).await.is_err());
    assert_eq!(content(&volume).await[9], 2);
}

fn copy(data: &[u8], is_reliable: bool) -> Copy {
    Copy { data: Bytes::copy_from_slice(data), bad: Vec::new(), hashes: Default::default(), is_reliable }
}

fn mend(image: &Image, offset: u64, copies: &[Copy]) -> Outcome {
    repair::mend(image, offset, &repair::begin(image, offset).unwrap(), copies).unwrap()
}

/// A block that ends in its own CRC32C. All such blocks have the same CRC32C.
fn with_crc(byte: u8) -> Vec<u8> {
    [vec![byte; 4092], crc32c::crc32c(&[byte; 4092]).to_le_bytes().into()].concat()
}

/// A node's directory with one replica, and the folder of that.
fn in_directory() -> (TempDir, std::path::PathBuf, Volume) {
    let root = tempfile::tempdir().unwrap();
    let folder = root.path().join("volumes/0000000000000001");
    std::fs::create_dir_all(&folder).unwrap();
    Volume::create(&folder, identity()).unwrap();
    let volume = reopen(&folder);
    (root, folder, volume)
}

fn reopen(folder: &Path) -> Volume {
    Volume::open(&Folder::new(folder), 1, Arc::new(Transfers::new(u64::MAX))).unwrap()
}

/// Why `salvage` fails, which is empty if it does not. It writes the file `image`.
fn loss(root: &TempDir) -> String {
    let image = root.path().join("image");
    let _ = std::fs::remove_file(&image);
    super::salvage::salvage(root.path(), "v", &image).unwrap().loss.map(|loss| loss.to_string()).unwrap_or_default()
}

fn poke(path: &Path, offset: u64, bytes: &[u8]) {
    std::fs::File::options().write(true).open(path).unwrap().write_all_at(bytes, offset).unwrap();
}

fn punch(path: &Path, range: std::ops::Range<u64>) {
    let file = std::fs::File::options().write(true).open(path).unwrap();
    let flags = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
    rustix::fs::fallocate(file, flags, range.start, range.end - range.start).unwrap();
}

/// The size is no multiple of a block, and changes have any alignment.
#[test]
fn the_image_agrees_with_an_array_and_notices_each_flipped_bit() {
    const SIZE: u64 = 5 * 4096 + 512;
    let folder = tempfile::tempdir().unwrap();
    let image = Image::create(&Folder::new(folder.path()), 0, SIZE).unwrap();
    let file = std::fs::File::options().write(true).open(folder.path().join("data.0")).unwrap();
    let mut model = vec![0; SIZE as usize];
    let mut rng = fastrand::Rng::with_seed(48);
    for _ in 0..2000 {
        let mut place = || [rng.u64(..=SIZE), rng.u64(..6) * 4096, SIZE][rng.usize(..3)];
        let ends = [place(), place()];
        let range = ends[0].min(ends[1])..ends[0].max(ends[1]);
        let part = range.start as usize..range.end as usize;
        // A flipped bit outside the change must stay visible, also in a block that the change touches.
        let flipped = Some(rng.u64(..SIZE)).filter(|at| !range.contains(at));
        flipped.iter().for_each(|at| file.write_all_at(&[model[*at as usize] ^ (1 << (at % 8))], *at).unwrap());
        if rng.bool() {
            model[part.clone()].fill(rng.u8(..));
            image.write(range.start, &model[part.clone()], Rest::Checked).unwrap();
        } else {
            model[part.clone()].fill(0);
            image.zero(range.clone(), Rest::Checked).unwrap();
        }
        if let Some(at) = flipped {
            assert!(image.read(at..at + 1).is_err() && image.try_read(at..at + 1).is_none());
            let mut newer = model.clone();
            newer[at as usize] ^= 0xff;
            assert_eq!(mend(&image, 0, &[copy(&newer, false), copy(&[], true)]).left, [at / 4096 * 4096]);
            let outcome = mend(&image, 0, &[copy(&newer, false), copy(&model, true)]);
            assert_eq!(outcome, Outcome { mended: 1, ..Outcome::default() });
        }
        assert!(image.read(0..SIZE).unwrap() == model && image.read(range).unwrap() == model[part]);
        assert!(image.damaged().is_empty());
    }
}

#[test]
fn a_short_last_block_keeps_its_checksum_and_its_damage_when_the_image_grows() {
    let folder = tempfile::tempdir().unwrap();
    let image = Image::create(&Folder::new(folder.path()), 0, 512).unwrap();
    image.keep(true);
    image.write(0, &[7; 512], Rest::Checked).unwrap();
    image.grow(1024, Rest::Checked).unwrap();
    image.write(512, &[8; 512], Rest::Checked).unwrap();
    assert_eq!(image.read(511..513).unwrap(), [7, 8]);

    // The checkpoint is from before the growth, which the log repeats.
    let image = Image::open(&Folder::new(folder.path()), 0, 512, Coverage { summed: 0, hashed: Some(512) }).unwrap();
    image.grow(1024, Rest::Trusted).unwrap();
    assert_eq!((image.read(511..513).unwrap(), image.summed()), (vec![7, 0], 1024));
    std::fs::File::options().write(true).open(folder.path().join("data.0")).unwrap().write_all_at(&[6], 0).unwrap();
    image.grow(1 << 20, Rest::Checked).unwrap();
    image.grow(512, Rest::Checked).unwrap();
    assert!(image.read(0..1).is_err() && image.read(4096..1 << 20).is_ok());
}

/// A power cut has kept the data of a write, and lost its checksum.
#[tokio::test]
async fn a_replay_makes_blocks_and_checksums_agree() {
    let (folder, _, mut volume) = create().await;
    let open = entry(id(1, 0), Kind::Open(Open { from: 0, epoch: 1, owner: String::new() }), Vec::new());
    let file = std::fs::File::options().write(true).open(folder.path().join("data.0")).unwrap();
    file.write_all_at(&[7; 9000], 100).unwrap();
    volume.live().replays_to = Some(id(1, 1));
    apply(&mut volume, &[open, write(id(1, 1), 100, vec![7; 9000])]).await;
    assert_eq!(content(&volume).await[99..101], [0, 7]);
}

#[tokio::test]
async fn a_log_that_has_shrunk_keeps_its_vote_and_its_other_entries() {
    let (folder, mut log, _) = create().await;
    log.save_vote(&Vote::new(3, 1)).await.unwrap();
    log.blocking_append([write(id(1, 0), 0, vec![7; 50_000])]).await.unwrap();
    log.purge(id(1, 0)).await.unwrap();
    for (index, most) in [(1, 1000), (2, 2000)] {
        log.shrink();
        log.save_vote(&Vote::new(3, 1)).await.unwrap();
        log.blocking_append([write(id(1, index), 0, vec![7; 8])]).await.unwrap();
        assert!(log.bytes() < most, "{}", log.bytes());
    }
    log.close().await;
    let mut log = Log::open(&Folder::new(folder.path()), FILE_BYTES).await.unwrap();
    assert_eq!(log.read_vote().await.unwrap(), Some(Vote::new(3, 1)));
    assert_eq!(log.try_get_log_entries(..).await.unwrap().len(), 2);
}

#[tokio::test]
async fn a_checkpoint_that_outlives_its_replica_writes_nothing() {
    let (folder, _, mut volume) = create().await;
    apply(&mut volume, &[write(id(1, 0), 0, vec![1])]).await;
    let (mut checkpoint, before) = (volume.get_snapshot_builder().await, state::read(folder.path()).unwrap());
    volume.close().await;
    assert!(checkpoint.build_snapshot().await.is_err());
    assert_eq!(state::read(folder.path()).unwrap(), before);
}

#[test]
fn parsers_refuse_every_change_of_their_input() {
    let folder = tempfile::tempdir().unwrap();
    drop(Directory::open(folder.path(), "c").unwrap());
    let piece = [&5_u64.to_le_bytes()[..], b"data"].concat();
    let mut record = Vec::new();
    Stored(write(id(1, 1), 0, vec![1; 9]).payload).encode(&mut record).unwrap();
    type Accepts = fn(&[u8]) -> bool;
    drop(super::mark::Mark::open(&Folder::new(folder.path())).unwrap());
    let inputs: [(Vec<u8>, Accepts); 5] = [
        (Patch::filling(5, Bytes::from_static(b"data")).seal().into(), |bytes| {
            Patch::unseal(9, &Bytes::copy_from_slice(bytes)).is_ok()
        }),
        (std::fs::read(folder.path().join("log.end")).unwrap(), |bytes| super::mark::decode(bytes).is_ok()),
        (std::fs::read(folder.path().join("node")).unwrap(), |bytes| parse_identity(bytes).is_ok()),
        (state::encode(&proto::State { volume: Some(identity()), ..Default::default() }), |bytes| {
            state::decode(bytes).is_ok()
        }),
        ([&crc32c::crc32c(&piece).to_le_bytes()[..], &piece].concat(), |bytes| {
            parse_piece(identity().size, bytes).is_ok()
        }),
    ];
    let mut rng = fastrand::Rng::with_seed(7);
    let mut mutated = |valid: &[u8]| {
        let mut bytes = valid.to_vec();
        match (rng.u8(..3), rng.usize(..valid.len())) {
            (0, at) => bytes.truncate(at),
            (1, at) => bytes.insert(at, rng.u8(..)),
            (_, at) => bytes[at] ^= rng.u8(1..),
        }
        bytes
    };
    for (valid, accepts) in &inputs {
        assert!(accepts(valid));
        (0..5000).map(|_| mutated(valid)).for_each(|bytes| assert!(!accepts(&bytes), "{bytes:?}"));
    }
    // raft-log has the checksum of a record's content, so only its lengths are checked here.
    for bytes in (0..5000).map(|_| mutated(&record)) {
        assert!(Stored::<Payload>::decode(&bytes[..]).is_err() || bytes[..12] == record[..12], "{bytes:?}");
    }
}

#[tokio::test]
async fn a_volume_that_will_be_filled_is_no_source_even_before_it_is_opened() {
    let folder = tempfile::tempdir().unwrap();
    Volume::create(folder.path(), Identity { is_unfinished: true, ..identity() }).unwrap();
    let mut volume = reopen(folder.path());
    let generation = volume.live().image.generation();

    // Directories of version 0.1.1 have this entry.
    let open = Open { from: 0, epoch: 1, owner: "an unfinished `create` in process 7 on host".to_owned() };
    for (index, kind) in [(0, Kind::Open(open)), (1, Kind::Close(proto::Close { epoch: 1 }))] {
        assert!(volume.freeze(generation, identity().size).await.is_err());
        apply(&mut volume, &[entry(id(1, index), kind, Vec::new())]).await;
    }
    assert!(volume.freeze(generation, identity().size).await.is_ok());
}

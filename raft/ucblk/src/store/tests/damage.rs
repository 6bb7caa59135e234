//! Checksums, their migration, and blocks that cannot be read.

use super::*;
use crate::store::image::PIECE;
use crate::store::sparse::bad_sectors;

/// The value is that of xxHash's own library.
#[test]
fn the_stored_hash_never_changes() {
    let folder = tempfile::tempdir().unwrap();
    let image = Image::create(&Folder::new(folder.path()), 0, 8192).unwrap();
    image.write(0, &[[0; 4096], [7; 4096]].concat(), Rest::Checked).unwrap();
    let expected = [0, 0x63a6_bf87_74b6_859d].map(u64::to_le_bytes).concat();
    assert_eq!(std::fs::read(folder.path().join("hashes.0")).unwrap(), expected);
}

#[tokio::test]
async fn a_snapshot_fails_when_its_replica_is_opened_again() {
    let trim = Write { epoch: 1, number: 2, done: 2, offset: 0, zeroes: identity().size };
    for change in [write(id(1, 2), 0, vec![2; 4096]), entry(id(1, 2), Kind::Write(trim), Vec::new())] {
        let (_root, folder, mut volume) = in_directory();
        let entries = [open_entry(), write(id(1, 1), 0, vec![1; 4096]), change];
        apply(&mut volume, &entries[..2]).await;
        let generation = volume.live().image.generation();
        let frozen = volume.freeze(generation, identity().size).await.unwrap();

        volume.close().await;
        apply(&mut reopen(&folder), &entries).await;
        assert!(volume.read_frozen(frozen).await.is_err());
    }
}

#[tokio::test]
async fn a_bad_sector_fails_no_entry_and_is_repaired() {
    for (file, damaged) in [("data.0", 1), ("hashes.0", 256)] {
        let (root, folder, mut volume) = in_directory();
        apply(&mut volume, &[open_entry(), write(id(1, 1), 0, vec![1; 8192])]).await;
        let mut model = content(&volume).await;
        volume.live().image.sync().unwrap();
        bad_sectors::add(folder.join(file), 0);
        assert!(loss(&root).contains("at byte 0 is unreadable"));
        assert_eq!(std::fs::read(root.path().join("image")).unwrap()[4096], 1);

        let verify = entry(id(1, 2), Kind::Checksum(proto::Checksum { offset: 0, len: PIECE }), Vec::new());
        apply(&mut volume, &[verify, write(id(1, 3), 5, vec![2])]).await;
        model[5] = 2;
        assert!(volume.live().checksums[0].1.is_damaged);

        let image = volume.live().image.clone();
        assert_eq!(mend(&image, 0, &[copy(&model, true)]).mended, damaged);
        mend(&image, PIECE, &[copy(&model[PIECE as usize..], true)]);
        assert!(content(&volume).await == model && image.damaged().is_empty());
    }
}

#[test]
fn a_block_without_a_hash_takes_only_a_copy_of_the_same_moment() {
    let folder = tempfile::tempdir().unwrap();
    let image = Image::create(&Folder::new(folder.path()), 0, 512).unwrap();
    image.mark_damaged(&[0]).unwrap();
    let before = repair::begin(&image, 0).unwrap();
    image.write(0, &[2], Rest::Trusted).unwrap();
    assert!(repair::mend(&image, 0, &before, &[copy(&[1; 512], true)]).unwrap().is_outdated);

    assert_eq!(mend(&image, 0, &[copy(&[2; 512], false)]).left, [0]);
    assert_eq!(mend(&image, 0, &[Copy { bad: vec![0], ..copy(&[2; 512], true) }]).left, [0]);
    assert_eq!(mend(&image, 0, &[copy(&[2; 512], true), copy(&[3; 512], true)]).left, [0]);
    mend(&image, 0, &[copy(&[2; 512], true)]);
    assert_eq!(image.read(0..512).unwrap(), [2; 512]);
}

#[test]
fn a_copy_that_may_be_old_replaces_only_an_unreadable_block() {
    let folder = tempfile::tempdir().unwrap();
    let image = Image::create(&Folder::new(folder.path()), 0, 4096).unwrap();
    let marked = |byte| [Copy { bad: vec![0], ..copy(&[byte; 4096], false) }];

    // The disk has lost the hash of the second write.
    image.write(0, &[1; 4096], Rest::Checked).unwrap();
    poke(&folder.path().join("data.0"), 0, &[2; 4096]);
    assert_eq!(mend(&image, 0, &marked(1)).left, [0]);
    assert_eq!(mend(&image, 0, &[copy(&[2; 4096], false)]).mended, 1);

    bad_sectors::add(folder.path().join("data.0"), 0);
    assert_eq!(mend(&image, 0, &marked(1)).left, [0]);
    assert_eq!(mend(&image, 0, &marked(2)).mended, 1);
    assert_eq!(image.read(0..4096).unwrap(), [2; 4096]);
}

#[test]
fn a_block_in_doubt_is_confirmed_only_by_the_hash_of_all_damaged_copies() {
    let folder = tempfile::tempdir().unwrap();
    let image = Image::create(&Folder::new(folder.path()), 0, 4096).unwrap();
    let expecting = |byte, is_reliable| Copy {
        bad: vec![0],
        hashes: [(0, sums::hash(&[byte; 4096]))].into(),
        ..copy(&[9; 4096], is_reliable)
    };
    image.mark_damaged(&[0]).unwrap();
    assert_eq!(mend(&image, 0, &[expecting(0, true)]).left, [0]);

    poke(&folder.path().join("data.0"), 0, &[1; 4096]);
    assert_eq!(mend(&image, 0, &[expecting(1, false)]).left, [0]);
    assert_eq!(mend(&image, 0, &[expecting(1, true), expecting(2, true)]).left, [0]);
    assert_eq!(mend(&image, 0, &[expecting(1, true)]).mended, 1);
    assert_eq!(image.read(0..4096).unwrap(), [1; 4096]);

    // An intact copy comes first.
    image.mark_damaged(&[0]).unwrap();
    mend(&image, 0, &[expecting(1, true), copy(&[2; 4096], true)]);
    assert_eq!(image.read(0..4096).unwrap(), [2; 4096]);
}

/// Gives a replica the files that version 0.1.1 would have for this content.
fn store_with_crcs(folder: &Path, content: &[u8]) {
    let crcs: Vec<_> = content.chunks(4096).flat_map(|block| sums::crc(block).to_le_bytes()).collect();
    std::fs::write(folder.join("sums.0"), crcs).unwrap();
    let state = proto::State { summed: identity().size, hashed: None, ..state::read(folder).unwrap() };
    state::write(&Folder::new(folder), &state).unwrap();
}

/// Writes, steps of the migration, checkpoints and crashes take turns. A crash keeps or loses each page of checksums that is not synced.
#[tokio::test]
async fn the_migration_survives_crashes_and_gives_no_damaged_block_a_hash() {
    const ROTTEN: u64 = 3 * PIECE - 4096;
    for seed in 0..if std::env::var_os("UCRPC_LONG").is_some() { 100 } else { 4 } {
        let mut rng = fastrand::Rng::with_seed(seed);
        let (_root, folder, mut volume) = in_directory();
        let mut log = vec![open_entry()];
        log.extend((1..=8).map(|index| write(id(1, index), index * PIECE - 50_000, vec![index as u8; 50_000])));
        apply(&mut volume, &log).await;
        volume.get_snapshot_builder().await.build_snapshot().await.unwrap();
        let mut model = content(&volume).await;
        store_with_crcs(&folder, &model);
        poke(&folder.join("data.0"), ROTTEN, b"rot");
        model[ROTTEN as usize..][..3].copy_from_slice(b"rot");

        volume = reopen(&folder);
        let files = ["hashes.0", "sums.0"].map(|name| folder.join(name));
        let read_files = || files.each_ref().map(|path| std::fs::read(path).unwrap_or_default());
        let mut synced = read_files();
        while state::read(&folder).unwrap().summed > 0 {
            let image = volume.live().image.clone();
            match rng.u8(..8) {
                0 | 1 => {
                    let offset = rng.u64(1..=8) * PIECE - rng.u64(20_000..70_000);
                    let data = vec![rng.u8(..3); rng.usize(1..15_000)];
                    model[offset as usize..][..data.len()].copy_from_slice(&data);
                    log.push(write(id(1, log.len() as u64), offset, data));
                    apply(&mut volume, &log[log.len() - 1..]).await;
                    continue;
                }
                2 => {
                    for (path, old) in files.iter().zip(&synced) {
                        let lost = (0..).step_by(4096).zip(old.chunks(4096)).filter(|_| rng.bool());
                        lost.for_each(|(at, page)| poke(path, at, page));
                    }
                    volume = reopen(&folder);
                    volume.remove_other_images().unwrap();
                    volume.live().replays_to = log.last().map(|entry| entry.log_id);
                    let saved = volume.applied_state().await.unwrap().0.unwrap().index;
                    apply(&mut volume, &log[saved as usize + 1..]).await;
                    assert!(volume.live().image.inspect(0..8 * PIECE).unwrap().1 == [ROTTEN], "seed {seed}");
                    continue;
                }
                3 => drop(volume.get_snapshot_builder().await.build_snapshot().await.unwrap()),
                4.. if image.hashed() < image.size() => {
                    image.convert(image.hashed()).unwrap();
                    continue;
                }
                _ => volume.save_summed().await.unwrap(),
            }
            synced = read_files();
        }

        let image = reopen(&folder).live().image.clone();
        assert_eq!(image.hashed(), image.size());
        assert!(image.inspect(0..image.size()).unwrap() == (model, vec![ROTTEN]), "seed {seed}");
    }
}

#[test]
fn a_lost_write_with_the_same_crc_is_noticed_before_the_migration_reaches_it() {
    assert_eq!(sums::crc(&with_crc(1)), sums::crc(&with_crc(2)));
    let (_root, folder, _) = in_directory();
    store_with_crcs(&folder, &vec![0; identity().size as usize]);
    let image = reopen(&folder).live().image.clone();
    image.write(0, &with_crc(2), Rest::Checked).unwrap();
    poke(&folder.join("data.0"), 0, &with_crc(1));
    assert!(image.read(0..1).is_err());

    image.convert(0).unwrap();
    mend(&image, 0, &[copy(&with_crc(3), false), copy(&with_crc(2), false)]);
    assert_eq!(image.read(0..4096).unwrap(), with_crc(2));
}

#[tokio::test]
async fn salvage_applies_a_log_up_to_its_torn_record() {
    let (root, folder, _) = in_directory();
    let mut log = Log::open(&Folder::new(&folder), FILE_BYTES).await.unwrap();
    let file = folder.join("log/r-00_000_000_000_000_000_000.wal");
    log.blocking_append([open_entry(), write(id(1, 1), 0, vec![1; 4096])]).await.unwrap();
    let last_record = file.metadata().unwrap().len();
    log.blocking_append([write(id(1, 2), 0, vec![2; 4096])]).await.unwrap();
    log.close().await;

    for start in [last_record + 2000, last_record] {
        poke(&file, start, &vec![0; (file.metadata().unwrap().len() - start) as usize]);
        assert!(loss(&root).contains("the end of the log is damaged"));
        assert_eq!(std::fs::read(root.path().join("image")).unwrap()[..4096], [1; 4096]);
    }
}

/// As after a power cut, the image has only what the checkpoint covers.
#[tokio::test]
async fn salvage_applies_the_entries_from_the_checkpoint_up_to_the_next_damaged_file() {
    // The files have the entries up to 3, 6, 9 and 10, and the damage is in the second entry of a file.
    for (checkpoint, rotten, missing, last) in [
        (0, &[1][..], None, 4),
        (0, &[1, 2], None, 4),
        (0, &[], Some(2), 6),
        (5, &[1], None, 5),
        (6, &[1], None, 10),
        (6, &[], Some(0), 10),
        (4, &[0, 2], None, 7),
    ] {
        let (root, folder, mut volume) = in_directory();
        let mut entries = vec![open_entry()];
        entries.extend((1..=10).map(|index| write(id(1, index), index << 16, vec![index as u8; 50_000])));
        let mut log = Log::open(&Folder::new(&folder), FILE_BYTES).await.unwrap();
        log.blocking_append(entries.clone()).await.unwrap();
        log.close().await;
        apply(&mut volume, &entries[..=checkpoint]).await;
        volume.get_snapshot_builder().await.build_snapshot().await.unwrap();

        let mut names = list(&folder.join("log")).unwrap();
        names.retain(|name| name.ends_with(".wal"));
        names.sort();
        let path = |file: usize| folder.join("log").join(&names[file]);
        rotten.iter().for_each(|file| poke(&path(*file), 75_000, b"rot"));
        missing.into_iter().for_each(|file| std::fs::remove_file(path(file)).unwrap());

        let case = format!("checkpoint {checkpoint}, damage in {rotten:?}, without {missing:?}");
        assert_eq!(loss(&root).is_empty(), last == 10, "{case}");
        let image = std::fs::read(root.path().join("image")).unwrap();
        let applied: Vec<_> = (1..=10).map(|index| image[index << 16]).filter(|value| *value > 0).collect();
        assert_eq!(applied, Vec::from_iter(1..=last), "{case}");
    }
}

#[test]
fn a_read_that_skips_holes_sees_all_data_and_all_damage() {
    const SIZE: u64 = PIECE - 512;
    for seed in 0..20 {
        let mut rng = fastrand::Rng::with_seed(seed);
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("data.0");
        let image = Image::create(&Folder::new(folder.path()), 0, SIZE).unwrap();
        for _ in 0..4 {
            image.write(rng.u64(..SIZE * 5 / 4).min(SIZE - 5000), &[rng.u8(..4); 5000], Rest::Checked).unwrap();
        }

        let stray = rng.u64(..SIZE);
        poke(&path, stray, &[9]);
        let expected = (std::fs::read(&path).unwrap(), vec![stray / 4096 * 4096]);
        assert!(image.inspect(0..SIZE).unwrap() == expected, "seed {seed}");

        std::fs::write(&path, []).unwrap();
        assert!(image.inspect(0..SIZE).is_err());
    }
}

/// The write-back of both pages has failed, and they were evicted. No sync has reported that yet.
#[test]
fn a_block_that_is_lost_together_with_its_hash_is_damaged() {
    let folder = tempfile::tempdir().unwrap();
    let image = Image::create(&Folder::new(folder.path()), 0, 4 * PIECE).unwrap();
    image.write(3 * PIECE, &[1; 8192], Rest::Checked).unwrap();
    image.zero(3 * PIECE..3 * PIECE + 4096, Rest::Checked).unwrap();
    for name in ["data.0", "hashes.0"] {
        let path = folder.path().join(name);
        punch(&path, 0..path.metadata().unwrap().len());
    }

    assert_eq!(image.next_used(0).unwrap(), 3 * PIECE);
    assert_eq!(image.inspect(0..4 * PIECE).unwrap().1, [3 * PIECE + 4096]);
}

/// One sector of each of two blocks is written, and another one rots while the replica is stopped. The second write is not applied yet.
#[tokio::test]
async fn only_a_replay_after_a_crash_trusts_the_rest_of_a_block() {
    let sector = |index, offset| write(id(1, index), offset, vec![2; 512]);
    let log = [open_entry(), write(id(1, 1), 0, vec![1; 8192]), sector(2, 0), sector(3, 4096), sector(4, PIECE)];
    for (last_at_start, bad) in [(3, vec![0, 4096]), (4, vec![0])] {
        let (_root, folder, mut volume) = in_directory();
        apply(&mut volume, &log[..3]).await;
        volume.save_at_stop(Some(id(1, 3))).await.unwrap();
        [3000, 7000].into_iter().for_each(|offset| poke(&folder.join("data.0"), offset, b"rot"));

        // A longer log shows that the replica has run since.
        let mut volume = reopen(&folder);
        volume.prepare_replay(Some(id(1, last_at_start)));
        assert_eq!(volume.applied_state().await.unwrap().0, Some(id(1, 2)));
        apply(&mut volume, &log[3..=last_at_start as usize]).await;
        assert_eq!(volume.live().image.inspect(0..8192).unwrap().1, bad);
    }
}

#[tokio::test]
async fn a_stop_during_the_replay_after_a_crash_leaves_the_rest_of_that_to_the_next_start() {
    let (_root, folder, mut volume) = in_directory();
    poke(&folder.join("data.0"), 0, &[2; 512]);
    volume.prepare_replay(Some(id(1, 1)));
    apply(&mut volume, &[open_entry()]).await;
    volume.save_at_stop(Some(id(1, 1))).await.unwrap();

    let mut volume = reopen(&folder);
    volume.prepare_replay(Some(id(1, 1)));
    apply(&mut volume, &[write(id(1, 1), 0, vec![2; 512])]).await;
    assert_eq!(content(&volume).await[511..513], [2, 0]);
}

#[test]
fn a_lost_extent_is_no_hole() {
    const SIZE: u64 = 6 * PIECE + 512;
    for seed in 0..20 {
        let mut rng = fastrand::Rng::with_seed(seed);
        let folder = tempfile::tempdir().unwrap();
        let image = Image::create(&Folder::new(folder.path()), 0, SIZE).unwrap();
        for _ in 0..6 {
            let len = 1 << rng.u8(..21);
            image.write(rng.u64(..SIZE * 5 / 4).min(SIZE - len), &vec![1; len as usize], Rest::Checked).unwrap();
        }
        image.sync().unwrap();

        let start = rng.u64(..PIECE);
        let layout = || (image.map(start..SIZE, 99).unwrap(), image.next_piece(start..SIZE).unwrap());
        let before = (layout(), image.checksum(0..PIECE).unwrap().next_data);
        let from = rng.u64(..SIZE / 8192) * 4096;
        for lost in [from..from + 2 * PIECE, 0..SIZE + 4096] {
            punch(&folder.path().join("data.0"), lost);
            assert_eq!((layout(), image.checksum(0..PIECE).unwrap().next_data), before, "seed {seed}");
        }
        assert!(image.checksum(0..SIZE).unwrap().is_damaged, "seed {seed}");
    }
}

#[tokio::test]
async fn neither_a_whole_image_nor_a_snapshot_gets_zeroes_for_a_lost_extent() {
    let (_root, folder, mut volume) = in_directory();
    apply(&mut volume, &[open_entry(), write(id(1, 1), 0, vec![1; 8192])]).await;
    let sent = volume.get_snapshot_builder().await.build_snapshot().await.unwrap().snapshot;
    let generation = volume.live().image.generation();
    let frozen = volume.freeze(generation, identity().size).await.unwrap();
    punch(&folder.join("data.0"), 0..8192);
    assert!(sent.into_pieces().try_collect::<Vec<_>>().await.is_err());

    let trim = Write { epoch: 1, number: 2, done: 2, offset: 0, zeroes: identity().size };
    apply(&mut volume, &[entry(id(1, 2), Kind::Write(trim), Vec::new())]).await;
    assert!(volume.read_frozen(frozen).await.is_err());
}

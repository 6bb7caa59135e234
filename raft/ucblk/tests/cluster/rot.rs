//! Bits that flip in images reach no client, are not copied, and are repaired.

use std::os::unix::fs::FileExt;
use std::time::Duration;

use tokio::time::timeout;
use ucblk::disk::OpenVolume;
use ucblk::nbd::Disk;

use crate::bed::{BLOCK, Bed, eventually, filled, flip, read, write};
use crate::commands::PATIENT;

const MIB: u64 = 1 << 20;

async fn fill(disk: &OpenVolume, mebibytes: u64) {
    for at in 0..mebibytes {
        disk.write(at * MIB, filled(at + 1, MIB)).await.unwrap();
    }
}

async fn check(disk: &OpenVolume, mebibytes: u64) {
    for at in 0..mebibytes {
        assert!(disk.read(at * MIB, MIB as u32).await.unwrap() == filled(at + 1, MIB), "MiB {at} is wrong");
    }
}

/// Compares the files themselves, because `verify` would cause a repair.
async fn images_become_equal(bed: &Bed) {
    eventually("the images are equal", async || {
        let [a, b, c] = bed.members.map(|node| std::fs::read(bed.image(node)).ok());
        (a.is_some() && a == b && a == c).then_some(())
    })
    .await;
}

async fn all_have_applied(bed: &Bed) {
    let applied = bed.replica(bed.leader().await).await.applied;
    for node in bed.members {
        eventually("it has applied all", async || (bed.replica(node).await.applied >= applied).then_some(())).await;
    }
}

pub async fn a_thousand_flipped_bits_are_repaired() {
    let bed = Bed::new("tcp", PATIENT).with_volume("8M").await;
    let disk = bed.open().await;
    fill(&disk, 8).await;
    all_have_applied(&bed).await;
    let mut rng = fastrand::Rng::with_seed(48);
    for _ in 0..1000 {
        // Each block is spared on one replica.
        let offset = rng.u64(..8 * MIB);
        bed.flip((offset / BLOCK + rng.u64(1..3)) as usize % 3, offset, rng.u8(..8));
    }
    check(&disk, 8).await;
    bed.assert_equal_images().await;
    assert!(bed.members.iter().all(|node| bed.log(*node).contains("damaged blocks of v")));
    bed.becomes_well().await;
}

pub async fn only_a_block_without_a_good_copy_fails() {
    let mut bed = Bed::new("tcp", PATIENT).with_volume("1M").await;
    let disk = bed.open().await;
    fill(&disk, 1).await;
    all_have_applied(&bed).await;
    let leader = bed.leader().await;

    bed.members.iter().for_each(|node| bed.flip(*node, BLOCK, 0));
    bed.flip(leader, 2 * BLOCK, 0);
    assert!(read(&disk, 1).await.unwrap_err().to_string().contains("on all replicas"));
    assert_eq!(read(&disk, 2).await.unwrap(), 1);
    bed.refuses("status", "has damaged blocks").await;
    let report = bed.refuses("verify v", "has damaged blocks").await;
    assert!(report.contains(": 4 KiB at byte 4096\n"), "{report}");
    for node in bed.members {
        for what in ["repairs", "cannot repair"] {
            assert_eq!(report.matches(&format!("{} {what} a damaged block", bed.address(node))).count(), 1, "{report}");
        }
    }
    write(&disk, 1, 1).await.unwrap();
    bed.becomes_well().await;

    // The only good copy is on a node that is down. The block is in a checkpoint or in the log, so the node has it when it returns.
    let [absent, damaged] = bed.others(leader)[..] else { unreachable!() };
    bed.kill(absent);
    [leader, damaged].iter().for_each(|node| bed.flip(*node, 3 * BLOCK, 0));
    let back = async {
        eventually("the damage is known", async || (bed.replica(leader).await.damaged_pieces > 0).then_some(())).await;
        bed.start(&[absent]).await;
    };
    assert_eq!(tokio::join!(read(&disk, 3), back).0.unwrap(), 1);

    // This comes last, because its repair fetches good copies of the whole piece, which would mend the damage above.
    flip(&bed.sums(leader), 0, 3);
    assert_eq!(read(&disk, 0).await.unwrap(), 1, "a damaged checksum is no damaged block");
}

pub async fn the_scrub_and_a_transfer_find_what_nobody_reads() {
    let mut bed = Bed::new("tcp", "--election-timeout 1000 --checkpoint 1M").with_volume("4M").await;
    bed.becomes_well().await;
    bed.nodes.clear();
    bed.start(&[0, 1]).await;
    let disk = bed.open().await;
    fill(&disk, 2).await;
    // The later writes put the first ones into a checkpoint, so no replay mends them.
    for _ in 0..4 {
        disk.write(3 * MIB, filled(1, MIB)).await.unwrap();
        crate::bed::sleep(150).await;
    }
    bed.purge_logs(&disk, 3 * MIB).await;
    let leader = bed.leader().await;
    bed.flip(leader, 100, 0);
    bed.start(&[2]).await;
    eventually("the image has arrived", async || bed.replica(2).await.is_copy.then_some(())).await;
    assert_eq!(std::fs::read(bed.image(2)).unwrap()[100], 0, "the damage was copied");
    images_become_equal(&bed).await;

    let follower = 1 - leader;
    bed.kill(follower);
    bed.flip(follower, 200, 0);
    bed.start(&[follower]).await;
    images_become_equal(&bed).await;
}

/// Like ext4's superblock, the block ends in its own CRC32C, so all its versions have the same CRC32C.
pub async fn a_stale_superblock_is_noticed() {
    let version = |byte| [vec![byte; 4092], crc32c::crc32c(&[byte; 4092]).to_le_bytes().into()].concat();
    let bed = Bed::new("tcp", PATIENT).with_volume("64K").await;
    let disk = bed.open().await;
    disk.write(0, version(2).into()).await.unwrap();
    all_have_applied(&bed).await;

    let leader = bed.leader().await;
    let image = std::fs::File::options().write(true).open(bed.image(leader)).unwrap();
    image.write_all_at(&version(1), 0).unwrap();
    assert!(disk.read(0, 4096).await.unwrap() == version(2));

    // A block that was stale before the migration has got a hash that matches.
    bed.nodes[&leader].signal(rustix::process::Signal::STOP);
    image.write_all_at(&version(1), 0).unwrap();
    bed.rehash(leader, 0);
    bed.nodes[&leader].signal(rustix::process::Signal::CONT);
    bed.refuses("verify v", "the replicas of v differ").await;
}

pub async fn a_damaged_block_that_is_written_in_part_is_repaired() {
    let bed = Bed::new("tcp", PATIENT).with_volume("64K").await;
    let disk = bed.open().await;
    write(&disk, 0, 1).await.unwrap();
    all_have_applied(&bed).await;

    let leader = bed.leader().await;
    [leader, bed.others(leader)[0]].into_iter().for_each(|node| bed.flip(node, 4000, 0));
    disk.write(0, filled(2, 512)).await.unwrap();
    assert!(disk.read(0, 4096).await.unwrap() == [filled(2, 512), filled(1, 3584)].concat());
    images_become_equal(&bed).await;
}

pub async fn an_orderly_restart_gives_no_damaged_block_a_hash() {
    let mut bed = Bed::new("tcp", "--election-timeout 1000 --checkpoint 1M").with_volume("2M").await;
    let disk = bed.open().await;
    write(&disk, 0, 1).await.unwrap();
    bed.purge_logs(&disk, MIB).await;

    // No regular checkpoint may cover the next write.
    bed.nodes.clear();
    bed.options = vec!["--election-timeout=1000".to_owned()];
    bed.start_all().await;
    disk.write(0, filled(2, 512)).await.unwrap();
    all_have_applied(&bed).await;

    assert!(bed.nodes.remove(&0).unwrap().terminate().await);
    bed.flip(0, 3000, 0);
    bed.refuses("salvage node0 v saved", "does not match its checksum").await;
    bed.start(&[0]).await;
    bed.becomes_well().await;
    bed.assert_equal_images().await;
}

/// Writes 7 to the first block, and kills the leader when its checkpoint has that. The next leader keeps no log for it.
async fn without_the_first_leader() -> (Bed, OpenVolume, usize) {
    let mut bed = Bed::new("tcp", "--election-timeout 1000 --checkpoint 1M").with_volume("2M").await;
    let disk = bed.open().await;
    write(&disk, 0, 7).await.unwrap();
    bed.purge_logs(&disk, MIB).await;

    let absent = bed.leader().await;
    bed.kill(absent);
    bed.leader().await;
    (bed, disk, absent)
}

pub async fn the_only_good_copy_is_on_a_node_that_needs_a_transfer() {
    let (mut bed, disk, behind) = without_the_first_leader().await;
    bed.outrun_logs(&disk, MIB).await;

    let leader = bed.leader().await;
    bed.kill(3 - leader - behind);
    bed.flip(leader, 100, 0);
    bed.start(&[behind]).await;
    eventually("the image has arrived", async || bed.replica(behind).await.is_copy.then_some(())).await;
    assert_eq!(timeout(Duration::from_secs(90), read(&disk, 0)).await.expect("the read hangs").unwrap(), 7);

    eventually("`salvage` knows that the transfer is over", async || {
        let line = format!("rm -rf copy saved; cp -a node{behind} copy");
        crate::bed::output(crate::bed::shell(&bed.root, &line)).await;
        crate::bed::output(bed.command("salvage copy v saved --accept mixed,stale")).await.0.then_some(())
    })
    .await;
}

pub async fn replace_takes_a_block_in_doubt_from_the_node_that_the_operator_names() {
    let (mut bed, disk, behind) = without_the_first_leader().await;
    // A write next to the block keeps the transfer from skipping it.
    write(&disk, 1, 8).await.unwrap();
    bed.outrun_logs(&disk, MIB).await;

    let leader = bed.leader().await;
    let lost = 3 - leader - behind;
    bed.kill(lost);
    std::fs::remove_dir_all(bed.dir(lost)).unwrap();
    bed.flip(leader, 100, 0);
    bed.start(&[behind, lost]).await;
    eventually("the image has arrived", async || bed.replica(behind).await.is_copy.then_some(())).await;
    assert!(bed.replica(behind).await.damaged_pieces > 0);

    // It has to win an election, so it needs the entries after the image too.
    eventually("the logs are equal", async || {
        (bed.replica(behind).await.last_entry == bed.replica(leader).await.last_entry).then_some(())
    })
    .await;
    bed.run(&format!("replace {0} {0} --from {1}", bed.address(lost), bed.address(behind))).await;
    assert_eq!(read(&disk, 0).await.unwrap(), 7);
    images_become_equal(&bed).await;
}

pub async fn a_lost_checksum_brings_no_old_block_back() {
    let (mut bed, disk, behind) = without_the_first_leader().await;
    write(&disk, 0, 8).await.unwrap();
    bed.outrun_logs(&disk, MIB).await;

    let leader = bed.leader().await;
    let witness = 3 - leader - behind;
    bed.kill(witness);
    let sums = std::fs::File::options().write(true).open(bed.sums(leader)).unwrap();
    sums.write_all_at(&ucblk_hash::xxh3(&filled(7, BLOCK)).to_le_bytes(), 0).unwrap();
    bed.start(&[behind]).await;
    eventually("the image has arrived", async || bed.replica(behind).await.is_copy.then_some(())).await;

    // The rest of the volume works, and only the third replica can tell which version is right.
    write(&disk, 1, 9).await.unwrap();
    let early = timeout(Duration::from_secs(1), read(&disk, 0)).await;
    assert!(early.is_err(), "{early:?}");

    bed.start(&[witness]).await;
    assert_eq!(read(&disk, 0).await.unwrap(), 8);
    images_become_equal(&bed).await;
}

//! Disks that really lose writes. The cases need root and loop devices.
//!
//! Each disk is a file in a tmpfs, in which its free blocks are holes, as in a thin pool. While that is full, a write to such a block
//! succeeds, its sync fails once, and the page cache keeps data that the disk lacks. Only a remount shows that.

use std::os::unix::fs::FileExt;
use std::time::Duration;

use ucblk::disk::OpenVolume;
use ucblk::nbd::Disk;
use ucblk::proto::Role;

use crate::bed::{BLOCK, Bed, eventually, filled, output, read, shell, write};
use crate::files::Mount;

const MIB: u64 = 1 << 20;

/// The disk leaves room for its file system's journal and a few images, and the pool for all of the disk.
const DISK_SIZE: &str = "128M";
const POOL_SIZE: &str = "160M";

/// Without this, a write would wait for ever for replicas that do not start again.
const OUTAGE_LIMIT: Duration = Duration::from_secs(180);

/// Gives each of these nodes a thin disk.
pub async fn on_thin_disks(bed: &Bed, nodes: &[usize]) -> Vec<Mount> {
    let mut mounts = Vec::new();
    for node in nodes {
        mounts.extend([Mount(bed.dir(*node)), Mount(bed.root.join(format!("pool{node}")))]);
        // The journal and the tables of the file system stay allocated, so it stays mounted while the pool is full.
        bed.sh(&format!(
            "PATH=$PATH:/usr/sbin; mkdir node{node} pool{node}; mount -t tmpfs -o size={POOL_SIZE} pool pool{node}
             truncate -s {DISK_SIZE} pool{node}/disk; mkfs.ext4 -q -b 4096 -E lazy_itable_init=0 pool{node}/disk
             fallocate -l {DISK_SIZE} pool{node}/disk; mount -o loop pool{node}/disk node{node}"
        ))
        .await;
    }
    mounts
}

/// A line of shell that gives `limit` to a node's loop device as the KiB of its longest request. Linux reports success for a request
/// of which only the start fits into the pool, and with single blocks there is none.
fn limit_requests(node: usize, limit: &str) -> String {
    format!("(cd /sys/dev/block/$(mountpoint -d node{node})/queue && echo {limit} >max_sectors_kb) || :")
}

pub async fn fill(bed: &Bed, node: usize) {
    trim(bed, node).await;
    shrink(bed, node).await;
}

/// Gives the free blocks of a node's disk back to its pool.
async fn trim(bed: &Bed, node: usize) {
    let line = format!("PATH=$PATH:/usr/sbin; sync -f node{node}; fstrim node{node}");
    eventually("the disk is trimmed", async || output(shell(&bed.root, &line)).await.0.then_some(())).await;
}

async fn shrink(bed: &Bed, node: usize) {
    bed.sh(&limit_requests(node, "4")).await;
    let line = format!("mount -o remount,size=$(df -k --output=used pool{node} | tail -1 | tr -d ' ')k pool{node}");
    // The pool cannot shrink if a write has just taken more of it.
    eventually("the pool is full", async || output(shell(&bed.root, &line)).await.0.then_some(())).await;
}

pub async fn extend(bed: &Bed, node: usize) {
    bed.sh(&format!("mount -o remount,size={POOL_SIZE} pool{node}")).await;
    bed.sh(&limit_requests(node, "$(cat max_hw_sectors_kb)")).await;
}

/// Does to the files of a node's replicas what Linux does by itself: it writes their pages back, which may fail, and evicts them when
/// it needs memory. A node that runs is paused meanwhile, so that it brings no page back.
pub async fn evict(bed: &Bed, node: usize) {
    let process = bed.nodes.get(&node);
    process.inspect(|process| process.pause());

    let each_file = format!("find node{node}/volumes -type f -exec");
    let cached_pages = async || {
        let counts = bed.sh(&format!("{each_file} fincore --noheadings --output PAGES {{}} +")).await;
        counts.split_whitespace().map(|count| count.parse::<u64>().unwrap()).sum::<u64>()
    };
    assert!(cached_pages().await > 0, "node {node} has no page to evict");
    eventually("all pages have gone", async || {
        bed.sh(&format!("{each_file} sync {{}} + || :; {each_file} dd if={{}} iflag=nocache count=0 ';'")).await;
        (cached_pages().await == 0).then_some(())
    })
    .await;

    process.inspect(|process| process.resume());
}

/// Writes 256 KiB at `offset` until a sync fails in the full pool of `node`, evicts that node's pages, and extends its pool. It returns
/// when the last write is answered.
pub async fn fail_a_sync(bed: &Bed, node: usize, disk: &OpenVolume, offset: u64) {
    let writes = async {
        while !has_stopped(bed, node) {
            disk.write(offset, filled(1, 1 << 18)).await.unwrap();
        }
    };
    let outage = async {
        eventually("a sync fails", async || has_stopped(bed, node).then_some(())).await;
        evict(bed, node).await;
        extend(bed, node).await;
    };
    tokio::join!(writes, outage);
}

/// Kills the nodes that run, and starts the members with empty page caches.
pub async fn remount(bed: &mut Bed) {
    bed.nodes.clear();
    for node in bed.members {
        // A child of another case has copies of this process's descriptors until its `exec`.
        let line = format!("umount node{node}");
        eventually("it is unmounted", async || output(shell(&bed.root, &line)).await.0.then_some(())).await;
        bed.sh(&format!("mount -o loop pool{node}/disk node{node}")).await;
    }
    bed.start_all().await;
}

/// Returns true if the node has ever logged that its replica of `v` stops, or that one cannot be opened.
fn has_stopped(bed: &Bed, node: usize) -> bool {
    ["the replica of v stops", "a replica stays unused"].iter().any(|text| bed.log(node).contains(text))
}

async fn has_failed(bed: &Bed, node: usize) -> bool {
    bed.log(node).contains("(os error") && bed.replica(node).await.role() == Role::Failed
}

pub async fn replicas_start_again_and_keep_answered_writes_after_all_pools_were_full() {
    let mut bed = Bed::new("tcp", "--election-timeout 500");
    let _mounts = on_thin_disks(&bed, &[0, 1, 2]).await;
    bed = bed.with_volume("1M").await;
    let disk = bed.open().await.with_time_limit(Some(OUTAGE_LIMIT));
    write(&disk, 0, 1).await.unwrap();

    for node in bed.members {
        fill(&bed, node).await;
    }
    let outage = async {
        bed.status_says("starts again when its disk").await;
        assert!(!output(bed.command("status")).await.1.contains("salvage"));
        for node in bed.members {
            extend(&bed, node).await;
        }
    };
    tokio::join!(disk.write(64 << 10, filled(2, 64 << 10)), outage).0.unwrap();
    write(&disk, 0, 3).await.unwrap();
    bed.becomes_well().await;

    remount(&mut bed).await;
    bed.becomes_well().await;
    assert_eq!((read(&disk, 0).await.unwrap(), read(&disk, 20).await.unwrap()), (3, 2));
}

/// The two other replicas have every answered write, so they go on alone. With `--checkpoint 1M`, the failed write fills a file of the log.
pub async fn a_volume_goes_on_after_a_failed_sync_while_a_node_is_down(checkpoint: &str) {
    let [whole, failing, down] = [0, 1, 2];
    let mut bed = Bed::new("tcp", &format!("--election-timeout 500 --checkpoint {checkpoint}"));
    let _mounts = on_thin_disks(&bed, &[whole, failing]).await;
    bed = bed.with_volume("1M").await;
    let disk = bed.open().await.with_time_limit(Some(OUTAGE_LIMIT));
    bed.becomes_well().await;
    bed.kill(down);
    write(&disk, 0, 2).await.unwrap();

    fill(&bed, failing).await;
    fail_a_sync(&bed, failing, &disk, BLOCK).await;
    write(&disk, 100, 3).await.unwrap();
    assert!(!bed.log(failing).contains("torn"));

    // Only the disk that has failed has these writes now.
    bed.kill(whole);
    bed.kill(failing);
    evict(&bed, failing).await;
    bed.start(&[failing, down]).await;
    for (block, value) in [(0, 2), (1, 1), (100, 3)] {
        assert_eq!(read(&disk, block).await.unwrap(), value);
    }
}

/// All pools are full, and each node is killed when it begins to cut its log back. So the logs of two nodes keep records that are not on
/// their disks. Linux evicts the pages of one of them.
pub async fn logs_recover_if_their_nodes_die_at_a_failed_sync() {
    // ext4 reserves blocks up to the next power of two, and those stay in the pool. The second write must reach beyond them.
    const ANSWERED: u64 = 768 << 10;
    let mut bed = Bed::new("tcp", "--election-timeout=500");
    let _mounts = on_thin_disks(&bed, &[0, 1, 2]).await;
    bed = bed.with_volume("2M").await;
    let disk = bed.open().await.with_time_limit(Some(OUTAGE_LIMIT));
    disk.write(0, filled(1, ANSWERED)).await.unwrap();
    bed.becomes_well().await;

    let mut straces = Vec::new();
    for node in bed.members {
        fill(&bed, node).await;
        let log = bed.log_files(node).remove(0).display().to_string();
        let options = format!("-P {log} -e trace=ftruncate -e inject=ftruncate:error=EIO:signal=KILL");
        straces.push(crate::syncs::strace(&bed, node, &options).await);
    }
    let outage = async {
        let failed = eventually("two syncs fail", async || {
            let mut failed = bed.members.to_vec();
            failed.retain(|node| {
                bed.nodes.get_mut(node).unwrap().try_wait().unwrap().is_some() || has_stopped(&bed, *node)
            });
            failed.first_chunk::<2>().copied()
        })
        .await;

        bed.nodes.clear();
        evict(&bed, failed[0]).await;
        for node in bed.members {
            extend(&bed, node).await;
        }
        bed.start_all().await;
        assert!(
            failed.iter().all(|node| bed.log(*node).contains("was torn")),
            "a log that its disk lacks counts as whole"
        );
        bed.becomes_well().await;
    };
    tokio::join!(disk.write(MIB, filled(2, MIB)), outage).0.unwrap();

    remount(&mut bed).await;
    bed.becomes_well().await;
    for (offset, value, len) in [(0, 1, ANSWERED), (MIB, 2, MIB)] {
        assert!(disk.read(offset, len as u32).await.unwrap() == filled(value, len));
    }
}

/// The logs have these writes, and no image gets them onto its disk. With `loses_hashes`, the same happens to their hashes.
pub async fn parts_of_blocks_survive_the_failed_sync_of_all_images(loses_hashes: bool) {
    let mut bed = Bed::new("tcp", "--election-timeout 500");
    let _mounts = on_thin_disks(&bed, &[0, 1, 2]).await;
    bed = bed.with_volume("1M").await;
    let disk = bed.open().await;
    for node in bed.members {
        trim(&bed, node).await;
    }

    let mut expected = vec![0; 4 * BLOCK as usize];
    for (offset, len) in [(512, 512), (2048, 2 * BLOCK)] {
        disk.write(offset, filled(offset, len)).await.unwrap();
        expected[offset as usize..][..len as usize].copy_from_slice(&filled(offset, len));
    }
    bed.becomes_well().await;

    bed.nodes.clear();
    let mut unreported = Vec::new();
    for node in bed.members {
        shrink(&bed, node).await;
        // After a sync of the whole file system, Linux still has each file's error to report.
        let files = if loses_hashes { format!("-f node{node}") } else { bed.image(node).display().to_string() };
        let (is_synced, _) = output(shell(&bed.root, &format!("sync {files}"))).await;
        unreported.extend((loses_hashes && !is_synced).then_some(node));
        extend(&bed, node).await;
    }
    bed.start_all().await;
    assert!(unreported.iter().all(|node| bed.log(*node).contains("a write-back of")), "an old error is not logged");
    assert!(bed.members.iter().all(|node| !bed.log(*node).contains("stays unused")), "an old error fails an opening");
    assert!(disk.read(0, expected.len() as u32).await.unwrap() == expected);

    // After these checkpoints, no replay writes the blocks again.
    for node in bed.members {
        assert!(bed.nodes.remove(&node).unwrap().terminate().await);
    }
    remount(&mut bed).await;
    assert!(disk.read(0, expected.len() as u32).await.unwrap() == expected);
}

/// Writes 4 MiB that a checkpoint covers.
async fn with_data(bed: &Bed) -> OpenVolume {
    let disk = bed.open().await;
    for at in 0..4 {
        disk.write(at * MIB, filled(at + 1, MIB)).await.unwrap();
    }
    bed.outrun_logs(&disk, 4 * MIB).await;
    disk
}

/// With `is_killed`, a new process finds the pages that the old one has failed to sync.
pub async fn a_transfer_into_a_full_pool_is_repeated(is_killed: bool) {
    let mut bed = Bed::new("tcp", "--election-timeout 1000 --checkpoint 1M --transfer-rate 2M");
    let _mounts = on_thin_disks(&bed, &[0, 1, 2]).await;
    bed = bed.with_volume("5M").await;
    bed.becomes_well().await;

    // A leader keeps no log for its predecessor.
    let absent = bed.leader().await;
    bed.kill(absent);
    let disk = with_data(&bed).await;
    bed.start(&[absent]).await;
    eventually("the transfer begins", async || bed.log(absent).contains("receiving the image").then_some(())).await;
    fill(&bed, absent).await;
    eventually("the replica stops", async || {
        // On a busy machine, the transfer may have ended before the pool was full.
        write(&disk, 1024, 1).await.unwrap();
        has_failed(&bed, absent).await.then_some(())
    })
    .await;

    if is_killed {
        bed.kill(absent);
    }
    extend(&bed, absent).await;
    if is_killed {
        bed.start(&[absent]).await;
    }
    bed.becomes_well().await;

    remount(&mut bed).await;
    let [a, b, c] = bed.members.map(|node| std::fs::read(bed.image(node)).unwrap()[..4 << 20].to_vec());
    assert!(a == b && a == c, "a disk lacks blocks of the transfer");
    bed.becomes_well().await;
}

/// Where a node's disk has blocks that are filled with `value`. Those of the log are not aligned.
fn blocks_on_disk(bed: &Bed, node: usize, value: u64) -> Vec<u64> {
    let disk = std::fs::read(bed.root.join(format!("pool{node}/disk"))).unwrap();
    let wanted = filled(value, BLOCK);
    let blocks = (0..).step_by(BLOCK as usize).zip(disk.chunks(BLOCK as usize));
    blocks.filter(|(_, block)| *block == wanted).map(|(offset, _)| offset).collect()
}

/// Damages the disk of node 0 at `offset`, while its page cache has the right image.
async fn damage_below_the_cache(bed: &Bed, offset: u64) {
    bed.sh(&format!("cat {} >/dev/null", bed.image(0).display())).await;
    crate::bed::flip(&bed.root.join("pool0/disk"), offset, 0);
}

pub async fn verify_and_the_scrub_read_the_disk() {
    const VALUE: u64 = 0x1234_5678_9abc_def1;
    let mut bed = Bed::new("tcp", "--election-timeout 1000");
    let _mounts = on_thin_disks(&bed, &[0]).await;
    bed = bed.with_volume("1M").await;
    write(&bed.open().await, 3, VALUE).await.unwrap();
    bed.becomes_well().await;

    // After this, no replay writes the block again, and the first scrub is seconds away.
    assert!(bed.nodes.remove(&0).unwrap().terminate().await);
    let [offset] = blocks_on_disk(&bed, 0, VALUE)[..] else { panic!("the disk has not exactly one such block") };
    bed.start(&[0]).await;
    let pool = std::fs::File::open(bed.root.join("pool0/disk")).unwrap();
    let is_mended = || {
        let mut block = vec![0; BLOCK as usize];
        pool.read_exact_at(&mut block, offset).unwrap();
        block == filled(VALUE, BLOCK)
    };

    damage_below_the_cache(&bed, offset).await;
    eventually("the scrub finds it", async || bed.log(0).contains("damaged blocks of v").then_some(())).await;
    bed.sh("sync -f node0").await;
    assert!(is_mended());

    // The next scrub is a day away.
    damage_below_the_cache(&bed, offset).await;
    bed.becomes_well().await;
    bed.run("verify v").await;
    assert!(is_mended());
}

//! Transfers wait for their turn or for room, send only differences, and resume.

use futures_util::{StreamExt, stream};
use ucblk::disk::OpenVolume;
use ucblk::nbd::Disk;
use ucblk::proto::Role;

use crate::bed::{BLOCK, Bed, eventually, filled, write};
use crate::files::Mount;

/// Needs root.
pub async fn an_image_waits_for_room() {
    let mut bed = Bed::new("tcp", "--checkpoint 1M");
    bed.sh("mkdir node2; mount -t tmpfs -o size=64M tmpfs node2").await;
    let _mount = Mount(bed.dir(2));
    bed = bed.with_volume("12M").await;
    bed.becomes_well().await;
    // A leader keeps its log for a follower that it has heard lately, and a new leader has heard none.
    bed.nodes.clear();
    bed.start(&[0, 1]).await;
    let disk = bed.open().await;
    for at in 0..12 {
        disk.write(at << 20, filled(at + 1, 1 << 20)).await.unwrap();
    }
    bed.purge_logs(&disk, 0).await;
    bed.sh("head -c 54M /dev/zero >node2/filler").await;
    bed.start(&[2]).await;
    assert!(!bed.status_says("more room to receive the image").await);
    let waiting = bed.replica(2).await;
    assert_eq!((waiting.transfers, waiting.role()), (0, Role::Follower));
    bed.sh("rm node2/filler").await;
    bed.assert_equal_images().await;
}

/// At once, each image would get a piece only every 12 s, which counts as a stall.
pub async fn many_images_arrive_one_at_a_time(volumes: usize) {
    let mut bed = Bed::new("tcp", "--election-timeout 1500 --checkpoint 1M --transfer-rate 1M");
    bed.start_all().await;
    bed.create_many(volumes).await;
    bed.nodes.clear();
    bed.start(&[0, 1]).await;
    let cluster = bed.cluster();
    let survey = cluster.survey().await;
    let outrun_the_log = async |found| {
        let disk = OpenVolume::open(&cluster, &found, false).await.unwrap();
        let first =
            |node| bed.dir(node).join(format!("volumes/{:016x}/log/r-00_000_000_000_000_000_000.wal", found.volume.id));
        while first(0).exists() || first(1).exists() {
            disk.write(0, filled(1, 1 << 20)).await.unwrap();
            crate::bed::sleep(200).await;
        }
        write(&disk, 0, 2).await.unwrap();
    };
    stream::iter(survey.volumes()).for_each_concurrent(4, outrun_the_log).await;
    bed.start(&[2]).await;
    let replicas = eventually("all images have arrived", async || {
        let replicas = cluster.describe(&bed.address(2)).await.ok()?.replicas;
        assert!(replicas.iter().filter(|info| info.receiving.is_some()).count() <= 1);
        replicas.iter().all(|info| info.is_copy).then_some(replicas)
    })
    .await;
    // An election may interrupt a transfer.
    assert!(replicas.iter().map(|info| info.transfers).sum::<u64>() < 2 * volumes as u64);
}

const MIB: u64 = 1 << 20;

/// A node with so many MiB of data that misses writes to an eighth of its blocks, and a trim. It is stopped, and no log has what it lacks.
async fn with_a_node_behind(mut bed: Bed, mebibytes: u64) -> Bed {
    bed = bed.with_volume("1T").await;
    let disk = bed.open().await;
    let fill = async |at: u64| disk.write(at * MIB, filled(at + 1, MIB)).await.unwrap();
    stream::iter(0..mebibytes).for_each_concurrent(2, fill).await;
    bed.purge_logs(&disk, 0).await;
    bed.becomes_well().await;
    bed.kill(2);
    let blocks = mebibytes * MIB / BLOCK;
    let change = async |eighth: u64| write(&disk, 8 * eighth + fastrand::u64(..8), u64::MAX - eighth).await.unwrap();
    stream::iter(0..blocks / 8).for_each_concurrent(128, change).await;
    disk.zero(MIB, MIB / 2).await.unwrap();
    // A leader keeps its log for a follower that it has heard lately, and a new leader has heard none.
    bed.nodes.clear();
    bed.start(&[0, 1]).await;
    let logs = |node| std::fs::read_dir(bed.folder(node).join("log")).unwrap().map(|file| file.unwrap().path());
    let old: Vec<_> = logs(0).chain(logs(1)).filter(|path| path.extension().is_some_and(|end| end == "wal")).collect();
    eventually("the logs have moved on", async || {
        disk.write(0, filled(1, BLOCK * 16)).await.unwrap();
        old.iter().all(|path| !path.exists()).then_some(())
    })
    .await;
    bed
}

/// `cmp` would read a terabyte of holes.
async fn assert_same_data(bed: &Bed, mebibytes: u64) {
    bed.becomes_well().await;
    bed.run("verify v").await;
    bed.sh(&format!("cmp -n {mebibytes}M {} {}", bed.image(0).display(), bed.image(2).display())).await;
}

pub async fn a_node_that_returns_gets_only_what_it_has_missed(size: &str) {
    let mebibytes = ucblk::node::parse_size(size).unwrap() / MIB;
    let mut bed = with_a_node_behind(Bed::new("tcp", "--election-timeout 1000 --checkpoint 1M"), mebibytes).await;
    let image = bed.image(2);
    bed.start(&[2]).await;
    while !bed.replica(2).await.is_copy && bed.replica(2).await.transfers < 5 {
        eventually("the transfer advances", {
            let (bed, before) = (&bed, bed.replica(2).await.received);
            async move || Some(bed.replica(2).await).filter(|now| now.is_copy || now.received > before)
        })
        .await;
    }
    assert_same_data(&bed, mebibytes).await;
    let (missed, received) = (mebibytes * MIB / 8, bed.replica(2).await.received);
    println!("the node has missed {missed} bytes, and received {received}");
    assert!((missed * 8 / 10..missed * 12 / 10).contains(&received), "{received} bytes for {missed}");
    assert_eq!(bed.image(2), image);
}

pub async fn a_transfer_resumes_after_both_sides_have_died() {
    let mut bed = Bed::new("tcp", "--election-timeout 1000 --checkpoint 1M --transfer-rate 3M").with_volume("1T").await;
    bed.becomes_well().await;
    bed.nodes.clear();
    bed.start(&[0, 1]).await;
    let disk = bed.open().await;
    for at in 0..16 {
        disk.write(at * MIB, filled(at + 1, MIB)).await.unwrap();
    }
    // Only the transfer has the data then, and not the log after its checkpoint.
    for _ in 0..3 {
        disk.write(0, filled(1, MIB)).await.unwrap();
        crate::bed::sleep(300).await;
    }
    bed.purge_logs(&disk, 0).await;
    bed.start(&[2]).await;
    eventually("a part has arrived", async || (bed.replica(2).await.received > 6 * MIB).then_some(())).await;
    bed.nodes.clear();
    bed.start_all().await;
    assert_same_data(&bed, 16).await;
    let received = bed.replica(2).await.received;
    assert!(received < 12 * MIB, "{received} bytes were sent after the interruption");
}

/// Needs root.
pub async fn a_node_returns_without_room_for_a_second_image() {
    let bed = Bed::new("tcp", "--election-timeout 1000 --checkpoint 1M");
    bed.sh("mkdir node2; mount -t tmpfs -o size=64M tmpfs node2").await;
    let _mount = Mount(bed.dir(2));
    let mut bed = with_a_node_behind(bed, 16).await;
    bed.sh("head -c $(($(df --output=avail -k node2 | tail -1) - 12000))k /dev/zero >node2/filler").await;
    bed.start(&[2]).await;
    assert_same_data(&bed, 16).await;
    assert!(bed.replica(2).await.is_copy);
}

/// The transfer takes a minute, and the guest writes more than 64 checkpoints all over the volume meanwhile.
pub async fn a_busy_volume_needs_one_transfer() {
    const PIECES: u64 = 240;
    let mut bed = Bed::new("tcp", "--election-timeout 2000 --checkpoint 1M --transfer-rate 1M").with_volume("1T").await;
    bed.becomes_well().await;
    bed.nodes.clear();
    bed.start(&[0, 1]).await;
    let disk = bed.open().await;
    for at in 0..PIECES {
        write(&disk, at * MIB / BLOCK, 1).await.unwrap();
    }
    bed.purge_logs(&disk, 0).await;

    bed.start(&[2]).await;
    eventually("the transfer begins", async || bed.replica(2).await.receiving).await;
    for at in 0..72 {
        disk.write(0, filled(at + 1, MIB)).await.unwrap();
        write(&disk, 3 * at * MIB / BLOCK, 2).await.unwrap();
    }
    assert!(!bed.replica(2).await.is_copy, "this machine writes too slowly for the test");

    eventually("the image has arrived", async || bed.replica(2).await.is_copy.then_some(())).await;
    assert_same_data(&bed, PIECES).await;
    assert_eq!(bed.replica(2).await.transfers, 1);
}

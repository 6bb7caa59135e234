//! Images that wait for their turn or for room.

use futures_util::{StreamExt, stream};
use ucblk::disk::OpenVolume;
use ucblk::nbd::Disk;
use ucblk::proto::Role;

use crate::bed::{Bed, eventually, filled, write};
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
pub async fn many_images_arrive_one_at_a_time() {
    const VOLUMES: usize = 12;
    let mut bed = Bed::new("tcp", "--election-timeout 1500 --checkpoint 1M --transfer-rate 1M");
    bed.start_all().await;
    bed.create_many(VOLUMES).await;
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
    assert!(replicas.iter().map(|info| info.transfers).sum::<u64>() < 2 * VOLUMES as u64);
}

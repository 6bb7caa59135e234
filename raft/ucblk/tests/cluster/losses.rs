//! Damage that would lose answered writes if it went unnoticed.

use ucblk::nbd::Disk;
use ucblk::proto::Role;

use crate::bed::{Bed, eventually, filled, read, write};
use crate::commands::PATIENT;

pub async fn a_replica_without_its_newest_log_file_does_not_vote() {
    let mut bed = Bed::new("tcp", "--checkpoint 16M").with_volume("16M").await;
    let disk = bed.open().await;
    for at in 0..3 {
        disk.write(at << 20, filled(1, 1 << 20)).await.unwrap();
    }
    let leader = bed.leader().await;
    let [damaged, absent] = bed.others(leader)[..] else { unreachable!() };
    bed.kill(absent);
    write(&disk, 0, 2).await.unwrap();
    bed.nodes.clear();
    bed.sh(&format!("rm $(ls {}/log/*.wal | tail -1)", bed.folder(damaged).display())).await;
    bed.start(&[damaged, absent]).await;
    assert_eq!(bed.replica(damaged).await.role(), Role::Failed);
    bed.start(&[leader]).await;
    assert_eq!(read(&disk, 0).await.unwrap(), 2);
    bed.refuses("status", "the log has lost its last").await;
}

/// Three replicas whose logs no longer have the first block, so that a new replica gets an image.
async fn with_purged_logs() -> Bed {
    let bed = Bed::new("tcp", &format!("{PATIENT} --checkpoint 1M")).with_volume("2M").await;
    let disk = bed.open().await;
    write(&disk, 0, 1).await.unwrap();
    bed.purge_logs(&disk, 1 << 20).await;
    bed
}

pub async fn replace_copies_no_damage() {
    let mut bed = with_purged_logs().await;
    let leader = bed.leader().await;
    let [lost, good] = bed.others(leader)[..] else { unreachable!() };
    bed.forge(leader, 100);
    bed.kill(lost);
    std::fs::remove_dir_all(bed.dir(lost)).unwrap();
    bed.start(&[lost]).await;
    let replace = format!("replace {0} {0}", bed.address(lost));
    bed.refuses(&replace, "its replicas differ, so nothing was copied").await;
    assert!(bed.cluster().describe(&bed.address(lost)).await.unwrap().replicas.is_empty());
    bed.run(&format!("{replace} --from {}", bed.address(good))).await;
    // The two that agree now are an original and its copy, so their majority proves nothing.
    bed.refuses("verify v", "before you remove a replica").await;
    eventually("the copy is good", async || {
        let [copy, original] = [lost, good].map(|node| std::fs::read(bed.image(node)).ok());
        (copy.is_some() && copy == original).then_some(())
    })
    .await;
}

pub async fn a_damaged_leader_is_replaced_from_the_others() {
    let mut bed = with_purged_logs().await;
    let leader = bed.leader().await;
    bed.forge(leader, 100);
    bed.start(&[3]).await;
    bed.run(&format!("replace {} {}", bed.address(leader), bed.address(3))).await;
    bed.members = bed.members.map(|node| if node == leader { 3 } else { node });
    bed.assert_equal_images().await;
}

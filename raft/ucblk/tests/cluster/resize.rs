//! Volumes that grow.

use ucblk::nbd::Disk;
use ucblk::proto::change::Kind;
use ucblk::proto::{Change, Proposal, Resize};

use crate::bed::{Bed, eventually, filled, output};

const MIB: u64 = 1 << 20;

/// Repeats a resize, because a leader needs a moment to reconnect to a node that has restarted.
async fn resize_until(bed: &Bed, size: &str, text: &str) -> bool {
    let says =
        async || Some(output(bed.command(&format!("resize v {size}"))).await).filter(|(_, said)| said.contains(text));
    eventually(&format!("`resize` says {text:?}"), says).await.0
}

/// The first size ends inside a block.
pub async fn the_size_reaches_replicas_by_the_log_by_a_transfer_and_after_a_crash() {
    let mut bed = Bed::new("tcp", "--election-timeout 1000 --checkpoint 1M").with_volume("1536").await;
    let disk = bed.open().await;
    disk.write(0, filled(1, 1536)).await.unwrap();
    bed.refuses("resize v 1K", "v has 1.5 KiB (1536 bytes), and a volume cannot shrink").await;
    bed.run("resize v 2K").await;
    disk.write(1024, filled(2, 512)).await.unwrap();
    assert_eq!((disk.size(), bed.open().await.size()), (1536, 2048));

    // Node 2 confirms the next size, and then loses the entry together with all else since this copy.
    bed.becomes_well().await;
    bed.kill(2);
    let said = bed.refuses("resize v 8M", "does not confirm the size").await;
    assert!(said.contains(&format!("without {}; all its nodes must answer", bed.address(2))), "{said}");
    assert!(!said.contains("invalid argument"), "{said}");
    bed.sh("cp -a --sparse=always node2 before").await;
    bed.start(&[2]).await;
    bed.becomes_well().await;
    assert!(resize_until(&bed, "8M", "v has 8.0 MiB").await);
    let disk = bed.open().await;
    disk.write(7 * MIB, filled(3, MIB / 2)).await.unwrap();
    bed.assert_equal_images().await;
    bed.nodes.clear();
    bed.run("salvage node0 v saved --accept mixed").await;
    bed.sh(&format!("cmp saved {}; rm -r node2; mv before node2", bed.image(0).display())).await;
    bed.start(&[0, 1]).await;
    assert_eq!(disk.read(7 * MIB, 8).await.unwrap(), filled(3, 8));
    for _ in 0..3 {
        disk.write(MIB, filled(4, MIB)).await.unwrap();
        crate::bed::sleep(300).await;
    }
    bed.purge_logs(&disk, MIB).await;
    bed.start(&[2]).await;
    eventually("the image has arrived", async || bed.replica(2).await.is_copy.then_some(())).await;
    bed.assert_equal_images().await;
    assert_eq!(disk.read(1016, 528).await.unwrap(), [filled(1, 8), filled(2, 512), filled(0, 8)].concat());
    assert!(bed.members.iter().all(|node| !bed.log(*node).contains("damaged")));
}

/// Needs root. The files of this ext4 have at most 4 TiB.
pub async fn a_size_that_one_file_system_cannot_hold_stops_no_replica() {
    let bed = Bed::new("tcp", "");
    bed.sh("mkdir node2; truncate -s 32M disk; mkfs.ext4 -q -b 1024 disk; mount -o loop disk node2").await;
    let _mount = crate::files::Mount(bed.dir(2));
    let bed = bed.with_volume("1M").await;
    bed.refuses("resize v 5T", "File too large").await;
    let volume = bed.replica(0).await.volume.unwrap().id;
    let change = Some(Change { kind: Some(Kind::Resize(Resize { size: MIB + 1 })) });
    assert!(bed.direct(bed.leader().await).propose(Proposal { volume, change }).await.is_err());
    bed.becomes_well().await;
    assert_eq!(bed.open().await.size(), MIB);
}

//! The directories in `tests/stored`, which every later release must open whole.
//!
//! The members' addresses are stored too, so the ports 17400 to 17404 of the hosts 127.38.0.1 to 127.38.0.5 must be free.

use std::fs::File;
use std::path::Path;

use ucblk::disk::OpenVolume;
use ucblk::nbd::Disk;

use crate::bed::{Bed, eventually, write};

struct Stored {
    bed: Bed,
    /// What `cksum` prints for the volume's content.
    cksum: String,
    /// Keeps other tests from the addresses until the nodes have ended.
    _lock: File,
}

impl Stored {
    async fn unpack(name: &str, host: &str, members: [usize; 3]) -> Self {
        let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("../../tests/stored/ucblk-{name}"));
        let lock = File::open(&folder).unwrap();
        lock.lock().unwrap();

        let mut bed = Bed::new("tcp", "--election-timeout 1000");
        bed.sh(&format!("tar -xzf {}/nodes.tar.gz", folder.display())).await;
        (bed.prefix, bed.members) = (format!("tcp://{host}:1740"), members);
        Self { bed, cksum: std::fs::read_to_string(folder.join("cksum")).unwrap(), _lock: lock }
    }

    /// Three nodes that were killed with an open volume of 1 MiB. They have checkpoints, a purged log, a received image, changed members
    /// and every kind of entry.
    async fn without_checksums() -> Self {
        Self::unpack("1", "127.38.0.1", [1, 2, 4]).await
    }

    async fn assert_content(&self, disk: &OpenVolume) {
        let mut content = Vec::new();
        for offset in (0..disk.size()).step_by(1 << 20) {
            content.extend_from_slice(&disk.read(offset, (disk.size() - offset).min(1 << 20) as u32).await.unwrap());
        }
        std::fs::write(self.bed.root.join("content"), content).unwrap();
        assert_eq!(self.bed.sh("cksum <content").await, self.cksum);
    }
}

pub async fn the_directory_without_checksums_opens_whole() {
    let mut stored = Stored::without_checksums().await;
    let bed = &mut stored.bed;
    // These writes came after the last checkpoint. Only the log has them now, as after a power cut.
    bed.sh("for f in node*/volumes/*/data.*; do dd if=/dev/zero of=$f bs=1k seek=900 count=124 conv=notrunc; done")
        .await;
    bed.start_all().await;
    bed.refuses("nbd v", "--take-over").await;

    let disk = bed.open().await;
    stored.assert_content(&disk).await;
    write(&disk, 0, 1).await.unwrap();
    stored.bed.assert_equal_images().await;
}

/// One replica is damaged before the upgrade, which its first checksums must not confirm.
pub async fn first_checksums_need_another_replicas_word() {
    let mut stored = Stored::without_checksums().await;
    let bed = &mut stored.bed;
    bed.flip(1, 100, 0);
    bed.start_all().await;
    let logs = async |node, text| eventually(text, async || bed.log(node).contains(text).then_some(())).await;
    logs(2, "has hashes now").await;
    logs(4, "has hashes now").await;
    logs(1, "no other replica confirms").await;
    assert_eq!(bed.replica(1).await.unsummed, 1 << 20);
    bed.refuses("verify v", "differ").await;

    bed.flip(1, 100, 0);
    logs(1, "has hashes now").await;
    bed.assert_equal_images().await;
    stored.assert_content(&stored.bed.open().await).await;
}

/// Three nodes that were killed with an open volume, which was resized and ends inside a block. One has had a transfer in place. Those of
/// 768573b6 have CRCs, and later ones hashes. From b3e077ae on, the last node has stopped in order. From 580110ea on, it has replaced another.
pub async fn the_directory_with_checksums_opens_whole(release: &str, host: &str) {
    let members = if ["580110ea", "753a9b3f"].contains(&release) { [0, 1, 3] } else { [0, 1, 2] };
    let mut stored = Stored::unpack(release, host, members).await;
    let bed = &mut stored.bed;
    bed.run("salvage node0 v salvaged --accept mixed").await;
    assert_eq!(bed.sh("cksum <salvaged").await, stored.cksum);
    if ["b3e077ae", "580110ea", "753a9b3f"].contains(&release) {
        bed.run(&format!("salvage node{} v clean", members[2])).await;
    }

    for node in members {
        // Only the log can mend the first of these, and only the stored checksums show the second.
        bed.flip(node, 900 << 10, 0);
        bed.flip(node, node as u64 * 4096, 0);
    }
    bed.start_all().await;
    let disk = bed.open().await;
    stored.assert_content(&disk).await;
    write(&disk, 5, 1).await.unwrap();

    let bed = &stored.bed;
    let has_crcs = |node| bed.folder(node).join("sums.0").exists();
    eventually("the CRCs are gone", async || (!members.into_iter().any(has_crcs)).then_some(())).await;
    bed.assert_equal_images().await;
    bed.becomes_well().await;
}

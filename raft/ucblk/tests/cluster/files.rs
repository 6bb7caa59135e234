//! Stored data is a promise: what cannot be used gets a clear error, and nothing is overwritten.

use std::path::Path;

use ucblk::nbd::Disk;
use ucblk::proto::Role;

use crate::bed::{Bed, eventually, filled, output, read, shell, write};

/// The checksums of all files below a path.
async fn fingerprint(bed: &Bed, path: &Path) -> String {
    bed.sh(&format!("find {} -type f | sort | xargs cksum", path.display())).await
}

pub async fn a_directory_that_is_not_the_nodes_is_refused() {
    let mut bed = Bed::new("tcp", "").with_volume("1M").await;
    let second = bed.serve(0);
    let (is_ok, text) = output(second).await;
    assert!(!is_ok && text.contains("another ucblk is using this directory"), "{text}");
    bed.nodes.clear();
    bed.sh("cp -a node0 whole").await;
    for (damage, why) in [
        ("sed -i '1s/.*/ucblk 2/' node", "has format 2, and this ucblk reads only 1: upgrade"),
        ("sed -i '1s/.*/ucblk 0/' node", "has format 0"),
        ("sed -i 's/^node ./node /' node", "node: the file is damaged"),
        (": >node", "node: the file is damaged"),
        ("rm node", "needs an empty directory"),
        (":", "belongs to the cluster \"ucblk\", not to \"other\""),
    ] {
        bed.sh(&format!("rm -r node0; cp -a whole node0; cd node0; {damage}")).await;
        let (before, mut serve) = (fingerprint(&bed, &bed.dir(0)).await, bed.serve(0));
        serve.args((damage == ":").then_some("--cluster=other"));
        let (is_ok, text) = output(serve).await;
        assert!(!is_ok && text.contains(why), "{damage}: {text}");
        assert_eq!(fingerprint(&bed, &bed.dir(0)).await, before, "{damage}");
    }
}

pub async fn a_damaged_replica_is_left_alone_and_replaced() {
    let mut bed = Bed::new("tcp", "").with_volume("1M").await;
    let (disk, folder) = (bed.open().await, bed.folder(0));
    for block in 0..8 {
        write(&disk, block, block + 1).await.unwrap();
    }
    bed.assert_equal_images().await;
    bed.kill(0);
    let (at, poke) = (folder.display(), "dd conv=notrunc bs=1 status=none");
    bed.sh(&format!("cp -a {at} whole")).await;
    for (damage, why) in [
        (format!(r"printf '\2' | {poke} of=state seek=8"), "state: it has format 2"),
        (format!("printf XX | {poke} of=state seek=20"), "state: the file is damaged"),
        ("rm state".to_owned(), "state: No such file"),
        ("rm data.0".to_owned(), "data.0: No such file"),
        ("truncate -s 512 data.0".to_owned(), "data.0: the file has 512 bytes"),
        ("rm log/*.wal".to_owned(), "the log's files are missing"),
        (format!("printf XX | {poke} of=$(ls log/*.wal) seek=9000"), "/log: "),
    ] {
        bed.nodes.remove(&0);
        bed.sh(&format!("rm -r {at}; cp -a whole {at}; cd {at}; {damage}")).await;
        let before = fingerprint(&bed, &folder).await;
        bed.start(&[0]).await;
        bed.refuses("status", why).await;
        write(&disk, 9, 9).await.unwrap();
        assert!(bed.log(0).contains(why), "{damage}");
        assert_eq!(fingerprint(&bed, &folder).await, before, "{damage}");
    }
    let replace = format!("replace {0} {0}", bed.address(0));
    bed.refuses(&replace, "stop the node, move").await;
    bed.kill(0);
    bed.sh(&format!("mv {at} damaged")).await;
    bed.start(&[0]).await;
    bed.run(&replace).await;
    bed.assert_equal_images().await;
}

/// Unmounts a file system when the case ends.
pub struct Mount(pub std::path::PathBuf);

impl Drop for Mount {
    fn drop(&mut self) {
        let _ = shell(Path::new("/"), &format!("umount -l {} 2>/dev/null", self.0.display())).status();
    }
}

/// Needs root.
pub async fn a_full_disk_stops_one_replica() {
    let bed = Bed::new("tcp", "");
    bed.sh("mkdir node0; mount -t tmpfs -o size=6M tmpfs node0").await;
    let bed = bed.with_volume("16M").await;
    let (_mount, disk) = (Mount(bed.dir(0)), bed.open().await);
    for at in 0..16 {
        disk.write(at << 20, filled(at + 1, 1 << 20)).await.unwrap();
    }
    eventually("the replica fails", async || (bed.replica(0).await.role() == Role::Failed).then_some(())).await;
    bed.refuses("status", "No space left on device").await;
    eventually("the log says why", async || bed.log(0).contains("No space left on device").then_some(())).await;
    bed.sh("dd if=/dev/zero of=node0/filler bs=4k status=none || :").await;
    bed.refuses("create w 1M", "No space left on device").await;
    assert_eq!(bed.run("list").await.lines().count(), 2, "half of a volume stays");

    bed.sh("mount -o remount,size=100M node0").await;
    bed.assert_equal_images().await;
    assert_eq!(read(&disk, 15 << 8).await.unwrap(), 16);
}

/// Three nodes of format 1 that were killed with an open volume. They have checkpoints, a purged log, a received image, changed members and
/// every kind of entry. The members' addresses are stored, so the ports 17401 to 17404 of 127.38.0.1 must be free.
pub async fn the_released_directory_opens_whole() {
    let mut bed = Bed::new("tcp", "");
    let released = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../tests/released/ucblk-1");
    bed.sh(&format!("tar -xzf {}/nodes.tar.gz", released.display())).await;
    // These writes came after the last checkpoint. Only the log has them now, as after a power cut.
    bed.sh("for f in node*/volumes/*/data.*; do dd if=/dev/zero of=$f bs=1k seek=900 count=124 conv=notrunc; done")
        .await;
    (bed.prefix, bed.members) = ("tcp://127.38.0.1:1740".to_owned(), [1, 2, 4]);
    bed.start_all().await;
    bed.refuses("nbd v", "--take-over").await;
    let disk = bed.open().await;
    let content = disk.read(0, 1 << 20).await.unwrap();
    std::fs::write(bed.root.join("content"), content).unwrap();
    assert_eq!(bed.sh("cksum <content").await, std::fs::read_to_string(released.join("cksum")).unwrap());
    write(&disk, 0, 1).await.unwrap();
    bed.assert_equal_images().await;
}

//! Stored data is a promise: what cannot be used gets a clear error, and nothing is overwritten.

use std::path::Path;

use ucblk::nbd::Disk;
use ucblk::proto::Role;

use crate::bed::{Bed, eventually, filled, output, read, shell, sleep, write};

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
        (format!(r"printf '\4' | {poke} of=state seek=9"), "which is then damaged"),
        (format!("printf XX | {poke} of=state seek=20"), "state: the file is damaged"),
        ("rm state".to_owned(), "state: No such file"),
        ("rm data.0".to_owned(), "data.0: No such file"),
        ("rm hashes.0".to_owned(), "hashes.0: No such file"),
        ("truncate -s 512 data.0".to_owned(), "data.0: the file has 512 bytes"),
        ("truncate -s -100 log/*.wal".to_owned(), "the log has lost its last 100 bytes"),
        (": >log.end".to_owned(), "log.end: the file is damaged"),
        ("rm log/*.wal".to_owned(), "the log's files are missing"),
        (format!("printf XX | {poke} of=$(ls log/*.wal) seek=9000"), "/log: "),
    ] {
        bed.nodes.remove(&0);
        bed.sh(&format!("rm -r {at}; cp -a whole {at}; cd {at}; {damage}")).await;
        let before = fingerprint(&bed, &folder).await;
        bed.start(&[0]).await;
        let report = bed.refuses("status", why).await;
        let words: Vec<_> = report.split_whitespace().collect();
        assert!(words.join(" ").contains(" failed - - - - "), "{report}");
        write(&disk, 9, 9).await.unwrap();
        assert!(bed.log(0).contains(why), "{damage}");
        assert_eq!(fingerprint(&bed, &folder).await, before, "{damage}");
    }
    let replace = format!("replace {0} {0}", bed.address(0));
    let name = folder.file_name().unwrap().display();
    bed.status_says(&format!("move its folder volumes/{name} away, start it, and run `ucblk {replace}`")).await;

    // Without a quorum, the damaged replica may have the only copy of a write.
    bed.kill(1);
    let report = bed.refuses("status", &format!("v has stopped on {}, whose files may have", bed.address(0))).await;
    assert!(!report.contains(&replace), "{report}");
    bed.start(&[1]).await;
    write(&disk, 9, 9).await.unwrap();

    bed.refuses(&replace, "stop the node, move").await;
    bed.kill(0);
    bed.sh(&format!("mv {at} damaged")).await;
    bed.start(&[0]).await;
    bed.run(&replace).await;
    bed.assert_equal_images().await;
}

pub async fn salvage_gets_the_data_out_of_the_last_node() {
    let mut bed = Bed::new("tcp", "--checkpoint 1M").with_volume("2M").await;
    let disk = bed.open().await;
    write(&disk, 0, 1).await.unwrap();
    bed.purge_logs(&disk, 1 << 20).await;
    // No checkpoint covers the next two changes.
    bed.nodes.clear();
    bed.options.clear();
    bed.start_all().await;
    write(&disk, 1, 2).await.unwrap();
    disk.zero(1 << 20, 100).await.unwrap();
    let last = bed.leader().await;
    let lost = bed.others(last)[0];
    bed.others(last).into_iter().for_each(|node| bed.kill(node));
    std::fs::remove_dir_all(bed.dir(lost)).unwrap();
    bed.start(&[lost]).await;
    bed.refuses(&format!("replace {0} {0}", bed.address(lost)), "ucblk salvage").await;
    bed.refuses(&format!("salvage node{last} v out"), "another ucblk is using").await;
    bed.kill(last);

    // As after a power cut, only the log has these changes.
    bed.sh(&format!("cp {} expected", bed.image(last).display())).await;
    [4096, 1 << 20].into_iter().for_each(|offset| bed.flip(last, offset, 0));
    let before = fingerprint(&bed, &bed.dir(last)).await;
    let report = bed.refuses(&format!("salvage node{last} v out"), "--accept mixed").await;
    assert!(report.contains("may mix older and newer blocks") && report.contains("fsck"), "{report}");
    bed.refuses(&format!("salvage node{last} v out"), "the file exists").await;
    bed.run(&format!("salvage node{last} v accepted --accept mixed")).await;
    bed.refuses(&format!("salvage node{last} w other"), "0 readable replicas").await;
    assert_eq!(fingerprint(&bed, &bed.dir(last)).await, before);
    bed.sh("cmp expected out; cmp out accepted; test ! -e out.unfinished").await;

    bed.flip(last, 600 << 10, 0);
    bed.refuses(&format!("salvage node{last} v rotten --accept mixed,stale"), "does not match its checksum").await;
    bed.sh(&format!("truncate -s -1 $(ls {}/log/*.wal | tail -1)", bed.folder(last).display())).await;
    let report = bed.refuses(&format!("salvage node{last} v short"), "may lack answered writes").await;
    assert!(report.contains(&format!("node{last}/volumes/")) && !report.contains("short.unfinished"), "{report}");
    bed.sh("cmp -n 8192 expected short").await;
}

pub async fn a_restart_repeats_no_verify() {
    let mut bed = Bed::new("tcp", "").with_volume("64M").await;
    // The data bypasses the log, so that a restart has nothing else to read.
    for node in bed.members {
        bed.sh(&format!("dd if=/dev/zero of={} bs=1M count=8 conv=notrunc", bed.image(node).display())).await;
    }
    for _ in 0..3 {
        bed.run("verify v").await;
    }
    bed.nodes.clear();
    bed.start_all().await;
    bed.open().await;
    let bytes = bed.bytes_read(bed.leader().await);
    assert!(bytes < 8 << 20, "the leader has read {bytes} bytes");
    bed.assert_equal_images().await;
}

pub async fn an_idle_volume_gives_up_its_log_once_all_have_it() {
    let mut bed = Bed::new("tcp", "").with_volume("1M").await;
    bed.kill(2);
    let disk = bed.open().await;
    for value in 1..=4 {
        disk.write(0, filled(value, 1 << 20)).await.unwrap();
    }
    // The volume counts as idle before this is over.
    sleep(14_000).await;
    bed.start(&[2]).await;
    let is_short = async || {
        let kib = bed.sh("du -skc node?/volumes/*/log | tail -1 | cut -f1").await;
        let has_caught_up = bed.replica(2).await.applied > 4;
        (has_caught_up && kib.trim().parse::<u64>().is_ok_and(|kib| kib < 100)).then_some(())
    };
    eventually("the logs are short", is_short).await;
    assert_eq!(bed.replica(2).await.transfers, 0);
    write(&disk, 1, 5).await.unwrap();
    bed.nodes.clear();
    bed.start_all().await;
    assert_eq!((read(&disk, 0).await.unwrap(), read(&disk, 1).await.unwrap()), (4, 5));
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
    let report = bed.refuses("status", "No space left on device").await;
    assert!(report.contains("starts again when its disk has room"), "{report}");
    eventually("the log says why", async || bed.log(0).contains("No space left on device").then_some(())).await;
    bed.sh("dd if=/dev/zero of=node0/filler bs=4k status=none || :").await;
    bed.refuses("create w 1M", "No space left on device").await;
    assert_eq!(bed.run("list").await.lines().count(), 2, "half of a volume stays");

    bed.sh("mount -o remount,size=100M node0").await;
    bed.assert_equal_images().await;
    assert_eq!(read(&disk, 15 << 8).await.unwrap(), 16);
}

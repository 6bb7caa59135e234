//! Other people's programs judge the export, while one leader after the other is killed. They need fio, QEMU's tools, nbdfuse and root.

use crate::bed::{Bed, eventually, output, shell, sleep, spawn};
use crate::files::Mount;

const URI: &str = "nbd+unix:///v?socket=v.sock";

/// Repeats a script until three leaders have died while it ran.
async fn while_leaders_die(bed: &mut Bed, script: &str) {
    let mut deaths = 0;
    while deaths < 3 {
        let running = tokio::spawn(output(shell(&bed.root, script)));
        while !running.is_finished() {
            let leader = bed.leader().await;
            let applied = bed.replica(leader).await.applied;
            while !running.is_finished() && bed.replica(leader).await.applied < applied + 10 {
                sleep(10).await;
            }
            if !running.is_finished() && deaths < 6 {
                bed.kill(leader);
                deaths += 1;
                bed.leader().await;
                bed.start(&[leader]).await;
            }
        }
        let (is_ok, text) = running.await.unwrap();
        assert!(is_ok, "{script}: {text}");
    }
}

pub async fn fio_and_qemu_verify_while_leaders_die() {
    let mut bed = Bed::new("auto", "--checkpoint 8M").with_volume("48M").await;
    let export = bed.export().await;
    let fio = format!(
        "fio --name=v --ioengine=nbd --uri='{URI}' --rw=randwrite --bsrange=512-64k --iodepth=128 --verify=crc32c --verify_fatal=1"
    );
    while_leaders_die(&mut bed, &fio).await;
    bed.sh("head -c 20M /dev/urandom >source; truncate -s 40M source; head -c 8M /dev/urandom >>source").await;
    while_leaders_die(
        &mut bed,
        &format!("qemu-img convert -n -f raw -O raw source '{URI}'; qemu-img compare -f raw -F raw source '{URI}'"),
    )
    .await;
    assert!(export.terminate().await);
    bed.assert_equal_images().await;
    bed.sh(&format!("cmp source {}/data.*", bed.folder(0).display())).await;
}

pub async fn ext4_stays_clean_while_leaders_die() {
    let mut bed = Bed::new("auto", "--checkpoint 8M").with_volume("64M").await;
    let (_export, fuse) = (bed.export().await, Mount(bed.root.join("fuse")));
    bed.sh("mkdir fuse files mounted; for i in $(seq 200); do head -c $((i * 700)) /dev/urandom >files/$i; done").await;
    let _nbdfuse = spawn(&mut shell(&bed.root, &format!("exec nbdfuse fuse/disk '{URI}'")));
    eventually("nbdfuse serves", async || fuse.0.join("disk").exists().then_some(())).await;
    let _mounted = Mount(bed.root.join("mounted"));
    let mount = "mount -t ext4 -o loop fuse/disk mounted";
    let script = format!(
        "mkfs.ext4 -qF fuse/disk; {mount}; cp -r files mounted/a; sync -f mounted; cp -r files mounted/b; rm -r mounted/a
         umount mounted; e2fsck -fn fuse/disk; {mount}; diff -r files mounted/b; umount mounted"
    );
    while_leaders_die(&mut bed, &script).await;
    bed.assert_equal_images().await;
    bed.sh(&format!("e2fsck -fn {}/data.*", bed.folder(0).display())).await;
}

/// Without block status, each tool would read a terabyte.
pub async fn qemu_and_libnbd_skip_the_holes() {
    let bed = Bed::new("tcp", "").with_volume("1T").await;
    let _export = bed.export().await;
    let writes = "-c 'write -P 1 0 64k' -c 'write -P 2 900G 3M' -c 'discard 921601M 1M'";
    bed.sh(&format!("qemu-io -f raw {writes} '{URI}'; truncate -s 1T expected; qemu-io -f raw {writes} expected"))
        .await;
    let map = bed.sh(&format!("nbdinfo --map '{URI}' | awk '$3 == 0 {{ print $1, $2 }}'")).await;
    let start = 900_u64 << 30;
    assert_eq!(map, format!("0 65536\n{start} 1048576\n{} 1048576\n", start + (2 << 20)));
    bed.sh(&format!("qemu-img convert -f raw -O raw '{URI}' copy; qemu-img compare -f raw -F raw expected copy")).await;

    // An extent that the file system has lost is no hole.
    let image = bed.image(bed.leader().await);
    bed.sh(&format!("fallocate --punch-hole -o 900G -l 1M {}", image.display())).await;
    bed.sh(&format!("qemu-img convert -f raw -O raw '{URI}' copy; qemu-img compare -f raw -F raw expected copy")).await;

    // Nor is the part that a shortened image has lost.
    bed.sh(&format!("truncate -s 1M {}", bed.image(bed.leader().await).display())).await;
    bed.sh(&format!("qemu-img compare -f raw -F raw expected '{URI}'")).await;
}

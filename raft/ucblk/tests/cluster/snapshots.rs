//! Snapshots of volumes in use, and volumes that are made from them.

use std::fs::File;
use std::os::unix::fs::MetadataExt;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};

use testkit::process::Process;
use ucblk::disk::OpenVolume;
use ucblk::nbd::Disk;
use ucblk::proto::SnapshotRequest;
use ucrpc::Code;

use crate::bed::{BLOCK, Bed, eventually, filled, spawn};
use crate::commands::PATIENT;

const MIB: u64 = 1 << 20;
const SIZE: u64 = 8 * MIB;

/// The range of a writer's change with this number, and the byte that fills it. 0 stands for a trim.
fn change(number: u64) -> (std::ops::Range<usize>, u8) {
    let mut rng = fastrand::Rng::with_seed(number);
    let start = rng.usize(..SIZE as usize - 40_000);
    (start..start + rng.usize(1..40_000), if number.is_multiple_of(5) { 0 } else { rng.u8(1..) })
}

fn initial() -> Vec<u8> {
    [vec![9; 3 * MIB as usize], vec![0; 2 * MIB as usize], vec![8; 3 * MIB as usize]].concat()
}

async fn write_initial(disk: &OpenVolume) {
    for (at, piece) in (0..).zip(initial().chunks(MIB as usize)).filter(|(_, piece)| piece[0] != 0) {
        disk.write(at * MIB, piece.to_vec().into()).await.unwrap();
    }
}

/// Makes one change after the other, and counts those that are answered.
async fn keep_writing(disk: &OpenVolume, answered: &AtomicU64, is_done: &AtomicBool) {
    while !is_done.load(SeqCst) {
        match change(answered.load(SeqCst)) {
            (range, 0) => disk.zero(range.start as u64, range.len() as u64).await.unwrap(),
            (range, byte) => disk.write(range.start as u64, vec![byte; range.len()].into()).await.unwrap(),
        }
        answered.fetch_add(1, SeqCst);
    }
}

/// The number of changes after which the volume was equal to this image. It is at least `least`.
fn moment_of(image: &[u8], least: u64, most: u64) -> u64 {
    let mut model = initial();
    let is_equal = |number: &u64| {
        let was_equal = *number >= least && model == image;
        let (range, byte) = change(*number);
        model[range].fill(byte);
        was_equal
    };
    (0..=most).find(is_equal).expect("the volume never had this content")
}

/// Starts a command, and returns when it has named the node that it copies from.
async fn begin(bed: &Bed, line: &str) -> (Process, usize) {
    let said = bed.root.join("said");
    let process = spawn(bed.command(line).stdout(File::create(&said).unwrap()));
    let source = eventually("the copy begins", async || {
        let said = std::fs::read_to_string(&said).unwrap();
        bed.members.into_iter().find(|node| said.contains(&format!("from {}, as it is now", bed.address(*node))))
    });
    (process, source.await)
}

async fn succeeds(mut process: Process) {
    assert!(eventually("the command ends", async || process.try_wait().unwrap()).await.success());
}

pub async fn a_snapshot_under_writes_is_a_state_that_the_volume_had() {
    let mut bed = Bed::new("auto", &format!("{PATIENT} --transfer-rate 3M")).with_volume("8M").await;
    let disk = bed.open().await;
    write_initial(&disk).await;
    let answered = AtomicU64::new(0);
    let is_done = AtomicBool::new(false);
    let copies = async {
        // A stopped reader keeps the snapshot open for as long as the writer needs. The clone comes last, because a node that leads two
        // volumes may hand one over to the source.
        for (line, loses_source) in
            [("snapshot v image", false), ("snapshot v again", true), ("create w --from-volume v", false)]
        {
            let least = answered.load(SeqCst);
            let (process, source) = begin(&bed, line).await;
            process.signal(rustix::process::Signal::STOP);
            if loses_source {
                assert_ne!(source, bed.leader().await);
                bed.kill(source);
            }
            let most = answered.load(SeqCst) + 1;
            eventually("the writer goes on", async || (answered.load(SeqCst) > most + 50).then_some(())).await;
            process.signal(rustix::process::Signal::CONT);
            succeeds(process).await;
            let file = match line.strip_prefix("snapshot v ") {
                Some(file) => file,
                None => bed.run("snapshot w clone").await.contains("8.0 MiB").then_some("clone").unwrap(),
            };
            let moment = moment_of(&std::fs::read(bed.root.join(file)).unwrap(), least, answered.load(SeqCst) + 1);
            assert!(loses_source || moment <= most, "{line}: {moment} changes instead of {least} to {most}");
            if loses_source {
                bed.start(&[source]).await;
                bed.becomes_well().await;
            }
        }
        is_done.store(true, SeqCst);
    };
    tokio::join!(keep_writing(&disk, &answered, &is_done), copies);
}

pub async fn files_and_volumes_stay_sparse_and_no_half_copy_stays() {
    let mut bed = Bed::new("tcp", &format!("{PATIENT} --transfer-rate 1M")).with_volume("1T").await;
    let disk = bed.open().await;
    disk.write(900 << 30, filled(7, BLOCK)).await.unwrap();
    bed.becomes_well().await;
    let leader = bed.leader().await;
    bed.others(leader).iter().for_each(|node| bed.flip(*node, 900 << 30, 3));
    bed.run("snapshot v image").await;
    let image = bed.root.join("image").metadata().unwrap();
    assert!(image.len() == 1 << 40 && image.blocks() < 100 && image.mode() & 0o777 == 0o600, "{image:?}");
    bed.refuses("snapshot v image", "name a new file").await;
    bed.refuses("create w 1G --from-file image", "at least 1099511627776 bytes").await;
    bed.refuses("create w --from-file node0", "Is a directory").await;
    bed.refuses("create w --from-file /dev/null", "the source is empty").await;
    bed.refuses("create w", "<SIZE>").await;
    bed.run("create w 2T --from-file image").await;
    let cluster = bed.cluster();
    let copy = OpenVolume::open(&cluster, &cluster.survey().await.find("w").unwrap(), false).await.unwrap();
    assert_eq!((copy.size(), copy.read(900 << 30, BLOCK as u32).await.unwrap()), (2 << 40, filled(7, BLOCK)));
    bed.sh("head -c 1100001 /dev/urandom >odd").await;
    bed.run("create odd --from-file odd").await;
    bed.run("snapshot odd even").await;
    bed.sh("truncate -s 1100288 odd; cmp odd even").await;

    for at in 0..20 {
        disk.write(at * MIB, filled(1, MIB)).await.unwrap();
    }
    for line in ["snapshot v half", "create half --from-volume v"] {
        assert!(!begin(&bed, line).await.0.terminate().await);
    }
    assert!(!bed.sh("ls").await.contains("half") && !bed.run("list").await.contains("half"));
    drop(begin(&bed, "create half --from-volume v").await);
    for line in ["nbd half", "nbd half --take-over", "snapshot half part", "create part --from-volume half"] {
        bed.refuses(line, "only a part of its data, from an unfinished `create`").await;
    }

    let killed = begin(&bed, "snapshot v next").await;
    bed.refuses("snapshot odd next", "another snapshot is writing it").await;
    drop(killed);
    bed.run("snapshot w next").await;
    let has_copies = async || bed.sh("ls node?/volumes/*/data.* | grep -v data.0 || :").await.contains("data");
    eventually("the nodes drop their copies", async || (!has_copies().await).then_some(())).await;
    bed.kill(0);
    bed.refuses("salvage node0 half part", "only a part of its data").await;
}

/// Needs QEMU's tools.
pub async fn only_a_raw_image_is_a_source() {
    let bed = Bed::new("tcp", PATIENT).with_volume("1M").await;
    for format in ["qcow2", "qed", "vmdk", "vpc", "vhdx", "vdi"] {
        bed.sh(&format!("qemu-img create -f {format} {format} 1M")).await;
        bed.refuses(&format!("create w --from-file {format}"), "qemu-img convert").await;
    }

    bed.sh("gzip <vpc >gzip; tar -cf tar vpc; mkfifo pipe").await;
    for (file, advice) in [("gzip", "gzip -d"), ("tar", "tar -x"), ("pipe", "nbdcopy"), ("/dev/urandom", "nbdcopy")] {
        bed.refuses(&format!("create w 1M --from-file {file}"), advice).await;
    }

    bed.run("create w --from-file tar --raw").await;
    bed.refuses("snapshot w -", "standard output").await;
    bed.run("snapshot w ./-").await;
    bed.sh("cmp tar ./-").await;
}

pub async fn a_node_refuses_an_image_that_may_be_ahead_and_too_many_snapshots() {
    let bed = Bed::new("tcp", &format!("{PATIENT} --transfer-rate 1M")).with_volume("8M").await;
    write_initial(&bed.open().await).await;
    bed.becomes_well().await;
    let info = bed.replica(0).await;
    let request =
        SnapshotRequest { volume: info.volume.unwrap().id, index: 1, generation: info.generation, size: SIZE };
    let node = bed.cluster().node(&bed.address(0)).unwrap();
    let stale = node.snapshot(SnapshotRequest { generation: !info.generation, ..request }).await;
    assert!(stale.err().unwrap().message().contains("restarted"));
    let all = futures_util::future::join_all((0..5).map(|_| node.snapshot(request).into_future())).await;
    let refusals: Vec<_> = all.iter().filter_map(|opened| Some(opened.as_ref().err()?.code())).collect();
    assert_eq!(refusals, [Code::ELIMIT]);

    // A command waits while all nodes are busy.
    let mut others = Vec::new();
    let cluster = bed.cluster();
    for other in [1, 2].repeat(4) {
        let request = SnapshotRequest { generation: bed.replica(other).await.generation, ..request };
        others.push(cluster.node(&bed.address(other)).unwrap().snapshot(request).await.unwrap());
    }
    let free = async {
        let refusals = || std::fs::read_to_string(bed.root.join("said")).unwrap_or_default().matches("is busy").count();
        eventually("all nodes refuse", async || (refusals() == 3).then_some(())).await;
        drop((all, others));
    };
    tokio::join!(begin(&bed, "snapshot v image"), free);
}

/// Needs root, nbdfuse and fio. The file system is mounted, so its journal is not empty.
pub async fn ext4_under_fio_is_clean_after_its_journal() {
    let bed = Bed::new("auto", "--transfer-rate 8M").with_volume("64M").await;
    let _export = bed.export().await;
    let fuse = crate::files::Mount(bed.root.join("fuse"));
    bed.sh("mkdir fuse mounted").await;
    let _nbdfuse = spawn(&mut crate::bed::shell(&bed.root, "exec nbdfuse fuse/disk --unix v.sock"));
    eventually("nbdfuse serves", async || fuse.0.join("disk").exists().then_some(())).await;
    let _mounted = crate::files::Mount(bed.root.join("mounted"));
    bed.sh("mkfs.ext4 -qF fuse/disk; mount -t ext4 -o loop fuse/disk mounted").await;
    bed.sh("head -c 12M /dev/urandom >before; cp before mounted; sync -f mounted").await;
    let fio = "exec fio --name=v --thread --directory=mounted --rw=randwrite --size=16M --nrfiles=200 --create_on_open=1 \
               --fallocate=none --fsync=4 --time_based --runtime=200 >/dev/null";
    let mut fio = spawn(&mut crate::bed::shell(&bed.root, fio));
    eventually("fio writes", async || (bed.sh("ls mounted").await.lines().count() > 10).then_some(())).await;
    bed.run("snapshot v image").await;
    assert_eq!(fio.try_wait().unwrap(), None);
    fio.terminate().await;
    bed.sh("umount mounted; e2fsck -p -E journal_only image; e2fsck -fn image").await;
    bed.sh("debugfs -R 'cat before' image | cmp - before").await;
}

/// The limit is 100 MiB for 2,048 blocks, for both commands and all nodes together.
pub async fn scattered_blocks_cost_few_reads(blocks: u64) {
    // The scrub has a share of this rate, and its reads would count too.
    let bed = Bed::new("tcp", &format!("{} --transfer-rate 1M", crate::commands::PATIENT)).with_volume("4T").await;
    let disk = bed.open().await;
    let place = |number: u64| number * ((4 << 40) / blocks) + number % 512 * 4096;
    for number in 0..blocks {
        disk.write(place(number), filled(number + 1, 4096)).await.unwrap();
    }

    let bytes_read = || bed.members.iter().map(|node| bed.bytes_read(*node)).sum::<u64>();
    let before = bytes_read();
    let commands = async {
        bed.run("verify v").await;
        bed.run("snapshot v saved").await;
    };
    // A volume that has been idle for 10 s shrinks its logs, which reads them once more.
    let keep_busy = async {
        loop {
            tokio::time::sleep(std::time::Duration::from_secs(4)).await;
            disk.write(place(0), filled(1, 4096)).await.unwrap();
        }
    };
    tokio::select! {
        () = commands => {}
        () = keep_busy => {}
    }
    let bytes = bytes_read() - before;
    println!("the nodes have read {bytes} bytes for {blocks} blocks");
    assert!(bytes <= blocks * (50 << 10));

    let saved = std::fs::File::open(bed.root.join("saved")).unwrap();
    for number in 0..blocks {
        let mut block = [0; 4096];
        std::os::unix::fs::FileExt::read_exact_at(&saved, &mut block, place(number)).unwrap();
        assert!(block[..] == filled(number + 1, 4096), "block {number}");
    }
}

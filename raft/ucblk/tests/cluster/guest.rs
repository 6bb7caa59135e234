//! What runs in a virtual machine. `xtask/scripts/raft-guest.sh` starts it, and `UCBLK_TEST_GUEST` names the part.

use std::io::Write;
use std::path::Path;

use futures_util::future::join_all;
use ucblk::nbd::Disk;

use crate::bed::{Bed, eventually, filled, output, shell};
use crate::history::{self, Fault};

/// An emulated processor is slow.
const OPTIONS: &str = "--checkpoint 1M --election-timeout 1500";

const PIECE: u64 = 32 << 10;

const WRITERS: u64 = 4;

/// All three nodes are on the guest's disk, and lose their power at the same moment.
fn on_disk() -> Bed {
    let mut bed = Bed::at(Path::new("/mnt"), "tcp", OPTIONS);
    bed.prefix = "tcp://127.0.0.1:740".to_owned();
    bed
}

/// Writes each piece once, and notes its answer in a file of the host. The power goes off after several checkpoints, while writes are under way.
async fn before_the_power_cut() {
    let bed = on_disk().with_volume("1G").await;
    let (disk, answered) = (bed.open().await, std::fs::File::create("answered").unwrap());
    let writer = async |first| {
        for piece in (first..).step_by(WRITERS as usize) {
            disk.write(piece * PIECE, filled(piece + 1, PIECE)).await.unwrap();
            (&answered).write_all(format!("{piece}\n").as_bytes()).unwrap();
            let is_purged = |node| !bed.folder(node).join("log/r-00_000_000_000_000_000_000.wal").exists();
            if piece >= 110 && bed.members.into_iter().all(is_purged) {
                std::fs::write("/proc/sysrq-trigger", "b").unwrap();
            }
        }
    };
    join_all((0..WRITERS).map(writer)).await;
}

async fn after_the_power_cut() {
    let (mut bed, answered) = (on_disk(), std::fs::read_to_string("answered").unwrap());
    bed.start_all().await;
    let disk = bed.open().await;
    for piece in answered.lines().map(|line| line.parse::<u64>().unwrap()) {
        assert!(
            disk.read(piece * PIECE, PIECE as u32).await.unwrap() == filled(piece + 1, PIECE),
            "the write of piece {piece} is lost"
        );
    }
    assert!(answered.lines().count() > 25, "too few writes were answered");
    bed.run("verify v").await;
    println!("all {} answered writes have survived the power cut", answered.lines().count());
}

/// The leader dies while fio writes through `/dev/nbd0`.
async fn kernel_client() {
    let mut bed = Bed::new("tcp", OPTIONS).with_volume("32M").await;
    let _export = bed.export().await;
    bed.sh("PATH=$PATH:/usr/sbin; modprobe nbd; nbd-client -unix v.sock /dev/nbd0 -N v; mkdir mounted").await;
    bed.sh("PATH=$PATH:/usr/sbin mkfs.ext4 -q /dev/nbd0; mount /dev/nbd0 mounted").await;
    let leader = bed.leader().await;
    let before = bed.replica(leader).await.applied;
    let fio = "fio --name=v --directory=mounted --size=4M --rw=randwrite --bs=16k --direct=1 --verify=crc32c --verify_fatal=1";
    let fio = tokio::spawn(output(shell(&bed.root, fio)));
    eventually("fio writes", async || (bed.replica(leader).await.applied > before + 20).then_some(())).await;
    bed.kill(leader);
    let (is_ok, text) = fio.await.unwrap();
    assert!(is_ok, "{text}");
    bed.sh("PATH=$PATH:/usr/sbin; fstrim mounted; umount mounted; e2fsck -fn /dev/nbd0").await;
    println!("ext4 on the kernel's NBD client is clean after the death of a leader");
}

pub async fn run(part: &str) {
    match part {
        "before-the-power-cut" => before_the_power_cut().await,
        "after-the-power-cut" => after_the_power_cut().await,
        "verbs" => history::run(Bed::new("ucx", OPTIONS), &[Fault::Kill], 1, "ucx (rc_verbs/rxe0").await,
        "kernel-client" => kernel_client().await,
        _ => panic!("there is no part {part}"),
    }
}

//! A Linux guest in QEMU has ext4 on a volume and verifies its data with fio, while the cluster meets one fault after the other.
//!
//! `cargo xtask test raft-faults` runs it. It needs root and what `xtask/scripts/rdma-vm.sh` needs.

use std::io::{Read, Write};
use std::os::unix::net::UnixStream;
use std::process::Command;
use std::time::{Duration, Instant};

use rustix::process::Signal;
use testkit::process::Process;
use ucblk::proto::Role;

use crate::bed::{BLOCK, Bed, eventually, output, sleep, spawn};
use crate::sick::{Frozen, on_own_disks};

const SIZE: u64 = 64 << 20;

/// Each round writes other data, so that a lost write cannot pass for the right one.
const GUEST: &str = r#"
modprobe -a virtio_blk ext4 crc32c_generic
: >booted
until [ -b /dev/vda ]; do sleep 1; done
mkfs.ext4 -q -b 4096 /dev/vda
mount -o errors=panic /dev/vda /mnt
cp still /mnt
round=0
until [ -e stop ]; do
    round=$((round + 1))
    fio --name=v --filename=/mnt/$((round % 3)) --size=8M --rw=randwrite --bsrange=4k-64k --ioengine=libaio --iodepth=16 --direct=1 \
        --fsync=32 --randseed=$round --verify=pattern --verify_pattern=$(printf 0x%08x $round)%o --verify_fatal=1 --output=fio.out
    rm -f /mnt/$(((round + 1) % 3))
    dd if=/mnt/still iflag=direct bs=1M status=none | cmp - still
    echo $round >>rounds
done
umount /mnt
e2fsck -fn /dev/vda
! dmesg | grep -i 'I/O error\|EXT4-fs error'
"#;

#[derive(Clone, Copy, Debug)]
enum Fault {
    FrozenDisk,
    LostQuorum,
    FlippedBits,
    DeletedLogFile,
    RestartedExport,
    ReplacedNode,
}

/// The script that runs QEMU. It ends QEMU only if it gets SIGTERM.
struct Guest(Process);

impl Drop for Guest {
    fn drop(&mut self) {
        if self.0.try_wait().is_ok_and(|status| status.is_none()) {
            self.0.signal(Signal::TERM);
            let _ = self.0.wait();
        }
    }
}

impl Guest {
    async fn start(bed: &Bed) -> Self {
        bed.sh("mkdir share; head -c 8M /dev/urandom >share/still").await;
        let mut command = Command::new(concat!(env!("CARGO_MANIFEST_DIR"), "/../../xtask/scripts/rdma-vm.sh"));
        command.args(["--cpus", "1", "--timeout", "3600", "--share", ".", "--work", "../vm", "--", "sh", "-ec", GUEST]);
        let mut guest = Self(spawn(command.current_dir(bed.root.join("share"))));
        guest.runs_until(|| bed.root.join("share/booted").exists()).await;
        let mut monitor = UnixStream::connect(bed.root.join("vm/node0.mon")).unwrap();
        let drive = "driver=raw,discard=unmap,file.driver=nbd,file.server.type=unix,file.server.path=../v.sock";
        writeln!(monitor, "drive_add 0 if=none,id=v,{drive},file.reconnect-delay=120,werror=report").unwrap();
        writeln!(monitor, "device_add virtio-blk-pci,drive=v\ninfo status").unwrap();
        let mut said = Vec::new();
        while !said.ends_with(b"VM status") {
            said.push(0);
            monitor.read_exact(said.last_chunk_mut::<1>().unwrap()).unwrap();
        }
        guest
    }

    /// An emulated processor on a busy machine takes minutes.
    async fn runs_until(&mut self, is_done: impl Fn() -> bool) {
        let began = Instant::now();
        while !is_done() {
            assert_eq!(self.0.try_wait().unwrap(), None, "the guest has ended");
            assert!(began.elapsed() < Duration::from_secs(900), "the guest hangs");
            sleep(100).await;
        }
    }

    async fn finishes_a_round(&mut self, bed: &Bed) {
        let rounds = || bed.root.join("share/rounds").metadata().map_or(0, |file| file.len());
        let before = rounds();
        self.runs_until(|| rounds() > before).await;
    }
}

async fn verifies(bed: &Bed) {
    eventually("`verify` passes", async || output(bed.command("verify v")).await.0.then_some(())).await;
}

/// The manual's remedy for a damaged replica or a lost node. `lost` is what goes of the node's directory.
async fn empty_and_replace(bed: &mut Bed, node: usize, lost: &str) {
    bed.kill(node);
    bed.sh(&format!("rm -r node{node}/{lost}")).await;
    bed.start(&[node]).await;
    bed.run(&format!("replace {0} {0}", bed.address(node))).await;
}

async fn inflict(
    fault: Fault,
    bed: &mut Bed,
    guest: &mut Guest,
    export: &mut Option<Process>,
    rng: &mut fastrand::Rng,
) {
    let leader = bed.leader().await;
    match fault {
        Fault::FrozenDisk => {
            let _frozen = Frozen::new(bed, leader).await;
            bed.leader_among(&bed.others(leader)).await;
            guest.finishes_a_round(bed).await;
        }
        Fault::LostQuorum => {
            let lost = bed.others(rng.usize(..3));
            lost.iter().for_each(|node| bed.kill(*node));
            sleep(120_000).await;
            bed.start(&lost).await;
        }
        Fault::FlippedBits => {
            for _ in 0..1000 {
                // Each block is spared on one replica.
                let offset = rng.u64(..SIZE);
                bed.flip((offset / BLOCK + rng.u64(1..3)) as usize % 3, offset, rng.u8(..8));
            }
            guest.finishes_a_round(bed).await;
            verifies(bed).await;
        }
        Fault::DeletedLogFile => {
            bed.kill(leader);
            bed.sh(&format!("rm $(ls {}/log/*.wal | tail -1)", bed.folder(leader).display())).await;
            bed.start(&[leader]).await;
            assert_eq!(bed.replica(leader).await.role(), Role::Failed);
            empty_and_replace(bed, leader, "volumes/*").await;
        }
        Fault::RestartedExport => {
            assert!(export.take().unwrap().terminate().await);
            *export = Some(bed.export().await);
        }
        Fault::ReplacedNode => empty_and_replace(bed, rng.usize(..3), "*").await,
    }
}

pub async fn run() {
    let seed = std::env::var("UCBLK_SEED").map_or_else(|_| fastrand::u64(..), |seed| seed.parse().unwrap());
    println!("UCBLK_SEED={seed}");
    let mut rng = fastrand::Rng::with_seed(seed);
    let mut bed = Bed::new("auto", "--election-timeout 500 --checkpoint 4M");
    let _mounts = on_own_disks(&bed, "truncate -s 1G $d.fs; mkfs.ext4 -q $d.fs; mount -o loop $d.fs $d").await;
    bed = bed.with_volume(&SIZE.to_string()).await;
    let mut export = Some(bed.export().await);
    let mut guest = Guest::start(&bed).await;
    guest.finishes_a_round(&bed).await;

    println!("a rolling restart");
    let mut nodes = bed.members;
    rng.shuffle(&mut nodes);
    for node in nodes {
        assert!(bed.nodes.remove(&node).unwrap().terminate().await);
        bed.start(&[node]).await;
        bed.becomes_well().await;
    }

    use Fault::*;
    let mut faults = [FrozenDisk, LostQuorum, FlippedBits, DeletedLogFile, RestartedExport, ReplacedNode];
    rng.shuffle(&mut faults);
    for fault in faults {
        println!("{fault:?}");
        inflict(fault, &mut bed, &mut guest, &mut export, &mut rng).await;
        guest.finishes_a_round(&bed).await;
        bed.becomes_well().await;
    }
    bed.sh(": >share/stop").await;
    guest.runs_until(|| bed.root.join("vm/node0/rc").exists()).await;
    assert!(eventually("the guest ends", async || guest.0.try_wait().unwrap()).await.success());
    bed.assert_equal_images().await;
    println!("the guest has verified {} rounds without an error", bed.sh("tail -1 share/rounds").await.trim());
}

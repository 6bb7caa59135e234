//! Today's `ucblk` together with those of the releases. These cases need `xtask/scripts/raft-released.sh`, fio and QEMU's tools.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};

use crate::bed::{Bed, UCBLK, eventually, output, shell};

const QEMU_IO: &str = "qemu-io -f raw 'nbd+unix:///v?socket=v.sock'";

/// The commands and these nodes are those of the release.
pub fn bed(release: &str, scheme: &str, released: &[usize]) -> Bed {
    let mut bed = Bed::new(scheme, "--checkpoint 1M");
    bed.release = format!("{}/../released/{release}/ucblk", env!("CARGO_TARGET_TMPDIR")).leak();
    assert!(std::path::Path::new(bed.release).exists(), "run xtask/scripts/raft-released.sh first");
    bed.released.extend(released);
    bed.tool = bed.release;
    bed
}

/// The commands of qemu-io that check what the round before has written, and write other data, zeroes and a hole.
fn round(number: u64) -> String {
    let pattern = |round: u64| if round == 0 { 0 } else { 1 + round % 255 };
    let (old, new) = (pattern(number), pattern(number + 1));
    format!(
        "{QEMU_IO} -c 'read -P {old} 0 512k' -c 'read -P {old} 3000001 77' -c 'read -P 0 1M 1M' \
         -c 'write -P {new} 0 512k' -c 'write -P {new} 3000001 77' -c 'write -P {new} 1M 128k' \
         -c 'write -z 1M 64k' -c 'discard 1088k 64k' -c flush"
    )
}

/// The same, and fio does likewise in the last MiB, with many requests in flight. Each block has its round and its offset.
fn round_with_fio(number: u64) -> String {
    let job = |rw: &str, round: u64| format!("--name={rw} --stonewall --rw={rw} --verify_pattern={round:#010x}%o");
    let check = if number == 0 { String::new() } else { job("randread", number) };
    format!(
        "{}; fio --ioengine=nbd --uri='nbd+unix:///v?socket=v.sock' --offset=3M --size=1M --iodepth=32 --verify=pattern {check} {}",
        round(number),
        job("randwrite", number + 1)
    )
}

/// Runs `work` while a client of the export checks and writes data. `work` gets a count of the client's rounds.
async fn under_load(bed: &mut Bed, round: fn(u64) -> String, work: impl AsyncFnOnce(&mut Bed, &AtomicU64)) {
    let root = bed.root.clone();
    let rounds = AtomicU64::new(0);
    let is_done = AtomicBool::new(false);
    let client = async {
        while !is_done.load(SeqCst) {
            let (is_ok, text) = output(shell(&root, &round(rounds.load(SeqCst)))).await;
            assert!(is_ok && !text.contains("failed"), "round {rounds:?}: {text}");
            rounds.fetch_add(1, SeqCst);
            crate::bed::sleep(50).await;
        }
    };
    let work = async {
        work(bed, &rounds).await;
        advance(&rounds, 2).await;
        is_done.store(true, SeqCst);
    };
    tokio::join!(client, work);
}

async fn advance(rounds: &AtomicU64, by: u64) {
    let goal = rounds.load(SeqCst) + by;
    eventually("the client advances", async || (rounds.load(SeqCst) >= goal).then_some(())).await;
}

/// The leader dies, and a node of the other release takes its place, for which it gets an image.
async fn lose_the_leader(mut bed: Bed) {
    bed = bed.with_volume("4M").await;
    let export = bed.export().await;
    under_load(&mut bed, round, async |bed, rounds| {
        let has_first = |node| bed.folder(node).join("log/r-00_000_000_000_000_000_000.wal").exists();
        eventually("the log is purged", async || (!(0..3).any(has_first)).then_some(())).await;
        let dead = bed.leader().await;
        bed.kill(dead);
        advance(rounds, 2).await;
        if !bed.released.contains(&bed.leader().await) {
            bed.released.insert(3);
        }
        bed.start(&[3]).await;
        bed.run(&format!("replace {} {}", bed.address(dead), bed.address(3))).await;
        bed.members = bed.members.map(|node| if node == dead { 3 } else { node });
        assert!(bed.replica(3).await.transfers > 0);
    })
    .await;
    // A copy relies on block status, if the export offers it.
    bed.sh("qemu-img convert -f raw -O raw 'nbd+unix:///v?socket=v.sock' copy").await;
    bed.becomes_well().await;
    assert!(export.terminate().await);
    bed.assert_equal_images().await;
    bed.sh(&format!("cmp copy {}", bed.image(3).display())).await;
    bed.run("delete v").await;
}

pub async fn its_export_and_commands_use_todays_nodes(release: &str) {
    lose_the_leader(bed(release, "tcp", &[])).await;
}

pub async fn todays_export_and_commands_use_its_nodes(release: &str) {
    let mut bed = bed(release, "tcp", &[0, 1, 2]);
    bed.tool = UCBLK;
    lose_the_leader(bed).await;
}

/// Upgrades one node after the other as the manual says, and then takes one back. Today's `status` judges each mixed cluster.
pub async fn a_rolling_upgrade_keeps_the_data(release: &str, scheme: &str) {
    let mut bed = bed(release, scheme, &[0, 1, 2]).with_volume("4M").await;
    let export = bed.export().await;
    bed.tool = UCBLK;
    under_load(&mut bed, round_with_fio, async |bed, rounds| {
        for node in [0, 1, 2, 0] {
            advance(rounds, 2).await;
            assert!(bed.nodes.remove(&node).unwrap().terminate().await);
            advance(rounds, 2).await;
            if !bed.released.remove(&node) {
                bed.released.insert(node);
            }
            bed.start(&[node]).await;
            bed.becomes_well().await;
        }
    })
    .await;
    assert!(export.terminate().await);
    // The release has moved the log on, and knows nothing of the files that today's nodes keep next to it.
    bed.kill(0);
    bed.released.clear();
    bed.start(&[0]).await;
    bed.assert_equal_images().await;
}

//! A cluster and its export over RDMA, on the simulated card of `tests/card`. It needs qemu-io, and the UCX that `cargo xtask test raft` installs.

use std::process::Command;
use std::time::Instant;

use testkit::process::Process;
use ucblk::cluster::PATIENCE;

use crate::bed::{Bed, eventually, output, shell, spawn};

/// With this variable, the test program calls [`run`].
pub const INSIDE: &str = "UCBLK_TEST_CARD";

const REPOSITORY: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../..");

/// Each round writes another pattern, so a lost write cannot pass for its predecessor.
const GUEST: &str = r#"until [ -e stop ]; do
    round=$((round + 1))
    set --
    for verb in aio_write read; do
        for kib in 4 12 64 260 1024; do set -- "$@" -c "$verb -P $(((round + kib) % 251)) ${kib}k ${kib}k"; done
        set -- "$@" -c aio_flush
    done
    qemu-io -f raw "$@" 'nbd+unix:///v?socket=v.sock' >guest.log 2>&1
    printf . >>rounds
done"#;

/// The card fails the run if it sees a dead key or an early release.
pub async fn writes_survive_a_killed_leader_and_pulled_cables(model: &str) {
    let ucx = format!("{REPOSITORY}/target/tools/ucx-1.22");
    assert!(std::fs::exists(&ucx).unwrap(), "{ucx} is missing: run `cargo xtask test raft`");

    let mut command = Command::new("sh");
    command.current_dir(REPOSITORY).args(["tests/card/run.sh", &format!("{REPOSITORY}/target/card"), "1"]);
    command.arg(std::env::current_exe().unwrap()).env(INSIDE, "1");
    command.env("UCRPC_UCX_LIBRARY", format!("{ucx}/lib")).env("CARD_INCLUDE", format!("{ucx}/include"));
    command.envs((model == "connectx").then_some(("CARD_MODEL", model)));
    // The card never gives up, so ucrpc itself must notice a pulled cable.
    command.env("CARD_RETRY_MS", "3600000");
    // Other cases keep the disk busy.
    command.env("TMPDIR", "/dev/shm");

    let (is_ok, text) = output(command).await;
    assert!(is_ok, "{text}");
    print!("{text}");
}

pub async fn run() {
    let mut bed = Bed::new("auto", "--election-timeout 500").with_volume("2M").await;
    let export = bed.export().await;
    eventually("the export uses RDMA", async || (count(&export, "rdma_sends") > 10).then_some(())).await;
    let pinned = count(&export, "pinned_bytes");
    assert!(pinned <= 30 << 20, "an idle export pins {pinned} bytes");

    let mut guest = spawn(shell(&bed.root, GUEST).env_remove("LD_PRELOAD"));
    reads_over_rdma(&export).await;
    let first = bed.leader().await;
    is_writing(&bed, first).await;
    bed.kill(first);
    verifies(&bed, &mut guest).await;
    bed.start(&[first]).await;

    reads_over_rdma(&export).await;
    pull_cable_during_a_write(&export, &bed.nodes[&bed.leader().await]).await;
    let pulled = Instant::now();
    verifies(&bed, &mut guest).await;
    println!("the guest has finished two rounds {:.1?} after the export's cable was pulled", pulled.elapsed());
    assert!(pulled.elapsed() < PATIENCE, "the export has left RDMA only at the timeout of its calls");

    let leader = bed.leader().await;
    reads_over_rdma(&bed.nodes[&bed.others(leader)[0]]).await;
    pull_cable(&bed.nodes[&leader]);
    verifies(&bed, &mut guest).await;

    bed.sh("touch stop").await;
    assert!(eventually("the guest ends", async || guest.try_wait().unwrap()).await.success());
    assert!(export.terminate().await);
    bed.assert_equal_images().await;
}

fn count(process: &Process, name: &str) -> u64 {
    let counts = std::fs::read_to_string(format!("/proc/{}/card_counts", process.id())).unwrap();
    counts.lines().find_map(|line| line.strip_prefix(name)?.trim().parse().ok()).unwrap()
}

/// `state` is a `cable_state` of `tests/card/cables.h`.
fn set_cable(process: &Process, state: &str) {
    std::fs::write(format!("/proc/{}/card_unplugged", process.id()), state).unwrap();
}

fn pull_cable(process: &Process) {
    set_cable(process, "1");
}

/// Pulls the export's cable while the leader reads a write's data. Neither end then gives up by itself, so the export's calls must leave.
async fn pull_cable_during_a_write(export: &Process, leader: &Process) {
    const LATE_READS: &str = "3";
    set_cable(leader, LATE_READS);
    let reads = count(leader, "reads");
    eventually("the leader begins a read", async || (count(leader, "reads") > reads).then_some(())).await;
    pull_cable(export);
    set_cable(leader, "0");
}

/// Waits until the process has fetched more data than handshakes do.
async fn reads_over_rdma(process: &Process) {
    let enough = count(process, "read_bytes") + (1 << 20);
    eventually("blocks travel over RDMA", async || (count(process, "read_bytes") > enough).then_some(())).await;
}

async fn is_writing(bed: &Bed, node: usize) {
    let applied = bed.replica(node).await.applied;
    eventually("the guest writes", async || (bed.replica(node).await.applied > applied).then_some(())).await;
}

/// Waits until the guest has finished its round, and a whole further one.
async fn verifies(bed: &Bed, guest: &mut Process) {
    let read = |file| std::fs::read_to_string(bed.root.join(file)).unwrap_or_default();
    let enough = read("rounds").len() + 2;
    eventually("the guest verifies its writes", async || {
        assert_eq!(guest.try_wait().unwrap(), None, "{}", read("guest.log"));
        (read("rounds").len() >= enough).then_some(())
    })
    .await;
}

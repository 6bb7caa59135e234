//! Runs `cargo xtask demo` with this build of its program.

use std::process::{Command, Output, Stdio};

const PROGRAM: &str = env!("CARGO_BIN_EXE_demo");

const TCP: &str = "tcp:// local TCP 104 files, 67 MB";
const SHARED_MEMORY: &str = "auto:// local shared memory 104 files, 67 MB";
const FALLBACK: &str = "auto:// remote, without RDMA TCP 104 files, 67 MB";

fn xtask_demo() -> Command {
    let mut cargo = Command::new(env!("CARGO"));
    cargo.args(["xtask", "demo", "--no-install", "--program", PROGRAM]);
    cargo
}

/// Checks that the output fits one screen, and has lines with these beginnings in this order. Returns the rest of each.
fn expect<const N: usize>(output: &Output, exit_code: i32, beginnings: [&str; N]) -> [String; N] {
    let text = String::from_utf8_lossy(&output.stdout);
    assert_eq!(output.status.code(), Some(exit_code), "{text}{}", String::from_utf8_lossy(&output.stderr));
    assert!(text.lines().count() <= 30 && text.lines().all(|line| line.len() <= 100), "{text}");

    let mut lines = text.lines().map(|line| line.split_whitespace().collect::<Vec<_>>().join(" "));
    beginnings.map(|beginning| {
        let rest = lines.find_map(|line| Some(line.strip_prefix(beginning)?.trim().to_owned()));
        rest.unwrap_or_else(|| panic!("{beginning:?} is missing:\n{text}"))
    })
}

#[test]
#[ignore = "needs a UCX with verbs, and their headers"]
fn files_take_each_transport_and_the_simulated_card_has_counts_but_no_times() {
    let of_a_cluster = [("UCX_NET_DEVICES", "mlx5_0:1"), ("UCX_IB_GID_INDEX", "3")];
    let output = xtask_demo().arg("--simulate").envs(of_a_cluster).output().expect("cargo starts");
    let rdma = "auto:// remote RDMA (rc_verbs) 104 files, 67 MB";
    let reason = "It fell back by itself: the peer has no ucx";
    let [_, _, counts, ..] = expect(&output, 0, [TCP, SHARED_MEMORY, rdma, "The card is simulated", FALLBACK, reason]);

    // Each of the 56 files from 64 KiB on is read in both directions.
    let (reads, _) = counts.split_once(" reads, ").expect("counts");
    assert!(reads.parse::<u32>().expect("a number") >= 112, "{counts}");
    assert!(!String::from_utf8_lossy(&output.stdout).contains("\nRDMA"), "{output:?}");
}

#[test]
fn without_ucx_it_says_so_and_goes_on() {
    let output = xtask_demo().env("UCRPC_UCX_LIBRARY", "none").output().expect("cargo starts");
    let missing = "RDMA needs a UCX with verbs, and UCRPC_UCX_LIBRARY names none";
    expect(&output, 0, [TCP, SHARED_MEMORY, "auto:// remote NOT RUN", missing, FALLBACK, "It fell back by itself:"]);

    for latencies in expect(&output, 0, ["TCP", "shared memory"]) {
        assert_eq!(latencies.matches(" us (").count(), 3, "{latencies}");
    }
}

#[test]
fn a_reader_may_leave_early() {
    let mut demo = xtask_demo().env("UCRPC_UCX_LIBRARY", "none").stdout(Stdio::piped()).spawn().expect("cargo starts");
    drop(demo.stdout.take());
    assert!(demo.wait().expect("our child").success());
}

#[test]
fn a_failed_case_fails_the_run_after_the_others() {
    let output = Command::new(PROGRAM).args(["simulated", "false"]).output().expect("the program starts");
    expect(&output, 1, [TCP, SHARED_MEMORY, "auto:// remote FAILED", "The median latency"]);
}

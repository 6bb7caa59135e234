//! The goals for speed: ucrpc's calls between two processes, next to other libraries and to bare sockets in the same rounds.
//!
//! `cargo bench --bench rpc -- [--rounds N] [--millis N] [--svg FOLDER] [--sides SIDE,..] [FILTER|LOAD..]`.
//! benches/README.md explains the rows.

#[path = "rpc/charts.rs"]
mod charts;
#[path = "rpc/quota.rs"]
mod quota;
#[path = "rpc/report.rs"]
mod report;
#[path = "rpc/rows.rs"]
mod rows;
#[path = "rpc/run.rs"]
mod run;
#[path = "rpc/traffic.rs"]
mod traffic;
mod util;

use std::{
    env,
    path::{Path, PathBuf},
    process::Command,
};

use rows::Programs;
use run::Program;
use util::Options;

fn main() {
    let arguments: Vec<String> = env::args().skip(1).collect();
    if let ["--role", "socket", rest @ ..] = &arguments.iter().map(String::as_str).collect::<Vec<_>>()[..] {
        return measure::run_socket(rest).expect("the measurement");
    }
    let options = Options::from_args();
    let (root, named) = (Path::new(env!("CARGO_MANIFEST_DIR")), |name| env::var_os(name).map(PathBuf::from));
    let (peers, tool) = (root.join("benches/peers"), named("UCRPC_BENCH_TOOL"));
    let programs = Programs {
        peers: peers.join("target/release/ucrpc-peers"),
        tool: tool.clone().unwrap_or_else(|| root.join("target/release/ucrpc")),
        before: named("UCRPC_BENCH_BEFORE"),
        other: named("UCRPC_BENCH_OTHER"),
        brpc: env::var("UCRPC_BENCH_BRPC").ok(),
    };
    let mut rows = programs.rows();
    rows.retain(|row| options.selects(&row.case.name));
    let needs_all_peers = rows.iter().any(|row| !row.case.name.starts_with("waiting:"));
    rows.extend(traffic::rows(&programs, &options));
    assert!(!rows.is_empty(), "no row has such a name");
    build(&peers, if needs_all_peers { &[] } else { &["--no-default-features"] });
    let mut sides = rows.iter().flat_map(|row| &row.case.sides);
    if tool.is_none() && sides.any(|side| matches!(side.run.program, Program::Perf(..))) {
        build(root, &["-p", "ucrpc-cli", "--no-default-features"]);
    }
    let machine = options.start("rpc: calls between two processes of one host");
    println!("pinned   only in the rows \"tuned\" and \"waiting\", and in those that say \"one core\"");
    report::run(&mut rows, &options);
    if let Some(folder) = &options.svg {
        charts::write(folder, &rows, &machine).expect("the charts");
    }
}

/// Builds with the release profile, which takes minutes the first time.
fn build(folder: &Path, arguments: &[&str]) {
    let mut cargo = Command::new(env!("CARGO"));
    cargo.args(["build", "--release", "--target-dir", "target"]).args(arguments).current_dir(folder);
    assert!(cargo.status().is_ok_and(|status| status.success()), "{} does not build", folder.display());
}

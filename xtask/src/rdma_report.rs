//! `cargo xtask rdma-report`: runs the suites on an RDMA device of this host, and writes a report that its owner can share.

mod host;
mod redact;
mod suite;

use std::{
    fs,
    path::PathBuf,
    process::{Command, ExitCode},
};

use self::{host::Port, redact::Redactor, suite::Outcome};
use crate::{need::VERBS_UCX, shell::command, workspace::root};

/// The exit code with which `cargo xtask test` says the same.
const NOT_RUN: u8 = 2;

/// Each case starts UCX anew, and an emulated guest needs seconds to fill its usual queues.
const ON_SOFT_ROCE: [(&str, &str); 4] = [
    ("UCRPC_TEST_SOFT_ROCE", "1"),
    ("UCX_IB_RX_QUEUE_LEN", "256"),
    ("UCX_IB_RX_BUFS_GROW", "96"),
    ("UCX_IB_TX_BUFS_GROW", "96"),
];

const SCALED_DOWN: &str = "scaled down for Soft-RoCE: short receive queues, a long RNR timeout for the paused client, and a fifth \
                           of the connections or rounds in the largest cases";

/// Arguments of `cargo xtask rdma-report`.
#[derive(clap::Args)]
pub(crate) struct Args {
    /// The port to test, such as mlx5_0:1 [default: the fastest active one]
    #[arg(long)]
    port: Option<String>,
    /// Where to write the report [default: target/rdma-report.txt]
    #[arg(long)]
    output: Option<PathBuf>,
    /// Runs only the cases whose names contain this
    filter: Option<String>,
}

pub(crate) fn has_active_port() -> bool {
    Port::choose(None).is_ok()
}

fn cargo_test(program: &str, port: &Port) -> Command {
    let mut cargo = command("cargo");
    cargo.current_dir(root()).args(["test", "--workspace", "--test", program, "--"]);
    cargo.env("UCX_NET_DEVICES", &port.name).env("RUST_BACKTRACE", "0").envs(crate::verbs::variables());
    if port.is_soft_roce() {
        cargo.envs(ON_SOFT_ROCE.into_iter().filter(|(name, _)| std::env::var_os(name).is_none()));
    }
    cargo
}

fn run_suites(port: &Port, lane: &str, filter: Option<&str>) -> Result<Vec<Outcome>, String> {
    // Each case has several busy threads, and pins memory.
    let threads = (host::cores() / 2).clamp(1, 4);
    let run = |(program, about)| {
        let mut cargo = cargo_test(program, port);
        cargo.env("UCRPC_TEST_RDMA", "1").env("UCRPC_TEST_LANE", lane).env_remove("UCRPC_BACKENDS");
        Outcome::of(about, cargo.arg(format!("--test-threads={threads}")).args(filter))
    };

    let suites = [("verbs", "a pause, a kill and a crowd"), ("contract", "the transport"), ("rpc", "calls")];
    suites.into_iter().map(run).collect()
}

/// Returns the lines of the report, and whether all has passed.
fn test(port: &Port, filter: Option<&str>) -> Result<(Vec<String>, bool), String> {
    let redactor = Redactor::new(&host::names());
    let mut report = host::facts(port);
    report.extend(port.is_soft_roce().then(|| SCALED_DOWN.to_owned()));

    let first = Outcome::of("a first connection", cargo_test("verbs", port).env("UCRPC_CHILD", "any-device/describe"))?;
    report.extend(["ucx", "lane"].map(|name| format!("{name}: {}", first.value(name).unwrap_or("none"))));
    report.push(String::new());
    let Some(lane) = first.value("lane").filter(|_| first.has_passed) else {
        report.extend(first.lines(&redactor));
        return Ok((report, false));
    };

    let outcomes = run_suites(port, lane, filter)?;
    let has_passed = outcomes.iter().all(|outcome| outcome.has_passed);
    if has_passed && outcomes.iter().all(|outcome| outcome.cases("ok").is_empty()) {
        return Err("no case matches the filter".to_owned());
    }
    report.extend(outcomes.iter().flat_map(|outcome| outcome.lines(&redactor)));
    Ok((report, has_passed))
}

pub(crate) fn run(args: &Args) -> Result<ExitCode, String> {
    let not_run = |reason: &str| {
        println!("NOT RUN: {reason}");
        Ok(ExitCode::from(NOT_RUN))
    };
    let port = match Port::choose(args.port.as_deref()) {
        Ok(port) => port,
        Err(reason) => return not_run(&reason),
    };
    if !VERBS_UCX.is_met() {
        return not_run("this host has no UCX with verbs; docs/rdma.md says how to install one");
    }

    // A wrong path shows before the long run, and an earlier report does not outlast it.
    let path = args.output.clone().unwrap_or_else(|| root().join("target/rdma-report.txt"));
    let write = |text: &str| {
        let folder = path.parent().map_or(Ok(()), fs::create_dir_all);
        folder.and_then(|()| fs::write(&path, text)).map_err(|e| format!("cannot write {}: {e}", path.display()))
    };
    write("The run has not finished.\n")?;

    println!("Testing {}.", port.name);
    let (lines, has_passed) = test(&port, args.filter.as_deref())?;
    let verdict = if has_passed { "PASSED" } else { "FAILED" };
    let scope = if args.filter.is_none() { "" } else { ", with only some of the cases" };
    let report = format!("ucrpc on an RDMA device: {verdict}{scope}\n\n{}\n", lines.join("\n"));
    write(&report)?;

    println!("\n{report}\nThis report is in {}. Please read it, and attach it to an issue.", path.display());
    Ok(if has_passed { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

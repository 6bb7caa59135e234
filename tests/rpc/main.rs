//! The RPC suite over every transport: each case runs in a process of its own, because UCX reads its settings once per
//! process, and aborts on misuse.
//!
//! `UCRPC_BACKENDS=tcp,shm` runs only these backends, and `UCRPC_BACKENDS=-tcp,-shm` all others. `UCRPC_LONG=1` repeats
//! more and sends more. To run one case in this process, for a debugger, set
//! `UCRPC_CHILD=tcp/messages_of_every_size_arrive`.

#![allow(unreachable_pub, reason = "a test program has no public interface")]

mod around;
mod bed;
mod cluster;
mod codes;
mod embedded;
mod ending;
mod files;
mod hostile;
mod identity;
mod intercepted;
mod kinds;
mod layered;
mod limits;
mod loans;
mod raw;
mod recorded;
mod relay;
mod resilience;
mod restarts;
mod server;
mod small;
mod streaming;
mod streams;
mod stress;
mod tls;
mod unary;
mod whole;
mod windows;

use std::process::ExitCode;

use libtest_mimic::Trial;
use testkit::{
    backends::{self, verbs_or},
    child,
    scale::scaled,
};

use self::bed::{BACKENDS, Case, RunsOver};

fn main() -> ExitCode {
    child::main(trials, run, std::time::Duration::from_secs(if testkit::scale::on_soft_roce() { 500 } else { 150 }))
}

fn trials() -> Vec<Trial> {
    let mut trials = Vec::new();
    for backend in verbs_or(BACKENDS) {
        let tables = TABLE.iter().filter(|(_, runs_over)| runs_over(backend)).flat_map(|(tables, _)| *tables);
        for (case, _) in tables.copied().flatten() {
            trials.push(child::trial(format!("{}/{case}", backend.name), backend.environment));
        }
    }
    trials.extend(cluster::trials());
    backends::chosen(trials)
}

/// Tables of cases, and the backends that they run over.
const TABLE: &[(&[&[Case]], RunsOver)] = &[
    (&[identity::SLOW], |at| at.name == "mem"),
    (EVERYWHERE, |_| true),
    // `tcp` has brpc's frames and `shm` has ucrpc's own. The other backends add nothing to that.
    (&[around::TIMERS, streaming::TIMERS, windows::GENERATED], |at| scaled(["tcp", "shm"].contains(&at.name), true)),
    (&[files::SHARES, relay::forwarding::DIRECT], |at| ["tcp", "shm"].contains(&at.name)),
    (&[tls::ON_PORTS], |at| ["tcp", "auto-shm", "auto-ucx"].contains(&at.name)),
    (&[hostile::CASES, recorded::CASES, codes::CASES, layered::OVER_GRPC, relay::http::CASES, loans::OVER_TLS], |at| {
        at.name == "tcp"
    }),
    // A proxy can cut these. UCX's own traffic does not pass through it, so `two_process` cuts its links.
    (&[stress::ON_SOCKETS, whole::ON_SOCKETS], |at| ["tcp", "unix"].contains(&at.transport)),
    (&[resilience::ON_AUTO], |at| at.transports().len() > 1),
    (&[small::OVER_UCX], |at| at.name.starts_with("ucx-")),
    (&[limits::OVER_CM], |at| at.name == "ucx-tcp"),
];

/// Cases that hold on every transport.
const EVERYWHERE: &[&[Case]] = &[
    unary::CASES,
    small::CASES,
    around::CASES,
    intercepted::CASES,
    server::CASES,
    identity::CASES,
    ending::CASES,
    restarts::CASES,
    streaming::CASES,
    kinds::CASES,
    files::CASES,
    layered::CASES,
    streams::CASES,
    windows::CASES,
    resilience::CASES,
    stress::CASES,
    whole::CASES,
    limits::CASES,
    raw::CASES,
    relay::CASES,
    relay::byte_streams::CASES,
    relay::forwarding::CASES,
    relay::servers::CASES,
    loans::CASES,
    embedded::CASES,
];

fn run(backend: &str, case: &str) {
    let mut cases = TABLE.iter().flat_map(|(tables, _)| *tables).copied().chain(cluster::cases()).flatten();
    let (_, run) = cases.find(|(n, _)| *n == case).expect("a known case");
    let bed = bed::new_bed(backends::named(verbs_or(BACKENDS), backend));
    run(&bed);
    bed.rest();
    bed.finish();
}

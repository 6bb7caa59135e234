//! The transport's contract, on every backend. Each case runs in a process of its own, because UCX reads its settings
//! once per process, and aborts on misuse.
//!
//! `UCRPC_BACKENDS=tcp,shm` runs only these backends, and `UCRPC_BACKENDS=-tcp,-shm` all others. `UCRPC_LONG=1` repeats
//! more and sends more. To run one case in this process, for a debugger, set
//! `UCRPC_CHILD=tcp/frames_come_back_unchanged`. `cargo xtask test soak` runs the soaks for minutes.

#![allow(unreachable_pub, reason = "nothing is reachable from outside a test binary")]

mod bed;
mod cases;
mod tools;

use std::{process::ExitCode, time::Duration};

use libtest_mimic::Trial;
use testkit::{
    backends::{self, in_guest, verbs_or},
    child,
};

use self::{
    bed::{BACKENDS, Backend, new_bed},
    cases::{Case, On},
};

fn main() -> ExitCode {
    let soak = tools::soak_seconds().or(std::env::var_os("UCRPC_CYCLES").map(|_| Duration::ZERO));
    let longer = soak.map_or(Duration::ZERO, |soak| soak * 10 + Duration::from_secs(900));
    // Without KVM, a guest with an RDMA device is many times slower than this machine.
    let patience = Duration::from_secs(if in_guest() { 500 } else { 120 }) + longer;
    child::main(trials, run, patience)
}

fn trials() -> Vec<Trial> {
    let trials = verbs_or(BACKENDS).iter().flat_map(|backend| {
        let cases = cases::all().filter(|case| is_for(backend, case));
        cases.map(|case| {
            let lacks_counters = matches!(case.on, On::CountedVerbs) && !backends::has_counters();
            child::trial(format!("{}/{}", backend.name, case.name), backend.environment)
                .with_ignored_flag(lacks_counters)
        })
    });
    backends::chosen(trials.collect())
}

/// The `auto` backends run the cases that negotiation can affect. For the others, the code is the same as with
/// `ucx-all`, `shm` and `tcp`. Without `UCRPC_LONG`, so do the backends that only vary the socket or UCX's lanes.
fn is_for(backend: &Backend, case: &Case) -> bool {
    let carrier = match case.on {
        On::All => true,
        On::Streams => backend.is_stream(),
        On::Sockets => backend.has_socket(),
        On::Ucx => backend.is_ucx(),
        On::Verbs | On::CountedVerbs => backend.is_verbs(),
        On::NoVerbs => !backend.is_verbs(),
        On::Upgrades => backend.is_ucx() || backend.name == "auto-shm",
    };
    let is_variant = testkit::scale::scaled(["unix", "ucx-sysv", "ucx-all"].contains(&backend.name), false);
    let runs_all = !is_variant && !backend.name.starts_with("auto");
    carrier && (case.on_auto || runs_all) && (backend.name != "tls" || cases::is_for_tls(case))
}

fn run(backend: &str, case: &str) {
    let case = cases::all().find(|c| c.name == case).expect("a known case");
    let bed = new_bed(backends::named(verbs_or(BACKENDS), backend));
    (case.run)(&bed);
    bed.finish();
}

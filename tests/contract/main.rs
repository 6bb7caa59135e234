//! The transport's contract, on every backend. Each case runs in a process of its own, because UCX reads its settings
//! once per process, and aborts on misuse.
//!
//! `UCRPC_BACKENDS=tcp,shm` runs only these backends, and `UCRPC_BACKENDS=-tcp,-shm` all others. `UCRPC_LONG=1` repeats
//! more and sends more. To run one case in this process, for a debugger, set
//! `UCRPC_CHILD=tcp/frames_come_back_unchanged`. `cargo xtask test soak` runs the soaks for minutes.

#![allow(unreachable_pub, reason = "nothing is reachable from outside a test binary")]

#[path = "../util/backends.rs"]
mod backends;
mod bed;
#[path = "../util/block_on.rs"]
mod block_on;
mod cases;
#[path = "../util/certs.rs"]
mod certs;
#[path = "../util/child.rs"]
mod child;
#[path = "../util/counters.rs"]
mod counters;
#[path = "../util/frames.rs"]
mod frames;
#[path = "../util/scale.rs"]
mod scale;
mod tools;
#[path = "../util/wait.rs"]
#[allow(dead_code, reason = "other suites use more of it")]
mod wait;

use std::{process::ExitCode, time::Duration};

use libtest_mimic::{Arguments, Trial};

use self::{
    bed::{Backend, Bed, backends},
    cases::{Case, On},
};

fn main() -> ExitCode {
    if let Ok(name) = std::env::var(child::CHILD) {
        return run(&name);
    }
    let arguments = Arguments::from_args();
    let pairs = backends().iter().flat_map(|b| cases::all().map(move |c| (b, c)));
    let trials = pairs.filter(|(backend, case)| is_for(backend, case)).map(|(backend, case)| {
        let name = format!("{}/{}", backend.name, case.name);
        Trial::test(name.clone(), move || child::run(backend.environment, &name))
    });
    libtest_mimic::run(&arguments, backends::chosen(trials.collect())).exit_code()
}

/// The `auto` backends run the cases that negotiation can affect. For the others, the code is the same as with
/// `ucx-all`, `shm` and `tcp`.
fn is_for(backend: &Backend, case: &Case) -> bool {
    let carrier = match case.on {
        On::All => true,
        On::Streams => backend.is_stream(),
        On::Sockets => backend.has_socket(),
        On::Ucx => backend.is_ucx(),
        On::Verbs => backend.is_verbs(),
        On::NoVerbs => !backend.is_verbs(),
        On::Upgrades => backend.is_ucx() || backend.name == "auto-shm",
    };
    carrier && (case.on_auto || !backend.name.starts_with("auto")) && (backend.name != "tls" || cases::is_for_tls(case))
}

fn run(name: &str) -> ExitCode {
    let (backend, case) = name.split_once('/').expect("backend/case");
    let backend = backends().iter().find(|b| b.name == backend).expect("a known backend");
    let case = cases::all().find(|c| c.name == case).expect("a known case");
    let soak = tools::soak_seconds().or(std::env::var_os("UCRPC_CYCLES").map(|_| Duration::ZERO));
    let longer = soak.map_or(Duration::ZERO, |soak| soak * 10 + Duration::from_secs(900));
    // Without KVM, a guest with an RDMA device is many times slower than this machine.
    let patience = Duration::from_secs(if backend.is_verbs() { 500 } else { 120 }) + longer;
    child::end_after(patience);
    let bed = Bed::new(backend);
    (case.run)(&bed);
    bed.finish();
    ExitCode::SUCCESS
}

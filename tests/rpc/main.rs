//! The RPC suite over every transport: each case runs in a process of its own, because UCX reads its settings once per
//! process, and aborts on misuse.
//!
//! `cargo test --test rpc -- ucx-posix` runs one backend. To run one case in this process, for a debugger, set
//! `UCRPC_CHILD=tcp/messages_of_every_size_arrive`.

#![allow(unreachable_pub, reason = "a test program has no public interface")]

mod around;
mod bed;
#[path = "../util/calls.rs"]
mod calls;
#[path = "../util/certs.rs"]
mod certs;
#[path = "../util/child.rs"]
mod child;
mod cluster;
mod codes;
mod echo;
mod ending;
mod hostile;
mod identity;
mod limits;
mod proxy;
mod recorded;
mod resilience;
#[path = "../util/retry.rs"]
mod retry;
mod server;
mod small;
mod streaming;
mod streams;
mod stress;
mod tls;
mod unary;
#[path = "../util/wait.rs"]
mod wait;
mod whole;

use std::process::ExitCode;

use libtest_mimic::Arguments;

use self::bed::{Case, backends};

fn main() -> ExitCode {
    if let Ok(name) = std::env::var(child::CHILD) {
        return run(&name);
    }
    let mut arguments = Arguments::from_args();
    // With two cores, more processes would only make each other miss deadlines.
    arguments.test_threads = Some(arguments.test_threads.unwrap_or(2).min(2));
    let everywhere =
        backends().iter().flat_map(|backend| EVERYWHERE.iter().copied().flatten().map(move |case| (backend, case)));
    let raw = backends().iter().filter(|backend| backend.name == "tcp");
    let raw = raw.flat_map(|backend| {
        [hostile::CASES, recorded::CASES, codes::CASES].into_iter().flatten().map(move |case| (backend, case))
    });
    // A proxy can cut these. UCX's own traffic does not pass through it, so `two_process` cuts its links.
    let sockets = backends().iter().filter(|backend| ["tcp", "unix"].contains(&backend.transport));
    let sockets =
        sockets.flat_map(|backend| stress::ON_SOCKETS.iter().chain(whole::ON_SOCKETS).map(move |case| (backend, case)));
    let auto = backends().iter().filter(|backend| backend.transports().len() > 1);
    let auto = auto.flat_map(|backend| resilience::ON_AUTO.iter().map(move |case| (backend, case)));
    let cm = backends().iter().filter(|backend| backend.name == "ucx-tcp");
    let cm = cm.flat_map(|backend| limits::OVER_CM.iter().map(move |case| (backend, case)));
    let ports = backends().iter().filter(|backend| ["tcp", "auto-shm", "auto-ucx"].contains(&backend.name));
    let ports = ports.flat_map(|backend| tls::ON_PORTS.iter().map(move |case| (backend, case)));
    let trials = everywhere.chain(ports).chain(raw).chain(sockets).chain(auto).chain(cm).map(|(backend, (case, _))| {
        let (backend, name) = (*backend, format!("{}/{case}", backend.name));
        retry::trial(name.clone(), move || child::run(backend.environment, &name))
    });
    libtest_mimic::run(&arguments, trials.chain(cluster::trials()).collect()).exit_code()
}

/// Cases that hold on every transport.
const EVERYWHERE: &[&[Case]] = &[
    unary::CASES,
    small::CASES,
    around::CASES,
    server::CASES,
    identity::CASES,
    ending::CASES,
    streaming::CASES,
    streams::CASES,
    resilience::CASES,
    stress::CASES,
    whole::CASES,
    limits::CASES,
];

fn run(name: &str) -> ExitCode {
    let (backend, case) = name.split_once('/').expect("backend/case");
    let backend = backends().iter().find(|b| b.name == backend).expect("a known backend");
    let others = [
        hostile::CASES,
        recorded::CASES,
        codes::CASES,
        stress::ON_SOCKETS,
        whole::ON_SOCKETS,
        resilience::ON_AUTO,
        tls::ON_PORTS,
        limits::OVER_CM,
    ];
    let mut cases = EVERYWHERE.iter().chain(&others).copied().chain(cluster::cases()).flatten();
    let (_, run) = cases.find(|(n, _)| *n == case).expect("a known case");
    child::end_after(std::time::Duration::from_secs(150));
    let bed = bed::Bed::new(backend);
    run(&bed);
    bed.finish();
    ExitCode::SUCCESS
}

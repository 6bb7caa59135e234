//! Demanding honest programs, as users write them: multi-thread tokio and default settings. They keep their data, send
//! bursts, pause, and drop calls. They may wait or pay for a copy, but they must not hang or lose another call.
//!
//! Each case runs in a process of its own, because the default dispatchers and UCX's settings belong to the process.
//! `cargo test --test ordinary -- shm/` runs one transport. To run one case in this process, for a debugger, set
//! `UCRPC_CHILD` to its name.

#![allow(unreachable_pub, reason = "a test program has no public interface")]

mod buffers;
mod callers;
mod calls;
mod case;
#[path = "../util/certs.rs"]
mod certs;
#[path = "../util/child.rs"]
mod child;
mod concurrent;
mod handlers;
mod memory;
mod on_demand;
mod parity;
mod registration;
#[path = "../util/scale.rs"]
mod scale;
mod serving;
mod sides;

use std::{process::ExitCode, time::Duration};

use libtest_mimic::{Arguments, Trial};

use self::case::{Case, EVERYWHERE, VERBS};

const CASES: &[&[Case]] = &[
    buffers::CASES,
    callers::CASES,
    calls::CASES,
    concurrent::CASES,
    handlers::CASES,
    memory::CASES,
    on_demand::CASES,
    parity::CASES,
    registration::CASES,
    serving::CASES,
    sides::CASES,
];

fn main() -> ExitCode {
    let cases = || CASES.iter().copied().flatten();
    let in_guest = std::env::var_os("UCRPC_TEST_RDMA").is_some();
    if let Ok(name) = std::env::var(child::CHILD) {
        let (over, case) = name.split_once('/').expect("transport/case");
        let over = EVERYWHERE.iter().chain([&VERBS]).find(|known| known.name == over).expect("a known transport");
        let case = cases().find(|known| known.name == case).expect("a known case");
        child::end_after(Duration::from_secs(if in_guest { 900 } else { scale::scaled(150, 900) }));
        (case.run)(over);
        return ExitCode::SUCCESS;
    }
    let trials = cases().flat_map(|case| {
        case.over.iter().filter(move |over| (over.name == VERBS.name) == in_guest).map(move |over| {
            let name = format!("{}/{}", over.name, case.name);
            Trial::test(name.clone(), move || child::run(over.environment, &name))
        })
    });
    libtest_mimic::run(&Arguments::from_args(), trials.collect()).exit_code()
}

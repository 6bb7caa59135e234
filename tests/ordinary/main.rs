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
mod concurrent;
mod conversations;
mod defaults;
mod handlers;
mod memory;
mod moving;
mod on_demand;
mod packs;
mod parity;
mod registration;
mod serving;
mod sides;
mod tunnel;
mod windows;

use std::{process::ExitCode, time::Duration};

use libtest_mimic::Trial;
use testkit::backends::{in_guest, on_card};
use testkit::{child, scale};

use self::case::{CARD, CONCURRENT_TCP, Case, EVERYWHERE, SHM, SPINNING, VERBS};

const CASES: &[&[Case]] = &[
    buffers::CASES,
    callers::CASES,
    calls::CASES,
    concurrent::CASES,
    conversations::CASES,
    defaults::CASES,
    handlers::CASES,
    memory::CASES,
    moving::CASES,
    on_demand::CASES,
    packs::CASES,
    parity::CASES,
    registration::CASES,
    serving::CASES,
    sides::CASES,
    tunnel::CASES,
    windows::CASES,
];

/// Without `UCRPC_LONG`, the cases with these prefixes run over two combinations of transport and server only.
const COSTLY: [&str; 4] = [
    "a_stream_that_is_dropped_while_it_opens_ends",
    "a_thousand_large_responses",
    "parity_",
    "ten_thousand_dropped_calls",
];

fn main() -> ExitCode {
    child::main(trials, run, Duration::from_secs(if in_guest() { 900 } else { scale::scaled(150, 900) }))
}

fn trials() -> Vec<Trial> {
    let trials = CASES.iter().copied().flatten().flat_map(|case| {
        let here = case.over.iter().filter(|over| (over.name == VERBS.name) == in_guest());
        let is_costly = scale::scaled(COSTLY.iter().any(|prefix| case.name.starts_with(prefix)), false);
        let here = here.filter(move |over| !is_costly || [SHM.name, CONCURRENT_TCP.name].contains(&over.name));
        here.map(|over| {
            let trial = child::trial(format!("{}/{}", over.name, case.name), over.environment);
            trial.with_ignored_flag(over.name == CARD.name && !on_card())
        })
    });
    trials.collect()
}

fn run(over: &str, case: &str) {
    let over = EVERYWHERE
        .iter()
        .chain(SPINNING)
        .chain([&VERBS, &CARD])
        .find(|known| known.name == over)
        .expect("a known transport");
    let case = CASES.iter().copied().flatten().find(|known| known.name == case).expect("a known case");
    (case.run)(over);
}

//! The main test of `docs/guarantees.md`: a real channel and real servers on one thread, in virtual time.
//!
//! There are no scenarios. A seed draws the settings, switches on a subset of the acts, and draws each step from that subset, so any act
//! may follow any other. The judge sees only what callers and handlers see.
//!
//! `UCRPC_SEEDS=0..1000 cargo test --test guarantees` runs other seeds, and `UCRPC_SEED=7` prints the history of one.

#[path = "../virtual_time/clock.rs"]
mod clock;
mod history;
mod network;
mod order;
mod script;
mod service;
mod settings;
mod sockets;
mod typed;
mod world;

use std::ops::Range;
use std::process::{Command, ExitCode};

use libtest_mimic::{Arguments, Failed, Trial};
use testkit::scale;

const SEEDS_IN_A_TRIAL: usize = 25;

fn main() -> ExitCode {
    if let Ok(seed) = std::env::var("UCRPC_SEED") {
        // A dispatcher would catch the panic of a task.
        std::panic::set_hook(Box::new(|panic| {
            eprintln!("{}", panic.to_string().replace('\n', " "));
            clock::exit(1);
        }));
        world::simulate(seed.parse().expect("UCRPC_SEED is a number"));
        clock::exit(0);
    }

    let seeds = Vec::from_iter(seeds());
    let trial = |seeds: &[u64]| {
        let seeds = seeds.to_vec();
        Trial::test(format!("any_sequence_of_acts_keeps_the_guarantees_from_seed_{}", seeds[0]), move || run(&seeds))
    };
    libtest_mimic::run(&Arguments::from_args(), seeds.chunks(SEEDS_IN_A_TRIAL).map(trial).collect()).exit_code()
}

fn seeds() -> Range<u64> {
    let Ok(text) = std::env::var("UCRPC_SEEDS") else { return 0..scale::scaled(300, 10_000) };
    let (first, end) = text.split_once("..").expect("UCRPC_SEEDS is a range such as 0..1000");
    first.parse().expect("a number")..end.parse().expect("a number")
}

fn run(seeds: &[u64]) -> Result<(), Failed> {
    let mut failures = Vec::new();
    for seed in seeds {
        // The child cannot watch the real time itself.
        let mut child = Command::new("timeout");
        let output = child.arg("120").arg(std::env::current_exe()?).env("UCRPC_SEED", seed.to_string()).output()?;
        if !output.status.success() {
            let error = String::from_utf8_lossy(&output.stderr);
            failures.push(format!("UCRPC_SEED={seed}, {}: {:.400}", output.status, error.trim()));
        }
    }
    if failures.is_empty() { Ok(()) } else { Err(failures.join("\n").into()) }
}

//! What only the simulated card can show: what a call costs over verbs, planted hosts, and that the card notices faults.
//!
//! `cargo xtask card cargo test --workspace --test verbs` runs these cases. Elsewhere they are ignored.

#![allow(unreachable_pub, reason = "a test program has no public interface")]

mod alarms;
mod any_device;
mod blocks;
mod bulk;
mod cable;
mod checks;
mod costs;
mod counts;
mod demand;
mod devx;
mod flushes;
mod hosts;
mod keys;
mod late;
mod leftovers;
mod paths;
mod plain_ucx;
mod queues;
mod setups;
mod silent;
mod stalls;
mod store;
mod stuck;
mod waiting;
mod wireup;

use std::{process::ExitCode, time::Duration};

use libtest_mimic::Trial;
use testkit::child;

fn main() -> ExitCode {
    child::main(trials, run, any_device::patience() + Duration::from_secs(30))
}

fn trials() -> Vec<Trial> {
    if testkit::backends::hosts_lane().is_some() {
        return any_device::trials();
    }

    let is_on_card = std::env::var_os("CARD_FABRIC").is_some();
    let all = [
        alarms::trials(),
        blocks::trials(),
        bulk::trials(),
        checks::trials(),
        costs::trials(),
        demand::trials(),
        devx::trials(),
        flushes::trials(),
        hosts::trials(),
        keys::trials(),
        late::trials(),
        leftovers::trials(),
        paths::trials(),
        plain_ucx::trials(),
        queues::trials(),
        setups::trials(),
        silent::trials(),
        stalls::trials(),
        stuck::trials(),
        waiting::trials(),
        wireup::trials(),
    ]
    .into_iter()
    .flatten();
    all.chain(any_device::trials())
        .map(|trial| if is_on_card { trial } else { trial.with_ignored_flag(true) })
        .collect()
}

fn run(group: &str, case: &str) {
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    match group {
        "alarms" => runtime.block_on(alarms::run()),
        "any-device" => runtime.block_on(any_device::run(case)),
        "blocks" => runtime.block_on(blocks::run(case)),
        "bulk" => runtime.block_on(bulk::run(case)),
        "costs" => runtime.block_on(costs::run(case)),
        "demand" => runtime.block_on(demand::run(case)),
        "devx" => runtime.block_on(devx::run(case)),
        "flushes" => runtime.block_on(flushes::run(case)),
        "hosts" => runtime.block_on(hosts::run(case)),
        "keys" => runtime.block_on(keys::run(case)),
        "late" => late::run(&runtime, case),
        "leftovers" => runtime.block_on(leftovers::run(case)),
        "paths" => paths::run(case),
        "paths-client" => runtime.block_on(paths::run_client(case)),
        "paths-server" => runtime.block_on(paths::serve()),
        "plain-ucx" => runtime.block_on(plain_ucx::run(case)),
        "queues" => runtime.block_on(queues::run(case)),
        "setups" => setups::run(case),
        "setups-client" => runtime.block_on(setups::run_client()),
        "stalls" => stalls::run(),
        "stalled" => runtime.block_on(stalls::run_with_stalled(case)),
        "waiting" => runtime.block_on(waiting::run(case)),
        "wireup" => runtime.block_on(wireup::run()),
        "silent" => silent::run(&runtime, case),
        "stuck" => runtime.block_on(stuck::run(case)),
        "store" => runtime.block_on(store::serve()),
        _ => panic!("there is no group {group}"),
    }
}

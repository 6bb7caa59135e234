//! Real processes: negotiation, messages and calls, death, cut links, hostile peers, and connecting that fails.
//!
//! The test binary runs itself as the peers (`peer.rs`), which take commands on stdin and report on stdout. UCX must be
//! installed. Cases that need more are ignored, and the beginning of their names says what it is:
//!
//! - `netns/`: `ip` (iproute2), and root or user namespaces.
//! - `versions/`: the other versions of UCX that `xtask/scripts/wheels.sh` fetches.
//! - `root/`: root, to run peers as other users.
//!
//! `cargo test --test two_process -- kill` runs the tests with `kill` in their names; the detection times are printed at the end.

mod cards;
mod connect;
mod containers;
mod crowds;
mod cut;
mod death;
mod far;
mod guests;
mod halfway;
mod hostile;
mod hosts;
mod leftovers;
mod needs;
mod negotiation;
mod netns;
mod outage;
mod peer;
mod process;
mod rails;
mod relay;
mod settings;
mod suite;
mod table;
mod verbs;

use std::process::ExitCode;

use libtest_mimic::{Arguments, Trial};

/// The outcome of a test.
type Outcome = Result<(), libtest_mimic::Failed>;

fn main() -> ExitCode {
    if let Some(status) = far::role() {
        return status;
    }
    match std::env::var(process::ROLE).as_deref() {
        Ok(rails::store::ROLE) => {
            rails::store::main();
            return ExitCode::SUCCESS;
        }
        Ok(_) => return peer::main(),
        Err(_) => {}
    }
    let mut arguments = Arguments::from_args();
    if !arguments.list {
        netns::remove_leftovers();
    }
    let mut trials: Vec<Trial> = Vec::new();
    if std::env::var_os(rails::SELECTED).is_some() {
        arguments.test_threads = Some(1);
        trials.extend(rails::trials());
    } else if std::env::var_os("UCRPC_TEST_RDMA").is_some() {
        // They cut the only link.
        arguments.test_threads = Some(1);
        trials.extend(verbs::trials());
        if far::two_guests() {
            trials.extend(guests::trials());
        } else {
            trials.extend(cards::trials());
        }
    } else {
        trials.extend(negotiation::trials());
        trials.extend(settings::trials());
        trials.extend(death::trials());
        trials.extend(leftovers::trials());
        trials.extend(halfway::trials());
        trials.extend(cut::trials());
        trials.push(needs::netns("outage", outage::in_the_switch));
        trials.push(needs::netns("outage-in-firewalls", outage::in_the_firewalls));
        trials.extend(hostile::trials());
        trials.extend(connect::trials());
        trials.extend(hosts::trials());
        trials.extend(containers::trials());
        trials.extend(suite::trials());
        trials.extend(crowds::trials());
    }
    let conclusion = libtest_mimic::run(&arguments, trials);
    if !arguments.list {
        table::print();
    }
    conclusion.exit_code()
}

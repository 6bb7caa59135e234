//! Programs on systems that lack or refuse something: sandboxes, old kernels and containers.
//!
//! Each case runs in a process of its own, which first makes itself see the system in the case's name.

#![allow(unreachable_pub, reason = "a test program has no public interface")]

mod retries;
mod system;

use std::{process::ExitCode, time::Duration};

use libtest_mimic::Trial;
use testkit::child;

use self::system::System::{self, *};

struct Case {
    name: &'static str,
    run: fn(System),
    /// Empty for the second process of another case.
    on: &'static [System],
}

macro_rules! case {
    ($module:ident::$name:ident, $on:expr) => {
        Case { name: stringify!($name), run: $module::$name, on: &$on }
    };
}

const CASES: &[Case] =
    &[case!(retries::a_call_whose_server_dies_runs_once, [Host, Gvisor, Linux3]), case!(retries::dying_server, [])];

fn main() -> ExitCode {
    child::main(trials, run, Duration::from_secs(120))
}

fn trials() -> Vec<Trial> {
    let names = CASES.iter().flat_map(|case| case.on.iter().map(|system| format!("{}/{}", system.name(), case.name)));
    names.map(|name| child::trial(name, &[])).collect()
}

fn run(system: &str, case: &str) {
    let system = *CASES.iter().flat_map(|case| case.on).find(|known| known.name() == system).expect("a known system");
    let case = CASES.iter().find(|known| known.name == case).expect("a known case");
    system.imitate();
    (case.run)(system);
}

//! Programs on systems that lack or refuse something: sandboxes, old kernels and containers.
//!
//! Each case runs in a process of its own, which first makes itself see the system in the case's name.

#![allow(unreachable_pub, reason = "a test program has no public interface")]

mod lost;
mod refusals;
mod retries;
mod system;

use std::{process::ExitCode, time::Duration};

use libtest_mimic::Trial;
use testkit::child;

use self::system::System::{self, *};

/// No call takes this long, even on a busy machine.
const PATIENCE: Duration = Duration::from_secs(100);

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

const CASES: &[Case] = &[
    case!(lost::a_host_that_is_lost_during_a_call_does_not_count_as_paused, [Linux3]),
    case!(refusals::a_server_with_background_work_starts, [Niced, Strict]),
    case!(refusals::a_dispatcher_runs_without_its_cpu_and_priority, [Niced, Strict]),
    case!(refusals::the_fallback_names_the_kernel_that_it_needs, [Linux3, Linux4]),
    case!(refusals::a_shared_buffer_is_sent_without_shared_memory, [Linux3, Linux4, Strict]),
    case!(retries::a_call_whose_server_dies_runs_once, [Host, Gvisor, Linux3]),
    case!(retries::a_call_fails_if_its_server_ends_during_the_handshake, [Host, Gvisor]),
    case!(retries::dying_server, []),
];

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

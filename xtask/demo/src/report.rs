//! Prints the two tables. All of it fits 30 lines of 100 columns.

use std::io::{self, Write};

use crate::{
    case::Case,
    outcome::{Outcome, SIZES},
};

const COLUMNS: usize = 100;
const INDENT: &str = "        ";

pub(crate) fn introduction() {
    print_line("A client stores files in a server, fetches them again, and compares each byte. Both are processes");
    print_line("of this host. The \"remote\" servers refuse shared memory, as they would on another host.\n");
    files_row(["address", "server", "transport", "checked", "cost"]);
}

fn server(case: Case) -> &'static str {
    match case {
        Case::Tcp | Case::SharedMemory => "local",
        Case::Rdma => "remote",
        Case::Fallback => "remote, without RDMA",
    }
}

fn files_row([address, server, transport, checked, cost]: [&str; 5]) {
    print_line(format!("{address:<8} {server:<22} {transport:<17} {checked:<18} {cost}").trim_end());
}

pub(crate) fn files(case: Case, outcome: &Outcome) {
    files_row([case.scheme(), server(case), &outcome.transport, &outcome.checked, &outcome.cost]);
    if let Some(reason) = &outcome.fallback_reason {
        note(&format!("It fell back by itself: {reason}"));
    }
}

pub(crate) fn without_outcome(case: Case, verdict: &str, reason: &str) {
    files_row([case.scheme(), server(case), verdict, "", ""]);
    note(reason);
}

/// Prints an indented text below a row, and breaks it between words.
pub(crate) fn note(text: &str) {
    let mut line = INDENT.to_owned();
    for word in text.split_whitespace() {
        if line != INDENT && line.len() + 1 + word.len() > COLUMNS {
            print_line(&line);
            line.truncate(INDENT.len());
        }
        line.extend([" ", word]);
    }
    print_line(&line);
}

pub(crate) fn latencies(outcomes: &[Outcome]) {
    let timed: Vec<_> = outcomes.iter().filter(|outcome| !outcome.latencies.is_empty()).collect();
    if timed.is_empty() {
        return;
    }

    print_line("\nThe median latency of an echo, one call at a time, with the p99 in brackets:\n");
    latency_row("transport", SIZES.map(|(name, _)| name));
    for outcome in timed {
        latency_row(&outcome.transport, outcome.latencies.iter().map(String::as_str));
    }
    if is_machine_busy() == Some(true) {
        print_line("\nOther programs keep this machine busy, so these times include waiting for a core.");
    }
}

/// Looks at the threads that can run now. The load average would still show the build.
fn is_machine_busy() -> Option<bool> {
    let load = std::fs::read_to_string("/proc/loadavg").ok()?;
    let (runnable, _) = load.split(' ').nth(3)?.split_once('/')?;
    Some(runnable.parse::<usize>().ok()? > std::thread::available_parallelism().ok()?.get())
}

fn latency_row<'a>(transport: &str, cells: impl IntoIterator<Item = &'a str>) {
    let cells: Vec<_> = cells.into_iter().map(|cell| format!("{cell:>19}")).collect();
    print_line(&format!("{transport:<15} {}", cells.join(" ")));
}

/// Unlike `println!`, this does not panic when a reader such as `head` has left.
fn print_line(text: &str) {
    let _ = writeln!(io::stdout(), "{text}");
}

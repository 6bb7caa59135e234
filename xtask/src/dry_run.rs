//! `cargo xtask dry-run`: notices a step that can no longer start, without running it.
//!
//! Each mutation must apply, and each filter of a `cargo test` in the tables must match a test. The names of the tests come from
//! the usual debug build, whichever profile or sanitizer the step has. Filters inside scripts are not checked.

use std::{
    collections::{BTreeMap, BTreeSet},
    process::ExitCode,
};

use crate::{filters, mutate::MUTATIONS, shell::command, steps, workspace::root};

/// Arguments of `cargo xtask dry-run`.
#[derive(clap::Args)]
pub(crate) struct Args {
    /// Checks the filters for the tests of raft/ instead of the others
    #[arg(long)]
    raft: bool,
}

pub(crate) fn run(args: &Args) -> Result<ExitCode, String> {
    let mut faults: Vec<String> = MUTATIONS.iter().filter_map(|mutation| mutation.apply().err()).collect();

    let of_steps = steps::all().flat_map(|step| [false, true].map(|is_long| step.commands(is_long))).flatten();
    let lines: BTreeSet<String> = of_steps.chain(MUTATIONS.iter().map(|it| it.test.to_owned())).collect();
    let mut by_listing: BTreeMap<String, Vec<Selection<'_>>> = BTreeMap::new();
    for selection in lines.iter().filter_map(|line| Selection::of(line)).filter(|it| it.is_of_raft() == args.raft) {
        by_listing.entry(selection.listing()).or_default().push(selection);
    }

    for (listing, selections) in &by_listing {
        let listed = output_of(listing).unwrap_or_else(|error| {
            faults.push(error);
            String::new()
        });
        for selection in selections {
            let unmatched = selection.unmatched(&listed);
            faults.extend(unmatched.iter().map(|it| format!("the filter `{it}` matches no test: {}", selection.line)));
        }
    }

    if !faults.is_empty() {
        return Err(faults.join("\n"));
    }
    let commands = by_listing.values().flatten().count();
    println!("{} mutations apply, and the filters of {commands} commands match tests", MUTATIONS.len());
    Ok(ExitCode::SUCCESS)
}

fn output_of(line: &str) -> Result<String, String> {
    let mut shell = command("sh");
    shell.args(["-c", &format!("{line} 2>&1")]).current_dir(root()).env("CARGO_TERM_COLOR", "never");
    let output = shell.output().map_err(|e| format!("{line}: {e}"))?;

    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    if output.status.success() { Ok(text) } else { Err(format!("{line} ({}):\n{text}", output.status)) }
}

/// A line of `sh` that selects tests by name.
struct Selection<'a> {
    line: &'a str,
    /// The words before ` -- `.
    command: Vec<&'a str>,
    /// What follows it.
    arguments: &'a str,
}

impl<'a> Selection<'a> {
    fn of(line: &'a str) -> Option<Self> {
        let (command, arguments) = line.split_once(" -- ")?;
        // Listing the examples of the documentation would take as long as CI takes to run them.
        if !filters::runs_tests(line) || filters::named_in(line).next().is_none() || command.contains("--doc") {
            return None;
        }
        Some(Self { line, command: command.split_whitespace().collect(), arguments })
    }

    fn is_of_raft(&self) -> bool {
        self.line.contains("cd raft ")
    }

    fn values_of(&self, option: &str) -> Vec<&'a str> {
        self.command.windows(2).filter(|pair| pair[0] == option).map(|pair| pair[1]).collect()
    }

    /// The line that lists the selected tests.
    fn listing(&self) -> String {
        // Our variables may add cases. Those that a shell computes are paths, times and seeds.
        let is_ours = |word: &&str| word.starts_with("UCRPC_") || word.starts_with("UCBLK_");
        let words = self.command.iter().map(|word| word.trim_end_matches(';'));
        let mut listing: Vec<&str> = words.filter(is_ours).filter(|word| !word.contains(['$', '{'])).collect();

        // Some cases exist only on one kind of card.
        if self.command.contains(&"--connectx") {
            listing.push("cargo xtask card --connectx");
        } else if listing.contains(&"UCRPC_TEST_RDMA=1") {
            listing.push("cargo xtask card");
        }
        listing.push(if self.is_of_raft() { "sh xtask/scripts/raft.sh cargo test" } else { "cargo test --workspace" });
        if self.command.contains(&"--lib") {
            listing.push("--lib");
        }
        listing.extend(self.values_of("--test").into_iter().flat_map(|name| ["--test", name]));

        // The program also rejects wrong arguments. Those with a harness of their own take only one filter.
        listing.extend(["-- --list", self.arguments]);
        listing.join(" ")
    }

    /// The filters that match no test in the output of [`Self::listing`].
    fn unmatched(&self, listed: &str) -> Vec<&'a str> {
        let libraries: Vec<String> =
            self.values_of("-p").iter().map(|it| format!("/{}-", it.replace('-', "_"))).collect();
        let is_chosen = |program: &&str| {
            !program.starts_with("unittests") || libraries.is_empty() || libraries.iter().any(|it| program.contains(it))
        };

        let lines = listed.split(" Running ").filter(is_chosen).flat_map(str::lines);
        let names: Vec<&str> = lines.filter_map(|line| line.strip_suffix(": test")).collect();
        filters::named_in(self.line).filter(|filter| !names.iter().any(|name| name.contains(filter))).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::Selection;

    const LISTED: &str = "   Running unittests src/lib.rs (target/debug/build/ucrpc-proto/12/out/ucrpc_proto-12)\nspare::one: test\n\
                          \x20  Running unittests src/lib.rs (target/debug/build/ucrpc-transport/34/out/ucrpc_transport-34)\nshm::two: test\n";

    #[test]
    fn a_filter_must_match_a_test_that_its_line_would_run() {
        let unmatched = |line| Selection::of(line).expect("it has filters").unmatched(LISTED);
        assert_eq!(unmatched("cargo test --workspace --lib -- spare:: memory::spare:: shm::"), ["memory::spare::"]);
        assert_eq!(unmatched("cargo +nightly miri test -p ucrpc-proto --lib -- spare:: shm::"), ["shm::"]);
    }

    #[test]
    fn a_listing_has_the_lines_variables_and_the_debug_build() {
        let listing = |line| Selection::of(line).expect("it has filters").listing();
        assert_eq!(
            listing(
                "export UCRPC_LONG=1; UCRPC_A=$(b) sh c.sh cargo test --release -p ucrpc --test rpc -- --ignored d"
            ),
            "UCRPC_LONG=1 cargo test --workspace --test rpc -- --list --ignored d"
        );
        assert_eq!(
            listing("cd raft && UCBLK_FAULTS=1 cargo test --test cluster -- faults/run"),
            "UCBLK_FAULTS=1 sh xtask/scripts/raft.sh cargo test --test cluster -- --list faults/run"
        );
    }
}

//! `cargo xtask stress`: runs many copies of each test at once, which exposes those that depend on scheduling.

use std::{num::NonZeroU32, process::ExitCode};

use crate::{
    run::{self, Fault, Mode},
    workspace::root,
};

/// Arguments of `cargo xtask stress`.
#[derive(clap::Args)]
pub(crate) struct Args {
    /// Runs the tests whose names contain this
    #[arg(value_parser = word)]
    filter: String,
    /// Builds and searches only this test program
    #[arg(long, value_name = "NAME", value_parser = word)]
    test: Option<String>,
    /// Takes the tests of the workspace in raft/
    #[arg(long)]
    raft: bool,
    /// Takes the ignored tests, which need root or servers, instead of the others
    #[arg(long)]
    ignored: bool,
    /// How often each test runs
    #[arg(long, default_value = "50")]
    runs: NonZeroU32,
    /// How many copies run at once
    #[arg(long, default_value = "8")]
    jobs: NonZeroU32,
}

/// Accepts what the name of a test consists of. None of it means anything to a shell.
fn word(text: &str) -> Result<String, String> {
    if !text.chars().all(|c| c.is_alphanumeric() || "_-+:/.".contains(c)) {
        return Err("give a part of a test's name, without spaces or patterns".to_owned());
    }
    Ok(text.to_owned())
}

pub(crate) fn run(args: &Args) -> Result<ExitCode, String> {
    let cargo = if args.raft { "cd raft && cargo test" } else { "cargo test --workspace" };
    let programs = args.test.as_ref().map_or("--tests".to_owned(), |name| format!("--test {name}"));
    let ignored = if args.ignored { "--ignored" } else { "" };

    // As cargo's runner, the script starts in the folder and with the variables that each test program expects.
    let script = root().join("xtask/scripts/repeat.sh");
    let runner = format!(r#"target."cfg(unix)".runner=["bash", {script:?}, "{}", "{}"]"#, args.runs, args.jobs);
    let runner = runner.replace('\'', r"'\''");

    let line = format!("{cargo} {programs} --no-fail-fast --config '{runner}' -- {ignored} {}", args.filter);
    match run::lines(&[&line], Mode::Foreground) {
        Ok(()) => Ok(ExitCode::SUCCESS),
        Err(Fault::Failed(why) | Fault::NotRun(why)) => Err(why),
    }
}

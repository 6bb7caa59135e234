//! The command line of `cargo xtask stress`.

use std::{num::NonZeroU32, path::PathBuf};

/// Arguments of `cargo xtask stress`.
#[derive(clap::Args)]
pub(crate) struct Args {
    /// Runs the tests whose names contain this
    #[arg(value_parser = word)]
    pub(super) filter: Option<String>,
    /// Builds and searches only this test program
    #[arg(long, value_name = "NAME", value_parser = word)]
    pub(super) test: Option<String>,
    /// Builds and searches only the libraries' unit tests
    #[arg(long, conflicts_with = "test")]
    pub(super) lib: bool,
    /// Takes the tests of the workspace in raft/
    #[arg(long)]
    pub(super) raft: bool,
    /// Takes the ignored tests, which need root or servers, instead of the others
    #[arg(long)]
    pub(super) ignored: bool,
    /// How often each test runs
    #[arg(long, default_value = "50")]
    pub(super) runs: NonZeroU32,
    /// How many copies run at once
    #[arg(long, default_value = "8")]
    pub(super) jobs: NonZeroU32,
    /// Starts no further run of a test program after this time
    #[arg(long)]
    pub(super) seconds: Option<u64>,
    /// The seed of each test's first run. It fixes where threads may pause, but not how the kernel schedules them
    #[arg(long, default_value_t = 1)]
    pub(super) seed: u64,
    /// Pauses no threads
    #[arg(long)]
    pub(super) no_pauses: bool,
    /// The test program that cargo passes to its runner
    #[arg(long, hide = true)]
    pub(super) program: Option<PathBuf>,
}

impl Args {
    pub(super) fn has_pauses(&self) -> bool {
        !self.no_pauses && cfg!(target_arch = "x86_64")
    }
}

/// Accepts what the name of a test consists of. None of it means anything to a shell.
fn word(text: &str) -> Result<String, String> {
    if !text.chars().all(|c| c.is_alphanumeric() || "_-+:/.".contains(c)) {
        return Err("give a part of a test's name, without spaces or patterns".to_owned());
    }
    Ok(text.to_owned())
}

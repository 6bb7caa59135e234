//! `cargo xtask api` needs libraries that need a newer Rust than this project. So only this command builds them.

use std::process::{Command, ExitCode};

/// Arguments of `cargo xtask api`.
#[derive(clap::Args)]
pub(crate) struct Args {
    /// Changes nothing, and fails if a list is out of date
    #[arg(long)]
    check: bool,
    /// Lists ucrpc-openraft, which has a workspace of its own, instead of the other libraries
    #[arg(long)]
    raft: bool,
}

pub(crate) fn run(args: &Args) -> Result<ExitCode, String> {
    let mut command = Command::new(env!("CARGO"));
    command.args(["run", "--quiet", "--package", "xtask", "--features", "api", "--", "api"]);
    command.env("CARGO_TARGET_DIR", crate::workspace::root().join("target/lint"));
    command.args(args.check.then_some("--check"));
    command.args(args.raft.then_some("--raft"));
    let status = command.status().map_err(|error| format!("cannot start cargo: {error}"))?;
    Ok(status.code().and_then(|code| u8::try_from(code).ok()).map_or(ExitCode::FAILURE, ExitCode::from))
}

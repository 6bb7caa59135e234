//! `cargo xtask card`: runs a command on the simulated RDMA card. This finds what the card needs, and `tests/card/run.sh` does the rest.

use std::{
    os::unix::process::CommandExt,
    process::{ExitCode, Stdio},
};

use crate::{
    install::install,
    need::{Need, VERBS_HEADERS, VERBS_UCX},
    shell::command,
    verbs,
    workspace::root,
};

pub(crate) const NEEDS: &[Need] = &[VERBS_UCX, VERBS_HEADERS];

/// Arguments of `cargo xtask card`.
#[derive(clap::Args)]
pub(crate) struct Args {
    /// Does not download UCX or the headers of libibverbs
    #[arg(long)]
    no_install: bool,
    /// Number of cards
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u8).range(1..=32))]
    cards: u8,
    /// Simulates NVIDIA's ConnectX-7, on which UCX takes rc_mlx5 instead of rc_verbs
    #[arg(long)]
    connectx: bool,
    /// The command and its arguments. All processes that it starts reach each other
    #[arg(required = true, trailing_var_arg = true)]
    command: Vec<String>,
}

pub(crate) fn run(args: &Args) -> Result<ExitCode, String> {
    if !args.no_install {
        install(NEEDS);
    }
    if let Some(missing) = NEEDS.iter().find(|need| !need.is_met()) {
        return Err(format!("the card cannot run: {}", missing.remedy()));
    }

    let mut script = command("sh");
    script.arg(root().join("tests/card/run.sh")).arg(root().join("target/card")).arg(args.cards.to_string());
    script.args(&args.command).stdin(Stdio::inherit()).envs(verbs::variables());
    if args.connectx {
        script.env("CARD_MODEL", "connectx");
    }
    // The script replaces this process, so that it gets signals.
    Err(format!("cannot start tests/card/run.sh: {}", script.exec()))
}

//! `cargo xtask demo`: builds the command line tool and compares the transports of this machine.

use std::process::ExitCode;

use crate::{
    install::install,
    need::{ANY_UCX, UCX_UTILS},
    run::{self, Mode},
    shell::command,
    workspace::root,
};

/// Builds only what `ucrpc perf` needs.
const BUILD: &str = "cargo build --profile demo -p ucrpc-cli --no-default-features --target-dir target";

/// On a busy machine, the rounds would take minutes. This leaves time for the last measurement to end within one.
const TIME_LIMIT: &str = "--time-limit=50";

/// Arguments of `cargo xtask demo`.
#[derive(clap::Args)]
pub(crate) struct Args {
    /// Does not download UCX if it is missing
    #[arg(long)]
    no_install: bool,
    /// Further options of `ucrpc perf compare`, for example: -- --size 64,4k,1M --svg compare.svg
    #[arg(last = true)]
    more: Vec<String>,
}

pub(crate) fn run(args: &Args) -> Result<ExitCode, String> {
    if !args.no_install {
        install(&[ANY_UCX]);
    }
    run::lines(&[BUILD], Mode::Foreground).map_err(|_| "ucrpc does not build")?;

    // Options may ask for more work.
    let options = if args.more.is_empty() { vec![TIME_LIMIT.to_owned()] } else { args.more.clone() };
    println!("\n$ ucrpc perf compare --quick {}", options.join(" "));
    let mut command = command(root().join("target/demo/ucrpc"));
    let status = command.args(["perf", "compare", "--quick"]).args(options).status();
    let status = status.map_err(|e| format!("cannot start ucrpc: {e}"))?;
    for need in [ANY_UCX, UCX_UTILS].into_iter().filter(|need| !need.is_met()) {
        println!("\nfor more figures: {}", need.remedy());
    }
    println!("\nfor figures to publish, run `cargo install --path cli`, and `ucrpc perf compare` without --quick");
    Ok(if status.success() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

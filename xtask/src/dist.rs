//! `cargo xtask dist`: makes the files of a release. `xtask/scripts/dist.sh` does the work.

use std::process::ExitCode;

use crate::{
    install::install,
    need::{CURL, DIST_GCC, DIST_RUST, ETCD, Need, UCX, VENV},
    run::{self, Mode},
};

/// The compilers, and what the Python package's tests need.
const NEEDS: &[Need] = &[DIST_GCC, DIST_RUST, VENV, UCX, CURL, ETCD];

/// Arguments of `cargo xtask dist`.
#[derive(clap::Args)]
pub(crate) struct Args {
    /// Builds wheels and programs only for these
    #[arg(value_name = "ARCHITECTURE", value_parser = ["x86_64", "aarch64"])]
    architectures: Vec<String>,
}

pub(crate) fn run(args: &Args) -> Result<ExitCode, String> {
    install(NEEDS);
    if let Some(need) = NEEDS.iter().find(|need| !need.is_met()) {
        return Err(format!("a tool is missing: {}", need.remedy()));
    }

    let line = format!("bash xtask/scripts/dist.sh {}", args.architectures.join(" "));
    run::lines(&[&line], Mode::Foreground).map_err(|_| "the release was not made; the lines above say why")?;
    Ok(ExitCode::SUCCESS)
}

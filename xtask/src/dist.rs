//! `cargo xtask dist`: makes the files of a release. `xtask/scripts/dist.sh` does the work.

use std::process::ExitCode;

use crate::{
    install::install,
    need::{CURL, DIST_GCC, ETCD, Need, UCX, VENV},
    run::{self, Mode},
};

/// The C compiler, and what the Python package's tests need.
const NEEDS: &[Need] = &[DIST_GCC, VENV, UCX, CURL, ETCD];

pub(crate) fn run() -> Result<ExitCode, String> {
    install(NEEDS);
    if let Some(need) = NEEDS.iter().find(|need| !need.is_met()) {
        return Err(format!("a tool is missing: {}", need.remedy()));
    }

    run::lines(&["bash xtask/scripts/dist.sh"], Mode::Foreground)
        .map_err(|_| "the release was not made; the lines above say why")?;
    Ok(ExitCode::SUCCESS)
}

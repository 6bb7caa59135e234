//! Runs a client for each case, one after the other.

use std::{
    io::Write,
    path::Path,
    process::{Command, Stdio},
};

use tempfile::NamedTempFile;

use crate::{case::Case, error::Result, files, outcome::Outcome, report};

/// What this host has for RDMA.
#[derive(Clone, Copy)]
pub(crate) enum Card<'a> {
    Real,
    /// This command runs its further arguments on the simulated card.
    Simulated {
        program: &'a str,
        args: &'a [&'a str],
    },
    Missing {
        reason: &'a str,
    },
}

pub(crate) fn run(card: Card<'_>) -> Result<()> {
    // If a signal ends the run, `cargo clean` removes these files.
    let folder = tempfile::tempdir_in(std::env::current_exe()?.with_file_name(""))?;
    files::write(folder.path())?;
    let key = cluster_key()?;

    report::introduction();
    let mut outcomes = Vec::new();
    let mut failed = Vec::new();
    for case in Case::ALL {
        if let (Case::Rdma, Card::Missing { reason }) = (case, card) {
            report::without_outcome(case, "NOT RUN", reason);
            continue;
        }

        match run_client(case, card, folder.path(), key.path()) {
            Ok(outcome) => {
                report::files(case, &outcome);
                if let (Case::Rdma, Card::Simulated { .. }, None) = (case, card, &outcome.fallback_reason) {
                    report::note("The card is simulated, so its operations are counted instead of timed.");
                }
                outcomes.push(outcome);
            }
            Err(error) => {
                report::without_outcome(case, "FAILED", &error.to_string());
                failed.push(case.name());
            }
        }
    }
    report::latencies(&outcomes);

    if !failed.is_empty() {
        return Err(format!("these cases have failed: {}", failed.join(", ")).into());
    }
    Ok(())
}

/// Makes a key for this run. On a host with a card, ucrpc would otherwise make one in the user's home.
fn cluster_key() -> Result<NamedTempFile> {
    let mut key = [0; 32];
    getrandom::fill(&mut key).map_err(|error| format!("cannot make a cluster key: {error}"))?;

    let mut file = NamedTempFile::new()?;
    key.iter().try_for_each(|byte| write!(file, "{byte:02x}"))?;
    Ok(file)
}

fn run_client(case: Case, card: Card<'_>, folder: &Path, key: &Path) -> Result<Outcome> {
    let this_program = std::env::current_exe()?;
    let mut command = match card {
        Card::Simulated { program, args } if case.is_remote() => {
            let mut command = Command::new(program);
            command.args(args).arg(this_program);
            // These describe the cards of the user's cluster.
            command.env_remove("UCX_NET_DEVICES").env_remove("UCX_IB_GID_INDEX");
            command
        }
        _ => Command::new(this_program),
    };
    command.args(["client", case.name()]).arg(folder).stderr(Stdio::inherit());
    // The first two would change what `auto://` means, and could let UCX take a lane that is not RDMA.
    command.env_remove("UCRPC_TRANSPORT").env_remove("UCX_TLS").env("UCRPC_KEY_FILE", key);

    let output = command.output()?;
    if !output.status.success() {
        return Err(format!("the client has ended with {}", output.status).into());
    }
    Ok(Outcome::find(&String::from_utf8_lossy(&output.stdout)).ok_or("the client has printed no result")?)
}

//! `ucrpc doctor`: finds what keeps UCX and RDMA from working well on this machine.
//!
//! [`machine::Machine`] reads the system, below a root that tests can replace. A child process loads UCX ([`ask`], [`probe`]), because
//! some settings make UCX crash. [`checks`] turn both into [`finding::Finding`]s.

mod ask;
mod checks;
pub(crate) mod devices;
mod finding;
pub(crate) mod machine;
mod probe;
mod report;
mod tls;
mod traffic;

use std::{io::Write, path::PathBuf};

use finding::Severity;
use machine::Machine;
use report::Report;

use crate::{
    Done,
    exit::{Exit, Failure},
    tls::TlsArgs,
};

pub(crate) const HELP: &str = "\
Examples:
  ucrpc doctor                          # what is wrong, its effect, and how to fix it
  ucrpc doctor --peer node7:8000        # also what a connection to that server runs over, and why
  ucrpc doctor --all                    # also the checks that passed, and UCX's settings
  ucrpc doctor --json | jq '.findings[] | select(.severity == \"error\")'

Exit codes:
  0  no errors (with --strict: no errors and no warnings)
  1  the doctor itself failed
  2  wrong arguments
  6  errors (with --strict: errors or warnings)

A missing UCX is a warning, because programs use TCP then. It is an error if UCRPC_TRANSPORT=ucx or UCRPC_UCX_LIBRARY \
asks for UCX.";

/// Arguments of `ucrpc doctor`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Connects to this ucrpc server, too, and reports what the connection runs over. A `ucrpc perf server` also
    /// gets small calls, full packets and large transfers, whose bytes are checked
    #[arg(long, value_name = "ADDR")]
    peer: Option<String>,
    #[command(flatten)]
    tls: TlsArgs,
    /// Prints one JSON document
    #[arg(long)]
    json: bool,
    /// Fails on warnings, too
    #[arg(long)]
    strict: bool,
    /// Shows checks that passed, and UCX's settings
    #[arg(long)]
    all: bool,
    /// Skips the test of each single transport, which takes most of the time
    #[arg(long)]
    quick: bool,
    /// Reads /sys, /proc and /dev below this directory
    #[arg(long, hide = true, value_name = "DIR")]
    sysroot: Option<PathBuf>,
    /// Loads UCX and prints what it can do, as a child process of the doctor
    #[arg(long, hide = true)]
    probe: bool,
}

/// Checks the machine and prints the findings.
pub(crate) fn run(args: &Args) -> Done {
    if args.probe {
        return probe::answer(args.peer.as_deref(), &args.tls);
    }
    let machine = Machine::new(args.sysroot.clone());
    let ucx = ask::ucx(&machine, args.peer.as_deref().map(|peer| (peer, &args.tls)), args.quick)?;
    let report = Report::new(&machine, ucx, args.peer.as_deref());
    let text = if args.json {
        serde_json::to_string_pretty(&report).map_err(|e| Failure::new(Exit::Failed, e.to_string()))? + "\n"
    } else {
        report::text(&report, args.all)
    };
    std::io::stdout().write_all(text.as_bytes())?;
    let bad = if args.strict { Severity::Warning } else { Severity::Error };
    match report.findings.iter().filter(|finding| finding.severity >= bad).count() {
        0 => Ok(()),
        1 => Err(Failure::new(Exit::Bad, "found 1 problem")),
        count => Err(Failure::new(Exit::Bad, format!("found {count} problems"))),
    }
}

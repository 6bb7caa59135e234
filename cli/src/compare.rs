//! `ucrpc perf compare`: measures every transport that works on this machine next to a baseline.

mod candidates;
mod report;
mod results;
mod rounds;

use std::{path::PathBuf, time::Duration};

use measure::{Cpus, Machine, Rounds};

use self::{
    candidates::Candidate,
    rounds::{Runner, Setup},
};
use crate::{
    Done,
    exit::{Exit, Failure},
    perf::{Wait, size},
    units,
};

pub(crate) const HELP: &str = "\
Examples:
  ucrpc perf compare --quick            # takes less than a minute
  ucrpc perf compare --svg compare.svg  # takes minutes, for figures to publish
  ucrpc perf compare --size 64,64k --only unix,memory --json

Both sides run on this machine. Each has its own CPU and never sleeps, so the figures contain no wake-ups. The columns \
ping-pong and one-way measure frames of the transport. The columns with rpc measure calls; from 64 KiB on, calls carry \
the bytes as an attachment.

The baseline is a bare socket, or for UCX its own ucx_perftest (Debian: apt-get install ucx-utils). For latency, a ratio \
below 1 is better than the baseline. For throughput, a ratio above 1 is better.";

/// Arguments of `perf compare`.
#[derive(clap::Args)]
pub(crate) struct Compare {
    /// Runs fewer and shorter rounds, for a first look
    #[arg(long)]
    quick: bool,
    /// Message sizes in bytes
    #[arg(long, value_name = "N[,N..]", value_delimiter = ',', default_value = "64,4k,64k,1M", value_parser = size)]
    size: Vec<usize>,
    /// Number of rounds; the result is their median [default: 11, with --quick 4]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..=1000))]
    rounds: Option<u16>,
    /// Seconds for each single measurement in a round [default: 0.1, with --quick 0.04]
    #[arg(long, value_name = "S", value_parser = units::seconds)]
    slice: Option<Duration>,
    /// Measures only transports whose name contains one of these words
    #[arg(long, value_name = "WORD[,WORD..]", value_delimiter = ',')]
    only: Vec<String>,
    /// The CPUs of the server and the client [default: two cores of one socket]
    #[arg(long, value_name = "CPU,CPU", value_parser = two_cpus)]
    cpus: Option<Cpus>,
    /// Prints JSON instead of the table: one line about the machine, then one for each transport and size
    #[arg(long)]
    json: bool,
    /// Draws latency and throughput by message size into this file
    #[arg(long, value_name = "FILE")]
    svg: Option<PathBuf>,
}

fn two_cpus(text: &str) -> Result<Cpus, String> {
    let parsed = text
        .split_once(',')
        .and_then(|(server, client)| Some(Cpus { server: server.parse().ok()?, client: client.parse().ok()? }));
    parsed.ok_or_else(|| "write two numbers, for example 0,1".to_owned())
}

/// Measures and reports.
pub(crate) fn run(args: &Compare) -> Done {
    let setup = setup(args)?;
    let raised = measure::raise_priority();
    let wanted = |candidate: &Candidate| {
        args.only.is_empty() || args.only.iter().any(|word| candidate.name.contains(word.as_str()))
    };
    let candidates: Vec<Candidate> = candidates::all().into_iter().filter(wanted).collect();
    if candidates.is_empty() {
        let names: Vec<String> = candidates::all().into_iter().map(|candidate| candidate.name).collect();
        return Err(Failure::usage(format!("no transport is called {}", args.only.join(" or ")))
            .hint(format!("this machine has {}", names.join(", "))));
    }
    let (mut runner, mut rounds) = (Runner::new(&args.size, setup), Rounds::new(setup.rounds));
    candidates.into_iter().for_each(|candidate| runner.add(&mut rounds, candidate));
    let head = report::Head::new(Machine::look(setup.cpus, raised), &setup, runner.results.ucx.clone());
    head.print(args.json)?;
    let results = runner.measure(rounds);
    if args.json {
        report::json(&results)?;
    } else {
        report::table(&results)?;
    }
    if let Some(file) = &args.svg {
        report::draw(file, &head, &results)?;
    }
    let failed: Vec<&str> = results.candidates.iter().filter(|it| it.is_broken).map(|it| it.of.name.as_str()).collect();
    if failed.is_empty() {
        return Ok(());
    }
    Err(Failure::new(Exit::Bad, format!("some measurements failed: {}", failed.join(", "))))
}

fn setup(args: &Compare) -> Result<Setup, Failure> {
    let rounds = args.rounds.unwrap_or(if args.quick { 4 } else { 11 }).into();
    let slice = args.slice.unwrap_or(Duration::from_millis(if args.quick { 40 } else { 100 }));
    if slice < Duration::from_millis(5) || slice > Duration::from_secs(5) {
        return Err(Failure::usage("--slice must be between 0.005 and 5 seconds"));
    }
    let cpus = args.cpus.unwrap_or_else(Cpus::choose);
    let allowed = measure::allowed_cpus();
    if let Some(cpu) = [cpus.server, cpus.client].into_iter().find(|cpu| !allowed.contains(cpu)) {
        return Err(
            Failure::usage(format!("this process may not use CPU {cpu}")).hint(format!("choose from {allowed:?}"))
        );
    }
    let wait = if cpus.is_shared() { Wait::Event } else { Wait::Busy };
    Ok(Setup { cpus, wait, rounds, slice })
}

//! `ucrpc perf compare`: measures every transport that works on this machine next to a baseline, or TCP and RDMA to
//! another host.

mod candidates;
mod report;
mod results;
mod rounds;
mod sweep;

use std::{
    collections::BTreeSet,
    path::PathBuf,
    time::{Duration, Instant},
};

use measure::{Cpus, Machine, Rounds};
use ucrpc::Address;

use self::{
    candidates::Candidate,
    results::Results,
    rounds::{Runner, Setup},
};
use crate::{
    Done,
    exit::{Exit, Failure},
    measurement::{Wait, address, host, size},
    out,
    tls::TlsArgs,
    units,
};

pub(crate) const HELP: &str = "\
Examples:
  ucrpc perf compare --quick            # takes less than a minute
  ucrpc perf compare --svg compare.svg  # takes minutes, for figures to publish
  ucrpc perf compare --size 64,64k --only unix,memory --json
  ucrpc perf compare --addr node7:7471 --report report  # RDMA and TCP to another host

Without --addr, both sides run on this machine. Each has its own CPU and never sleeps, so the figures contain no wake-ups. The columns \
ping-pong and one-way measure frames of the transport. The columns with rpc measure calls; from 64 KiB on, calls carry \
the bytes as an attachment.

The baseline is a bare socket, or for UCX its own ucx_perftest (Debian: apt-get install ucx-utils). For latency, a ratio \
below 1 is better than the baseline. For throughput, a ratio above 1 is better.

For --addr, start `ucrpc perf server --listen auto://0.0.0.0:7471 --allow-compare --wait busy` on the other host. The \
command then also sweeps the rendezvous threshold, names the best one, and describes both hosts.";

/// Arguments of `perf compare`.
#[derive(clap::Args)]
pub(crate) struct Compare {
    /// Measures TCP and RDMA to the `perf server` at this address, instead of the transports of this machine
    #[arg(long, value_name = "ADDR", value_parser = address)]
    addr: Option<Address>,
    /// Writes report.md with the charts, cards, versions and settings of both hosts into this folder
    #[arg(long, value_name = "FOLDER", requires = "addr")]
    report: Option<PathBuf>,
    /// The rendezvous thresholds to try, from 9k to 4M
    #[arg(long, value_name = "N[,N..]", value_delimiter = ',', requires = "addr", value_parser = sweep::threshold)]
    #[arg(default_value = "9k,16k,32k,64k,128k,256k,512k,1M")]
    thresholds: Vec<usize>,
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
    /// Starts no measurement after this many seconds, and reports what it has
    #[arg(long, value_name = "S", value_parser = units::seconds)]
    time_limit: Option<Duration>,
    /// Seconds that connecting, or a call, may take
    #[arg(long, value_name = "S", default_value = "10", value_parser = units::seconds)]
    timeout: Duration,
    /// Measures only transports whose name contains one of these words
    #[arg(long, value_name = "WORD[,WORD..]", value_delimiter = ',')]
    only: Vec<String>,
    /// The CPUs of the server and the client; with --addr, only the second is used [default: two cores of one socket]
    #[arg(long, value_name = "CPU,CPU", value_parser = two_cpus)]
    cpus: Option<Cpus>,
    /// Prints JSON instead of the table: one line about the machine, then one for each transport and size
    #[arg(long)]
    json: bool,
    /// Draws latency and throughput by message size into this file
    #[arg(long, value_name = "FILE")]
    svg: Option<PathBuf>,
    #[command(flatten)]
    tls: TlsArgs,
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
    let candidates = choose(args)?;
    if let Some(folder) = &args.report {
        let failed = |error| Failure::new(Exit::Failed, format!("cannot create {}: {error}", folder.display()));
        std::fs::create_dir_all(folder).map_err(failed)?;
    }
    let thresholds = BTreeSet::from_iter(args.thresholds.clone()).into_iter().collect();
    let mut results = Results { sizes: args.size.clone(), thresholds, ..Results::default() };
    if args.addr.is_none() && setup.wait != Wait::Busy {
        let note = "both sides share one CPU and sleep, so each round trip includes two switches between processes";
        results.note_once(note.to_owned());
    }
    let (mut runner, mut rounds) = (Runner::new(results, setup, &args.tls), Rounds::new(setup.rounds));
    candidates.into_iter().for_each(|candidate| runner.add(&mut rounds, candidate));
    let machine = Machine::look(setup.cpus, raised);
    if let Some([client, _]) = &mut runner.results.hosts {
        client.splice(..0, host::fixed_facts(&machine, setup.wait, Some(setup.cpus.client)));
    } else if args.addr.is_some() {
        return Err(Failure::new(Exit::Unreachable, runner.results.notes.join("\n"))
            .hint("check that ucrpc perf server runs there; ucrpc doctor --peer ADDR says more"));
    }
    let head =
        report::Head::new(machine, &setup, runner.results.ucx.clone(), args.addr.as_ref().map(Address::to_string));
    head.print(args.json)?;
    let results = runner.measure(rounds);
    candidates::remove_sockets();
    if args.json {
        report::json(&results)?.iter().try_for_each(|line| out::line(line))?;
    } else {
        report::text(&results)?;
    }
    if let Some(file) = &args.svg {
        report::draw(file, &head, &results)?;
    }
    if let Some(folder) = &args.report {
        report::write(folder, &head, &results)?;
    }
    let failed: Vec<&str> = results.candidates.iter().filter(|it| it.is_broken).map(|it| it.of.name.as_str()).collect();
    if failed.is_empty() {
        return Ok(());
    }
    Err(Failure::new(Exit::Bad, format!("some measurements failed: {}", failed.join(", "))))
}

/// The transports that the arguments select.
fn choose(args: &Compare) -> Result<Vec<Candidate>, Failure> {
    if args.tls.client()?.is_some() && args.addr.is_none() {
        return Err(Failure::usage("the options for TLS need --addr"));
    }
    let mut candidates = match &args.addr {
        Some(address) => candidates::remote(&address.clone().with_override()?)?,
        None => candidates::all(),
    };
    let names: Vec<String> = candidates.iter().map(|candidate| candidate.name.clone()).collect();
    candidates.retain(|it| args.only.is_empty() || args.only.iter().any(|word| it.name.contains(word.as_str())));
    if candidates.is_empty() {
        return Err(Failure::usage(format!("no transport is called {}", args.only.join(" or ")))
            .hint(format!("choose from {}", names.join(", "))));
    }
    Ok(candidates)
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
    let deadline = args.time_limit.and_then(|limit| Instant::now().checked_add(limit));
    Ok(Setup { cpus, wait, rounds, slice, timeout: args.timeout, deadline })
}

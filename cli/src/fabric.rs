//! `ucrpc fabric`: checks and measures every host and rail of a cluster.
//!
//! Each host runs an [`agent`], which starts a [`probe`] process for one port at a time. One [`coordinator`] gives them orders over TCP,
//! which [`guard`] authenticates. [`examination`] is the course of a run. [`selection`], [`rails`], [`wiring`], [`layout`], [`plan`] and
//! [`diagnosis`] make its decisions, without I/O. This file decides which of those roles a process has.

mod agent;
mod cluster;
mod coordinator;
mod counters;
mod diagnosis;
mod examination;
mod finding;
mod guard;
mod hostfile;
mod inventory;
mod launcher;
mod layout;
mod names;
mod page;
mod plan;
mod probe;
mod protocol;
mod rails;
mod remote;
mod report;
mod roster;
mod selection;
#[cfg(test)]
mod simulation;
mod summary;
mod survey;
mod trial;
mod wiring;

use std::{
    fs::File,
    io,
    net::{Ipv4Addr, SocketAddr},
    path::{Path, PathBuf},
    sync::Arc,
    time::{Duration, Instant},
};

use ucrpc::{
    Code, Status,
    transport::{
        __private::{cluster_key, requires_rdma},
        ClusterKey, ConnectionConfig,
    },
};

use self::{
    agent::Agent,
    coordinator::Options,
    finding::Severity,
    launcher::Job,
    page::Page,
    protocol::{Join, Order},
    remote::Remote,
    report::Report,
    roster::Roster,
};
use crate::{
    doctor::machine::Machine,
    exit::{Done, Exit, Failure},
    measurement, out, process, units,
};

pub(crate) const HELP: &str = "\
Examples:
  ucrpc fabric                                      # a trial with four processes on this host
  srun -N 64 --ntasks-per-node 1 -c 4 ucrpc fabric --html fabric.html
  mpirun -H node1,node2,node3 --bind-to none ucrpc fabric --first node1
  torchrun --nnodes 8 --rdzv-backend c10d --rdzv-endpoint node1 --no-python ucrpc fabric
  ucrpc fabric --agent                              # on each host, and then on any host:
  ucrpc fabric list://node1,node2,node3 --ports ^mlx5_2
  ucrpc fabric dns://ucrpc-fabric:7472 --json | jq .findings

All hosts need the same cluster key, in ~/.config/ucrpc/key or in the file that UCRPC_KEY_FILE names. A run loads each port fully \
for about a second. docs/fabric.md explains the findings.

Exit codes:
  0  all ports but the skipped ones were tested, and work (with --strict: without warnings)
  1  the command itself failed
  2  wrong arguments
  3  the name has no hosts, or the address cannot be listened on
  6  errors (with --strict: errors or warnings)";

/// How many hosts a run without a cluster imitates.
const LOCAL_HOSTS: usize = 4;
/// The pause between a rank's attempts to reach the first one.
const JOIN_PAUSE: Duration = Duration::from_millis(200);

/// Arguments of `ucrpc fabric`.
#[derive(clap::Args)]
pub(crate) struct Args {
    /// The agents: list:// or file://, in which the port may be left out, or any other name that a channel takes
    /// [default: the ranks of srun, mpirun or torchrun, or else processes on this host]
    #[arg(value_name = "AGENTS")]
    agents: Option<String>,
    #[command(flatten)]
    options: Options,
    /// Prints one JSON document instead of the summary
    #[arg(long)]
    json: bool,
    /// Writes a web page with a heat map for each rail
    #[arg(long, value_name = "FILE")]
    html: Option<PathBuf>,
    /// Fails on warnings, too
    #[arg(long)]
    strict: bool,
    /// The host of rank 0, for mpirun [default: the first node of Slurm's list]
    #[arg(long, value_name = "HOST", conflicts_with = "agents")]
    first: Option<String>,
    /// The number of ranks, for a launcher that sets only PMIX_RANK
    #[arg(long, value_name = "N", conflicts_with = "agents", value_parser = clap::value_parser!(u32).range(2..=100_000))]
    ranks: Option<u32>,
    /// Seconds that rank 0 waits for the other ranks
    #[arg(long, value_name = "S", default_value = "30", value_parser = units::seconds)]
    wait: Duration,
    /// Runs an agent until it is stopped
    #[arg(long, conflicts_with_all = ["agents", "first", "ranks", "ports", "json", "html", "strict", "all_pairs", "incast", "allow_tcp", "slow_factor", "Settings"])]
    agent: bool,
    /// Where an agent, or rank 0, listens
    #[arg(long, value_name = "IP:PORT", default_value = "0.0.0.0:7472", conflicts_with = "agents")]
    listen: SocketAddr,
    /// What reports call this host [default: its host name]
    #[arg(long, value_name = "TEXT", conflicts_with = "agents")]
    name: Option<String>,
    /// Makes the traffic of one port, as a child process of an agent
    #[arg(long, hide = true)]
    probe: bool,
}

impl Args {
    fn host_name(&self) -> String {
        self.name.clone().or_else(|| Machine::new(None).text("/proc/sys/kernel/hostname")).unwrap_or_default()
    }
}

pub(crate) fn run(args: &Args) -> Done {
    process::raise_files();
    if args.probe {
        return probe::run();
    }
    args.options.settings.check().map_err(Failure::usage)?;
    if args.options.allow_tcp && is_rdma_required() {
        return Err(Failure::usage("--allow-tcp contradicts UCRPC_REQUIRE").hint("leave out one of them"));
    }

    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let done = runtime.block_on(take_role(args));
    // A probe ends with its standard input, so nothing has to wait for it.
    runtime.shutdown_background();
    done
}

fn is_rdma_required() -> bool {
    requires_rdma(&ConnectionConfig::default())
}

async fn take_role(args: &Args) -> Done {
    if args.agent {
        let agent = Agent::start(&args.host_name(), args.listen, &key()?, None)?;
        out::line(&format!("listening {}", agent.address))?;
        return std::future::pending().await;
    }

    let job = Job::detect(|name| std::env::var(name).ok()).filter(|_| args.agents.is_none());
    if let Some(path) = args.html.as_ref().filter(|_| job.as_ref().is_none_or(|job| job.rank == 0)) {
        File::options().create(true).append(true).open(path).map_err(|error| cannot_write(path, &error))?;
    }

    let report = if let Some(name) = &args.agents {
        let key = key()?;
        let addresses = names::resolve(name, &key, args.options.settings.timeout).await?;
        coordinator::run(addresses, Vec::new(), &key, &args.options).await?
    } else if let Some(job) = job {
        let size = job.size.or(args.ranks.map(|ranks| ranks as usize));
        let size = size.ok_or_else(|| {
            Failure::usage("the launcher does not say how many ranks there are").hint("add --ranks N")
        })?;
        let first = args.first.as_ref().or(job.first.as_ref());
        let first = first
            .ok_or_else(|| Failure::usage("the launcher does not say where rank 0 runs").hint("add --first HOST"))?;
        if job.rank > 0 {
            return follow(args, job.rank, first).await;
        }
        lead(args, size).await?
    } else if args.first.is_some() || args.ranks.is_some() {
        return Err(Failure::usage("--first and --ranks need at least two ranks of srun, mpirun or torchrun"));
    } else {
        try_locally(args).await?
    };
    publish(args, &report)
}

pub(crate) fn key() -> Result<ClusterKey, Failure> {
    let key = cluster_key().map_err(|reason| Failure::new(Exit::Failed, reason.to_string()))?;
    key.ok_or_else(|| {
        Failure::new(Exit::Failed, "this host has no cluster key").hint(
            "copy ~/.config/ucrpc/key from another host, or make one: \
             mkdir -p ~/.config/ucrpc && (umask 077 && openssl rand -hex 32 >~/.config/ucrpc/key)",
        )
    })
}

fn random_key() -> Result<ClusterKey, Failure> {
    let mut bytes = [0; 32];
    getrandom::fill(&mut bytes).map_err(|error| Failure::new(Exit::Failed, format!("cannot make a key: {error}")))?;
    Ok(ClusterKey::new(bytes))
}

async fn try_locally(args: &Args) -> Result<Report, Failure> {
    out::note(format!(
        "note: without AGENTS or a launcher, {LOCAL_HOSTS} processes on this host stand in for a cluster"
    ));
    let key = random_key()?;
    let start = |host| Agent::start(&format!("local{host}"), (Ipv4Addr::LOCALHOST, 0).into(), &key, None);
    let agents = (0..LOCAL_HOSTS).map(start).collect::<Result<Vec<_>, _>>()?;

    let mut options = args.options.clone();
    options.allow_tcp = !is_rdma_required();
    // The processes compete for the same cores.
    options.slow_factor.get_or_insert(f64::INFINITY);
    coordinator::run(agents.iter().map(|agent| agent.address.to_string()).collect(), Vec::new(), &key, &options).await
}

/// Rank 0 is an agent and the coordinator.
async fn lead(args: &Args, ranks: usize) -> Result<Report, Failure> {
    let key = key()?;
    let roster = Arc::new(Roster::new(ranks));
    let agent = Agent::start(&args.host_name(), args.listen, &key, Some(roster.clone()))?;

    out::note(format!("waiting up to {:?} for {ranks} ranks", args.wait));
    let (addresses, absent) = roster.wait(agent.address, args.wait).await;
    coordinator::run(addresses, absent, &key, &args.options).await
}

/// Any other rank is an agent for one run. It succeeds even if it cannot take part, or else the launcher would end rank 0 before
/// that has reported it.
async fn follow(args: &Args, rank: usize, first: &str) -> Done {
    let name = args.host_name();
    let complain = |text: String| out::note(out::visible(&format!("ucrpc: rank {rank} on {name}: {text}")));

    // Rank 0 learns the name of a host without a key from its refused attempt.
    let key = key().inspect_err(|failure| complain(failure.to_string())).or_else(|_| random_key())?;
    let agent = Agent::start(&name, SocketAddr::new(args.listen.ip(), 0), &key, None)?;
    let run = agent.next_run(args.wait + args.options.settings.lease());

    let port = args.listen.port();
    let first = first.parse().map_or_else(|_| format!("{first}:{port}"), |ip| SocketAddr::new(ip, port).to_string());
    let timeout = args.options.settings.timeout;
    let join = async || -> Result<(), Status> {
        let remote = Remote::connect(&first, &key, timeout).await?;
        remote
            .ask(&Order::Join(Join { rank, name: name.clone(), port: agent.address.port(), first: remote.ip }), timeout)
            .await
    };

    let deadline = Instant::now() + args.wait;
    while let Err(status) = join().await {
        if status.code() == Code::ERPCAUTH || Instant::now() >= deadline {
            complain(format!("cannot join rank 0 at {first}: {}", status.message()));
            return Ok(());
        }
        tokio::time::sleep(JOIN_PAUSE).await;
    }

    if !run.await {
        complain("rank 0 has not begun a run here".to_owned());
    }
    Ok(())
}

fn cannot_write(path: &Path, error: &io::Error) -> Failure {
    Failure::new(Exit::Failed, format!("cannot write {}: {error}", path.display()))
}

fn publish(args: &Args, report: &Report) -> Done {
    let printed = out::line(&if args.json { measurement::json(report)? } else { summary::text(report) });
    if let Some(path) = &args.html {
        std::fs::write(path, Page(report).to_string()).map_err(|error| cannot_write(path, &error))?;
    }

    match report.findings.iter().filter(|finding| args.strict || finding.severity == Severity::Error).count() {
        0 => Ok(printed?),
        1 => Err(Failure::new(Exit::Bad, "found 1 problem")),
        count => Err(Failure::new(Exit::Bad, format!("found {count} problems"))),
    }
}

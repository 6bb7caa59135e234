//! The command line.

use std::io::Write;
use std::path::PathBuf;
use std::process::ExitCode;

use crate::access::{Access, AccessOptions, Adjust};
use crate::cluster::Cluster;
use crate::command::create::{CreateOptions, create};
use crate::command::export::{ExportOptions, export};
use crate::command::local::{self, ClusterOptions};
use crate::command::{replace, salvage, snapshot, status, text, verify, volumes};
use crate::machine::check_volume_size;
use crate::node::{self, ServeOptions, parse_size};
use anyhow::Result;
use clap::{Parser, Subcommand};
use rustix::process::{Resource, Signal};
use tokio::signal::unix::{SignalKind, signal};
use tracing_subscriber::EnvFilter;
use ucrpc::{Address, DispatcherConfig, LocalDispatcher};

/// A block device that is replicated on three nodes with raft, and exported over NBD.
#[derive(Parser)]
#[command(version)]
struct Arguments {
    /// The addresses of nodes, separated by commas. `cluster` listens on these three, and `create` puts the volume on them. `serve`
    /// ignores them, and `salvage` only compares their logs. The other commands find all members of a volume from any one.
    #[arg(long, global = true, env = "UCBLK_NODES", value_name = "ADDRESSES", value_delimiter = ',', value_parser = parse_address)]
    #[arg(default_value = "auto://127.0.0.1:7401,auto://127.0.0.1:7402,auto://127.0.0.1:7403")]
    nodes: Vec<String>,
    #[command(subcommand)]
    command: Command,
    #[command(flatten)]
    access: AccessOptions,
}

#[derive(Subcommand)]
enum Command {
    /// Runs three nodes on this host, for trying ucblk.
    Cluster(ClusterOptions),
    /// Runs one node.
    Serve {
        #[command(flatten)]
        options: ServeOptions,
        /// Stops when the parent process ends.
        #[arg(long, hide = true)]
        with_parent: bool,
    },
    /// Creates a volume on three nodes.
    Create(CreateOptions),
    /// Writes a raw image of a volume as it is now. Its writers go on meanwhile.
    Snapshot {
        /// The volume's name or id.
        volume: String,
        /// The new file.
        file: PathBuf,
    },
    /// Makes a volume larger, which may be in use. All its nodes must answer.
    Resize {
        /// The volume's name or id.
        volume: String,
        /// The new size, a multiple of 512.
        #[arg(value_parser = |text: &str| parse_size(text).and_then(check_volume_size))]
        size: u64,
    },
    /// Lists the volumes.
    List,
    /// Deletes a volume and all its data.
    Delete {
        /// The volume's name or id.
        volume: String,
        /// Deletes it even if it is open, or if nodes do not answer.
        #[arg(long)]
        force: bool,
    },
    /// Exports a volume over NBD, until Ctrl-C.
    Nbd(ExportOptions),
    /// Shows nodes and replicas. Exits with 0 only if any one node may fail now.
    Status {
        /// Shows them twice a second.
        #[arg(long)]
        watch: bool,
    },
    /// Compares the replicas of a volume, which may be in use.
    Verify {
        /// The volume's name or id.
        volume: String,
    },
    /// Moves all replicas of a node to another one, or records a node's new address.
    Replace {
        /// The old node's address or id. It need not be running.
        old: String,
        /// The new node's address. A volume that already has a replica there needs another target.
        #[arg(value_parser = parse_address)]
        new: String,
        /// Copies this node's replicas without comparing them with the others first. A block of theirs that is in doubt counts as
        /// right if it matches another node's checksum.
        #[arg(long, value_name = "ADDRESS", value_parser = parse_address)]
        from: Option<String>,
    },
    /// Writes a raw image of a volume from the directory of one stopped node, for when the other two are lost.
    Salvage {
        /// The node's directory, which is not changed.
        dir: PathBuf,
        /// The volume's name or id.
        volume: String,
        /// The new file.
        file: PathBuf,
        /// Exits with 0 despite these doubts about the image, separated by commas.
        #[arg(long, value_name = "DOUBTS", value_delimiter = ',')]
        accept: Vec<salvage::Doubt>,
    },
}

/// Gives each address one spelling, because members are compared by it.
fn parse_address(text: &str) -> Result<String, ucrpc::transport::Error> {
    text.trim().parse::<Address>().map(|address| address.to_string())
}

/// Returns true if the process was started with SIGHUP ignored, as `nohup` does.
fn ignores_hang_ups() -> bool {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let mask = status.lines().find_map(|line| u64::from_str_radix(line.strip_prefix("SigIgn:")?.trim(), 16).ok());
    mask.is_none_or(|mask| mask & (1 << (Signal::HUP.as_raw() - 1)) != 0)
}

/// Catches SIGINT, SIGTERM and SIGHUP from now on. The future is ready at the first signal. A second one ends the process, except for
/// SIGHUP, which a terminal that closes may send twice.
fn stop_signal() -> Result<impl Future<Output = ()>> {
    let (mut interrupt, mut terminate) = (signal(SignalKind::interrupt())?, signal(SignalKind::terminate())?);
    let mut hang_up = if ignores_hang_ups() { None } else { Some(signal(SignalKind::hangup())?) };
    let (tell, told) = tokio::sync::oneshot::channel();
    tokio::spawn(async move {
        let mut next = async || tokio::select! { _ = interrupt.recv() => {}, _ = terminate.recv() => {} };
        tokio::select! { () = next() => {}, Some(()) = async { hang_up.as_mut()?.recv().await } => {} }
        let _ = tell.send(());
        next().await;
        std::process::exit(130);
    });
    Ok(async { _ = told.await })
}

async fn run(arguments: Arguments, access: Access) -> Result<()> {
    let cluster = Cluster::new(arguments.nodes, access.clone());
    match arguments.command {
        Command::Cluster(options) => local::run(&cluster, options, &arguments.access, stop_signal()?).await,
        Command::Serve { options, with_parent } => {
            rustix::process::set_parent_process_death_signal(with_parent.then_some(Signal::TERM))?;
            // Each file of a log stays open.
            let files = rustix::process::getrlimit(Resource::Nofile);
            let _ = rustix::process::setrlimit(
                Resource::Nofile,
                rustix::process::Rlimit { current: files.maximum, ..files },
            );
            node::serve(options, access, stop_signal()?).await
        }
        Command::Create(options) => create(&cluster, options, stop_signal).await,
        Command::Snapshot { volume, file } => snapshot::snapshot(&cluster, &volume, &file, stop_signal()?).await,
        Command::Resize { volume, size } => volumes::resize(&cluster, &volume, size).await,
        Command::List => volumes::list(&cluster).await,
        Command::Delete { volume, force } => volumes::delete(&cluster, &volume, force).await,
        Command::Nbd(options) => export(&cluster, options, stop_signal()?).await,
        Command::Status { watch: false } => status::status(&cluster).await,
        Command::Status { watch: true } => status::watch(&cluster).await,
        Command::Salvage { dir, volume, file, accept } => {
            salvage::salvage(&cluster, &dir, &volume, &file, &accept).await
        }
        Command::Verify { volume } => verify::verify(&cluster, &volume).await,
        Command::Replace { old, new, from } => {
            replace::replace(&cluster, &parse_address(&old).unwrap_or(old), &new, from.as_deref()).await
        }
    }
}

fn start(mut arguments: Arguments, adjust: Option<Adjust>) -> Result<()> {
    if let Command::Cluster(options) = &arguments.command {
        options.prepare(&mut arguments.access)?;
    }
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    // A host runs an export for each of its volumes.
    let is_client = !matches!(arguments.command, Command::Serve { .. });
    let dispatcher = LocalDispatcher::new(DispatcherConfig::default().short_rdma_queues(is_client))?;
    let access = Access { dispatcher: Some(dispatcher.handle()), adjust, ..Access::new(&arguments.access)? };
    runtime.block_on(dispatcher.run_on_tokio(run(arguments, access)))?
}

/// Runs the command in the process's arguments.
pub fn main(adjust: Option<Adjust>) -> ExitCode {
    let arguments = Arguments::parse();
    // openraft logs each heartbeat that fails, and ucrpc each stall of a busy machine. Commands report unreachable nodes themselves.
    let is_server = matches!(arguments.command, Command::Serve { .. } | Command::Nbd(_));
    let default = if is_server { "warn,ucblk=info,openraft=off,ucrpc_rpc::server::stopwatch=off" } else { "error" };
    let filter = EnvFilter::try_from_default_env().unwrap_or_else(|_| default.into());
    let log = tracing_subscriber::fmt().with_env_filter(filter).with_target(false).with_writer(std::io::stderr);
    // Its report of a failed write would panic once the terminal has closed.
    log.log_internal_errors(false).init();
    match start(arguments, adjust) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            let _ = writeln!(std::io::stderr(), "ucblk: {}", text::plain(&format!("{error:#}")));
            ExitCode::FAILURE
        }
    }
}

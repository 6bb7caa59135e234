//! `ucrpc`: the command line tool.
//!
//! Results go to stdout, everything else to stderr. [`exit`] has the exit codes.

#![forbid(unsafe_code)]
#![cfg_attr(not(feature = "full"), allow(dead_code, unused_imports, reason = "the other commands use it"))]

#[cfg(feature = "full")]
mod call;
mod compare;
#[cfg(feature = "full")]
mod doctor;
mod exit;
#[cfg(feature = "full")]
mod fabric;
mod measurement;
mod out;
mod peer;
mod perf;
mod plot;
#[cfg(feature = "full")]
mod press;
mod process;
#[cfg(feature = "full")]
mod servers;
#[cfg(feature = "full")]
mod shell;
#[cfg(feature = "full")]
mod target;
mod tls;
#[cfg(feature = "full")]
mod tunnel;
mod units;

use std::{io::IsTerminal, process::ExitCode};

use clap::{ArgAction, CommandFactory, Parser, Subcommand};
use exit::{Done, Exit, Failure};
use tracing_subscriber::{EnvFilter, layer::SubscriberExt, util::SubscriberInitExt};
use ucrpc::transport::__private::os;

/// Calls, measures and diagnoses RPC over RDMA, shared memory and TCP
#[derive(Parser)]
#[command(
    name = "ucrpc",
    version,
    long_version = version(),
    propagate_version = true,
    after_help = exit::HELP,
    after_long_help = exit::HELP
)]
struct Cli {
    /// Logs to stderr; -vv and -vvv log more, and RUST_LOG selects modules
    #[arg(short, long, global = true, action = ArgAction::Count)]
    verbose: u8,
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Measures latency, throughput and memory of ucrpc itself
    #[command(subcommand)]
    Perf(perf::Perf),
    /// Calls a service at a fixed rate and measures its latency
    #[cfg(feature = "full")]
    #[command(after_help = press::HELP)]
    Press(Box<press::Press>),
    /// Calls a method once, with JSON for request and response
    #[cfg(feature = "full")]
    #[command(after_help = call::HELP)]
    Call(call::Args),
    /// Shows the servers of a cluster: their state and latency, and which are near
    #[cfg(feature = "full")]
    #[command(after_help = servers::HELP)]
    Servers(servers::Args),
    /// Checks UCX and RDMA on this machine, and says how to fix what is wrong
    #[cfg(feature = "full")]
    #[command(after_help = doctor::HELP)]
    Doctor(doctor::Args),
    /// Checks and measures every host and rail of a cluster, and names the faulty ones
    #[cfg(feature = "full")]
    #[command(after_help = fabric::HELP)]
    Fabric(Box<fabric::Args>),
    /// Carries the TCP connections of any two programs over RDMA
    #[cfg(feature = "full")]
    #[command(after_help = tunnel::HELP)]
    Tunnel(tunnel::Args),
    /// Prints a completion script for your shell
    #[cfg(feature = "full")]
    #[command(after_help = shell::COMPLETIONS_HELP)]
    Completions(shell::Completions),
    /// Prints the manual page
    #[cfg(feature = "full")]
    Man(shell::Man),
}

impl Command {
    /// Why the command runs only on Linux, if it does.
    fn needs_linux(&self) -> Option<&'static str> {
        match self {
            Self::Perf(perf::Perf::Compare(_) | perf::Perf::Baseline { .. }) => Some("it pins its processes to CPUs"),
            #[cfg(feature = "full")]
            Self::Doctor(_) | Self::Fabric(_) => Some("it examines the RDMA devices and the kernel of this machine"),
            _ => None,
        }
    }
}

/// What `--version` prints after the name.
fn version() -> &'static str {
    let (package, wire) = (env!("CARGO_PKG_VERSION"), ucrpc::transport::WIRE_VERSION);
    format!("{package}\ncommit {}\nwire version {wire}", measure::COMMIT).leak()
}

fn main() -> ExitCode {
    let cli = match Cli::try_parse() {
        Ok(cli) => cli,
        Err(error) => return refuse(&error),
    };
    if let (false, Some(why)) = (os::IS_LINUX, cli.command.needs_linux()) {
        return Failure::new(Exit::Failed, format!("this command needs Linux, because {why}")).report();
    }

    log_to_stderr(&cli);
    let done = match &cli.command {
        Command::Perf(perf::Perf::Server(args)) => perf::server(args),
        Command::Perf(perf::Perf::Client(args)) => perf::client(args),
        Command::Perf(perf::Perf::Compare(args)) => compare::run(args),
        Command::Perf(perf::Perf::Baseline { args }) => perf::baseline(args),
        #[cfg(feature = "full")]
        Command::Press(args) => press::run(args),
        #[cfg(feature = "full")]
        Command::Call(args) => call::run(args),
        #[cfg(feature = "full")]
        Command::Servers(args) => servers::run(args),
        #[cfg(feature = "full")]
        Command::Doctor(args) => doctor::run(args),
        #[cfg(feature = "full")]
        Command::Fabric(args) => fabric::run(args),
        #[cfg(feature = "full")]
        Command::Tunnel(args) => tunnel::run(args),
        #[cfg(feature = "full")]
        Command::Completions(args) => shell::completions(args, Cli::command()),
        #[cfg(feature = "full")]
        Command::Man(args) => shell::man(args, Cli::command()),
    };
    match done {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => failure.report(),
    }
}

/// Prints what clap has to say. It quotes an argument that it does not understand, and that may be a name with a password.
fn refuse(error: &clap::Error) -> ExitCode {
    let (text, args) = (error.render().to_string(), std::env::args_os().filter_map(|arg| arg.into_string().ok()));
    let values =
        args.map(|arg| arg.split_once('=').filter(|_| arg.starts_with('-')).map_or(&*arg, |(_, it)| it).to_owned());
    let names = values.filter(|value| value.contains(':') && value.contains(['@', '?']));
    let hidden = names.fold(text.clone(), |text, name| text.replace(&name, &peer::without_secrets(&name)));
    if hidden == text {
        error.exit();
    }
    out::note(hidden.trim_end());
    ExitCode::from(Exit::Usage as u8)
}

fn log_to_stderr(cli: &Cli) {
    // Without -v, only the warnings about a cluster's list are shown.
    const QUIET: &str = "error,ucrpc_rpc::client::balance::endpoint=warn,ucrpc_names=warn";
    let level = [QUIET, "info", "debug", "trace"][usize::from(cli.verbose.min(3))];
    let filter = EnvFilter::try_from_default_env().unwrap_or_else(|_| EnvFilter::new(level));
    let log = tracing_subscriber::fmt::layer().with_ansi(std::io::stderr().is_terminal()).with_writer(std::io::stderr);
    // Otherwise it panics where a line cannot be written.
    let log = log.log_internal_errors(false);
    #[cfg(feature = "full")]
    if matches!(cli.command, Command::Servers(_) | Command::Fabric(_)) {
        return servers::log_and_count_typos(log, filter);
    }
    tracing_subscriber::registry().with(log).with(filter).init();
}

//! `ucrpc perf`: latency, throughput and memory of RPC and of the transport below it.

mod child;
mod client;
mod closed;
mod idle;
mod open;
mod remote;
mod run;
mod schedule;
mod server;
mod service;
mod session;
mod streams;
mod tasks;
#[cfg(feature = "full")]
pub(crate) mod verify;
mod wire;

pub(crate) use self::{
    client::{Client, run as client},
    closed::Caller,
    open::{Calls, OpenLoop, check_rate},
    schedule::Schedule,
    server::{Server, run as server},
    service::{PerfClient, PerfServer, Service, StatsRequest},
    session::{Side, connection_config, describe},
};
use crate::{
    Done,
    compare::Compare,
    exit::{Exit, Failure},
};

/// Commands of `perf`.
#[derive(clap::Subcommand)]
pub(crate) enum Perf {
    /// Serves `perf client`, `perf compare --addr` and `press` until it is stopped
    #[command(after_help = server::HELP)]
    Server(Server),
    /// Measures calls to a `perf server`: latency percentiles, throughput, CPU time of both sides
    #[command(after_help = client::HELP)]
    Client(Box<Client>),
    /// Compares the transports of this machine with baselines, or with --addr RDMA and TCP to another host
    ///
    /// Where it may, as root does, it runs with nice -10, so that other work disturbs it less.
    #[command(after_help = crate::compare::HELP)]
    Compare(Box<Compare>),
    /// One side of a baseline, for `perf compare`
    #[command(hide = true)]
    Baseline { args: Vec<String> },
}

/// Runs one side of a baseline.
pub(crate) fn baseline(args: &[String]) -> Done {
    let (name, done) = match &args.iter().map(String::as_str).collect::<Vec<_>>()[..] {
        ["perftest", address] => ("ucx_perftest", remote::exec_perftest(address)),
        args => ("bare socket", measure::run_socket(args)),
    };
    done.map_err(|error| Failure::new(Exit::Failed, format!("{name}: {error}")))
}

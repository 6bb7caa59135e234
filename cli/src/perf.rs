//! `ucrpc perf`: latency, throughput and memory of RPC and of the transport below it.

mod child;
mod client;
mod closed;
mod idle;
mod open;
mod options;
mod point;
mod run;
mod schedule;
mod server;
mod service;
mod session;
mod streams;
mod tasks;
mod wire;

pub(crate) use self::{
    child::{Description, Order},
    client::{Client, run as client},
    open::{OpenLoop, check_rate},
    options::{Mode, Wait, address, dispatcher, size},
    point::{Point, json, judge},
    schedule::Schedule,
    server::{Server, run as server},
    session::{Load, Side, describe},
};
use crate::{
    Done,
    compare::Compare,
    exit::{Exit, Failure},
};

/// Commands of `perf`.
#[derive(clap::Subcommand)]
pub(crate) enum Perf {
    /// Serves `perf client` and `press` until it is stopped
    #[command(after_help = server::HELP)]
    Server(Server),
    /// Measures calls to a `perf server`: latency percentiles, throughput, CPU time of both sides
    #[command(after_help = client::HELP)]
    Client(Box<Client>),
    /// Compares every transport that works on this machine with a baseline; needs no server
    #[command(after_help = crate::compare::HELP)]
    Compare(Compare),
    /// One side of a bare socket, for `perf compare`
    #[command(hide = true)]
    Baseline { args: Vec<String> },
}

/// Runs one side of a bare socket.
pub(crate) fn baseline(args: &[String]) -> Done {
    let args: Vec<&str> = args.iter().map(String::as_str).collect();
    measure::run_socket(&args).map_err(|error| Failure::new(Exit::Failed, format!("bare socket: {error}")))
}

//! The project's own commands, which `cargo xtask --help` lists.

#![forbid(unsafe_code)]

mod bindings;
mod book;
mod card;
mod demo;
mod dist;
mod dry_run;
mod filters;
mod install;
mod journal;
mod lean;
mod mutate;
mod need;
mod rdma_report;
mod rdma_vm;
mod report;
mod run;
mod shell;
mod steps;
mod stress;
mod test;
mod ucx;
mod verbs;
mod workspace;

use std::process::ExitCode;

use clap::{Parser, Subcommand};

#[derive(Parser)]
#[command(name = "cargo xtask", bin_name = "cargo xtask", about, long_about = None)]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Runs the tests, and prints a table of the results
    ///
    /// Exit codes: 0 all checks passed, 1 a check failed, 2 a required check could not run.
    Test(test::Args),
    /// Runs each matching test 50 times while its threads pause at seeded places, to find those that fail now and then
    Stress(stress::Args),
    /// Plants known faults in a copy of the sources, and fails if the tests miss one
    Mutate(mutate::Args),
    /// Checks that the filters of all steps match tests and that all mutations apply, without running any
    DryRun(dry_run::Args),
    /// Moves files over TCP, shared memory and RDMA, shows the fallback to TCP, and prints latencies
    Demo(demo::Args),
    /// Runs a command on a simulated RDMA card, at native speed and without root
    ///
    /// Exit codes: the command's own, or 1 if the card cannot run or has seen a fault, such as a dead key.
    Card(card::Args),
    /// Runs a command in a virtual machine that has RDMA devices (Soft-RoCE) and this machine's files
    ///
    /// Exit codes: the command's own, or 124 timeout, 125 the virtual machine failed, 126 wrong arguments or missing tools.
    RdmaVm(rdma_vm::Args),
    /// Runs the suites on an RDMA device of this host, and writes a report that has no key and no address
    ///
    /// Exit codes: 0 all cases passed, 1 a case failed, 2 the host has no device or no UCX.
    RdmaReport(rdma_report::Args),
    /// Regenerates ucx-sys/src/bindings.rs from the installed headers of UCX 1.13
    Bindings,
    /// Builds the manual as a web site with navigation and search, in target/book/html
    Book,
    /// Makes and checks the crates, wheels and archives of a release for this host's architecture, in target/dist
    Dist,
}

fn main() -> ExitCode {
    let result = match Cli::parse().command {
        Command::Test(args) => test::run(&args),
        Command::Stress(args) => stress::run(&args),
        Command::Mutate(args) => mutate::run(&args),
        Command::DryRun(args) => dry_run::run(&args),
        Command::Demo(args) => demo::run(&args),
        Command::Card(args) => card::run(&args),
        Command::RdmaVm(args) => rdma_vm::run(&args),
        Command::RdmaReport(args) => rdma_report::run(&args),
        Command::Bindings => bindings::run(),
        Command::Book => book::run(),
        Command::Dist => dist::run(),
    };
    match result {
        Ok(code) => code,
        Err(error) => {
            eprintln!("xtask: {error}");
            ExitCode::FAILURE
        }
    }
}

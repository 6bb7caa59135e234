//! The program of `cargo xtask demo`. It moves files between two processes over each transport, and then prints the latency of calls.
//!
//! Each case has new processes, because UCX and the simulated card apply to a whole process.

#![forbid(unsafe_code)]

mod case;
mod client;
mod error;
mod files;
mod outcome;
mod report;
mod server;
mod store;
mod tour;

use std::process::ExitCode;

use self::{case::Case, error::Result, tour::Card};

const USAGE: &str = "run `cargo xtask demo`, which passes `real`, `simulated COMMAND...` or `missing REASON`";

fn run(args: &[&str]) -> Result<()> {
    match args {
        ["real"] => tour::run(Card::Real),
        ["simulated", program, args @ ..] => tour::run(Card::Simulated { program, args }),
        ["missing", reason] => tour::run(Card::Missing { reason }),
        ["server", case] => server::run(Case::named(case)?),
        ["client", case, folder] => client::run(Case::named(case)?, folder.as_ref()),
        _ => Err(USAGE.into()),
    }
}

fn main() -> ExitCode {
    let args: Vec<String> = std::env::args().skip(1).collect();
    match run(&args.iter().map(String::as_str).collect::<Vec<_>>()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("demo: {error}");
            ExitCode::FAILURE
        }
    }
}

//! Times every interface of ucrpc next to the library that a user would pick instead. `benches/README.md` has the method.
//!
//! The `driver` chooses rows, starts processes and prints the report. Each of those processes is a `child`: this program again,
//! or the package `python/benches/wide`. The two halves share only `job` and `workload`.

#![forbid(unsafe_code)]

mod child;
mod driver;
mod job;
mod workload;

use std::{env, process::ExitCode};

use clap::Parser;

fn main() -> ExitCode {
    let result = match &env::args().skip(1).collect::<Vec<_>>()[..] {
        [flag, role] if flag == job::CHILD_FLAG => child::run(role).map(|()| ExitCode::SUCCESS),
        _ => driver::run(&driver::Options::parse()).map_err(Into::into),
    };
    result.unwrap_or_else(|error| child::fail(&*error))
}

//! `cargo xtask stress`: repeats tests while their threads pause at seeded places, which exposes what depends on scheduling.

mod args;
mod output;
mod pauses;
mod runner;
mod sites;

use std::{env, fs, io, path::Path, process::ExitCode};

pub(crate) use self::args::Args;
use crate::run::{self, Mode};

pub(crate) fn run(args: &Args) -> Result<ExitCode, String> {
    if let Some(program) = &args.program {
        return run_program(args, program).map_err(|error| format!("{}: {error}", program.display()));
    }
    if !args.no_pauses && !args.has_pauses() {
        eprintln!("xtask: pauses need x86-64, so the tests are only repeated");
    }

    let cargo = if args.raft { "cd raft && cargo test" } else { "cargo test --workspace" };
    let programs = match &args.test {
        Some(name) => &format!("--test {name}"),
        None if args.lib => "--lib",
        None => "--tests",
    };

    // As cargo's runner, this program starts again in the folder and with the variables that each test program expects. The build may
    // replace its file.
    let mut runner = vec![format!("/proc/{}/exe", std::process::id())];
    runner.extend(env::args().skip(1).filter(|arg| arg != "--").chain(["--program".to_owned()]));

    let line = format!(r#"{cargo} {programs} --no-fail-fast --config 'target."cfg(unix)".runner={runner:?}'"#);
    run::lines(&[&line], Mode::Foreground)?;
    Ok(ExitCode::SUCCESS)
}

fn run_program(args: &Args, program: &Path) -> io::Result<ExitCode> {
    // The loader splits LD_PRELOAD at spaces, which the path of a clone may have.
    let folder = env::temp_dir().join(format!("ucrpc-stress-{}", std::process::id()));
    fs::create_dir(&folder)?;
    let has_passed = runner::run(args, program, &folder);
    fs::remove_dir_all(folder)?;
    Ok(if has_passed? { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

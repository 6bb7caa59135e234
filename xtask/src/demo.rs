//! `cargo xtask demo`: finds a card for the program in `xtask/demo/`, and runs it. With options, it compares all transports instead.

use std::{
    io::{self, Write},
    path::PathBuf,
    process::{Command, ExitCode},
};

use crate::{
    card,
    install::install,
    need::{ANY_UCX, UCX_UTILS, VERBS_UCX},
    rdma_report::has_active_port,
    run::{self, Mode},
    shell::command,
    ucx, verbs,
    workspace::root,
};

const NO_VERBS: &str = "RDMA needs a UCX with verbs, and their headers: apt-get install libucx0 libibverbs-dev.";
const CHOSEN_WITHOUT_VERBS: &str =
    "RDMA needs a UCX with verbs, and UCRPC_UCX_LIBRARY names none. Correct or unset that variable.";
const NEXT_STEP: &str = "For throughput, more transports and their baselines, run `cargo xtask demo -- --size 64,4k,1M`.\n\
                         It builds the command-line tool first, which takes some minutes.";

/// Arguments of `cargo xtask demo`.
#[derive(clap::Args)]
pub(crate) struct Args {
    /// Does not download UCX or the headers of libibverbs
    #[arg(long)]
    no_install: bool,
    /// Uses the simulated RDMA card, even if this host has a real one
    #[arg(long, conflicts_with = "more")]
    simulate: bool,
    /// The tests pass their own build of the program
    #[arg(long, hide = true, conflicts_with = "more")]
    program: Option<PathBuf>,
    /// Runs `ucrpc perf compare --quick` with these options instead, for example: -- --size 64,4k,1M --svg compare.svg
    #[arg(last = true)]
    more: Vec<String>,
}

pub(crate) fn run(args: &Args) -> Result<ExitCode, String> {
    if args.more.is_empty() { move_files(args) } else { compare(args) }
}

fn move_files(args: &Args) -> Result<ExitCode, String> {
    let is_real = !args.simulate && has_active_port();
    let needs = if is_real { &[VERBS_UCX] } else { card::NEEDS };
    // A download never replaces the UCX that the user has chosen.
    let is_chosen_without_verbs = ucx::is_chosen() && !verbs::has_ucx();
    if !args.no_install && !is_chosen_without_verbs {
        install(needs);
    }

    let mut demo = match &args.program {
        Some(program) => command(program),
        None => build("-p demo", "demo")?,
    };
    if is_chosen_without_verbs {
        demo.args(["missing", CHOSEN_WITHOUT_VERBS]);
    } else if needs.iter().any(|need| !need.is_met()) {
        demo.args(["missing", NO_VERBS]);
    } else if is_real {
        demo.arg("real").envs(verbs::variables());
    } else {
        let xtask = std::env::current_exe().map_err(|e| format!("cannot find xtask: {e}"))?;
        // Under this limit, UCX's queues are small, and it starts much faster.
        demo.arg("simulated").arg(xtask).args(["card", "--no-install", "prlimit", "--memlock=1073741824"]);
    }

    print_line("");
    let code = exit_code(&mut demo)?;
    print_line(&format!("\n{NEXT_STEP}"));
    Ok(code)
}

fn compare(args: &Args) -> Result<ExitCode, String> {
    if !args.no_install {
        install(&[ANY_UCX]);
    }
    // This builds only what `ucrpc perf` needs.
    let mut ucrpc = build("-p ucrpc-cli --no-default-features", "ucrpc")?;

    let mut words = vec!["perf", "compare", "--quick"];
    words.extend(args.more.iter().map(String::as_str).filter(|word| *word != "--quick"));
    print_line(&format!("\n$ ucrpc {}", words.join(" ")));
    let code = exit_code(ucrpc.args(&words))?;
    if code != ExitCode::SUCCESS {
        return Ok(code);
    }

    for need in [ANY_UCX, UCX_UTILS].into_iter().filter(|need| !need.is_met()) {
        print_line(&format!("\nfor more figures: {}", need.remedy()));
    }
    print_line("\nfor figures to publish, run `cargo install --path cli`, and `ucrpc perf compare` without --quick");
    Ok(code)
}

/// Unlike `println!`, this does not panic when a reader such as `head` has left.
fn print_line(text: &str) {
    let _ = writeln!(io::stdout(), "{text}");
}

/// Builds with these options of cargo, and returns the command that runs the program.
fn build(options: &str, program: &str) -> Result<Command, String> {
    let line = format!("cargo build --profile demo {options} --target-dir target");
    run::lines(&[&line], Mode::Foreground).map_err(|_| format!("{program} does not build"))?;
    Ok(command(root().join("target/demo").join(program)))
}

fn exit_code(command: &mut Command) -> Result<ExitCode, String> {
    let status = command.status().map_err(|e| format!("cannot start {:?}: {e}", command.get_program()))?;
    Ok(if status.success() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

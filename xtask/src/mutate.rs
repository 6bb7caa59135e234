//! `cargo xtask mutate`: plants one fault at a time in a copy of the sources, and expects a test to find it.

mod copy;
mod mutation;
mod table;

use std::process::ExitCode;

use self::mutation::Mutation;
pub(crate) use self::table::MUTATIONS;

/// Arguments of `cargo xtask mutate`.
#[derive(clap::Args)]
pub(crate) struct Args {
    /// Plants the faults of raft/ instead of the others. Their tests need root
    #[arg(long, conflicts_with = "names")]
    raft: bool,
    /// How often the tests run with each fault. They must find it every time
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..))]
    runs: u32,
    /// Plants only these faults
    #[arg(value_name = "NAME", value_parser = MUTATIONS.iter().map(|it| it.name).collect::<Vec<_>>())]
    names: Vec<String>,
}

impl Args {
    fn chooses(&self, mutation: &Mutation) -> bool {
        if self.names.is_empty() {
            return mutation.is_of_raft() == self.raft;
        }
        self.names.iter().any(|name| name == mutation.name)
    }
}

pub(crate) fn run(args: &Args) -> Result<ExitCode, String> {
    let mut missed = Vec::new();
    for mutation in MUTATIONS.iter().filter(|mutation| args.chooses(mutation)) {
        let finds = mutation.count_finds(args.runs)?;
        println!("-- {}: found in {finds} of {} runs", mutation.name, args.runs);
        if finds < args.runs {
            missed.push(mutation.name);
        }
    }

    if !missed.is_empty() {
        return Err(format!("the tests have missed {}", missed.join(", ")));
    }
    Ok(ExitCode::SUCCESS)
}

//! The command: chooses rows, has them measured, and prints the report.

mod family;
mod lab;
mod python;
mod report;
mod rounds;
mod rows;

use std::process::ExitCode;

use self::{lab::Lab, rows::Row};

/// Times ucrpc next to its peers, and prints the comparisons with the worst first.
#[derive(clap::Parser)]
pub(crate) struct Options {
    /// Selects the rows whose names contain one of these words [default: all but those named "extra"]
    #[arg(value_name = "WORD")]
    words: Vec<String>,
    /// Leaves out the rows whose names contain this word. It may be repeated
    #[arg(long, value_name = "WORD")]
    skip: Vec<String>,
    /// How often each side of a row is measured
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u16).range(1..))]
    rounds: u16,
    /// The length of a measurement, which follows a warm-up of a quarter of that
    #[arg(long, default_value_t = 200, value_parser = clap::value_parser!(u64).range(1..=60_000))]
    millis: u64,
    /// Decides the sizes and counts of each row [default: a random one]
    #[arg(long)]
    seed: Option<u32>,
    /// Prints the selected rows with their drawn sizes, and measures nothing
    #[arg(long)]
    list: bool,
}

impl Options {
    fn selects(&self, row: &Row) -> bool {
        let has_any = |words: &[String]| words.iter().any(|word| row.name.contains(word));
        let is_wanted = if self.words.is_empty() { !row.is_extra() } else { has_any(&self.words) };
        is_wanted && !has_any(&self.skip)
    }
}

/// Runs the command. The exit code is a failure if any measurement has failed.
pub(crate) fn run(options: &Options) -> Result<ExitCode, String> {
    let seed = options.seed.unwrap_or_else(|| fastrand::u32(..1_000_000));
    let rows: Vec<Row> =
        rows::all().into_iter().filter(|row| options.selects(row)).map(|row| row.drawn(seed)).collect();
    if rows.is_empty() {
        return Err("no row is selected; --list prints their names".to_owned());
    }
    if options.list {
        println!("Seed {seed}.\n\n| row | drawn |\n|---|---|");
        rows.iter().for_each(|row| println!("| {} | {} |", row.name, row.workload));
        return Ok(ExitCode::SUCCESS);
    }

    let Options { rounds, millis, .. } = *options;
    let (commit, cores) = (measure::COMMIT, measure::allowed_cpus().len());
    println!("Commit {commit} on {cores} cores, with `--seed {seed} --rounds {rounds} --millis {millis}`.\n");
    let lab = Lab::new(millis).map_err(|error| format!("cannot prepare the measurements: {error}"))?;
    if rows.iter().any(|row| row.family.needs_python()) {
        // A build between two measurements would disturb the second. The rows of Python report a failure.
        let _ = lab.python();
    }
    let comparisons = rounds::compare(&lab, &rows, rounds.into());
    print!("{}", report::render(&comparisons));
    Ok(if comparisons.iter().all(|it| it.outcome.is_ok()) { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

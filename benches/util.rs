//! Command line and header, which all benchmarks share.

use std::{path::PathBuf, time::Duration};

use measure::{Cpus, Machine};

/// The options on the command line.
pub(crate) struct Options {
    /// How often everything is measured.
    pub(crate) rounds: usize,
    /// How long each measurement takes, without its warm-up.
    pub(crate) time: Duration,
    /// Words of which a row's name must contain one. Empty selects all rows.
    pub(crate) filters: Vec<String>,
    /// The sides of the rows with real traffic. Empty selects all.
    pub(crate) sides: Vec<String>,
    /// The folder for charts.
    pub(crate) svg: Option<PathBuf>,
}

impl Options {
    /// Parses `[--rounds N] [--millis N] [--svg FOLDER] [--sides SIDE,..] [FILTER..]`.
    pub(crate) fn from_args() -> Self {
        let mut options =
            Self { rounds: 5, time: Duration::from_millis(200), filters: Vec::new(), sides: Vec::new(), svg: None };
        let mut args = std::env::args().skip(1);
        while let Some(arg) = args.next() {
            if arg == "--svg" {
                options.svg = Some(args.next().expect("--svg needs a folder").into());
                continue;
            }
            if arg == "--sides" {
                options.sides = args.next().expect("--sides needs names").split(',').map(str::to_owned).collect();
                continue;
            }
            let mut number = |what: &str| -> u64 {
                let value = args.next().unwrap_or_default();
                value.parse().unwrap_or_else(|_| panic!("{what} needs a number, not {value:?}"))
            };
            match arg.as_str() {
                // Cargo adds this.
                "--bench" => {}
                "--rounds" => options.rounds = number("--rounds").max(1) as usize,
                "--millis" => options.time = Duration::from_millis(number("--millis").max(20)),
                _ => options.filters.push(arg),
            }
        }
        options
    }

    /// Returns true if the command line selects this row.
    pub(crate) fn selects(&self, name: &str) -> bool {
        self.filters.is_empty() || self.filters.iter().any(|filter| name.contains(filter))
    }

    /// Raises the priority, and prints where and how the benchmark runs.
    pub(crate) fn start(&self, what: &str) -> Machine {
        let cpus = Cpus::choose();
        assert!(!cpus.is_shared(), "benchmarks need two CPUs");
        let machine = Machine::look(cpus, measure::raise_priority());
        println!("# {what}\n{machine}");
        println!("rounds   {} of {} ms", self.rounds, self.time.as_millis());
        machine
    }
}

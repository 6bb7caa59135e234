//! Measures the commits per second of three openraft processes, over ucrpc and over tonic. README.md explains the method.

mod grpc;
#[path = "../../openraft/tests/raft/log.rs"]
mod log;
mod machine;
mod node;
#[path = "../../openraft/src/pacing.rs"]
mod pacing;

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader};
use std::process::{Child, Command, ExitCode, Stdio};
use std::time::Duration;

use node::{Node, Outcome};

const USAGE: &str = "usage: raft-bench [--rounds 5] [--millis 700] [--sizes 256,1048576] \
                     [--networks tonic,tcp,shm,ucx] [--settings default,on-runtime,one-thread] \
                     [--writes batched|direct]";

struct Plan {
    rounds: usize,
    millis: u64,
    sizes: Vec<usize>,
    networks: Vec<String>,
    settings: Vec<String>,
    writes: String,
}

impl Plan {
    fn parse(arguments: &[String]) -> Option<Self> {
        let names = |list: &str, known: &[&str]| {
            list.split(',').map(|name| known.contains(&name).then(|| name.to_owned())).collect::<Option<_>>()
        };
        let mut values = BTreeMap::from([
            ("--rounds", "5"),
            ("--millis", "700"),
            ("--sizes", "256,1048576"),
            ("--networks", "tonic,tcp,shm,ucx"),
            ("--settings", "default,on-runtime,one-thread"),
            ("--writes", "batched"),
        ]);
        for pair in arguments.chunks(2) {
            *values.get_mut(pair[0].as_str())? = pair.get(1)?;
        }
        let size = |size: &str| size.parse().ok().filter(|size| (1..=16 << 20).contains(size));
        Some(Self {
            rounds: values["--rounds"].parse().ok().filter(|rounds| *rounds > 0)?,
            millis: values["--millis"].parse().ok().filter(|millis| *millis > 0)?,
            sizes: values["--sizes"].split(',').map(size).collect::<Option<_>>()?,
            networks: names(values["--networks"], &["tonic", "tcp", "shm", "ucx"])?,
            settings: names(values["--settings"], &["default", "one-thread", "on-runtime"])?,
            writes: ["batched", "direct"].into_iter().find(|name| *name == values["--writes"])?.to_owned(),
        })
    }
}

/// A node's process, which is killed if a run fails.
struct Process(Child);

impl Process {
    /// Returns the process and the line that it prints.
    fn start(row: &Row, millis: u64, id: u64, followers: &[String]) -> Outcome<(Self, String)> {
        let mut command = Command::new(std::env::current_exe()?);
        command.args(["node", row.network, row.setting, row.writes]);
        command.args([row.size as u64, millis, id].map(|number| number.to_string())).args(followers);
        let mut process = Self(command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?);
        let line = BufReader::new(process.0.stdout.take().expect("it is piped")).lines().next();
        Ok((process, line.ok_or_else(|| format!("node {id} has failed over {}", row.network))??))
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

struct Row<'a> {
    size: usize,
    setting: &'a str,
    network: &'a str,
    writes: &'a str,
    /// In ascending order.
    rates: Vec<f64>,
}

impl Row<'_> {
    fn measure(&mut self, millis: u64) -> Outcome {
        let (first, first_address) = Process::start(self, millis, 1, &[])?;
        let (second, second_address) = Process::start(self, millis, 2, &[])?;
        let (leader, rate) = Process::start(self, millis, 0, &[first_address, second_address])?;
        // The leader ends last, because the followers check its connections.
        for mut process in [first, second, leader] {
            if !process.0.wait()?.success() {
                return Err(format!("a node has failed over {}", self.network).into());
            }
        }
        self.rates.push(rate.parse()?);
        self.rates.sort_by(f64::total_cmp);
        Ok(())
    }

    fn median(&self) -> f64 {
        (self.rates[(self.rates.len() - 1) / 2] + self.rates[self.rates.len() / 2]) / 2.0
    }
}

fn print(rows: &[Row]) {
    println!("| entry | setting | network | commits/s | lowest | highest | to tonic | to tonic's best setting |");
    println!("|---|---|---|---:|---:|---:|---:|---:|");
    for row in rows {
        let tonic = rows.iter().filter(|other| other.network == "tonic" && other.size == row.size);
        let setting = if row.setting == "on-runtime" { "default" } else { row.setting };
        let same = tonic.clone().find(|other| other.setting == setting).map(Row::median);
        let ratio = |other: Option<f64>| other.map_or_else(String::new, |other| format!("{:.2}", row.median() / other));
        let (same, best) = (ratio(same), ratio(tonic.map(Row::median).max_by(f64::total_cmp)));
        let Row { size, setting, network, rates, .. } = row;
        let size = if size % (1 << 20) == 0 { format!("{} MiB", size >> 20) } else { format!("{size} B") };
        let (median, lowest, highest) = (row.median(), rates[0], rates[rates.len() - 1]);
        println!("| {size} | {setting} | {network} | {median:.0} | {lowest:.0} | {highest:.0} | {same} | {best} |");
    }
}

fn compare(plan: &Plan) -> Outcome {
    let mut rows = Vec::new();
    for &size in &plan.sizes {
        for setting in &plan.settings {
            // tonic's handlers always run on the runtime.
            let networks = plan.networks.iter().filter(|network| *network != "tonic" || setting != "on-runtime");
            rows.extend(networks.map(|network| Row {
                size,
                setting,
                network,
                writes: &plan.writes,
                rates: Vec::new(),
            }));
        }
    }
    for round in 1..=plan.rounds {
        eprintln!("round {round} of {}", plan.rounds);
        rows.iter_mut().try_for_each(|row| row.measure(plan.millis))?;
    }
    print(&rows);
    Ok(())
}

fn run(arguments: &[String]) -> Outcome {
    match arguments {
        [command, network, setting, writes, size, millis, id, followers @ ..] if command == "node" => {
            let duration = Duration::from_millis(millis.parse()?);
            let is_batched = writes == "batched";
            Node { network, setting, is_batched, size: size.parse()?, duration, id: id.parse()?, followers }.main()
        }
        _ => compare(&Plan::parse(arguments).ok_or(USAGE)?),
    }
}

fn main() -> ExitCode {
    let result = run(&std::env::args().skip(1).collect::<Vec<_>>());
    result.inspect_err(|error| eprintln!("{error}")).map_or(ExitCode::FAILURE, |()| ExitCode::SUCCESS)
}

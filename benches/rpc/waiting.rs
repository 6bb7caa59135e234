//! The waiting table: the default way to wait next to `Event` and `Busy`, on machines that are short of cores.
//!
//! `UCRPC_BENCH_OTHER` may name one more program for the rows over TCP. It takes the command line of `benches/peers`, and
//! prints the figures `rate`, `client` and `server`.

use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
    sync::atomic::{AtomicBool, Ordering::Relaxed},
    time::Duration,
};

use measure::{Cpus, Figures, Worker, median, number, rate_name};

use crate::{
    echo::{Load, Way},
    pair::{CPU, WAIT, role},
    util::Options,
};

#[derive(Clone, Copy, PartialEq)]
enum Machine {
    OneCore,
    TwoCores,
    /// As in a container: any core, but the time of one.
    Quota,
    /// Other threads spin on all cores but one, and the system places everybody.
    Neighbour,
}

/// Measures and prints the rows that the options select.
pub(crate) fn run(options: &Options) {
    let machines = [
        ("one free core", Machine::OneCore),
        ("two cores", Machine::TwoCores),
        ("a quota of one CPU", Machine::Quota),
        ("a busy neighbour", Machine::Neighbour),
    ];
    let loads = [
        ("TCP", Way::Tcp, Load::ONE),
        ("TCP, 64 callers", Way::Tcp, Load::MANY),
        ("TCP, 64 KiB", Way::Tcp, Load { size: 64 << 10, ..Load::ONE }),
        ("shared memory", Way::SharedMemory, Load::ONE),
        ("UCX", Way::Ucx, Load::ONE),
    ];
    let other = std::env::var("UCRPC_BENCH_OTHER").ok();
    let mut heading = Some(
        "| calls of 64 B; CPU time of both sides for each | default | `Event` | `Busy` | other |\n|---|---:|---:|---:|---:|",
    );
    for ((place, machine), (what, way, load)) in
        machines.into_iter().flat_map(|machine| loads.map(|load| (machine, load)))
    {
        if !options.selects(&format!("waiting: {place}, {what}")) {
            continue;
        }
        let mut sides = vec![("default", None), ("sleep", None), ("spin", None)];
        sides.extend(other.as_deref().filter(|_| matches!(way, Way::Tcp)).map(|program| ("", Some(program))));
        let round = |_| sides.iter().map(|side| measure(machine, *side, way, load, options.time)).collect();
        let rounds: Vec<Vec<_>> = (0..options.rounds).map(round).collect();
        let cells: Vec<_> = (0..sides.len()).map(|side| cell(rounds.iter().map(|round| &round[side]))).collect();
        heading.take().inspect(|heading| println!("{heading}"));
        println!("| {place}, {what} | {} |", cells.join(" | "));
    }
}

fn cell<'a>(rounds: impl Iterator<Item = &'a Result<Figures, String>>) -> String {
    let rounds: Vec<_> = match rounds.map(Result::as_ref).collect() {
        Ok(rounds) => rounds,
        Err(error) => return format!("not measured: {error}"),
    };
    let of = |figure: fn(&&Figures) -> f64| median(&rounds.iter().map(figure).collect::<Vec<_>>()).unwrap_or_default();
    // The CPU times are seconds for 100,000 calls.
    format!("{}/s; {} us", rate_name(of(|all| all["rate"])), number(of(|all| (all["client"] + all["server"]) * 10.0)))
}

fn measure(
    machine: Machine,
    (wait, other): (&str, Option<&str>),
    way: Way,
    load: Load,
    time: Duration,
) -> Result<Figures, String> {
    let (cpus, quota) = (Cpus::choose(), (machine == Machine::Quota).then(Quota::new).transpose()?);
    let start = |ours: &[&str], theirs: &[&str], cpu: usize| {
        let mut command = other.map_or_else(|| role(ours), Command::new);
        command.args(other.map_or(&[][..], |_| theirs));
        if let Some(quota) = &quota {
            command = quota.around(&command);
        }
        match machine {
            Machine::OneCore => command.env(CPU, cpus.server.to_string()),
            Machine::TwoCores => command.env(CPU, cpu.to_string()),
            Machine::Quota | Machine::Neighbour => command.env_remove(CPU),
        };
        Worker::start(command.env(WAIT, wait))
    };
    let mut server = start(&["rpc", "serve", &way.listen()], &["serve", "other"], cpus.server)?;
    let address = server.line(Duration::ZERO)?;
    let ([size, connections, in_flight], millis) = (load.words(), time.as_millis().to_string());
    let is_over = AtomicBool::new(machine != Machine::Neighbour);
    std::thread::scope(|scope| {
        for _ in 1..std::thread::available_parallelism().map_or(2, usize::from) {
            scope.spawn(|| {
                while !is_over.load(Relaxed) {
                    std::hint::spin_loop()
                }
            });
        }
        let ours = ["rpc", "rate", &address, &millis, &size, &connections, &in_flight];
        let theirs = ["rate", "other", &address, &size, &millis, &connections, &in_flight];
        let figures = start(&ours, &theirs, cpus.client).and_then(|mut client| client.answer(time));
        is_over.store(true, Relaxed);
        figures
    })
}

/// A control group below our own, whose processes together get the time of one CPU.
struct Quota(PathBuf);

impl Quota {
    fn new() -> Result<Self, String> {
        let groups = fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
        let own = |controller| {
            let mut groups = groups.lines().filter_map(|line| line.split_once(':')?.1.split_once(":/"));
            groups.find(|(names, _)| names.split(',').any(|name| name == controller)).map(|(_, path)| path)
        };
        let (root, own, file) = match own("cpu") {
            Some(own) => ("/sys/fs/cgroup/cpu", own, "cpu.cfs_quota_us"),
            None => ("/sys/fs/cgroup", own("").unwrap_or_default(), "cpu.max"),
        };
        let quota = Self(Path::new(root).join(own).join(format!("ucrpc-bench-{}", std::process::id())));
        // Microseconds, of the default period of as many.
        let made = fs::create_dir(&quota.0).and_then(|()| fs::write(quota.0.join(file), "100000"));
        made.map(|()| quota).map_err(|error| format!("no control group: {error}"))
    }

    fn around(&self, inner: &Command) -> Command {
        let mut command = Command::new("sh");
        command.args(["-c", r#"echo $$ > "$0/cgroup.procs" && exec "$@""#]).arg(&self.0);
        command.arg(inner.get_program()).args(inner.get_args());
        command
    }
}

impl Drop for Quota {
    fn drop(&mut self) {
        let _ = fs::remove_dir(&self.0);
    }
}

//! Repeats the tests of one program, each run in a process of its own.

use std::{
    collections::BTreeSet,
    fs,
    hash::{BuildHasher, BuildHasherDefault, DefaultHasher},
    io,
    path::Path,
    process::{Command, Stdio},
    sync::atomic::{AtomicUsize, Ordering::Relaxed},
    time::Instant,
};

use super::{args::Args, output::output, pauses::Pauses};

/// A run that takes longer hangs. It is ended with all its processes.
const TIMEOUT: &str = "300s";

#[derive(Default)]
struct Test {
    name: String,
    runs: AtomicUsize,
    failures: AtomicUsize,
    pauses: AtomicUsize,
}

struct Runner<'a> {
    args: &'a Args,
    program: &'a Path,
    folder: &'a Path,
    pauses: Option<Pauses>,
    tests: Vec<Test>,
    began: Instant,
    next_run: AtomicUsize,
}

/// Returns true if all runs have passed. `folder` is for temporary files.
pub(super) fn run(args: &Args, program: &Path, folder: &Path) -> io::Result<bool> {
    let mut tests: Vec<_> = list(args, program)?.into_iter().map(|name| Test { name, ..Test::default() }).collect();
    if tests.is_empty() {
        return Ok(true);
    }
    // If the time is too short for all of them, each seed takes others.
    tests.sort_by_key(|test| mix(args.seed, &test.name));

    let pauses = args.has_pauses().then(|| Pauses::prepare(program, folder)).transpose()?;
    let runner = &Runner { args, program, folder, pauses, tests, began: Instant::now(), next_run: 0.into() };
    std::thread::scope(|scope| {
        let jobs: Vec<_> = (0..args.jobs.get()).map(|_| scope.spawn(|| runner.work())).collect();
        jobs.into_iter().try_for_each(|job| job.join().expect("a job does not panic"))
    })?;

    let mut left_out = 0;
    for Test { name, runs, failures, pauses } in &runner.tests {
        match [runs, failures, pauses].map(|count| count.load(Relaxed)) {
            [0, ..] => left_out += 1,
            [runs, 0, pauses] => println!("test {name} ... ok, {runs} times with {pauses} pauses"),
            [runs, failures, _] => println!("test {name} ... FAILED, {failures} of {runs} times"),
        }
    }
    if left_out > 0 {
        println!("{left_out} tests have not run, because the time was over");
    }
    Ok(runner.tests.iter().all(|test| test.failures.load(Relaxed) == 0))
}

fn list(args: &Args, program: &Path) -> io::Result<BTreeSet<String>> {
    let list = |flags: &[&str]| -> io::Result<BTreeSet<_>> {
        let lines = output(Command::new(program).args(flags).args(&args.filter))?;
        Ok(lines.lines().filter_map(|line| line.strip_suffix(": test")).map(str::to_owned).collect())
    };
    let ignored = list(&["--list", "--ignored"])?;
    Ok(if args.ignored { ignored } else { &list(&["--list"])? - &ignored })
}

fn mix(seed: u64, name: &str) -> u64 {
    BuildHasherDefault::<DefaultHasher>::default().hash_one((seed, name))
}

impl Runner<'_> {
    fn work(&self) -> io::Result<()> {
        loop {
            let run = self.next_run.fetch_add(1, Relaxed);
            let round = (run / self.tests.len()) as u64;
            let is_late = self.args.seconds.is_some_and(|seconds| self.began.elapsed().as_secs() >= seconds);
            if is_late || round >= self.args.runs.get().into() {
                return Ok(());
            }
            self.run_once(run, &self.tests[run % self.tests.len()], self.args.seed.wrapping_add(round))?;
        }
    }

    /// Prints a test's first failure in full.
    fn run_once(&self, run: usize, test: &Test, seed: u64) -> io::Result<()> {
        // Unlike a pipe, a file does not make us wait for a process that the test has left behind.
        let [printed, log] = ["printed", "log"].map(|kind| self.folder.join(format!("{kind}.{run}")));
        let file = fs::File::create(&printed)?;
        let mut command = Command::new("timeout");
        command.args(["--verbose", "--kill-after=5s", TIMEOUT]).arg(self.program);
        command.args(["--include-ignored", "--exact", &test.name]);
        command.stdin(Stdio::null()).stdout(file.try_clone()?).stderr(file);
        if let Some(pauses) = &self.pauses {
            pauses.attach(&mut command, mix(seed, &test.name), &log)?;
        }

        let status = command.status()?;
        let pauses = self.pauses.as_ref().map_or(Ok(Vec::new()), |pauses| pauses.read(&log))?;
        test.runs.fetch_add(1, Relaxed);
        test.pauses.fetch_add(pauses.len(), Relaxed);

        if !status.success() {
            let mut report = format!("{} has failed with --seed {seed} ({status})", test.name);
            if test.failures.fetch_add(1, Relaxed) == 0 {
                let printed = String::from_utf8_lossy(&fs::read(&printed)?).into_owned();
                report += &format!("\n{printed}{} pauses:\n{}", pauses.len(), pauses.join("\n"));
            }
            println!("{}", report.replace('\n', "\n    "));
        }
        _ = fs::remove_file(log);
        fs::remove_file(printed)
    }
}

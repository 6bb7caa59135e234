//! Makes one measurement, with new processes.

use std::{
    cell::OnceCell,
    fs, io,
    process::Command,
    time::{Duration, Instant},
};

use measure::{Figures, Tally, Worker, this_program};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tempfile::TempDir;
use testkit::certs::Authority;

use super::{
    family::{Pairing, Plan},
    python::Venv,
};
use crate::{
    job::{
        AUTHORITY_FILE, CERTIFICATE_FILE, CHILD_FLAG, Client, DATA_FILE, Job, KEY_FILE, Role, Runtime, Server, Sockets,
        Timing,
    },
    workload::{Work, Workload},
};

/// The figure with the calls or messages in a second.
pub(super) const RATE: &str = "rate";
/// The figure with the 99th percentile of a step's time.
pub(super) const P99: &str = "p99_us";
/// The figure with the CPU time of all processes for one call or message.
pub(super) const CPU: &str = "cpu_us";

/// The limit of open files that the rows with the most connections need.
const OPEN_FILES: u64 = 32_768;
/// How long a client may take to connect, on top of the timeout that [`Worker`] has for every answer.
const CONNECTING: Duration = Duration::from_secs(15);
/// How often a measurement of start-up runs its program at least.
const FEWEST_STARTS: u64 = 3;

/// What all measurements share.
pub(super) struct Lab {
    /// The working directory of all children.
    folder: TempDir,
    millis: u64,
    python: OnceCell<Result<Venv, String>>,
}

impl Lab {
    /// Writes the certificates, and raises the limit of open files as far as is needed and allowed.
    pub(super) fn new(millis: u64) -> io::Result<Self> {
        let limit = getrlimit(Resource::Nofile);
        let current = Some(limit.maximum.map_or(OPEN_FILES, |maximum| maximum.min(OPEN_FILES)));
        setrlimit(Resource::Nofile, Rlimit { current, ..limit })?;

        let (folder, authority) = (tempfile::tempdir()?, Authority::new("wide"));
        let issued = authority.issue(&[]);
        fs::write(folder.path().join(AUTHORITY_FILE), authority.pem())?;
        fs::write(folder.path().join(CERTIFICATE_FILE), issued.certificate)?;
        fs::write(folder.path().join(KEY_FILE), issued.key)?;
        Ok(Self { folder, millis, python: OnceCell::new() })
    }

    /// Returns Python's environment, which the first call brings up to date.
    pub(super) fn python(&self) -> Result<&Venv, String> {
        self.python.get_or_init(Venv::prepare).as_ref().map_err(String::clone)
    }

    /// Returns the figures [`RATE`], [`P99`] and [`CPU`].
    pub(super) fn measure(&self, plan: Plan, workload: Workload) -> Result<Figures, String> {
        let timing = match plan {
            Plan::Calls(pairing) => self.time_calls(pairing, workload),
            Plan::UcrpcReadme => self.time_starts(self.command(&Role::UcrpcReadme)?),
            Plan::TonicReadme => self.time_starts(self.command(&Role::TonicReadme)?),
            Plan::Import(module) => self.time_starts(self.python()?.importing(module)),
        }?;
        let count = timing.count as f64;
        let figures = [(RATE, count / timing.seconds), (P99, timing.p99_us), (CPU, timing.cpu_seconds * 1e6 / count)];
        Ok(figures.map(|(name, value)| (name.to_owned(), value)).into())
    }

    /// Runs a client against its servers. The CPU time of the result includes theirs.
    fn time_calls(&self, pairing: Pairing, mut workload: Workload) -> Result<Timing, String> {
        if pairing.without_codec {
            workload.codec = None;
        }
        self.write_data(workload.file_len).map_err(|error| format!("cannot write the file of data: {error}"))?;
        let backend = match workload.work {
            Work::Proxy => Some(pairing.server),
            Work::Socket => Some((Server::Sockets(Sockets::Tokio), Runtime::CurrentThread)),
            _ => None,
        };

        // Each process calls the one that was started before it.
        let (mut servers, mut targets) = (Vec::new(), Vec::new());
        for program in backend.into_iter().chain([pairing.server]) {
            let mut server = self.start(&mut self.command(&Role::Server(self.job(program, workload, targets)))?)?;
            targets = server.answer(Duration::ZERO).map_err(|error| format!("server: {error}"))?;
            servers.push(server);
        }
        let job = self.job(pairing.client, workload, targets);
        let length = job.length();
        let mut client = self.start(&mut self.command(&Role::Client(job))?)?;

        // If a server has ended, its last words explain the client's error.
        let explain = |error, servers: &mut [Worker]| cpu_seconds(servers).err().unwrap_or(format!("client: {error}"));
        client.line(CONNECTING + length).map_err(|error| explain(error, &mut servers))?;
        let before = cpu_seconds(&mut servers)?;
        let mut timing: Timing = client.ask(&(), length).map_err(|error| explain(error, &mut servers))?;
        timing.cpu_seconds += cpu_seconds(&mut servers)? - before;
        Ok(timing)
    }

    /// Runs a program again and again from its start to its exit. It must print its CPU time.
    fn time_starts(&self, mut command: Command) -> Result<Timing, String> {
        let (mut tally, mut cpu_seconds) = (Tally::default(), 0.0);
        while tally.count < FEWEST_STARTS || tally.elapsed < Duration::from_millis(self.millis) {
            let began = Instant::now();
            let mut program = self.start(&mut command)?;
            cpu_seconds += program.answer::<f64>(Duration::ZERO)?;
            // No further line comes, so this waits for the exit.
            let _ = program.line(Duration::ZERO);
            let took = began.elapsed();
            tally.time(took);
            tally.elapsed += took;
            tally.count += 1;
        }
        let p99_us = tally.percentile(99.0).unwrap_or_default();
        Ok(Timing { count: tally.count, seconds: tally.elapsed.as_secs_f64(), p99_us, cpu_seconds })
    }

    fn write_data(&self, len: usize) -> io::Result<()> {
        let mut data = vec![0; len];
        fastrand::fill(&mut data);
        fs::write(self.folder.path().join(DATA_FILE), data)
    }

    fn job<L>(&self, (library, runtime): (L, Runtime), workload: Workload, targets: Vec<String>) -> Job<L> {
        Job { library, runtime, workload, targets, millis: self.millis }
    }

    fn command(&self, role: &Role) -> Result<Command, String> {
        let json = serde_json::to_string(role).map_err(|error| error.to_string())?;
        Ok(match role {
            Role::Server(Job { library: Server::Python(_), .. })
            | Role::Client(Job { library: Client::Python(_), .. }) => self.python()?.child(&json),
            _ => this_program(&[CHILD_FLAG, &json]),
        })
    }

    fn start(&self, command: &mut Command) -> Result<Worker, String> {
        Worker::start(command.current_dir(&self.folder).env_remove("UCRPC_WAIT"))
    }
}

/// Asks the servers for their CPU time. Unlike `/proc`, a process's own clock is exact and includes the threads that have ended.
fn cpu_seconds(servers: &mut [Worker]) -> Result<f64, String> {
    let ask = |server: &mut Worker| server.ask::<f64>(&(), Duration::ZERO).map_err(|error| format!("server: {error}"));
    servers.iter_mut().map(ask).sum()
}

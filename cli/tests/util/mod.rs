//! Runs the program, and a server for it.

#![allow(dead_code, reason = "each test file uses a part of it")]

use std::{
    io::{BufRead, BufReader, Read},
    process::{Child, Command, Output, Stdio},
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use rustix::process::Signal;
use serde_json::Value;
use testkit::{
    process::Process,
    relay::{Pass, Relay},
    wait::Wait,
};

/// The program, without variables that choose a transport.
pub(crate) fn ucrpc(args: &[&str]) -> Command {
    ucrpc_at(env!("CARGO_BIN_EXE_ucrpc"), args)
}

/// As [`ucrpc`], for another build of it.
pub(crate) fn ucrpc_at(path: &str, args: &[&str]) -> Command {
    let mut command = Command::new(path);
    command.args(args).env_remove("UCRPC_TRANSPORT").env_remove("RUST_LOG").stdin(Stdio::null());
    command
}

/// Passes connections on to a `tcp://` server, and shows when its clients are sending.
pub(crate) struct CountingRelay {
    pub(crate) address: String,
    /// The bytes from clients.
    sent: Arc<AtomicUsize>,
}

impl CountingRelay {
    pub(crate) fn to(server: &Server) -> Self {
        let sent = Arc::<AtomicUsize>::default();
        let counted = sent.clone();
        let relay = Relay::start(&server.address, move |link| {
            let count = |bytes: &[u8]| {
                counted.fetch_add(bytes.len(), Ordering::Relaxed);
                Pass::All
            };
            link.forward_through(count, |_| Pass::All);
        });
        Self { address: relay.detach(), sent }
    }

    /// Waits until clients have sent some dozens of requests more, which is far more than a client sends before it measures.
    pub(crate) fn wait_for_requests(&self) {
        let sent = || self.sent.load(Ordering::Relaxed);
        let enough = sent() + 5000;
        Wait::up_to(Duration::from_secs(60)).blocking("a client sends requests", || sent() >= enough);
    }
}

/// Makes a `tcp://` server look like one of brpc, which closes a connection that begins with anything but a call. Returns
/// host and port.
pub(crate) fn as_brpc(server: &str) -> String {
    close_handshakes(server, usize::MAX)
}

/// Forwards connections to a `tcp://` server, but closes the first `count` that do not begin with a call. Returns host and port.
pub(crate) fn close_handshakes(server: &str, count: usize) -> String {
    let left = AtomicUsize::new(count);
    let may_close = move || left.try_update(Ordering::Relaxed, Ordering::Relaxed, |left| left.checked_sub(1)).is_ok();
    let relay = Relay::start(server.strip_prefix("tcp://").expect("a tcp:// address"), move |link| {
        if link.magic() == Some(*b"PRPC") || !may_close() {
            link.forward();
        }
    });
    relay.detach()
}

/// Runs it and waits for its end.
pub(crate) fn run(args: &[&str]) -> Output {
    run_with(args, &[])
}

/// As [`run`], with variables.
pub(crate) fn run_with(args: &[&str], env: &[(&str, &str)]) -> Output {
    let child = ucrpc(args).envs(env.iter().copied()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn();
    finish(child.expect("it starts"))
}

/// Waits for its end, at most two minutes.
pub(crate) fn finish(child: Child) -> Output {
    let mut child = Process::from(child);
    let read = |pipe: Option<Box<dyn Read + Send>>| {
        std::thread::spawn(move || {
            let mut bytes = Vec::new();
            pipe.expect("it is piped").read_to_end(&mut bytes).expect("it can be read");
            bytes
        })
    };
    let stdout = read(child.stdout.take().map(|pipe| Box::new(pipe) as _));
    let stderr = read(child.stderr.take().map(|pipe| Box::new(pipe) as _));
    let status = child.wait_up_to(Duration::from_secs(120));
    Output { status, stdout: stdout.join().expect("read"), stderr: stderr.join().expect("read") }
}

pub(crate) fn stdout(output: &Output) -> String {
    String::from_utf8(output.stdout.clone()).expect("text")
}

pub(crate) fn stderr(output: &Output) -> String {
    String::from_utf8(output.stderr.clone()).expect("text")
}

/// Its lines on stdout. It must have succeeded.
pub(crate) fn lines(output: &Output) -> Vec<String> {
    assert!(output.status.success(), "{}: {}", output.status, stderr(output));
    stdout(output).lines().map(str::to_owned).collect()
}

/// Its lines of JSON on stdout. It must have succeeded.
pub(crate) fn json(output: &Output) -> Vec<Value> {
    lines(output).iter().map(|line| serde_json::from_str(line).unwrap_or_else(|e| panic!("{line}: {e}"))).collect()
}

pub(crate) fn number(value: &Value, field: &str) -> f64 {
    value[field].as_f64().unwrap_or_else(|| panic!("{field} is not a number in {value}"))
}

/// A `ucrpc perf server`. Dropping this kills it.
pub(crate) struct Server {
    child: Process,
    pub(crate) address: String,
}

impl Server {
    pub(crate) fn start(listen: &str) -> Self {
        Self::start_with(&["--listen", listen], &[])
    }

    pub(crate) fn start_with(args: &[&str], env: &[(&str, &str)]) -> Self {
        let mut command = ucrpc(&["perf", "server"]);
        command.args(args).envs(env.iter().copied());
        Self::start_command(command)
    }

    pub(crate) fn start_command(mut command: Command) -> Self {
        let mut child = Process::spawn(command.stdout(Stdio::piped()));
        let mut line = String::new();
        BufReader::new(child.stdout.take().expect("piped")).read_line(&mut line).expect("a line");
        let address = line.trim().strip_prefix("listening ").unwrap_or_else(|| panic!("it says {line:?}")).to_owned();
        Self { child, address }
    }

    /// The server's address with another scheme.
    pub(crate) fn over(&self, scheme: &str) -> String {
        format!("{scheme}://{}", self.address.split_once("://").expect("an address").1)
    }

    /// Waits until it has used another 0.2 s of CPU time, which is far more than it needs to accept a client. Returns false if
    /// `client` ends before that.
    #[must_use]
    pub(crate) fn wait_until_busy(&self, client: &mut Child) -> bool {
        let ticks = || {
            let stat = std::fs::read_to_string(format!("/proc/{}/stat", self.child.id())).expect("it runs");
            // The fields utime and stime, in hundredths of a second.
            let times = stat.rsplit_once(") ").expect("a name").1.split(' ').skip(11).take(2);
            times.map(|time| time.parse::<u64>().expect("a number")).sum::<u64>()
        };

        let enough = ticks() + 20;
        let wait = Wait::up_to(Duration::from_secs(50)).every(Duration::from_millis(10));
        wait.blocking("the server works", || match client.try_wait().expect("it can be waited for") {
            Some(_) => Ok(false),
            None if ticks() >= enough => Ok(true),
            None => Err("it is idle"),
        })
    }

    pub(crate) fn id(&self) -> u32 {
        self.child.id()
    }

    pub(crate) fn signal(&self, signal: Signal) {
        self.child.signal(signal);
    }
}

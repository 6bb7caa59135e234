//! Cases, the transports that they run over, and their second processes.

use std::{
    io::{BufRead, BufReader, Write},
    process::{Child, ChildStdout, Command, Stdio},
};

use tokio::runtime::Handle;
use ucrpc::ServerBuilder;

use crate::child::CHILD;

ucrpc::include_proto!("ucrpc.example");

/// A transport under test, and the kind of server.
pub struct Over {
    pub name: &'static str,
    /// The address for a server.
    pub listen: &'static str,
    /// What calls report as their transport, once the channel has opened its fastest connection.
    pub transport: &'static str,
    pub environment: &'static [(&'static str, &'static str)],
    /// Chooses where a server runs its handlers.
    pub server: fn(ServerBuilder) -> ServerBuilder,
}

const NO_UCX: &[(&str, &str)] = &[("UCRPC_UCX_LIBRARY", "none")];

pub const TCP: Over =
    Over { name: "tcp", listen: "tcp://127.0.0.1:0", transport: "tcp", environment: NO_UCX, server: |server| server };
pub const SHM: Over = Over { name: "shm", listen: "auto://127.0.0.1:0", transport: "shared memory", ..TCP };
pub const UCX: Over = Over {
    name: "ucx-posix",
    listen: "ucx://127.0.0.1:0",
    transport: "ucx",
    environment: &[("UCX_TLS", "posix")],
    ..TCP
};

/// RDMA in a guest of `cargo xtask rdma-vm`. `UCRPC_TEST_RDMA=1` runs these cases instead of the others.
pub const VERBS: Over = Over { name: "verbs", listen: "auto://127.0.0.1:0", transport: "ucx", environment: &[], ..TCP };

pub const TRANSPORTS: &[Over] = &[TCP, SHM, UCX];

pub const CONCURRENT_TCP: Over = Over { name: "tcp+concurrent", server: |server| server.concurrent(true), ..TCP };
pub const CONCURRENT_SHM: Over = Over { name: "shm+concurrent", server: CONCURRENT_TCP.server, ..SHM };
pub const CONCURRENT_UCX: Over = Over { name: "ucx-posix+concurrent", server: CONCURRENT_TCP.server, ..UCX };
pub const HANDLERS_ON: Over =
    Over { name: "tcp+handlers_on", server: |server| server.handlers_on(Handle::current()), ..TCP };
pub const ON_RUNTIME: Over =
    Over { name: "tcp+on_runtime", server: |server| server.on_runtime(Handle::current()), ..TCP };

pub const CONCURRENT: &[Over] = &[CONCURRENT_TCP, CONCURRENT_SHM, CONCURRENT_UCX];

/// The four kinds of server, over TCP.
pub const SERVERS: &[Over] = &[TCP, CONCURRENT_TCP, HANDLERS_ON, ON_RUNTIME];

/// Each transport, and each kind of server.
pub const EVERYWHERE: &[Over] =
    &[TCP, SHM, UCX, CONCURRENT_TCP, CONCURRENT_SHM, CONCURRENT_UCX, HANDLERS_ON, ON_RUNTIME];

/// A test. One that runs over no transport is the second process of another case.
pub struct Case {
    pub name: &'static str,
    pub over: &'static [Over],
    pub run: fn(&'static Over),
}

/// A table of cases: `function: transports`. Each is an `async fn(&'static Over)`, and runs as under `#[tokio::main]`.
macro_rules! cases {
    ($($case:ident: $over:expr),* $(,)?) => {
        &[$($crate::case::Case {
            name: stringify!($case),
            over: $over,
            run: |over| tokio::runtime::Runtime::new().expect("a runtime").block_on($case(over)),
        }),*]
    };
}

pub(crate) use cases;

/// A second process, which talks in lines. Dropping it kills the process.
pub struct Peer {
    child: Child,
    output: BufReader<ChildStdout>,
}

impl Peer {
    /// Runs the case with this name in another process.
    pub fn spawn(over: &Over, case: &str) -> Self {
        let mut command = Command::new(std::env::current_exe().expect("this program"));
        command.env(CHILD, format!("{}/{case}", over.name)).stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut child = command.spawn().expect("a process");
        let output = BufReader::new(child.stdout.take().expect("piped"));
        Self { child, output }
    }

    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    /// Waits for the next line that the process prints.
    pub fn read_line(&mut self) -> String {
        let mut line = String::new();
        assert!(self.output.read_line(&mut line).expect("a line") > 0, "the process has ended");
        line.trim_end().to_owned()
    }

    /// Sends a line, which the process reads with [`parent_line`].
    pub fn write_line(&mut self, line: &str) {
        writeln!(self.child.stdin.as_mut().expect("piped"), "{line}").expect("the process reads");
    }
}

impl Drop for Peer {
    fn drop(&mut self) {
        let _ = (self.child.kill(), self.child.wait());
    }
}

/// In a second process, waits for the next line of its parent. Returns `None` when the parent has gone.
pub fn parent_line() -> Option<String> {
    std::io::stdin().lines().next()?.ok()
}

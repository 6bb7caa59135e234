//! Cases, the transports that they run over, and their second processes.

use testkit::backends::{self, Backend};
pub(crate) use testkit::child::{Peer, parent_line};
pub(crate) use testkit::echo::{EchoRequest, EchoResponse, echo_client, echo_server};
use tokio::runtime::Handle;
use ucrpc::{ServerBuilder, raw::__private::tunnel::wait_as_caller};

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

impl Over {
    const fn of(backend: Backend) -> Self {
        let Backend { name, listen, transport, environment, .. } = backend;
        Self { name, listen, transport, environment, server: |server| server }
    }
}

pub const TCP: Over = Over::of(backends::TCP);
pub const SHM: Over = Over { name: "shm", ..Over::of(backends::AUTO_SHM) };
pub const UCX: Over = Over::of(backends::UCX_POSIX);

/// RDMA in a guest of `cargo xtask rdma-vm`. `UCRPC_TEST_RDMA=1` runs these cases instead of the others.
pub const VERBS: Over = Over { name: "verbs", listen: "auto://127.0.0.1:0", transport: "ucx", environment: &[], ..TCP };

/// The simulated card. Its cases are ignored unless they run under `cargo xtask card`.
pub const CARD: Over = Over { name: "card", ..VERBS };

pub const TRANSPORTS: &[Over] = &[TCP, SHM, UCX];

pub const CONCURRENT_TCP: Over = Over { name: "tcp+concurrent", server: |server| server.concurrent(true), ..TCP };
pub const CONCURRENT_SHM: Over = Over { name: "shm+concurrent", server: CONCURRENT_TCP.server, ..SHM };
pub const CONCURRENT_UCX: Over = Over { name: "ucx-posix+concurrent", server: CONCURRENT_TCP.server, ..UCX };
pub const HANDLERS_ON: Over =
    Over { name: "tcp+handlers_on", server: |server| server.handlers_on(Handle::current()), ..TCP };
pub const ON_RUNTIME: Over =
    Over { name: "tcp+on_runtime", server: |server| server.on_runtime(Handle::current()), ..TCP };

/// A server on the runtime that waits as a caller does.
pub const SPINNING_TCP: Over =
    Over { name: "tcp+spinning", server: |server| wait_as_caller(server.on_runtime(Handle::current())), ..TCP };
pub const SPINNING_SHM: Over = Over { name: "shm+spinning", server: SPINNING_TCP.server, ..SHM };
pub const SPINNING: &[Over] =
    &[SPINNING_TCP, SPINNING_SHM, Over { name: "ucx-posix+spinning", server: SPINNING_TCP.server, ..UCX }];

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

//! The environment of a case: a backend, its settings, its dispatchers, and the counters that must be zero at the end.

use std::{
    sync::atomic::{AtomicU32, Ordering},
    time::Duration,
};

use ucrpc_transport::{
    Address, ClusterKey, Connecting, Connection, ConnectionConfig, Dispatcher, DispatcherConfig, Keepalive, Lanes,
    ListenConfig, Listener, Tls, Transport, WaitPolicy,
};

use crate::{
    certs::Authority,
    wait::{comes_to_rest, finish},
};

/// The kind of transport of a backend.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Carrier {
    Mem,
    /// A byte stream: TCP or a Unix socket.
    Stream,
    SharedMemory,
    Ucx,
}

/// A transport under test.
#[derive(Debug, Clone, Copy)]
pub struct Backend {
    pub name: &'static str,
    pub environment: &'static [(&'static str, &'static str)],
    pub carrier: Carrier,
    address: &'static str,
    /// What the connection must report as its transport.
    lanes: &'static str,
}

const NO_UCX: &[(&str, &str)] = &[("UCRPC_UCX_LIBRARY", "none")];
const ANY_PORT_UCX: &str = "ucx://127.0.0.1:0";

/// All transports that need no special hardware. With `auto` the two sides negotiate UCX, with `auto-shm` shared
/// memory, and with `auto-none` they fall back to TCP.
pub const BACKENDS: &[Backend] = &[
    Backend { name: "mem", environment: NO_UCX, carrier: Carrier::Mem, address: "mem://", lanes: "mem" },
    Backend { name: "tcp", environment: NO_UCX, carrier: Carrier::Stream, address: "tcp://127.0.0.1:0", lanes: "tcp" },
    Backend { name: "tls", environment: NO_UCX, carrier: Carrier::Stream, address: "tcp://127.0.0.1:0", lanes: "tcp" },
    Backend { name: "unix", environment: NO_UCX, carrier: Carrier::Stream, address: "unix://", lanes: "unix" },
    Backend {
        name: "shm",
        environment: NO_UCX,
        carrier: Carrier::SharedMemory,
        address: "shm://",
        lanes: "shared memory",
    },
    ucx("ucx-tcp", &[("UCX_TLS", "tcp")], ANY_PORT_UCX, "tcp"),
    ucx("ucx-posix", &[("UCX_TLS", "posix")], ANY_PORT_UCX, "posix"),
    ucx("ucx-sysv", &[("UCX_TLS", "sysv")], ANY_PORT_UCX, "sysv"),
    ucx("ucx-all", &[], ANY_PORT_UCX, "ucx"),
    ucx("auto", &[], "auto://127.0.0.1:0", "ucx"),
    Backend {
        name: "auto-shm",
        environment: NO_UCX,
        carrier: Carrier::SharedMemory,
        address: "auto://127.0.0.1:0",
        lanes: "shared memory",
    },
    Backend {
        name: "auto-none",
        environment: NO_UCX,
        carrier: Carrier::Stream,
        address: "auto://127.0.0.1:0",
        lanes: "tcp",
    },
];

/// UCX over verbs. These run in a guest of `cargo xtask rdma-vm`, where a missing device is a failure. Both sides use
/// one device, because with two UCX would use both.
pub const RDMA_BACKENDS: &[Backend] = &[
    ucx("ucx-rc", &[("UCX_TLS", "rc"), ("UCX_NET_DEVICES", "rxe0:1")], ANY_PORT_UCX, "rc_verbs/rxe0"),
    ucx("ucx-ud", &[("UCX_TLS", "ud_verbs"), ("UCX_NET_DEVICES", "rxe0:1")], ANY_PORT_UCX, "ud_verbs/rxe0"),
];

/// The detector's time in a guest. A virtual CPU that does not run delays the interrupt for a completion.
const IN_A_GUEST: Duration = Duration::from_secs(1);

/// The backends of this run. `UCRPC_TEST_RDMA` selects verbs.
pub fn backends() -> &'static [Backend] {
    if std::env::var_os("UCRPC_TEST_RDMA").is_some() { RDMA_BACKENDS } else { BACKENDS }
}

const fn ucx(
    name: &'static str,
    environment: &'static [(&'static str, &'static str)],
    address: &'static str,
    lanes: &'static str,
) -> Backend {
    Backend { name, environment, carrier: Carrier::Ucx, address, lanes }
}

impl Backend {
    pub fn is_ucx(&self) -> bool {
        self.carrier == Carrier::Ucx
    }

    pub fn is_verbs(&self) -> bool {
        RDMA_BACKENDS.iter().any(|b| b.name == self.name)
    }

    pub fn has_socket(&self) -> bool {
        self.carrier != Carrier::Mem
    }

    pub fn is_stream(&self) -> bool {
        self.carrier == Carrier::Stream
    }

    /// The configuration with which `auto://` uses the transport under test.
    pub fn suits(&self, config: &DispatcherConfig) -> DispatcherConfig {
        let detector = if self.is_verbs() { IN_A_GUEST } else { config.detector };
        // Without an RDMA device, `auto` is tested over UCX's other transports.
        let lanes = if self.is_verbs() { Lanes::Rdma } else { Lanes::All };
        let shared_memory = self.carrier == Carrier::SharedMemory;
        config.clone().detector(detector).lanes(lanes).shared_memory(shared_memory).key(ClusterKey::new([7; 32]))
    }

    /// An address to listen on.
    pub fn address(&self) -> Address {
        // A dropped listener frees its name a moment later.
        static NEXT: AtomicU32 = AtomicU32::new(0);
        let next = NEXT.fetch_add(1, Ordering::Relaxed);
        let text = match self.address {
            "unix://" => format!("unix:///tmp/ucrpc-contract-{}-{next}.sock", std::process::id()),
            "shm://" => format!("shm:///tmp/ucrpc-contract-{}-{next}.sock", std::process::id()),
            "mem://" => format!("mem://contract-{next}"),
            other => other.to_owned(),
        };
        text.parse().expect("address")
    }

    /// Whether `connection` really runs over this transport.
    pub fn check(&self, connection: &Connection) {
        let transport = connection.transport().expect("an open connection has a transport");
        let (right_kind, text) = match transport {
            Transport::Ucx(lanes) => (self.carrier == Carrier::Ucx, format!("ucx {lanes}")),
            other => (self.carrier != Carrier::Ucx, other.to_string()),
        };
        assert!(right_kind && text.contains(self.lanes), "{} runs over {transport}", self.name);
        assert_eq!(
            connection.fallback_reason().is_some(),
            self.name == "auto-none",
            "{:?}",
            connection.fallback_reason()
        );
    }
}

/// Bytes that the pool lends for a body of 1 MiB.
pub const POOL_BUFFER: u64 = (1 << 20) + (4 << 10);

/// A server's and a client's dispatcher.
pub struct Bed {
    pub backend: &'static Backend,
    pub server: Dispatcher,
    pub client: Dispatcher,
    /// What both sides use on the backend `tls`.
    pub tls: Option<Tls>,
}

impl Bed {
    pub fn new(backend: &'static Backend) -> Self {
        Self::with(backend, &DispatcherConfig::default(), &DispatcherConfig::default())
    }

    pub fn with(backend: &'static Backend, server: &DispatcherConfig, client: &DispatcherConfig) -> Self {
        let spawn = |config: &DispatcherConfig, name: &str| {
            Dispatcher::spawn(backend.suits(config).name(name.to_owned())).expect("dispatcher")
        };
        let tls = (backend.name == "tls").then(|| mutual(&Authority::new("ca"), "node"));
        Self { backend, tls, server: spawn(server, "server"), client: spawn(client, "client") }
    }

    pub fn connect(&self, address: &Address, mut config: ConnectionConfig) -> Connecting {
        config.tls = config.tls.or(self.tls.clone());
        self.client.connect(address, config)
    }

    pub fn listen(&self, mut config: ListenConfig) -> Listener {
        config.connection.tls = config.connection.tls.or(self.tls.clone());
        self.server.listen(self.backend.address(), config).expect("listen")
    }

    /// A listener whose connections have this configuration.
    pub fn listen_as(&self, connection: &ConnectionConfig) -> Listener {
        self.listen(ListenConfig::default().connection(patient(connection)))
    }

    /// The client's and the server's end of an open connection.
    pub fn pair(&self, config: &ConnectionConfig) -> (Connection, Connection) {
        self.pair_with(config, config)
    }

    pub fn pair_with(&self, client: &ConnectionConfig, server: &ConnectionConfig) -> (Connection, Connection) {
        let mut listener = self.listen_as(server);
        self.pair_on(&mut listener, client)
    }

    pub fn pair_on(&self, listener: &mut Listener, client: &ConnectionConfig) -> (Connection, Connection) {
        let connecting = self.connect(listener.local_address(), patient(client));
        let client = connecting.blocking().expect("connect");
        let server = listener.blocking_accept().expect("accept");
        self.backend.check(&client);
        self.backend.check(&server);
        (client, server)
    }

    pub fn set_wait(&self, policy: WaitPolicy) {
        self.server.set_wait_policy(policy);
        self.client.set_wait_policy(policy);
    }

    /// Waits until nothing is left.
    pub fn rest(&self) {
        for dispatcher in [&self.server, &self.client] {
            comes_to_rest(dispatcher, 0);
        }
    }

    /// Checks that nothing is left and no wake-up was lost.
    pub fn finish(self) {
        for dispatcher in [&self.server, &self.client] {
            finish(dispatcher);
        }
    }
}

/// TLS with a certificate for `name`, which demands one from the peer.
pub fn mutual(authority: &Authority, name: &str) -> Tls {
    let own = authority.issue(&[name]);
    Tls::from_pem(own.certificate, own.key).and_then(|tls| tls.trust_pem(authority.pem())).expect("a certificate")
}

/// A configuration with longer deadlines, if the backend runs in an emulated guest.
pub fn patient_over_verbs(bed: &Bed, config: ConnectionConfig) -> ConnectionConfig {
    if bed.backend.is_verbs() { patient(&config) } else { config }
}

/// Sets deadlines that a busy machine can keep, except where the case has chosen its own.
pub fn patient(config: &ConnectionConfig) -> ConnectionConfig {
    let usual = ConnectionConfig::default();
    let mut config = config.clone();
    if config.connect_timeout == usual.connect_timeout {
        (config.connect_timeout, config.prove_timeout) = (Duration::from_secs(40), Duration::from_secs(30));
    }
    if config.linger == usual.linger {
        config.linger = Duration::from_secs(30);
    }
    if config.keepalive == usual.keepalive {
        config.keepalive = Some(Keepalive { deadline: Duration::from_secs(20), ..Keepalive::default() });
    }
    config
}

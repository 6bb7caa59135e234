//! The contract's part of the test bed: its backends, its settings, and pairs of connections.

use std::time::Duration;

use ucrpc_transport::{
    Address, ClusterKey, Connecting, Connection, ConnectionConfig, DispatcherConfig, Lanes, ListenConfig, Listener,
    Tls, Transport, WaitPolicy,
};

use crate::{
    backends::{AUTO_SHM, AUTO_TCP, MEM, SHM, TCP, UCX, UCX_POSIX, UCX_TCP, UNIX},
    certs::Authority,
    test_bed::with_long_deadlines,
};
pub(crate) use crate::{
    backends::{Backend, Carrier},
    test_bed::Bed,
};

/// All transports that need no special hardware. With `auto` the two sides negotiate UCX, with `auto-shm` shared
/// memory, and with `auto-none` they fall back to TCP.
pub const BACKENDS: &[Backend] = &[
    MEM,
    TCP,
    Backend { name: "tls", ..TCP },
    UNIX,
    SHM,
    UCX_TCP,
    UCX_POSIX,
    Backend { name: "ucx-sysv", environment: &[("UCX_TLS", "sysv")], lane: "sysv", ..UCX },
    UCX,
    Backend { name: "auto", listen: AUTO_TCP.listen, ..UCX },
    AUTO_SHM,
    AUTO_TCP,
];

/// The detector's time in a guest. A virtual CPU that does not run delays the interrupt for a completion.
const IN_A_GUEST: Duration = Duration::from_secs(1);

impl Backend {
    /// The configuration with which `auto://` uses the transport under test.
    pub fn suits(&self, config: &DispatcherConfig) -> DispatcherConfig {
        let detector = if self.is_verbs() { IN_A_GUEST } else { config.detector };
        // Without an RDMA device, `auto` is tested over UCX's other transports.
        let lanes = if self.is_verbs() { Lanes::Rdma } else { Lanes::All };
        let shared_memory = self.carrier == Carrier::SharedMemory;
        config.clone().detector(detector).lanes(lanes).shared_memory(shared_memory).key(ClusterKey::new([7; 32]))
    }

    /// Whether `connection` really runs over this transport.
    pub fn check(&self, connection: &Connection) {
        let transport = connection.transport().expect("an open connection has a transport");
        let (right_kind, text) = match transport {
            Transport::Ucx(lanes) => (self.carrier == Carrier::Ucx, format!("ucx {lanes}")),
            other => (self.carrier != Carrier::Ucx, other.to_string()),
        };
        let right_name = text.contains(self.transport) && text.contains(self.lane);
        assert!(right_kind && right_name, "{} runs over {transport}", self.name);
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

impl Bed {
    pub fn new(backend: &'static Backend) -> Self {
        Self::with(backend, &DispatcherConfig::default(), &DispatcherConfig::default())
    }

    pub fn with(backend: &'static Backend, server: &DispatcherConfig, client: &DispatcherConfig) -> Self {
        let tls = (backend.name == "tls").then(|| mutual(&Authority::new("ca"), "node"));
        Self { tls, ..Self::spawn(backend, backend.suits(server), backend.suits(client)) }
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

/// Sets deadlines that a busy machine can keep, also for closing, except where the case has chosen its own.
pub fn patient(config: &ConnectionConfig) -> ConnectionConfig {
    let mut config = with_long_deadlines(config.clone());
    if config.linger == ConnectionConfig::default().linger {
        config.linger = Duration::from_secs(30);
    }
    config
}

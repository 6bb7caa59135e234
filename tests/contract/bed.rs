//! The contract's part of the test bed: its backends and its settings.

use std::time::Duration;

use testkit::{
    backends::{AUTO_SHM, AUTO_TCP, MEM, SHM, TCP, UCX, UCX_POSIX, UCX_TCP, UNIX},
    certs::Authority,
};
pub(crate) use testkit::{
    backends::{Backend, Carrier},
    bed::{Bed, patient},
};
use ucrpc_transport::{ClusterKey, ConnectionConfig, DispatcherConfig, Lanes, ListenConfig, Tls};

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

/// The configuration with which `auto://` uses the transport under test.
pub fn suits(backend: &Backend, config: &DispatcherConfig) -> DispatcherConfig {
    let detector = if backend.is_verbs() { IN_A_GUEST } else { config.detector };
    // Without an RDMA device, `auto` is tested over UCX's other transports.
    let lanes = if backend.is_verbs() { Lanes::Rdma } else { Lanes::All };
    let shared_memory = backend.carrier == Carrier::SharedMemory;
    config.clone().detector(detector).lanes(lanes).shared_memory(shared_memory).key(ClusterKey::new([7; 32]))
}

/// Bytes that the pool lends for a body of 1 MiB.
pub const POOL_BUFFER: u64 = (1 << 20) + (4 << 10);

/// A test bed whose dispatchers have the default settings.
pub fn new_bed(backend: &'static Backend) -> Bed {
    bed_with(backend, &DispatcherConfig::default(), &DispatcherConfig::default())
}

pub fn bed_with(backend: &'static Backend, server: &DispatcherConfig, client: &DispatcherConfig) -> Bed {
    let tls = (backend.name == "tls").then(|| mutual(&Authority::new("ca"), "node"));
    Bed { tls, ..Bed::spawn(backend, suits(backend, server), suits(backend, client)) }
}

/// TLS with a certificate for `name`, which demands one from the peer.
pub fn mutual(authority: &Authority, name: &str) -> Tls {
    let own = authority.issue(&[name]);
    Tls::from_pem(own.certificate, own.key).and_then(|tls| tls.trust_pem(authority.pem())).expect("a certificate")
}

/// The default configuration, for a case that is not about deadlines. Starting UCX over verbs takes seconds on a busy machine.
pub fn dialling(bed: &Bed) -> ConnectionConfig {
    patient_over_verbs(bed, ConnectionConfig::default())
}

/// The same for a listener.
pub fn listening(bed: &Bed) -> ListenConfig {
    ListenConfig::default().connection(dialling(bed))
}

/// A configuration with longer deadlines, if the backend runs in an emulated guest.
pub fn patient_over_verbs(bed: &Bed, config: ConnectionConfig) -> ConnectionConfig {
    if bed.backend.is_verbs() { patient(&config) } else { config }
}

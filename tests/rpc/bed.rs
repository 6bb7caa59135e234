//! The RPC suite's part of the test bed: its backends and its settings.

use std::time::Duration;

use testkit::backends::{AUTO_SHM, AUTO_TCP, MEM, SHM, TCP, UCX_POSIX, UCX_TCP, UNIX, in_guest};
pub(crate) use testkit::{backends::Backend, bed::Bed};
use ucrpc::transport::{ClusterKey, DispatcherConfig, Lanes};

pub type Case = (&'static str, fn(&Bed));

/// Selects the backends over which a group of cases runs.
pub type RunsOver = fn(&Backend) -> bool;

/// A table of cases. Each has the name of its function.
macro_rules! cases {
    ($($case:ident),* $(,)?) => { &[$((stringify!($case), $case)),*] };
}

pub(crate) use cases;

/// All transports that need no special hardware. `native` is ucrpc's own frame format over TCP. `auto-shm`
/// and `auto-ucx` begin like that, and change to something faster while the case runs.
pub const BACKENDS: &[Backend] = &[
    MEM,
    TCP,
    Backend { name: "native", ..AUTO_TCP },
    AUTO_SHM,
    Backend { name: "auto-ucx", listen: AUTO_TCP.listen, ..UCX_TCP },
    UNIX,
    SHM,
    UCX_TCP,
    UCX_POSIX,
];

pub fn new_bed(backend: &'static Backend) -> Bed {
    let mut usual = DispatcherConfig::default().shared_memory(!["native", "auto-ucx"].contains(&backend.name));
    if in_guest() {
        // In a guest, a virtual CPU that does not run delays the interrupt for a completion.
        usual = usual.detector(Duration::from_millis(400));
    }
    if backend.name == "auto-ucx" {
        // There is no RDMA device, so `auto://` uses UCX's other transports.
        usual = usual.lanes(Lanes::All).key(ClusterKey::new([7; 32]));
    }
    Bed::spawn(backend, usual.clone(), usual)
}

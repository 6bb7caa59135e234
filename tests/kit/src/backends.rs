//! The transports under test, their addresses, and the choice of those that run.

use std::sync::{
    LazyLock,
    atomic::{AtomicU32, Ordering},
};

use libtest_mimic::Trial;
use ucrpc_transport::Address;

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
    /// The address for a server. If it is only a scheme, [`Self::address`] adds a name.
    pub listen: &'static str,
    /// What connections must report as their transport at the end.
    pub transport: &'static str,
    /// The lane that UCX must use. It is empty if any will do.
    pub lane: &'static str,
}

pub const TCP: Backend = Backend {
    name: "tcp",
    environment: &[("UCRPC_UCX_LIBRARY", "none")],
    carrier: Carrier::Stream,
    listen: "tcp://127.0.0.1:0",
    transport: "tcp",
    lane: "",
};
pub const MEM: Backend = Backend { name: "mem", carrier: Carrier::Mem, listen: "mem://", transport: "mem", ..TCP };
pub const UNIX: Backend = Backend { name: "unix", listen: "unix://", transport: "unix", ..TCP };
pub const SHM: Backend =
    Backend { name: "shm", carrier: Carrier::SharedMemory, listen: "shm://", transport: "shared memory", ..TCP };
pub const AUTO_TCP: Backend = Backend { name: "auto-none", listen: "auto://127.0.0.1:0", ..TCP };
pub const AUTO_SHM: Backend = Backend { name: "auto-shm", listen: AUTO_TCP.listen, ..SHM };
pub const UCX: Backend = Backend {
    name: "ucx-all",
    environment: &[],
    carrier: Carrier::Ucx,
    listen: "ucx://127.0.0.1:0",
    transport: "ucx",
    lane: "",
};
pub const UCX_TCP: Backend = Backend { name: "ucx-tcp", environment: &[("UCX_TLS", "tcp")], lane: "tcp", ..UCX };
pub const UCX_POSIX: Backend =
    Backend { name: "ucx-posix", environment: &[("UCX_TLS", "posix")], lane: "posix", ..UCX };

/// Both sides use one device, because with two UCX would use both.
const ON_RXE0: (&str, &str) = ("UCX_NET_DEVICES", "rxe0:1");

/// UCX over verbs. These run in a guest, where a missing device is a failure.
const RDMA_BACKENDS: &[Backend] = &[
    Backend { name: "ucx-rc", environment: &[("UCX_TLS", "rc"), ON_RXE0], lane: "rc_verbs/rxe0", ..UCX },
    Backend { name: "ucx-ud", environment: &[("UCX_TLS", "ud_verbs"), ON_RXE0], lane: "ud_verbs/rxe0", ..UCX },
];

/// The same on the simulated card.
const CARD_BACKENDS: &[Backend] = &[
    Backend { name: "ucx-rc", environment: &[("UCX_TLS", "rc")], lane: "rc_verbs/sim0", ..UCX },
    Backend { name: "ucx-ud", environment: &[("UCX_TLS", "ud_verbs")], lane: "ud_verbs/sim0", ..UCX },
];

/// The same when that card is a ConnectX.
const CONNECTX_BACKENDS: &[Backend] = &[
    Backend { name: "ucx-rc", environment: &[("UCX_TLS", "rc")], lane: "rc_mlx5/sim0", ..UCX },
    Backend { name: "ucx-ud", environment: &[("UCX_TLS", "ud")], lane: "ud_mlx5/sim0", ..UCX },
];

/// The one backend of [`hosts_lane`].
static HOSTS_BACKEND: LazyLock<Option<Backend>> = LazyLock::new(|| {
    let lane: &str = std::env::var("UCRPC_TEST_LANE").ok()?.leak();
    Some(if lane.starts_with("ud") {
        Backend { name: "ucx-ud", environment: &[("UCX_TLS", "ud")], lane, ..UCX }
    } else {
        Backend { name: "ucx-rc", environment: &[("UCX_TLS", "rc")], lane, ..UCX }
    })
});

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

    /// All that calls may report as their transport.
    pub fn transports(&self) -> Vec<&'static str> {
        if self.name.starts_with("auto") { vec!["tcp", self.transport] } else { vec![self.transport] }
    }

    /// A new address to listen on.
    pub fn address(&self) -> Address {
        // A dropped listener frees its name a moment later.
        static NEXT: AtomicU32 = AtomicU32::new(0);
        let next = NEXT.fetch_add(1, Ordering::Relaxed);
        let text = match self.listen {
            "unix://" | "shm://" => format!("{}/tmp/ucrpc-bed-{}-{next}.sock", self.listen, std::process::id()),
            "mem://" => format!("mem://bed-{next}"),
            other => other.to_owned(),
        };
        text.parse().expect("address")
    }
}

/// Returns true if the tests must use verbs, as in a guest of `cargo xtask rdma-vm`. The simulated card gets the same cases and deadlines.
pub fn in_guest() -> bool {
    std::env::var_os("UCRPC_TEST_RDMA").is_some()
}

/// Returns true if this process runs under `cargo xtask card`.
pub fn on_card() -> bool {
    std::env::var_os("CARD_FABRIC").is_some()
}

/// The lane, such as `rc_mlx5`, that `cargo xtask rdma-report` has found on the device in `UCX_NET_DEVICES`.
pub fn hosts_lane() -> Option<&'static str> {
    HOSTS_BACKEND.map(|backend| backend.lane)
}

/// Returns true if the device counts only what the tests do. A host's own device has other counters, and other users.
pub fn has_counters() -> bool {
    in_guest() && hosts_lane().is_none()
}

fn card_backends() -> &'static [Backend] {
    if std::env::var("CARD_MODEL").is_ok_and(|model| model == "connectx") { CONNECTX_BACKENDS } else { CARD_BACKENDS }
}

/// The lane that `auto://` takes on the simulated card.
pub fn card_lane() -> &'static str {
    named(card_backends(), "ucx-rc").lane
}

/// Returns the backends over verbs if the tests must use those, and otherwise `usual`.
pub fn verbs_or(usual: &'static [Backend]) -> &'static [Backend] {
    match (in_guest(), on_card()) {
        (false, _) => usual,
        (true, _) if HOSTS_BACKEND.is_some() => HOSTS_BACKEND.as_slice(),
        (true, false) => RDMA_BACKENDS,
        (true, true) => card_backends(),
    }
}

pub fn named(backends: &'static [Backend], name: &str) -> &'static Backend {
    backends.iter().find(|backend| backend.name == name).expect("a known backend")
}

/// Keeps the trials of the backends that `UCRPC_BACKENDS` names, as in `tcp,shm`. With `-tcp,-shm` it keeps all others.
/// The backend of a trial is what comes before the first slash of its name. A filter of names cannot do this, because
/// `tcp/` is also a part of `ucx-tcp/`.
///
/// # Panics
///
/// If the variable names a backend that has no trial, or has names of both kinds.
pub fn chosen(mut trials: Vec<Trial>) -> Vec<Trial> {
    let Ok(list) = std::env::var("UCRPC_BACKENDS") else { return trials };
    let leaves_out = list.starts_with('-');
    let is_of = |trial: &Trial, name: &str| trial.name().split('/').next() == Some(name.trim_start_matches('-'));
    for name in list.split(',') {
        assert!(name.starts_with('-') == leaves_out, "UCRPC_BACKENDS={list}: write a minus before all names or none");
        assert!(trials.iter().any(|trial| is_of(trial, name)), "UCRPC_BACKENDS={list}: there is no backend {name:?}");
    }
    trials.retain(|trial| list.split(',').any(|name| is_of(trial, name)) != leaves_out);
    trials
}

//! The transports that are compared.

use std::path::{Path, PathBuf};

use ucrpc::Address;

use crate::{
    exit::Failure,
    measurement::host::{Port, SYSFS, rdma_ports},
};

/// What a transport is compared with.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Baseline {
    /// A bare TCP socket.
    Tcp,
    /// A bare Unix socket.
    Unix,
    /// `ucx_perftest` with the transport's own settings.
    Perftest,
    /// Nothing. Between two hosts, TCP is what UCX is compared with.
    None,
}

impl Baseline {
    /// The family of the bare socket, if it is one.
    pub(crate) fn family(self) -> Option<&'static str> {
        match self {
            Self::Tcp => Some("tcp"),
            Self::Unix => Some("unix"),
            Self::Perftest | Self::None => None,
        }
    }
}

/// A transport.
#[derive(Debug, Clone)]
pub(crate) struct Candidate {
    pub(crate) name: String,
    /// Where the server listens.
    pub(crate) listen: String,
    /// True if the server runs already. Otherwise each round starts one.
    pub(crate) is_remote: bool,
    /// True if the server takes only calls over this transport, and no frames without RPC.
    pub(crate) has_only_calls: bool,
    /// The environment of both sides.
    pub(crate) env: Vec<(String, String)>,
    /// The environment of `ucx_perftest`.
    pub(crate) baseline_env: Vec<(String, String)>,
    pub(crate) baseline: Baseline,
    /// How a connection must describe its transport: it starts with this and contains this lane.
    expected: (&'static str, &'static str),
    /// A warning to print next to the figures.
    pub(crate) caveat: Option<String>,
}

impl Candidate {
    fn stream(listen: String, baseline: Baseline) -> Self {
        let name = baseline.family().unwrap_or_default();
        let (is_remote, has_only_calls, expected) = (false, false, (name, ""));
        Self {
            name: name.to_owned(),
            listen,
            is_remote,
            has_only_calls,
            env: Vec::new(),
            baseline_env: Vec::new(),
            baseline,
            expected,
            caveat: None,
        }
    }

    /// Shared memory without UCX. A bare Unix socket is what programs would use instead.
    fn shared_memory(listen: String) -> Self {
        let name = "shared memory";
        Self { name: name.to_owned(), expected: (name, ""), ..Self::stream(listen, Baseline::Unix) }
    }

    fn ucx(name: String, env: &[(&str, &str)], lane: &'static str) -> Self {
        let env: Vec<_> = env.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect();
        // auto:// would use UCX for RDMA only.
        let listen = "ucx://127.0.0.1:0".to_owned();
        Self {
            name,
            baseline_env: env.clone(),
            env,
            expected: ("ucx", lane),
            ..Self::stream(listen, Baseline::Perftest)
        }
    }

    /// Over a port of an RDMA device, with reliable connections (`rc`) or datagrams (`ud`).
    fn rdma(tls: &'static str, port: &Port) -> Self {
        let mut env = vec![("UCX_TLS", tls), ("UCX_NET_DEVICES", port.name.as_str())];
        if !port.is_soft {
            return Self::ucx(format!("ucx {tls} over {}", port.name), &env, tls);
        }
        // ucrpc sets this itself, but ucx_perftest does not. Without it UD receives nothing over Soft-RoCE, and RC connects by UD.
        env.push(("UCX_UD_VERBS_ETH_DGID_CHECK", "n"));
        let candidate = Self::ucx(format!("ucx {tls} over {} (Soft-RoCE)", port.name), &env, tls);
        Self { caveat: port.caveat(), ..candidate }
    }

    /// Explains how a connection's transport differs from this one, if it does.
    pub(crate) fn mismatch(&self, transport: &str, reason: Option<&str>) -> Option<String> {
        let (kind, lane) = self.expected;
        if transport.starts_with(kind) && transport.contains(lane) {
            return None;
        }
        let is_local = self.is_remote && transport == "shared memory";
        let why = reason.unwrap_or(if is_local {
            "the server is on this host"
        } else {
            "no reason is known, try ucrpc doctor"
        });
        Some(format!("the connection runs over {transport}: {why}"))
    }
}

fn socket(extension: &str) -> PathBuf {
    std::env::temp_dir().join(format!("ucrpc-compare-{}.{extension}", std::process::id()))
}

/// Removes the socket files of the local servers, which exit without closing their listeners.
pub(crate) fn remove_sockets() {
    for extension in ["sock", "sock.raw", "shm", "shm.raw"] {
        let _ = std::fs::remove_file(socket(extension));
    }
}

/// Every transport that may work on this machine.
pub(crate) fn all() -> Vec<Candidate> {
    let mut candidates = vec![
        Candidate::stream("tcp://127.0.0.1:0".to_owned(), Baseline::Tcp),
        Candidate::stream(format!("unix://{}", socket("sock").display()), Baseline::Unix),
        Candidate::shared_memory(format!("shm://{}", socket("shm").display())),
        Candidate::ucx("ucx over tcp".to_owned(), &[("UCX_TLS", "tcp")], "tcp"),
        Candidate::ucx("ucx over shared memory".to_owned(), &[("UCX_TLS", "posix")], "posix"),
    ];
    for port in rdma_ports(Path::new(SYSFS)).into_iter().filter(|port| port.is_active) {
        candidates.extend(["rc", "ud"].map(|tls| Candidate::rdma(tls, &port)));
    }
    candidates
}

/// TCP and UCX to a `perf server` that runs at this address.
pub(crate) fn remote(address: &Address) -> Result<Vec<Candidate>, Failure> {
    let (Address::Auto(host_port) | Address::Ucx(host_port) | Address::Tcp(host_port)) = address else {
        return Err(Failure::usage("--addr must be HOST:PORT, or begin with auto://, ucx:// or tcp://"));
    };
    let over = |name: &'static str, address: &Address, baseline| Candidate {
        name: name.to_owned(),
        is_remote: true,
        expected: (name, ""),
        ..Candidate::stream(address.to_string(), baseline)
    };
    let mut tcp = over("tcp", &Address::Tcp(host_port.clone()), Baseline::None);
    if let Address::Tcp(_) = address {
        tcp.caveat = Some("ucx: not measured: the address begins with tcp://".to_owned());
        return Ok(vec![tcp]);
    }
    tcp.has_only_calls = matches!(address, Address::Ucx(_));
    let caveat = "tcp: ping-pong and one-way are not measured: a ucx:// server takes only calls over TCP";
    tcp.caveat = tcp.has_only_calls.then(|| caveat.to_owned());
    Ok(vec![tcp, over("ucx", address, Baseline::Perftest)])
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn soft_roce_is_named_and_comes_with_a_warning() {
        let dir = tempfile::tempdir().expect("a directory");
        let port = dir.path().join("rxe0/ports/1");
        fs::create_dir_all(&port).expect("a directory");
        fs::write(port.join("state"), "4: ACTIVE\n").expect("a file");
        fs::write(dir.path().join("rxe0/parent"), "eth0\n").expect("a file");
        let mut ports = rdma_ports(dir.path());
        let candidate = Candidate::rdma("rc", &ports[0]);
        assert_eq!(candidate.name, "ucx rc over rxe0:1 (Soft-RoCE)");
        assert!(
            candidate.caveat.as_ref().is_some_and(|text| text.contains("says nothing about RDMA hardware")),
            "{candidate:?}"
        );
        assert_eq!(candidate.mismatch("ucx (rc_verbs/rxe0:1+ud_verbs/rxe0:1)", None), None);
        (ports[0].name, ports[0].is_soft) = ("mlx5_0:1".to_owned(), false);
        let hard = Candidate::rdma("ud", &ports[0]);
        assert_eq!((hard.name.as_str(), hard.caveat), ("ucx ud over mlx5_0:1", None));
    }

    #[test]
    fn a_connection_over_another_transport_is_explained() {
        let candidates = all();
        let shm =
            candidates.iter().find(|candidate| candidate.name == "ucx over shared memory").expect("it is in the list");
        assert_eq!(shm.mismatch("ucx (posix)", None), None);
        let text = shm.mismatch("ucx (tcp/lo)", None).expect("it differs");
        assert!(text.starts_with("the connection runs over ucx (tcp/lo): "), "{text}");
        let text = shm.mismatch("tcp", Some("no ucx library on this side"));
        assert_eq!(text.as_deref(), Some("the connection runs over tcp: no ucx library on this side"));
    }
}

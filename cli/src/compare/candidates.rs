//! The transports that are compared.

use std::{fs, path::Path};

/// What a transport is compared with.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Baseline {
    /// A bare TCP socket.
    Tcp,
    /// A bare Unix socket.
    Unix,
    /// `ucx_perftest` with the transport's own settings.
    Perftest,
}

impl Baseline {
    /// The family of the bare socket, if it is one.
    pub(crate) fn family(self) -> Option<&'static str> {
        match self {
            Self::Tcp => Some("tcp"),
            Self::Unix => Some("unix"),
            Self::Perftest => None,
        }
    }
}

/// A transport.
#[derive(Debug, Clone)]
pub(crate) struct Candidate {
    pub(crate) name: String,
    /// Where the server listens.
    pub(crate) listen: String,
    /// The environment of both sides and of `ucx_perftest`.
    pub(crate) env: Vec<(String, String)>,
    pub(crate) baseline: Baseline,
    /// How a connection must describe its transport: it starts with this and contains this lane.
    expected: (&'static str, &'static str),
    /// A warning to print next to the figures.
    pub(crate) caveat: Option<String>,
}

impl Candidate {
    fn stream(listen: String, baseline: Baseline) -> Self {
        let name = baseline.family().unwrap_or_default();
        Self { name: name.to_owned(), listen, env: Vec::new(), baseline, expected: (name, ""), caveat: None }
    }

    /// Shared memory without UCX. A bare Unix socket is what programs would use instead.
    fn shared_memory(listen: String) -> Self {
        let name = "shared memory";
        Self { name: name.to_owned(), expected: (name, ""), ..Self::stream(listen, Baseline::Unix) }
    }

    fn ucx(name: String, env: &[(&str, &str)], lane: &'static str) -> Self {
        let env = env.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect();
        // auto:// would use UCX for RDMA only.
        let listen = "ucx://127.0.0.1:0".to_owned();
        Self { name, listen, env, baseline: Baseline::Perftest, expected: ("ucx", lane), caveat: None }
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
        let caveat =
            format!("{} is Soft-RoCE: the kernel moves the bytes, so this says nothing about RDMA hardware", port.name);
        Self { caveat: Some(caveat), ..candidate }
    }

    /// Explains how a connection's transport differs from this one, if it does.
    pub(crate) fn mismatch(&self, transport: &str, reason: Option<&str>) -> Option<String> {
        let (kind, lane) = self.expected;
        if transport.starts_with(kind) && transport.contains(lane) {
            return None;
        }
        let why = reason.unwrap_or("no reason is known, try ucrpc doctor");
        Some(format!("the connection runs over {transport}: {why}"))
    }
}

/// Every transport that may work on this machine.
pub(crate) fn all() -> Vec<Candidate> {
    let socket = std::env::temp_dir().join(format!("ucrpc-compare-{}.sock", std::process::id()));
    let mut candidates = vec![
        Candidate::stream("tcp://127.0.0.1:0".to_owned(), Baseline::Tcp),
        Candidate::stream(format!("unix://{}", socket.display()), Baseline::Unix),
        Candidate::shared_memory(format!("shm://{}", socket.with_extension("shm").display())),
        Candidate::ucx("ucx over tcp".to_owned(), &[("UCX_TLS", "tcp")], "tcp"),
        Candidate::ucx("ucx over shared memory".to_owned(), &[("UCX_TLS", "posix")], "posix"),
    ];
    for port in rdma_ports(Path::new("/sys/class/infiniband")) {
        candidates.extend(["rc", "ud"].map(|tls| Candidate::rdma(tls, &port)));
    }
    candidates
}

/// A port of an RDMA device.
#[derive(Debug, PartialEq, Eq)]
struct Port {
    /// `mlx5_0:1`
    name: String,
    /// Whether the kernel emulates the device on a network interface (Soft-RoCE).
    is_soft: bool,
}

/// The ports of RDMA devices that are active.
fn rdma_ports(root: &Path) -> Vec<Port> {
    let entries = |path: &Path| {
        let mut names: Vec<String> = fs::read_dir(path)
            .into_iter()
            .flatten()
            .flatten()
            .map(|entry| entry.file_name().to_string_lossy().into_owned())
            .collect();
        names.sort();
        names
    };
    let mut found = Vec::new();
    for device in entries(root) {
        let ports = root.join(&device).join("ports");
        for port in entries(&ports) {
            // `4: ACTIVE`
            let state = fs::read_to_string(ports.join(&port).join("state")).unwrap_or_default();
            if state.contains("ACTIVE") {
                // Only a Soft-RoCE device has this file. It names the interface under it.
                let is_soft = root.join(&device).join("parent").exists();
                found.push(Port { name: format!("{device}:{port}"), is_soft });
            }
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_active_ports_are_compared() {
        let dir = tempfile::tempdir().expect("a directory");
        for (port, state) in [("mlx5_0/ports/1", "4: ACTIVE\n"), ("mlx5_0/ports/2", "1: DOWN\n")] {
            let path = dir.path().join(port);
            fs::create_dir_all(&path).expect("a directory");
            fs::write(path.join("state"), state).expect("a file");
        }
        let hard = Port { name: "mlx5_0:1".to_owned(), is_soft: false };
        assert_eq!(rdma_ports(dir.path()), [hard]);
        assert!(rdma_ports(Path::new("/nowhere")).is_empty());
    }

    #[test]
    fn soft_roce_is_named_and_comes_with_a_warning() {
        let dir = tempfile::tempdir().expect("a directory");
        let port = dir.path().join("rxe0/ports/1");
        fs::create_dir_all(&port).expect("a directory");
        fs::write(port.join("state"), "4: ACTIVE\n").expect("a file");
        fs::write(dir.path().join("rxe0/parent"), "eth0\n").expect("a file");
        let ports = rdma_ports(dir.path());
        let candidate = Candidate::rdma("rc", &ports[0]);
        assert_eq!(candidate.name, "ucx rc over rxe0:1 (Soft-RoCE)");
        assert!(
            candidate.caveat.as_ref().is_some_and(|text| text.contains("says nothing about RDMA hardware")),
            "{candidate:?}"
        );
        assert_eq!(candidate.mismatch("ucx (rc_verbs/rxe0:1+ud_verbs/rxe0:1)", None), None);
        let hard = Candidate::rdma("ud", &Port { name: "mlx5_0:1".to_owned(), is_soft: false });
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

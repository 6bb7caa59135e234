//! What a report says about one host: its machine, cards, versions and settings.

use std::{collections::BTreeMap, fs, path::Path};

use measure::{Machine, size_name};
use rustix::process::{Resource, getrlimit};
use ucrpc::transport::{UcxLibrary, ucx_report_so_far};

use super::Wait;

/// Where the kernel lists the RDMA devices.
pub(crate) const SYSFS: &str = "/sys/class/infiniband";
/// The variables of ucrpc that a report shows, besides those of UCX. Others may contain credentials.
const VARIABLES: [&str; 3] = ["UCRPC_TRANSPORT", "UCRPC_TRUST", "UCRPC_UCX_LIBRARY"];

/// Names and values. A name may occur several times.
pub(crate) type Facts = Vec<(String, String)>;

/// A port of an RDMA device.
#[derive(Debug)]
pub(crate) struct Port {
    /// `mlx5_0:1`
    pub(crate) name: String,
    pub(crate) is_active: bool,
    /// True if the kernel emulates the device on a network interface (Soft-RoCE).
    pub(crate) is_soft: bool,
    /// Its state, speed, model and so on.
    details: Vec<String>,
}

impl Port {
    /// A warning to print next to figures that were measured over this port.
    pub(crate) fn caveat(&self) -> Option<String> {
        let why = "the kernel moves the bytes, so this says nothing about RDMA hardware";
        self.is_soft.then(|| format!("{} is Soft-RoCE: {why}", self.name))
    }
}

fn read(path: impl AsRef<Path>) -> Option<String> {
    Some(fs::read_to_string(path).ok()?.trim().to_owned()).filter(|text| !text.is_empty())
}

fn list(folder: &Path) -> Vec<String> {
    let entries = fs::read_dir(folder).into_iter().flatten().flatten();
    let mut names: Vec<String> = entries.map(|entry| entry.file_name().to_string_lossy().into_owned()).collect();
    names.sort();
    names
}

/// The ports of the RDMA devices in a folder like [`SYSFS`].
pub(crate) fn rdma_ports(root: &Path) -> Vec<Port> {
    let mut found = Vec::new();
    for device in list(root) {
        let folder = root.join(&device);
        for number in list(&folder.join("ports")) {
            let port = folder.join("ports").join(&number);
            // The file has a number before the word, as in `4: ACTIVE`.
            let state = read(port.join("state")).and_then(|state| Some(state.split_once(": ")?.1.to_owned()));
            let interface = read(port.join("gid_attrs/ndevs/0"));
            let details = [
                ("", state.clone()),
                ("", read(port.join("link_layer"))),
                ("", read(port.join("rate"))),
                ("model ", read(folder.join("hca_type"))),
                ("board ", read(folder.join("board_id"))),
                ("firmware ", read(folder.join("fw_ver"))),
                ("NUMA node ", read(folder.join("device/numa_node")).filter(|node| node != "-1")),
                ("interface ", interface.clone()),
                ("MTU ", interface.and_then(|name| read(root.with_file_name("net").join(name).join("mtu")))),
            ];
            found.push(Port {
                name: format!("{device}:{number}"),
                is_active: state.is_some_and(|state| state.starts_with("ACTIVE")),
                // Only a Soft-RoCE device has this file. It names the interface under it.
                is_soft: folder.join("parent").exists(),
                details: details.into_iter().filter_map(|(label, value)| Some(format!("{label}{}", value?))).collect(),
            });
        }
    }
    found
}

fn fact(name: &str, value: impl Into<String>) -> (String, String) {
    (name.to_owned(), value.into())
}

/// The facts that do not change while a process runs.
pub(crate) fn fixed_facts(machine: &Machine, wait: Wait, pin: Option<usize>) -> Facts {
    let Machine { cpu, cores, kernel, commit, ucx_perftest, .. } = machine;
    let place = pin.map_or("not pinned".to_owned(), |cpu| format!("on CPU {cpu}"));
    let build = if cfg!(debug_assertions) { ", a debug build" } else { "" };
    let locked = getrlimit(Resource::Memlock).current;
    vec![
        fact("host", read("/proc/sys/kernel/hostname").unwrap_or_default()),
        fact("machine", format!("{cpu}, {cores} cores, Linux {kernel}")),
        fact("ucrpc", format!("{} ({commit}{build}), waiting {}, {place}", env!("CARGO_PKG_VERSION"), wait.name())),
        fact("ucx_perftest", ucx_perftest.as_deref().unwrap_or("not installed")),
        fact("locked memory", locked.map_or("unlimited".to_owned(), |bytes| size_name(bytes as usize))),
    ]
}

/// The version of a UCX library, as in `1.13.1`.
pub(crate) fn version(library: &UcxLibrary) -> String {
    let (major, minor, patch) = library.version;
    format!("{major}.{minor}.{patch}")
}

/// The cards, UCX and its settings at this moment, for a connection over `transport`. This does not load UCX.
pub(crate) fn current_facts(transport: &str) -> Facts {
    let load = read("/proc/loadavg").and_then(|text| Some(text.split_once(' ')?.0.to_owned()));
    let mut facts = vec![fact("load average", load.unwrap_or_default()), fact("connection", transport)];
    let ports = rdma_ports(Path::new(SYSFS));
    facts.extend(ports.is_empty().then(|| fact("card", "none")));
    for Port { name, is_soft, details, .. } in ports {
        facts
            .push(fact("card", format!("{name}{}: {}", if is_soft { " (Soft-RoCE)" } else { "" }, details.join(", "))));
    }
    let variables =
        std::env::vars_os().filter_map(|(name, value)| Some((name.into_string().ok()?, value.into_string().ok()?)));
    let mut settings: BTreeMap<String, String> =
        variables.filter(|(name, _)| name.starts_with("UCX_") || VARIABLES.contains(&name.as_str())).collect();
    match ucx_report_so_far().map(|report| (report.library, report.must_agree)) {
        Some((Ok(library), must_agree)) => {
            let build = if library.assertions == Some(true) { " with assertions" } else { "" };
            facts.push(fact("UCX", format!("{}{build}, {}", version(&library), library.path.display())));
            facts.push(fact("must agree", must_agree));
            let defaults = library.settings.into_iter().filter(|setting| setting.is_default);
            settings.extend(defaults.map(|setting| (setting.name, format!("{} (ucrpc's default)", setting.value))));
        }
        Some((Err(reason), _)) => facts.push(fact("UCX", format!("not loaded: {reason}"))),
        None => facts.push(fact("UCX", "not loaded")),
    }
    facts.extend(settings.iter().map(|(name, value)| fact("setting", format!("{name}={value}"))));
    facts
}

/// The variables with which `ucx_perftest` uses the lanes of a connection, which describes itself as in `ucx (rc_mlx5/mlx5_0:1)`.
/// `None` if the connection does not use UCX.
pub(crate) fn perftest_env(transport: &str) -> Option<Vec<(String, String)>> {
    let (mut transports, mut devices) = (Vec::new(), Vec::new());
    for lane in transport.strip_prefix("ucx (")?.strip_suffix(')')?.split('+') {
        let (name, device) = lane.split_once('/').unwrap_or((lane, ""));
        // These aliases add the UD transport through which RC and DC connect.
        transports.push(name.replace("_verbs", "_v").replace("_mlx5", "_x"));
        devices.extend((!device.is_empty()).then(|| device.to_owned()));
    }
    let variable = |(name, mut values): (&str, Vec<String>)| {
        values.sort();
        values.dedup();
        (!values.is_empty()).then(|| fact(name, values.join(",")))
    };
    Some([("UCX_TLS", transports), ("UCX_NET_DEVICES", devices)].into_iter().filter_map(variable).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ports_are_read_with_their_state_and_their_card() {
        let root = tempfile::tempdir().expect("a directory");
        for (file, text) in [
            ("infiniband/mlx5_0/ports/1/state", "4: ACTIVE"),
            ("infiniband/mlx5_0/ports/1/link_layer", "Ethernet"),
            ("infiniband/mlx5_0/ports/1/rate", "100 Gb/sec (4X EDR)"),
            ("infiniband/mlx5_0/ports/1/gid_attrs/ndevs/0", "eth5"),
            ("infiniband/mlx5_0/ports/2/state", "1: DOWN"),
            ("infiniband/mlx5_0/fw_ver", "22.36.1010"),
            ("infiniband/mlx5_0/device/numa_node", "-1"),
            ("infiniband/rxe0/ports/1/state", "4: ACTIVE"),
            ("infiniband/rxe0/parent", "eth0"),
            ("net/eth5/mtu", "9000"),
        ] {
            let path = root.path().join(file);
            fs::create_dir_all(path.parent().expect("a folder")).expect("a folder");
            fs::write(path, format!("{text}\n")).expect("a file");
        }
        let ports = rdma_ports(&root.path().join("infiniband"));
        let found: Vec<_> = ports.iter().map(|port| (port.name.as_str(), port.is_active, port.is_soft)).collect();
        assert_eq!(found, [("mlx5_0:1", true, false), ("mlx5_0:2", false, false), ("rxe0:1", true, true)]);
        let details = "ACTIVE, Ethernet, 100 Gb/sec (4X EDR), firmware 22.36.1010, interface eth5, MTU 9000";
        assert_eq!(ports[0].details.join(", "), details);
        assert!(rdma_ports(Path::new("/nowhere")).is_empty());
    }

    #[test]
    fn ucx_perftest_gets_the_lanes_of_the_connection() {
        let env = |transport| {
            Some(perftest_env(transport)?.into_iter().map(|(_, value)| value).collect::<Vec<_>>().join(" "))
        };
        assert_eq!(env("ucx (rc_mlx5/mlx5_0:1+rc_mlx5/mlx5_1:1)").as_deref(), Some("rc_x mlx5_0:1,mlx5_1:1"));
        assert_eq!(env("ucx (rc_verbs/rxe0:1+ud_verbs/rxe0:1)").as_deref(), Some("rc_v,ud_v rxe0:1"));
        assert_eq!((env("ucx (posix)").as_deref(), env("tcp")), (Some("posix"), None));
    }
}

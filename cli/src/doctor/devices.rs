//! The RDMA devices in sysfs.

use ucrpc::transport::__private::{PortStatus, rdma_ports};

use super::machine::Machine;

/// An RDMA device.
#[derive(Debug, Clone)]
pub(crate) struct Device {
    /// Its name, `mlx5_0`.
    pub(crate) name: String,
    /// Whether the kernel emulates it on a network interface (Soft-RoCE).
    pub(crate) is_rxe: bool,
    /// True if the device is an Amazon Elastic Fabric Adapter (EFA).
    pub(crate) is_efa: bool,
    /// The NUMA node that it is attached to.
    pub(crate) node: Option<i64>,
    pub(crate) ports: Vec<Port>,
}

impl Device {
    pub(crate) fn is_usable(&self) -> bool {
        self.ports.iter().any(|port| port.status == PortStatus::Usable)
    }
}

/// One of its ports.
#[derive(Debug, Clone)]
pub(crate) struct Port {
    pub(crate) number: String,
    /// The library uses the port only if this says that it is usable.
    pub(crate) status: PortStatus,
    /// `ACTIVE`, `DOWN`, `INIT`, ...
    pub(crate) state: String,
    /// Whether it is Ethernet, which means RoCE.
    pub(crate) is_ethernet: bool,
    /// `100 Gb/sec (4X EDR)`.
    pub(crate) rate: String,
    /// Its addresses.
    pub(crate) gids: Vec<Gid>,
    /// The network interface under it.
    pub(crate) interface: Option<String>,
}

impl Port {
    pub(crate) fn is_up(&self) -> bool {
        self.state.starts_with("ACTIVE")
    }
}

/// An address of a port.
#[derive(Debug, Clone)]
pub(crate) struct Gid {
    pub(crate) index: u32,
    pub(crate) gid: String,
    pub(crate) is_roce_v2: bool,
}

impl Gid {
    /// Whether it starts with `fe80:`. Routers do not forward such addresses.
    pub(crate) fn is_link_local(&self) -> bool {
        self.gid.starts_with("fe80:")
    }
}

/// Reads the RDMA devices of a machine.
pub(crate) fn of(machine: &Machine) -> Vec<Device> {
    with_gids(machine, None)
}

/// As [`of`], with only the first entries of each GID table. A table can have a thousand, which the kernel fills from the start.
pub(crate) fn with_gids(machine: &Machine, max_gids: Option<u32>) -> Vec<Device> {
    let ports = rdma_ports(&machine.path("/"), machine.env("UCX_NET_DEVICES").unwrap_or_default());
    let device = |name: String| {
        let base = format!("/sys/class/infiniband/{name}");
        let own_port = |(port_name, status): &(String, PortStatus)| {
            let (device, number) = port_name.rsplit_once(':')?;
            (device == name).then(|| port(machine, &base, number.to_owned(), status.clone(), max_gids))
        };
        Device {
            // Only a Soft-RoCE device has this file. It names the interface under it.
            is_rxe: machine.exists(&format!("{base}/parent")),
            is_efa: machine.link(&format!("{base}/device/driver")).is_some_and(|driver| driver.ends_with("/efa")),
            node: machine.number(&format!("{base}/device/numa_node")).filter(|node| *node >= 0),
            ports: ports.iter().filter_map(own_port).collect(),
            name,
        }
    };
    machine.list("/sys/class/infiniband").into_iter().map(device).collect()
}

fn port(machine: &Machine, base: &str, number: String, status: PortStatus, max_gids: Option<u32>) -> Port {
    let base = format!("{base}/ports/{number}");
    let read = |name: &str| machine.text(&format!("{base}/{name}")).unwrap_or_default();
    // `4: ACTIVE`.
    let state = read("state");
    let state = state.split_once(": ").map_or(state.as_str(), |(_, word)| word).to_owned();
    let gid = |index: String| {
        let gid = machine.text(&format!("{base}/gids/{index}"))?;
        let is_set = gid.bytes().any(|b| b != b'0' && b != b':');
        let kind = machine.text(&format!("{base}/gid_attrs/types/{index}")).unwrap_or_default();
        is_set.then(|| Some(Gid { index: index.parse().ok()?, gid, is_roce_v2: kind == "RoCE v2" }))?
    };
    let indices = |folder: &str| match max_gids {
        None => machine.list(&format!("{base}/{folder}")),
        Some(count) => (0..count).map(|index| index.to_string()).collect(),
    };
    let gids: Vec<Gid> = indices("gids").into_iter().filter_map(gid).collect();
    let interface =
        indices("gid_attrs/ndevs").iter().find_map(|index| machine.text(&format!("{base}/gid_attrs/ndevs/{index}")));
    Port { status, state, is_ethernet: read("link_layer") == "Ethernet", rate: read("rate"), gids, interface, number }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_device_is_read_with_its_ports_and_addresses() {
        let root = tempfile::tempdir().expect("a directory");
        let base = root.path().join("sys/class/infiniband/mlx5_0");
        let plant = |path: &str, text: &str| {
            let path = base.join(path);
            std::fs::create_dir_all(path.parent().expect("below the base")).expect("a directory");
            std::fs::write(path, text).expect("a file");
        };
        plant("ports/1/state", "4: ACTIVE\n");
        plant("ports/1/link_layer", "Ethernet\n");
        plant("ports/1/gids/0", "fe80:0000:0000:0000:0000:0000:0000:0001\n");
        plant("ports/1/gid_attrs/types/0", "IB/RoCE v1\n");
        plant("ports/1/gids/3", "0000:0000:0000:0000:0000:ffff:0a00:0001\n");
        plant("ports/1/gid_attrs/types/3", "RoCE v2\n");
        plant("ports/1/gids/4", "0000:0000:0000:0000:0000:0000:0000:0000\n");
        plant("ports/1/gid_attrs/ndevs/0", "eth5\n");
        plant("device/numa_node", "1\n");
        let found = of(&Machine::new(Some(root.path().to_owned())));
        assert_eq!(found.len(), 1);
        let port = &found[0].ports[0];
        assert_eq!((found[0].node, found[0].is_rxe, port.state.as_str()), (Some(1), false, "ACTIVE"));
        assert_eq!(port.gids.iter().map(|g| (g.index, g.is_roce_v2)).collect::<Vec<_>>(), [(0, false), (3, true)]);
        assert!(port.gids[0].is_link_local() && port.interface.as_deref() == Some("eth5"));
    }
}

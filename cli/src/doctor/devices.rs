//! The RDMA devices in sysfs.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use ucrpc::transport::__private::{PortStatus, rdma_ports};

use super::machine::Machine;

/// How many entries of a GID table are usually enough. Each address takes up to two.
const FIRST_GIDS: u32 = 16;
/// The mark in the vital product data of a PCI function that manages NVSwitches, by the user guide of NVIDIA's Fabric Manager.
const SWITCH_MANAGEMENT: &str = "SMDL=SW_MNG";

/// An RDMA device.
#[derive(Debug, Clone)]
pub(crate) struct Device {
    /// Its name, `mlx5_0`.
    pub(crate) name: String,
    /// Whether the kernel emulates it on a network interface (Soft-RoCE).
    pub(crate) is_rxe: bool,
    /// True if the device is an Amazon Elastic Fabric Adapter (EFA).
    pub(crate) is_efa: bool,
    /// The evidence that it is not meant for RDMA between hosts.
    pub(crate) other_purpose: Option<&'static str>,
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
    /// False if nothing answers at the other end of its cable, or there is none.
    pub(crate) has_link: bool,
    /// The address of InfiniBand's subnet manager.
    pub(crate) sm_lid: Option<String>,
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

    pub(crate) fn lacks_subnet_manager(&self) -> bool {
        !self.is_ethernet && self.state == "INIT"
    }

    /// The kernel gives each active RoCE port a GID, unless RoCE is off or the interface is in another network namespace.
    pub(crate) fn lacks_gid(&self) -> bool {
        self.is_ethernet && self.is_up() && self.gids.is_empty()
    }

    pub(crate) fn gbit_s(&self) -> Option<f64> {
        self.rate.split(' ').next()?.parse().ok().filter(|rate| *rate > 0.0)
    }

    /// The network of its IPv4 address, or else the prefix of a global GID, and the length of either.
    pub(crate) fn subnet(&self, machine: &Machine) -> Option<(IpAddr, u32)> {
        let global = self.gids.iter().filter(|gid| !gid.is_link_local());
        let gids: Vec<Ipv6Addr> = global.filter_map(|gid| gid.gid.parse().ok()).collect();
        let Some(address) = gids.iter().find_map(Ipv6Addr::to_ipv4_mapped) else {
            return Some((Ipv6Addr::from_bits(gids.first()?.to_bits() >> 64 << 64).into(), 64));
        };

        let direct_route = |line: &str| {
            let column = |index| u32::from_str_radix(line.split_whitespace().nth(index)?, 16).ok().map(u32::from_be);
            let network = column(1)?;
            let gateway = column(2)?;
            let mask = column(7)?;
            (gateway == 0 && address.to_bits() & mask == network).then_some((mask, network))
        };
        let (mask, network) = machine.text("/proc/net/route")?.lines().filter_map(direct_route).max()?;
        Some((Ipv4Addr::from_bits(network).into(), mask.count_ones()))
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
    read(machine, None)
}

/// As [`of`], with only the first entries of each GID table if they have an address. A table can have a thousand, which the kernel
/// fills from the start. A container sees only its own.
pub(crate) fn with_first_gids(machine: &Machine) -> Vec<Device> {
    read(machine, Some(FIRST_GIDS))
}

fn read(machine: &Machine, max_gids: Option<u32>) -> Vec<Device> {
    let names = machine.list("/sys/class/infiniband");
    let statuses = rdma_ports(&machine.path("/"), machine.env("UCX_NET_DEVICES").unwrap_or_default());
    let managers: Vec<_> =
        names.iter().filter(|name| manages_switches(machine, name)).map(|name| slot(machine, name)).collect();

    let device = |name: &String| {
        let base = format!("/sys/class/infiniband/{name}");
        let own_port = |(port_name, status): &(String, PortStatus)| {
            let (device, number) = port_name.rsplit_once(':')?;
            let read = |max_gids| port(machine, &base, number.to_owned(), status.clone(), max_gids);
            let port = (device == name).then(|| read(max_gids))?;
            let may_have_more = max_gids.is_some() && port.is_ethernet;
            Some(if may_have_more && port.gids.iter().all(Gid::is_link_local) { read(None) } else { port })
        };
        let ports: Vec<_> = statuses.iter().filter_map(own_port).collect();

        let other_purpose = if ports.iter().any(|port| port.status == PortStatus::NoVerbs) {
            Some("the kernel offers no verbs for it")
        } else {
            managers.contains(&slot(machine, name)).then_some("it manages the host's own NVSwitches")
        };
        // A scalable function is a child of its PCI function.
        let numa_node = ["device", "device/.."].iter().find_map(|at| machine.number(&format!("{base}/{at}/numa_node")));
        Device {
            name: name.clone(),
            // Only a Soft-RoCE device has this file. It names the interface under it.
            is_rxe: machine.exists(&format!("{base}/parent")),
            is_efa: machine.link(&format!("{base}/device/driver")).is_some_and(|driver| driver.ends_with("/efa")),
            other_purpose,
            node: numa_node.filter(|node| *node >= 0),
            ports,
        }
    };
    names.iter().map(device).collect()
}

/// Usually only root may read the file. Only some functions of the slot have the mark.
fn manages_switches(machine: &Machine, device: &str) -> bool {
    machine
        .text(&format!("/sys/class/infiniband/{device}/device/vpd"))
        .is_some_and(|data| data.contains(SWITCH_MANAGEMENT))
}

/// The PCI address of a device without the number of the function, or else its name.
fn slot(machine: &Machine, device: &str) -> String {
    let link = machine.link(&format!("/sys/class/infiniband/{device}/device")).unwrap_or_default();
    let address = link.rsplit('/').next().and_then(|address| address.rsplit_once('.'));
    address.map_or(device, |(slot, _)| slot).to_owned()
}

fn port(machine: &Machine, base: &str, number: String, status: PortStatus, max_gids: Option<u32>) -> Port {
    let base = format!("{base}/ports/{number}");
    let read = |name: &str| machine.text(&format!("{base}/{name}")).unwrap_or_default();
    // `4: ACTIVE`.
    let word = |name: &str| read(name).rsplit(": ").next().unwrap_or_default().to_owned();
    let state = word("state");
    let has_link = state != "DOWN"
        || ["PortConfigurationTraining", "LinkUp", "LinkErrorRecovery"].contains(&word("phys_state").as_str());

    let gid = |index: String| {
        let gid = machine.text(&format!("{base}/gids/{index}"))?;
        let is_set = gid.bytes().any(|b| b != b'0' && b != b':');
        let kind = || machine.text(&format!("{base}/gid_attrs/types/{index}")).unwrap_or_default();
        is_set.then(|| Some(Gid { index: index.parse().ok()?, gid, is_roce_v2: kind() == "RoCE v2" }))?
    };
    let indices = |folder: &str| match max_gids {
        None => machine.list(&format!("{base}/{folder}")),
        Some(count) => (0..count).map(|index| index.to_string()).collect(),
    };
    let gids: Vec<Gid> = indices("gids").into_iter().filter_map(gid).collect();
    let interface =
        indices("gid_attrs/ndevs").iter().find_map(|index| machine.text(&format!("{base}/gid_attrs/ndevs/{index}")));

    let is_ethernet = read("link_layer") == "Ethernet";
    let sm_lid = machine.text(&format!("{base}/sm_lid")).filter(|_| !is_ethernet);
    Port { status, state, has_link, sm_lid, is_ethernet, rate: read("rate"), gids, interface, number }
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

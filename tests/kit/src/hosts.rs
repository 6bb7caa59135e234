//! Kinds of real hosts as data, for tests of `ucrpc fabric` and of the choice of paths.
//!
//! They follow public descriptions. The addresses are invented, and some rates and the wiring are assumed. A test can read a kind's
//! ports directly, or [`plant`] them for the simulated card.

use std::{
    fs,
    net::{Ipv4Addr, Ipv6Addr},
    os::unix::fs::symlink,
    path::Path,
};

#[derive(Debug, Clone)]
pub struct Port {
    /// Such as `mlx5_0:1`.
    pub name: String,
    pub gbit_s: u16,
    /// Ports reach each other if this is equal.
    pub wire: String,
    pub link: Link,
    pub role: Role,
    pub state: State,
    pub numa_node: u8,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Link {
    InfiniBand,
    /// The address has the length of its prefix. The port's entries in the table of GIDs begin at `first_gid`.
    Roce {
        address: Option<(Ipv4Addr, u8)>,
        first_gid: u8,
    },
    /// Ethernet without any GID.
    Plain,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Role {
    Network,
    /// It manages the host's NVSwitches.
    Nvswitch,
    /// The kernel gives its device no verbs.
    Management,
    /// The process sees it, but has no device file for it.
    Withheld,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum State {
    Active,
    NoLink,
    NoSubnetManager,
}

/// The position of a host in its cluster.
#[derive(Debug, Clone, Copy)]
pub struct Place {
    /// From 1 to `of`.
    pub number: u8,
    pub of: u8,
}

pub type Kind = fn(Place) -> Vec<Port>;

/// In a cluster of one of these kinds, each active port for the network reaches another host, except for the front end of [`oci`].
pub const KINDS: &[(&str, Kind)] = &[
    ("plain", plain),
    ("classic", classic),
    ("uncabled", uncabled),
    ("omnipath", omnipath),
    ("dgx_h100", dgx_h100),
    ("dgx_slower_storage", dgx_slower_storage),
    ("storage", storage),
    ("two_storage_cards", two_storage_cards),
    ("hgx_b200", hgx_b200),
    ("connectx8", connectx8),
    ("azure", azure),
    ("oci", oci),
    ("gcp", gcp),
    ("routed", routed),
    ("bonds", bonds),
    ("macvlan", macvlan),
    ("sriov", sriov),
    ("renamed", renamed),
    ("ring", ring),
    ("infiniband_ring", infiniband_ring),
];

fn infiniband(device: &str, gbit_s: u16, wire: &str, numa_node: u8) -> Port {
    let name = if device.contains(':') { device.to_owned() } else { format!("{device}:1") };
    let wire = wire.to_owned();
    Port { name, gbit_s, wire, link: Link::InfiniBand, role: Role::Network, state: State::Active, numa_node }
}

fn mlx5(card: u8, gbit_s: u16, wire: &str, numa_node: u8) -> Port {
    infiniband(&format!("mlx5_{card}"), gbit_s, wire, numa_node)
}

impl Port {
    fn at(self, address: [u8; 4], prefix: u8) -> Self {
        Self { link: Link::Roce { address: Some((address.into(), prefix)), first_gid: 0 }, ..self }
    }

    /// The address and the length of the prefix of its network.
    pub fn subnet(&self) -> Option<(Ipv4Addr, u8)> {
        let Link::Roce { address: Some((address, prefix)), .. } = self.link else { return None };
        Some((Ipv4Addr::from_bits(address.to_bits() >> (32 - prefix) << (32 - prefix)), prefix))
    }

    /// Separate fabrics may have the same, and here some do.
    pub fn sm_lid(&self) -> u32 {
        1 + self.wire.bytes().map(u32::from).sum::<u32>() % 3
    }
}

pub fn plain(_: Place) -> Vec<Port> {
    vec![mlx5(0, 400, "compute", 0), mlx5(1, 400, "compute", 0)]
}

/// One InfiniBand card, and an Ethernet port for management that can do RoCE.
pub fn classic(place: Place) -> Vec<Port> {
    vec![mlx5(0, 200, "compute", 0), mlx5(1, 25, "front", 0).at([10, 1, 0, place.number], 24)]
}

/// A card with two ports, of which one has a cable.
pub fn uncabled(_: Place) -> Vec<Port> {
    vec![mlx5(0, 200, "compute", 0), Port { state: State::NoLink, ..mlx5(1, 10, "nothing", 0) }]
}

pub fn omnipath(_: Place) -> Vec<Port> {
    vec![infiniband("hfi1_0", 100, "compute", 0)]
}

/// Eight cards for compute, and two with a storage port and an Ethernet port. Both fabrics have the default prefix.
pub fn dgx_h100(place: Place) -> Vec<Port> {
    let port = |card| match card {
        1 | 7 => mlx5(card, 400, "storage", card / 6),
        2 | 8 => mlx5(card, 100, "front", card / 6).at([10, 1, card, place.number], 16),
        _ => mlx5(card, 400, "compute", card / 6),
    };
    (0..12).map(port).collect()
}

pub fn dgx_slower_storage(place: Place) -> Vec<Port> {
    dgx_h100(place)
        .into_iter()
        .map(|port| if port.wire == "storage" { Port { gbit_s: 200, ..port } } else { port })
        .collect()
}

/// The same host in other InfiniBand fabrics. Only the Ethernet is common.
pub fn other_pod(place: Place) -> Vec<Port> {
    let other = |port: Port| Port { wire: format!("other {}", port.wire), ..port };
    dgx_h100(place).into_iter().map(|port| if port.link == Link::InfiniBand { other(port) } else { port }).collect()
}

pub fn storage(_: Place) -> Vec<Port> {
    vec![mlx5(0, 400, "storage", 0)]
}

pub fn two_storage_cards(_: Place) -> Vec<Port> {
    vec![mlx5(0, 400, "storage", 0), mlx5(1, 400, "storage", 0)]
}

/// Four functions manage the host's own NVSwitches. They are active InfiniBand ports that reach no other host.
pub fn hgx_b200(place: Place) -> Vec<Port> {
    let manager = |card| Port { role: Role::Nvswitch, ..mlx5(card, 100, &format!("nvlink {}", place.number), 0) };
    (0..4).map(manager).chain((4..12).map(|card| mlx5(card, 400, "compute", card / 8))).collect()
}

/// Each card has a management device with a port for each plane.
pub fn connectx8(_: Place) -> Vec<Port> {
    let plane = |index| Port {
        role: Role::Management,
        ..infiniband(&format!("smi{}:{}", index / 4, index % 4 + 1), 200, "nothing", 0)
    };
    (0..4).map(|card| mlx5(card, 800, "compute", card / 2)).chain((0..16).map(plane)).collect()
}

/// The Ethernet function of accelerated networking is active, and has no GID.
pub fn azure(_: Place) -> Vec<Port> {
    let ethernet = Port { link: Link::Plain, ..infiniband("mlx5_an0", 40, "nothing", 0) };
    [ethernet]
        .into_iter()
        .chain((0..8).map(|card| infiniband(&format!("mlx5_ib{card}"), 200, "compute", card / 2)))
        .collect()
}

/// What `ucrpc fabric` must be told about [`oci`].
pub const OCI_PORTS: &str = "^mlx5_2,mlx5_11";

/// Sixteen RoCE ports in one /12, and two of the front end, which is assumed to carry no RoCE.
pub fn oci(place: Place) -> Vec<Port> {
    let front = |card| mlx5(card, 100, &format!("front {}", place.number), card / 9);
    let port = |card| match card {
        2 => front(card).at([172, 16, 0, place.number], 20),
        11 => Port { link: Link::Roce { address: None, first_gid: 0 }, ..front(card) },
        _ => mlx5(card, 200, "compute", card / 9).at([10, 224, card, place.number], 12),
    };
    (0..18).map(port).collect()
}

/// Eight functions with /32 addresses. The harder case is assumed, in which only equal rails meet.
pub fn gcp(place: Place) -> Vec<Port> {
    (0..8)
        .map(|card| mlx5(card, 400, &format!("rail {card}"), card / 4).at([192, 168, 16 * card, place.number], 32))
        .collect()
}

/// Eight routed /31 rails, and an equally fast port of the front end in one flat subnet.
pub fn routed(place: Place) -> Vec<Port> {
    let rail = |card| mlx5(card, 400, "compute", card / 4).at([172, 16 + card, 0, 2 * place.number], 31);
    (0..8).map(rail).chain([mlx5(8, 400, "front", 0).at([10, 1, 0, place.number], 24)]).collect()
}

/// RoCE over bonds, with a /30 for each. The first is the front end.
pub fn bonds(place: Place) -> Vec<Port> {
    let bond = |index: u8| {
        let (gbit_s, wire) = if index == 0 { (100, "front") } else { (200, "compute") };
        infiniband(&format!("mlx5_bond_{index}"), gbit_s, wire, index / 5)
            .at([10, 2 + index, 0, 4 * place.number + 2], 30)
    };
    (0..9).map(bond).collect()
}

/// A pod sees only its own entries of the GID tables, at an index that differs between pods.
pub fn macvlan(place: Place) -> Vec<Port> {
    let port = |card| {
        let address = Some((Ipv4Addr::new(10, 152, 4 * card, place.number), 22));
        Port {
            link: Link::Roce { address, first_gid: 8 * place.number - 4 },
            ..mlx5(card, 200, &format!("rail {card}"), 0)
        }
    };
    (0..2).map(port).collect()
}

/// A pod sees all functions of an InfiniBand card, and may open the one that it was given.
pub fn sriov(place: Place) -> Vec<Port> {
    let role = |function| if function == place.number % 6 { Role::Network } else { Role::Withheld };
    (0..6).map(|function| Port { role: role(function), ..mlx5(function, 200, "compute", 0) }).collect()
}

/// Four routed rails that do not meet. Every fourth host numbers its cards differently.
pub fn renamed(place: Place) -> Vec<Port> {
    let cards = if place.number % 4 == 1 { [0, 3, 5, 8] } else { [0, 1, 4, 5] };
    let port = |(rail, card): (u8, u8)| {
        mlx5(card, 400, &format!("rail {rail}"), rail / 2).at([172, 16 + rail, 0, 2 * place.number], 31)
    };
    (0..).zip(cards).map(port).collect()
}

/// The cables of a host in a ring. The first leads to the second port of the next host.
fn cables(place: Place) -> [(u8, u8); 2] {
    [(0, place.number), (1, (place.number + place.of - 2) % place.of + 1)]
}

/// Small hosts without a switch. Each cable has two functions and two subnets.
pub fn ring(place: Place) -> Vec<Port> {
    let port = |twin: u8, card: &str, (function, cable)| {
        infiniband(&format!("{card}s0f{function}"), 200, &format!("cable {cable}"), 0)
            .at([192, 168, 10 * cable + twin, place.number], 24)
    };
    [(0, "roceP2p1"), (1, "rocep1")]
        .into_iter()
        .flat_map(|(twin, card)| cables(place).map(|it| port(twin, card, it)))
        .collect()
}

/// The same without addresses that tell which ports share a cable.
pub fn infiniband_ring(place: Place) -> Vec<Port> {
    cables(place).map(|(card, cable)| mlx5(card, 100, &format!("cable {cable}"), 0)).into()
}

/// Writes the sysfs, the device files and the routes of a host below `root`. On the card, a process with `CARD_HOST` set to that folder
/// can use the InfiniBand ports.
pub fn plant(root: &Path, host: u8, ports: &[Port]) {
    let write = |path: &str, line: &str| {
        let path = root.join(path);
        fs::create_dir_all(path.parent().expect("below the root")).expect("a folder");
        fs::write(path, format!("{line}\n")).expect("a file");
    };
    fs::create_dir_all(root.join("dev/infiniband")).expect("a folder");

    let mut routes = "Iface Destination Gateway Flags RefCnt Use Metric Mask".to_owned();
    for (index, port) in (0..).zip(ports) {
        let (device, number) = port.name.split_once(':').expect("a port");
        let folder = format!("sys/class/infiniband/{device}");
        for (file, line) in port_files(host, index, port) {
            write(&format!("{folder}/ports/{number}/{file}"), &line);
        }
        write(&format!("sys/class/net/net{index}/mtu"), "9000");
        if let Some((network, prefix)) = port.subnet() {
            let [network, mask] = [network.to_bits(), u32::MAX << (32 - prefix)].map(u32::to_be);
            routes += &format!("\nnet{index} {network:08X} 00000000 0001 0 0 0 {mask:08X}");
        }

        // The functions for the NVSwitches share a slot, and only some have the mark.
        let address = if port.role == Role::Nvswitch {
            format!("0000:05:00.{index}")
        } else {
            format!("0000:{:x}:00.0", 16 + index)
        };
        write(&format!("sys/class/infiniband_slots/{address}/numa_node"), &port.numa_node.to_string());
        if port.role == Role::Nvswitch && index % 2 == 0 {
            write(&format!("sys/class/infiniband_slots/{address}/vpd"), "VA MLX:MN=MLNX:SMDL=SW_MNG");
        }
        if number == "1" {
            symlink(format!("../../infiniband_slots/{address}"), root.join(&folder).join("device")).expect("a link");
        }

        if port.role != Role::Management {
            write(&format!("sys/class/infiniband_verbs/uverbs{index}/ibdev"), device);
        }
        if matches!(port.role, Role::Network | Role::Nvswitch) {
            // UCX requires a character device, but never opens it.
            symlink("/dev/null", root.join(format!("dev/infiniband/uverbs{index}"))).expect("a link");
        }
    }
    write("proc/net/route", &routes);
}

fn port_files(host: u8, index: u8, port: &Port) -> Vec<(String, String)> {
    let (state, physical) = match port.state {
        State::Active => ("4: ACTIVE", "5: LinkUp"),
        State::NoLink => ("1: DOWN", "2: Polling"),
        State::NoSubnetManager => ("2: INIT", "5: LinkUp"),
    };
    let mut files = Vec::new();
    let mut add = |file: &str, line: &str| files.push((file.to_owned(), line.to_owned()));
    add("state", state);
    add("phys_state", physical);
    add("rate", &format!("{} Gb/sec (4X)", port.gbit_s));
    add("wire", &port.wire);
    add("link_layer", if port.link == Link::InfiniBand { "InfiniBand" } else { "Ethernet" });

    let text = |gid: Ipv6Addr| gid.segments().map(|segment| format!("{segment:04x}")).join(":");
    let local = Ipv6Addr::new(0xfe80, 0, 0, 0, 0, 2, host.into(), u16::from(index) + 1);
    match port.link {
        Link::InfiniBand => {
            add("lid", &format!("{:#x}", 32 * u32::from(host) + u32::from(index)));
            add("sm_lid", &format!("{:#x}", port.sm_lid()));
            add("gids/0", &text(local));
        }
        Link::Roce { address, first_gid } => {
            (0..first_gid).for_each(|entry| add(&format!("gids/{entry}"), &text(Ipv6Addr::UNSPECIFIED)));
            let gids = [local].into_iter().chain(address.map(|(address, _)| address.to_ipv6_mapped()));
            for (entry, (gid, kind)) in (first_gid..).zip(gids.flat_map(|gid| [(gid, "IB/RoCE v1"), (gid, "RoCE v2")]))
            {
                add(&format!("gids/{entry}"), &text(gid));
                add(&format!("gid_attrs/types/{entry}"), kind);
                add(&format!("gid_attrs/ndevs/{entry}"), &format!("net{index}"));
            }
        }
        Link::Plain => {}
    }
    files
}

/// [`plant`]s ports that the simulated ConnectX can open. Their interface is loopback, because RoCE needs one that exists.
pub fn plant_connectx(root: &Path, host: u8, ports: &[Port]) {
    plant(root, host, ports);
    for port in ports {
        let device = root.join("sys/class/infiniband").join(port.name.split(':').next().expect("a device"));
        for (file, id) in [("vendor", "0x15b3\n"), ("device", "0x1021\n")] {
            fs::write(device.join("device").join(file), id).expect("a file");
        }
        symlink("../../../bus/pci/drivers/mlx5_core", device.join("device/driver")).expect("a link");
        for interface in fs::read_dir(device.join("ports/1/gid_attrs/ndevs")).into_iter().flatten() {
            fs::write(interface.expect("an entry").path(), "lo\n").expect("a file");
        }
        // A real table of GIDs goes on with empty entries.
        let gids = (0..16).filter(|_| matches!(port.link, Link::Roce { .. }));
        for entry in gids.map(|at| device.join(format!("ports/1/gids/{at}"))).filter(|entry| !entry.exists()) {
            fs::write(entry, ["0000"; 8].join(":") + "\n").expect("a file");
        }

        // UCX finds a card's PCI function two levels above the real folder of the device.
        let function = fs::canonicalize(device.join("device")).expect("a pci function");
        // UCX 1.23 reads its ids there.
        let by_address = root.join("sys/bus/pci/devices");
        fs::create_dir_all(&by_address).expect("a folder");
        symlink(&function, by_address.join(function.file_name().expect("an address"))).expect("a link");
        let real = function.join("infiniband").join(device.file_name().expect("a name"));
        fs::create_dir(function.join("infiniband")).expect("a folder");
        fs::rename(&device, &real).expect("a device");
        symlink(&real, &device).expect("a link");
        fs::remove_file(real.join("device")).expect("a link");
        symlink(function, real.join("device")).expect("a link");
    }
}

/// A pod's RoCE ports, each of which reaches only its namesakes. Their tables of GIDs begin at `first_gids`, as with macvlans.
pub fn pod(host: u8, first_gids: &[u8]) -> Vec<Port> {
    let port = |(card, &first_gid)| Port {
        link: Link::Roce { address: Some(([10, card, 0, host].into(), 24)), first_gid },
        ..mlx5(card, 200, &format!("rail {card}"), 0)
    };
    (0..).zip(first_gids).map(port).collect()
}

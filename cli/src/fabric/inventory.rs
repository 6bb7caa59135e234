//! What an agent says about its host.

use std::net::{Ipv4Addr, Ipv6Addr};

use serde::{Deserialize, Serialize};
use ucrpc::transport::__private::PortStatus;

use crate::doctor::{
    devices,
    machine::{self, Machine},
};

/// How many GIDs of a port are searched for its subnet. Each address takes up to two.
const GIDS: u32 = 16;

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(super) struct Inventory {
    pub(super) name: String,
    pub(super) version: String,
    pub(super) locked_memory: String,
    pub(super) threads: usize,
    /// The RDMA ports that `UCX_NET_DEVICES` allows.
    pub(super) ports: Vec<Port>,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(super) struct Port {
    pub(super) name: String,
    pub(super) state: State,
    pub(super) subnet: Option<String>,
    pub(super) mtu: Option<i64>,
    /// Soft-RoCE has none.
    pub(super) rate_gbit_s: Option<f64>,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum State {
    #[default]
    Usable,
    Down,
    NoDeviceFile,
}

impl Inventory {
    pub(super) fn read(machine: &Machine, name: &str, threads: usize) -> Self {
        let locked = machine.limit("Max locked memory").and_then(|limit| limit.soft);
        Self {
            name: name.to_owned(),
            version: env!("CARGO_PKG_VERSION").to_owned(),
            locked_memory: locked.map_or("unlimited".to_owned(), machine::bytes),
            threads,
            ports: ports(machine),
        }
    }
}

fn ports(machine: &Machine) -> Vec<Port> {
    let mut ports = Vec::new();
    for device in devices::with_gids(machine, Some(GIDS)) {
        for port in &device.ports {
            let state = match port.status {
                PortStatus::Excluded | PortStatus::NoVerbs => continue,
                PortStatus::NoDeviceFile => State::NoDeviceFile,
                PortStatus::Down(_) => State::Down,
                PortStatus::Usable => State::Usable,
            };

            let rate = port.rate.split(' ').next().and_then(|number| number.parse().ok());
            ports.push(Port {
                name: format!("{}:{}", device.name, port.number),
                state,
                subnet: subnet(machine, port),
                mtu: port.interface.as_ref().and_then(|name| machine.number(&format!("/sys/class/net/{name}/mtu"))),
                rate_gbit_s: rate.filter(|rate| *rate > 0.0 && !device.is_rxe),
            });
        }
    }
    ports
}

/// The network of the port's IPv4 address, or else the prefix of a global GID.
fn subnet(machine: &Machine, port: &devices::Port) -> Option<String> {
    let global = port.gids.iter().filter(|gid| !gid.is_link_local());
    let gids: Vec<Ipv6Addr> = global.filter_map(|gid| gid.gid.parse().ok()).collect();
    let Some(address) = gids.iter().find_map(Ipv6Addr::to_ipv4_mapped) else {
        return Some(format!("{}/64", Ipv6Addr::from_bits(gids.first()?.to_bits() >> 64 << 64)));
    };

    let direct_route = |line: &str| {
        let column = |index| u32::from_str_radix(line.split_whitespace().nth(index)?, 16).ok().map(u32::from_be);
        let network = column(1)?;
        let gateway = column(2)?;
        let mask = column(7)?;
        (gateway == 0 && address.to_bits() & mask == network).then_some((mask, network))
    };
    let (mask, network) = machine.text("/proc/net/route")?.lines().filter_map(direct_route).max()?;
    Some(format!("{}/{}", Ipv4Addr::from_bits(network), mask.count_ones()))
}

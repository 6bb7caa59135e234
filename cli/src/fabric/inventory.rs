//! What an agent says about its host.
//!
//! Agents and coordinators of different releases work together. So [`State`] gets no further variant, and a new field has a default.

use serde::{Deserialize, Serialize};
use ucrpc::transport::__private::PortStatus;

use crate::doctor::{
    devices::{self, Device},
    machine::{self, Machine},
};

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Inventory {
    pub(super) name: String,
    pub(super) version: String,
    pub(super) locked_memory: String,
    pub(super) threads: usize,
    /// The RDMA ports that may be meant for traffic between hosts.
    pub(super) ports: Vec<Port>,
    #[serde(default)]
    pub(super) skipped: Vec<Skipped>,
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Port {
    pub(super) name: String,
    pub(super) state: State,
    /// Set if the state is `Down`.
    pub(super) lacks: Option<Lack>,
    pub(super) is_ethernet: Option<bool>,
    pub(super) subnet: Option<String>,
    /// The address of InfiniBand's subnet manager. Separate fabrics may have the same.
    pub(super) sm_lid: Option<String>,
    pub(super) mtu: Option<i64>,
    /// Soft-RoCE has none.
    pub(super) rate_gbit_s: Option<f64>,
}

impl Port {
    pub(super) fn is_usable(&self) -> bool {
        self.state == State::Usable
    }
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum State {
    #[default]
    Usable,
    Down,
    NoDeviceFile,
}

/// Why a port is down.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Lack {
    Link,
    SubnetManager,
    /// The port is active, but has no address for RoCE.
    Gid,
    #[serde(other)]
    Other,
}

/// A port that is not tested.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(super) struct Skipped {
    pub(super) port: String,
    pub(super) reason: String,
}

impl Skipped {
    pub(super) fn new(port: &str, reason: &str) -> Self {
        Self { port: port.to_owned(), reason: reason.to_owned() }
    }
}

impl Inventory {
    pub(super) fn read(machine: &Machine, name: &str, threads: usize) -> Self {
        let locked = machine.limit("Max locked memory").and_then(|limit| limit.soft);
        let mut inventory = Self {
            name: name.to_owned(),
            version: env!("CARGO_PKG_VERSION").to_owned(),
            locked_memory: locked.map_or("unlimited".to_owned(), machine::bytes),
            threads,
            ..Self::default()
        };

        for device in devices::with_first_gids(machine) {
            for port in &device.ports {
                let name = format!("{}:{}", device.name, port.number);
                let exclusion = (port.status == PortStatus::Excluded).then_some("UCX_NET_DEVICES leaves it out");
                match exclusion.or(device.other_purpose) {
                    Some(reason) => inventory.skipped.push(Skipped::new(&name, reason)),
                    None => inventory.ports.push(describe(machine, name, &device, port)),
                }
            }
        }
        inventory
    }
}

fn describe(machine: &Machine, name: String, device: &Device, port: &devices::Port) -> Port {
    let (state, lacks) = match port.status {
        PortStatus::NoDeviceFile => (State::NoDeviceFile, None),
        _ if port.lacks_gid() => (State::Down, Some(Lack::Gid)),
        PortStatus::Usable => (State::Usable, None),
        _ if port.lacks_subnet_manager() => (State::Down, Some(Lack::SubnetManager)),
        _ => (State::Down, Some(if port.has_link { Lack::Other } else { Lack::Link })),
    };

    Port {
        name,
        state,
        lacks,
        is_ethernet: Some(port.is_ethernet),
        subnet: port.subnet(machine).map(|(network, bits)| format!("{network}/{bits}")),
        sm_lid: port.sm_lid.clone(),
        mtu: port.interface.as_ref().and_then(|name| machine.number(&format!("/sys/class/net/{name}/mtu"))),
        rate_gbit_s: port.gbit_s().filter(|_| !device.is_rxe),
    }
}

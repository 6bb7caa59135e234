//! Decides which ports a run must show to work, and reports those of them that cannot be used. It does no I/O.
//!
//! A port is skipped only on evidence that it is not meant for RDMA between hosts. For a port that cannot be used, the evidence is that
//! *like* hosts, whose ports have the same names, do without it too.
//!
//! A port is skipped if:
//!
//! - `--ports` or the agent's `UCX_NET_DEVICES` leaves it out;
//! - it has no physical link on any like host;
//! - its device has no verbs, or manages `NVSwitch` chips, which only an agent that runs as root can see;
//! - it has no GID or no device file, and its host has a usable port that is at least as fast. That is normal in a container, which
//!   sees all ports but is given only some. Such a port still counts as faulty if a like host was given the port of that name, and
//!   has been given more ports than this host.

use std::collections::BTreeMap;

use ucrpc::transport::__private::is_port_listed;

use super::{
    finding::{Cause, Finding},
    inventory::{Inventory, Lack, Port, Skipped, State},
    rails::{self, Hosts, Rail},
};

/// Returns the hosts with only the ports that count, and with the others among the skipped ones. `list` is the value of `--ports`.
pub(super) fn select(all: &Hosts, list: Option<&str>) -> Hosts {
    let mut listed = all.clone();
    for host in listed.values_mut() {
        skip(host, |port| (!is_port_listed(list.unwrap_or_default(), &port.name)).then_some("--ports leaves it out"));
    }

    let mut kinds: BTreeMap<_, Vec<&Inventory>> = BTreeMap::new();
    for host in listed.values() {
        kinds.entry(rails::kind(host)).or_default().push(host);
    }
    let rails = rails::sort(&listed);
    let is_named = list.is_some_and(|list| !list.starts_with('^'));

    let mut selected = listed.clone();
    for ((index, host), chosen) in listed.iter().zip(selected.values_mut()) {
        let like = &kinds[&rails::kind(host)];
        skip(chosen, |port| match (port.state, port.lacks) {
            (State::NoDeviceFile, _) if is_surplus(host, port, like) => {
                Some("the process may not open it, and was given a port that is at least as fast")
            }
            _ if is_named => None,
            (State::Down, Some(Lack::Gid)) if is_surplus(host, port, like) => {
                Some("it has no GID, so RoCE is off or its interface belongs to another container")
            }
            (State::Down, Some(Lack::Link)) if is_uncabled(*index, port, like, &rails) => {
                Some("it has no physical link on any host of this kind")
            }
            _ => None,
        });
    }
    selected
}

fn skip(host: &mut Inventory, reason: impl Fn(&Port) -> Option<&'static str>) {
    host.ports.retain(|port| {
        let reason = reason(port);
        host.skipped.extend(reason.map(|reason| Skipped::new(&port.name, reason)));
        reason.is_none()
    });
}

fn namesake<'a>(host: &'a Inventory, port: &Port) -> Option<&'a Port> {
    host.ports.iter().find(|other| other.name == port.name)
}

/// Returns true if the host loses nothing without this port. A pod sees all functions of a card, and may use those that it was given.
fn is_surplus(host: &Inventory, port: &Port, like: &[&Inventory]) -> bool {
    let is_given = |port: &Port| port.state != State::NoDeviceFile && port.lacks != Some(Lack::Gid);
    let given = |host: &Inventory| host.ports.iter().filter(|port| is_given(port)).count();
    if like.iter().any(|other| namesake(other, port).is_some_and(is_given) && given(other) > given(host)) {
        return false;
    }

    // A host whose own ports are all down has a finding for those.
    let fastest =
        host.ports.iter().filter(|port| port.is_usable()).map(|port| port.rate_gbit_s.unwrap_or(0.0)).reduce(f64::max);
    fastest.map_or(given(host) > 0, |fastest| fastest >= port.rate_gbit_s.unwrap_or(0.0))
}

/// A host that is the only one of its kind is compared with the others on the port's rail.
fn is_uncabled(index: usize, port: &Port, like: &[&Inventory], rails: &[Rail]) -> bool {
    let has_no_link = |port: &Port| port.state == State::Down && port.lacks == Some(Lack::Link);
    if like.iter().flat_map(|host| &host.ports).all(has_no_link) {
        return false;
    }

    if like.len() > 1 {
        return like.iter().filter_map(|other| namesake(other, port)).all(has_no_link);
    }
    rails
        .iter()
        .filter(|rail| rail.ports.get(&index) == Some(port))
        .flat_map(|rail| rail.ports.values())
        .all(has_no_link)
}

/// A finding for each selected port that cannot be used, and for each host without a port.
pub(super) fn findings(hosts: &Hosts) -> Vec<Finding> {
    let mut found = Vec::new();
    for host in hosts.values() {
        if host.ports.is_empty() {
            let what = if host.skipped.is_empty() { "there is no RDMA port" } else { "all RDMA ports are skipped" };
            found.push(Finding::error(Cause::NoPort, what).host(&host.name));
        }

        found.extend(host.ports.iter().filter_map(|port| Some(obstacle(port)?.host(&host.name).port(&port.name))));
    }
    found
}

fn obstacle(port: &Port) -> Option<Finding> {
    let down = |what| Finding::error(Cause::PortDown, what);
    Some(match (port.state, port.lacks) {
        (State::Usable, _) => return None,
        (State::NoDeviceFile, _) => Finding::error(Cause::DeviceFile, "the device file is missing or cannot be opened"),
        (State::Down, Some(Lack::Link)) => down("the port has no physical link"),
        (State::Down, Some(Lack::SubnetManager)) => down("the port has a link, but is still in the state INIT")
            .fix("start a subnet manager, such as opensm, or leave the port out with --ports"),
        (State::Down, Some(Lack::Gid)) => down("the port has no GID")
            .fix("enable RoCE and give its interface an address, or leave it out with --ports"),
        (State::Down, Some(Lack::Other) | None) => down("the port is not active"),
    })
}

//! Whom this machine trusts: the cluster key, networks that need none, and strangers whose bytes reach UCX.

use std::{
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr},
    os::unix::fs::MetadataExt,
};

use ucrpc::transport::ClusterKey;

use super::{Evidence, Finding};
use crate::doctor::machine::Machine;

/// Ranges that the internet does not route: the first address, its bits, and with how many bits a part of it is still one network.
const PRIVATE: &[(IpAddr, u32, u32)] = &[
    (IpAddr::V4(Ipv4Addr::new(10, 0, 0, 0)), 8, 16),
    (IpAddr::V4(Ipv4Addr::new(172, 16, 0, 0)), 12, 16),
    (IpAddr::V4(Ipv4Addr::new(192, 168, 0, 0)), 16, 16),
    (IpAddr::V4(Ipv4Addr::new(169, 254, 0, 0)), 16, 16),
    (IpAddr::V4(Ipv4Addr::new(127, 0, 0, 0)), 8, 8),
    (IpAddr::V6(Ipv6Addr::new(0xfc00, 0, 0, 0, 0, 0, 0, 0)), 7, 48),
    (IpAddr::V6(Ipv6Addr::new(0xfe80, 0, 0, 0, 0, 0, 0, 0)), 10, 10),
    (IpAddr::V6(Ipv6Addr::LOCALHOST), 128, 128),
];

pub(super) fn check(evidence: &Evidence<'_>) -> Vec<Finding> {
    let mut found: Vec<Finding> = key(evidence).into_iter().collect();
    found.extend(networks(evidence));
    found.extend(fabric(evidence));
    found.extend(ports(evidence.machine));
    found
}

/// The key that programs use unless they set `DispatcherConfig::key`.
fn key(evidence: &Evidence<'_>) -> Option<Finding> {
    const NO_KEY: &str = "auto:// addresses use TCP, except in programs that set DispatcherConfig::key";
    let machine = evidence.machine;
    let named = machine.env("UCRPC_KEY_FILE").map(str::to_owned);
    let config = || {
        let folder = machine.env("XDG_CONFIG_HOME").filter(|folder| folder.starts_with('/')).map(str::to_owned);
        folder.or_else(|| Some(format!("{}/.config", machine.env("HOME")?)))
    };
    let path = named.clone().or_else(|| Some(format!("{}/ucrpc/key", config()?)));
    let Some((path, about)) = path.as_ref().and_then(|path| Some((path, machine.about(path)?))) else {
        let place = path.unwrap_or_else(|| "~/.config/ucrpc/key".to_owned());
        let what = match named {
            Some(_) => format!("UCRPC_KEY_FILE={place}: this file does not exist"),
            // Only RDMA needs a key. A network without one is another finding.
            None if evidence.devices.is_empty() || machine.env("UCRPC_TRUST").is_some() => return None,
            None => format!("there is an RDMA device, but no cluster key in {place}"),
        };
        let fix = format!("copy the key from another machine to {place}, and run chmod 600 {place}");
        return Some(Finding::warning("cluster-key", what).effect(NO_KEY).fix(fix));
    };
    if !ClusterKey::is_secret(&about) {
        return Some(
            Finding::error("cluster-key", format!("other users can read or write the cluster key {path}"))
                .effect("ucrpc does not use the key; whoever has it can take over processes that use it with RDMA")
                .fix(format!("chmod 600 {path}; if others may have read it, replace it on all machines")),
        );
    }
    let is_ours = [rustix::process::geteuid().as_raw(), 0].contains(&about.uid());
    let what = match machine.text(path) {
        Some(_) if !is_ours => "belongs to another user",
        None => "cannot be read by this user",
        Some(text) if text.parse::<ClusterKey>().is_err() => "does not have the 64 hexadecimal digits of a key",
        Some(_) => {
            return Some(Finding::ok("cluster-key", format!("the cluster key {path} is readable by its owner only")));
        }
    };
    let fix = format!("copy the key from another machine to {path} as the user that runs the programs");
    Some(Finding::error("cluster-key", format!("{path} {what}")).effect(NO_KEY).fix(fix))
}

/// The first bits of an address.
fn prefix(address: IpAddr, bits: u32) -> u128 {
    let number = match address {
        IpAddr::V4(address) => u128::from(address.to_bits()) << 96,
        IpAddr::V6(address) => address.to_bits(),
    };
    number.checked_shr(128 - bits).unwrap_or(0)
}

/// What `UCRPC_TRUST` lets in without a key.
fn networks(evidence: &Evidence<'_>) -> Vec<Finding> {
    let check = |text: &str| {
        let (address, bits) = text.split_once('/').unwrap_or((text, ""));
        let address: Option<IpAddr> = address.parse().ok();
        let most = if address.is_some_and(|address| address.is_ipv4()) { 32 } else { 128 };
        let bits = if bits.is_empty() { Some(most) } else { bits.parse().ok().filter(|bits| *bits <= most) };
        let (Some(address), Some(bits)) = (address, bits) else {
            return Some(
                Finding::error("trusted-networks", format!("UCRPC_TRUST: {text} is not a network"))
                    .effect("auto:// addresses use TCP")
                    .fix("write networks as 10.1.0.0/16, with commas between them"),
            );
        };
        let range = PRIVATE.iter().find(|(first, least, _)| {
            first.is_ipv4() == address.is_ipv4() && bits >= *least && prefix(*first, *least) == prefix(address, *least)
        });
        let what = match range {
            None => "has public addresses",
            Some((.., whole)) if bits < *whole => "is more than one network",
            Some(_) => return None,
        };
        Some(
            Finding::warning("trusted-networks", format!("UCRPC_TRUST: {text} {what}"))
                .effect("each host there can take over processes that use RDMA, without the cluster key")
                .fix("name only isolated networks, such as 10.1.0.0/16; or unset UCRPC_TRUST and copy the cluster key"),
        )
    };
    let list = evidence.machine.env("UCRPC_TRUST").unwrap_or_default();
    list.split(',').map(str::trim).filter(|text| !text.is_empty()).filter_map(check).collect()
}

/// UCX takes packets from everybody on an RDMA network.
fn fabric(evidence: &Evidence<'_>) -> Option<Finding> {
    let resources = &evidence.facts().filter(|facts| facts.unusable.is_none())?.resources;
    let is_used = |name: &str| resources.iter().any(|resource| resource.contains(&format!("/{name}:")));
    let used: Vec<&str> =
        evidence.devices.iter().map(|device| device.name.as_str()).filter(|name| is_used(name)).collect();
    (!used.is_empty()).then(|| {
        Finding::info("rdma-network", format!("UCX takes packets from every host on the network of {}", used.join(", ")))
            .effect("each of these hosts can take over processes that use RDMA, with or without the cluster key")
            .fix("keep strangers off that network with partition keys, VLANs or switch rules; host firewalls do not see these packets")
    })
}

/// Ports that UCX has opened on other interfaces than loopback. UCX opens one on each interface, whatever address a program listens on.
fn ports(machine: &Machine) -> Vec<Finding> {
    let is_process = |name: &String| name.bytes().all(|byte| byte.is_ascii_digit());
    let check = |id: String| {
        let maps = machine.text(&format!("/proc/{id}/maps"))?;
        if !maps.contains("/libucp") {
            return None;
        }
        let fds = machine.list(&format!("/proc/{id}/fd")).into_iter();
        let sockets: Vec<String> = fds.filter_map(|fd| machine.link(&format!("/proc/{id}/fd/{fd}"))).collect();
        let tables = ["tcp", "tcp6"].map(|name| machine.text(&format!("/proc/{id}/net/{name}")).unwrap_or_default());
        let listening = tables.iter().flat_map(|table| table.lines()).filter_map(listener);
        let own = listening.filter(|(_, inode)| sockets.contains(&format!("socket:[{inode}]")));
        // The kernel has chosen UCX's ports, and their addresses are those of interfaces.
        let (first, last) = machine.ephemeral_ports();
        let chosen =
            own.map(|(at, _)| at).filter(|at| (first..=last).contains(&at.port()) && !at.ip().is_unspecified());
        let (here, outside): (Vec<_>, Vec<_>) = chosen.partition(|at| at.ip().is_loopback());
        // UCX listens on both. A program that lets the system choose a port listens on one.
        if here.is_empty() || outside.is_empty() {
            return None;
        }
        let name = machine.text(&format!("/proc/{id}/comm")).unwrap_or_default();
        let places: Vec<String> = outside.iter().map(ToString::to_string).collect();
        Some(
            Finding::warning("ucx-ports", format!("process {id} ({name}) listens with UCX on {}", places.join(", ")))
                .effect("whoever reaches these ports can crash or take over the process, even if its own address is 127.0.0.1")
                .fix("use auto:// or unix:// there, or start it with UCX_NET_DEVICES=lo; ucx:// is for isolated networks"),
        )
    };
    machine.list("/proc").into_iter().filter(is_process).filter_map(check).collect()
}

/// The address and the inode of a listening socket, from a line of `/proc/net/tcp`.
fn listener(line: &str) -> Option<(SocketAddr, &str)> {
    const LISTEN: &str = "0A";
    let words: Vec<&str> = line.split_whitespace().collect();
    let (address, port) = words.get(1)?.split_once(':')?;
    let inode = words.get(9).filter(|_| words[3] == LISTEN)?;
    // The address is in words of 32 bits, each in the order of this machine.
    let word = |at: usize| Some(u32::from_str_radix(address.get(at * 8..at * 8 + 8)?, 16).ok()?.to_ne_bytes());
    let ip = match address.len() {
        8 => IpAddr::from(word(0)?),
        _ => IpAddr::from(<[u8; 16]>::try_from([word(0)?, word(1)?, word(2)?, word(3)?].concat()).ok()?),
    };
    Some((SocketAddr::new(ip.to_canonical(), u16::from_str_radix(port, 16).ok()?), inode))
}

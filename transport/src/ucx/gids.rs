//! Finds the address that UCX gives an RDMA port, by the rules of its `uct_ib_device_select_gid`.

use std::{
    cmp::Reverse,
    ffi::CStr,
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
    path::{Path, PathBuf},
    ptr,
};

use super::conf::{self, Written};

/// The kind of an entry in a port's table of GIDs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum GidKind {
    InfiniBand,
    RoceV1,
    RoceV2,
}

/// A port, and the entry of its table that UCX uses.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct PortAddress {
    /// Such as `mlx5_0:1`.
    pub(crate) name: String,
    pub(crate) kind: GidKind,
    pub(crate) gid: Ipv6Addr,
    pub(super) index: u8,
}

impl PortAddress {
    /// `root` is the root of the file system. Returns `None` if the port has no GID that the user's settings allow.
    pub(super) fn read(root: &Path, name: &str, settings: &Written) -> Option<Self> {
        let folder = folder_of(root, name);
        let is_infiniband = line(&folder.join("link_layer")).is_some_and(|layer| layer == "InfiniBand");
        let entry = |index: u8| {
            let gid = gid_at(&folder, index)?;
            let kind = match line(&folder.join(format!("gid_attrs/types/{index}"))).as_deref() {
                _ if is_infiniband => GidKind::InfiniBand,
                Some("RoCE v2") => GidKind::RoceV2,
                _ => GidKind::RoceV1,
            };
            Some(Self { name: name.to_owned(), kind, gid, index })
        };

        let chosen = conf::of_verbs(settings, "GID_INDEX").and_then(|index| index.parse().ok());
        if let Some(index) = chosen.or(is_infiniband.then_some(0)) {
            return entry(index);
        }

        let subnets = conf::of_verbs(settings, "ROCE_SUBNETS").unwrap_or("all");
        let mut others = Vec::new();
        for entry in (0..=u8::MAX).filter_map(entry).filter(|entry| is_listed(subnets, entry.gid)) {
            if entry.drawbacks() == [false; 3] {
                return Some(entry);
            }
            others.push(entry);
        }
        others.into_iter().min_by_key(Self::drawbacks)
    }

    fn drawbacks(&self) -> [bool; 3] {
        [self.kind != GidKind::RoceV2, self.gid.to_ipv4_mapped().is_none(), self.gid.is_unicast_link_local()]
    }

    /// The files whose values a worker takes when it starts: the GID, and the LID or the MTU.
    pub(super) fn files(&self, root: &Path) -> Vec<PathBuf> {
        let folder = folder_of(root, &self.name);
        let mut files = vec![folder.join(format!("gids/{}", self.index))];

        if self.kind == GidKind::InfiniBand {
            files.push(folder.join("lid"));
        } else if let Some(interface) = line(&folder.join(format!("gid_attrs/ndevs/{}", self.index))) {
            files.push(root.join("sys/class/net").join(interface).join("mtu"));
        }
        files
    }
}

/// An entry of the table of the port in this folder, unless it is empty.
fn gid_at(folder: &Path, index: u8) -> Option<Ipv6Addr> {
    line(&folder.join(format!("gids/{index}")))?.parse().ok().filter(|gid: &Ipv6Addr| !gid.is_unspecified())
}

/// The ports that one context can have, and the value of `UCX_IB_GID_INDEX` that it needs for them.
///
/// Without an index, UCX passes over a port whose first entry is empty, as it is in a container with a macvlan. An index holds for all
/// ports of a context, so it suits only those whose addresses are there. And UCX makes no worker if one of its ports has no address
/// in `UCX_IB_ROCE_SUBNETS`.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Choice<'a> {
    pub(super) index: Option<u8>,
    pub(super) left_out: Vec<&'a str>,
}

impl<'a> Choice<'a> {
    /// Keeps as much of the bandwidth of `ports` as it can.
    pub(super) fn among(root: &Path, ports: &[&'a str], settings: &Written) -> Self {
        let describe = |port: &&'a str| {
            let index = PortAddress::read(root, port, settings).map(|address| address.index);
            (*port, index, gid_at(&folder_of(root, port), 0).is_some(), gbit_of(root, port).max(1))
        };
        let ports: Vec<_> = ports.iter().map(describe).collect();

        let with = |index: Option<u8>| {
            let (kept, others): (Vec<&_>, Vec<&_>) = ports
                .iter()
                .partition(|(_, own, has_first, _)| own.is_some() && index.map_or(*has_first, |_| *own == index));
            let rate: u32 = kept.iter().map(|(.., rate)| u32::from(*rate)).sum();
            // UCX itself passes over a port without any GID.
            let others = others.iter().filter(|(_, own, has_first, _)| own.or(index).is_some() || *has_first);
            (Reverse(rate), Self { index, left_out: others.map(|(port, ..)| *port).collect() })
        };
        let needed = ports.iter().filter(|(_, own, has_first, _)| own.is_some() && !has_first).map(|(_, own, ..)| *own);
        let best = needed.chain([None]).map(with).min_by_key(|(rate, choice)| (*rate, choice.index));
        best.map(|(_, choice)| choice).unwrap_or_default()
    }
}

/// The folder of a port in sysfs.
pub(super) fn folder_of(root: &Path, port: &str) -> PathBuf {
    let (device, number) = port.split_once(':').unwrap_or((port, "1"));
    root.join("sys/class/infiniband").join(device).join("ports").join(number)
}

/// The rate of a port in whole Gb/s, or 0. The kernel writes it like `2.5 Gb/sec (1X SDR)`.
pub(super) fn gbit_of(root: &Path, port: &str) -> u16 {
    let rate = line(&folder_of(root, port).join("rate")).unwrap_or_default();
    rate.split([' ', '.']).next().and_then(|rate| rate.parse().ok()).unwrap_or(0)
}

/// The value in a file of sysfs.
pub(super) fn line(path: &Path) -> Option<String> {
    Some(std::fs::read_to_string(path).ok()?.trim().to_owned())
}

/// Converts the length of an IP prefix to that of the GID's.
pub(super) fn prefix_of_gid(gid: Ipv6Addr, bits: u8) -> u8 {
    bits.saturating_add(if gid.to_ipv4_mapped().is_some() { 96 } else { 0 }).min(128)
}

/// Returns true if a value of `UCX_IB_ROCE_SUBNETS`, such as `^10.0.0.0/8,fd00::/8`, allows a GID.
fn is_listed(subnets: &str, gid: Ipv6Addr) -> bool {
    let (excludes, list) = subnets.strip_prefix('^').map_or((false, subnets), |list| (true, list));
    let contains = |subnet: &str| {
        let (address, bits) = subnet.trim().split_once('/')?;
        let address = match address.parse().ok()? {
            IpAddr::V4(address) => address.to_ipv6_mapped(),
            IpAddr::V6(address) => address,
        };
        Some((address.to_bits() ^ gid.to_bits()).leading_zeros() >= prefix_of_gid(address, bits.parse().ok()?).into())
    };
    list == "all" || list.split(',').any(|subnet| contains(subnet) == Some(true)) != excludes
}

/// The addresses of this host's interfaces as GIDs, each with the length of its prefix.
pub(super) fn subnets() -> Vec<(Ipv6Addr, u8)> {
    interfaces().into_iter().map(|(_, gid, prefix)| (gid, prefix)).collect()
}

/// The name of the interface that has one of this host's addresses. Loopback has all of its network.
pub(super) fn interface_of(address: IpAddr) -> Option<String> {
    let wanted = match address {
        IpAddr::V4(address) => address.to_ipv6_mapped(),
        IpAddr::V6(address) => address,
    };
    let has_it = |gid: &Ipv6Addr| *gid == wanted || address.is_loopback() && gid.to_canonical().is_loopback();
    let (name, ..) = interfaces().into_iter().find(|(_, gid, _)| has_it(gid))?;
    // A further address may have a label, such as `eth0:1`.
    name.split(':').next().map(str::to_owned)
}

/// Each address of this host as a GID, between the name of its interface and the length of its prefix.
fn interfaces() -> Vec<(String, Ipv6Addr, u8)> {
    let mut found = Vec::new();
    let mut first = ptr::null_mut();
    // SAFETY: a place to write to.
    if unsafe { libc::getifaddrs(&mut first) } != 0 {
        return found;
    }

    let mut next = first;
    // SAFETY: the list is valid until it is freed below.
    while let Some(entry) = unsafe { next.as_ref() } {
        // SAFETY: both are null, or socket addresses in that list.
        if let (Some(gid), Some(mask)) = unsafe { (as_gid(entry.ifa_addr), as_gid(entry.ifa_netmask)) } {
            let host_bits = mask.to_bits().trailing_zeros() as u8;
            // SAFETY: each entry has a name that ends with zero.
            let name = unsafe { CStr::from_ptr(entry.ifa_name) };
            found.push((name.to_string_lossy().into_owned(), gid, 128 - host_bits));
        }
        next = entry.ifa_next;
    }

    // SAFETY: the list from above, of which nothing is borrowed any more.
    unsafe { libc::freeifaddrs(first) };
    found
}

/// # Safety
/// `address` is null, or points to a whole socket address of the family that it names.
unsafe fn as_gid(address: *const libc::sockaddr) -> Option<Ipv6Addr> {
    // SAFETY: by the contract.
    unsafe {
        match i32::from(address.as_ref()?.sa_family) {
            libc::AF_INET => {
                let bytes = address.cast::<libc::sockaddr_in>().read_unaligned().sin_addr.s_addr.to_ne_bytes();
                Some(Ipv4Addr::from(bytes).to_ipv6_mapped())
            }
            libc::AF_INET6 => Some(address.cast::<libc::sockaddr_in6>().read_unaligned().sin6_addr.s6_addr.into()),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{super::hardware::Machine, *};

    #[test]
    fn the_gid_is_the_one_that_ucx_takes() {
        let machine = Machine::mlx5(1);
        for (index, gid) in [(0, "fe80::1"), (2, "fd00::1"), (4, "::ffff:10.1.0.7"), (200, "::ffff:10.2.0.7")] {
            machine.set_gid("mlx5_0", index, gid, "IB/RoCE v1");
            machine.set_gid("mlx5_0", index + 1, gid, "RoCE v2");
        }
        machine.set_gid("mlx5_0", 9, "::", "");

        let index = |name: &str, value: &str| {
            let settings = Written::from([(name.to_owned(), value.to_owned())]);
            PortAddress::read(machine.root(), "mlx5_0:1", &settings).map(|address| address.index)
        };
        assert_eq!(["auto", "2", "9"].map(|value| index("UCX_IB_GID_INDEX", value)), [Some(5), Some(2), None]);
        assert_eq!(
            ["10.2.0.0/16", "^10.0.0.0/8"].map(|value| index("UCX_IB_ROCE_SUBNETS", value)),
            [Some(201), Some(3)]
        );

        machine.write("sys/class/infiniband/mlx5_0/ports/1/link_layer", "InfiniBand");
        assert_eq!(index("", ""), Some(0));
    }

    #[test]
    fn a_context_gets_the_fastest_ports_that_can_share_an_index() {
        let machine = Machine::mlx5(5);
        for (card, index) in [(0, 0), (0, 5), (1, 5), (2, 5), (3, 9)] {
            let gid = if index == 0 { "fe80::1".to_owned() } else { format!("::ffff:10.{card}.0.7") };
            machine.set_gid(&format!("mlx5_{card}"), index, &gid, "RoCE v2");
        }

        let check = |ports: &str, subnets: &str, index, left_out: &[&str]| {
            let settings = Written::from([("UCX_IB_ROCE_SUBNETS".to_owned(), subnets.to_owned())]);
            let choice = Choice::among(machine.root(), &ports.split(' ').collect::<Vec<_>>(), &settings);
            assert_eq!((choice.index, &choice.left_out[..]), (index, left_out), "{ports}");
        };
        check("mlx5_0:1", "all", None, &[]);
        check("mlx5_0:1", "10.9.0.0/16", None, &["mlx5_0:1"]);
        check("mlx5_4:1 mlx5_0:1 mlx5_1:1 mlx5_2:1", "all", Some(5), &["mlx5_4:1"]);
        check("mlx5_1:1 mlx5_2:1", "10.1.0.0/16", Some(5), &["mlx5_2:1"]);
        check("mlx5_1:1 mlx5_2:1 mlx5_3:1", "all", Some(5), &["mlx5_3:1"]);
        machine.write("sys/class/infiniband/mlx5_3/ports/1/rate", "400 Gb/sec (4X NDR)");
        check("mlx5_1:1 mlx5_2:1 mlx5_3:1", "all", Some(9), &["mlx5_1:1", "mlx5_2:1"]);
    }

    #[test]
    fn the_subnet_of_loopback_is_found() {
        assert!(subnets().contains(&(Ipv4Addr::LOCALHOST.to_ipv6_mapped(), 96 + 8)));
        assert_eq!(interface_of([127, 0, 0, 9].into()).as_deref(), Some("lo"));
    }
}

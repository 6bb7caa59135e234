//! Finds the address that UCX gives an RDMA port, by the rules of its `uct_ib_device_select_gid`.

use std::{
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

/// The value of `UCX_IB_GID_INDEX` that a context for these ports needs.
///
/// Without one, UCX passes over a port whose first entry is empty, as it is in a container with a macvlan. The index holds for all
/// ports of a context, so there is none if it would change the address of any.
pub(super) fn needed_index(root: &Path, ports: &[&str], settings: &Written) -> Option<u8> {
    let has_entry = |port: &str, index| gid_at(&folder_of(root, port), index).is_some();
    let index_of = |port: &str| Some(PortAddress::read(root, port, settings)?.index);

    let index = ports.iter().filter(|port| !has_entry(port, 0)).find_map(|port| index_of(port))?;
    ports.iter().all(|port| index_of(port).map_or(!has_entry(port, index), |own| own == index)).then_some(index)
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
            found.push((gid, 128 - host_bits));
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
    fn ucx_gets_an_index_only_if_it_needs_one_that_suits_all_ports() {
        let machine = Machine::mlx5(5);
        for (card, index) in [(0, 0), (0, 5), (1, 5), (2, 5), (3, 9)] {
            let gid = if index == 0 { "fe80::1".to_owned() } else { format!("::ffff:10.{card}.0.7") };
            machine.set_gid(&format!("mlx5_{card}"), index, &gid, "RoCE v2");
        }

        let index = |ports: &str, subnets: &str| {
            let settings = Written::from([("UCX_IB_ROCE_SUBNETS".to_owned(), subnets.to_owned())]);
            needed_index(machine.root(), &ports.split(' ').collect::<Vec<_>>(), &settings)
        };
        assert_eq!(index("mlx5_0:1", "all"), None);
        assert_eq!(index("mlx5_4:1 mlx5_0:1 mlx5_1:1 mlx5_2:1", "all"), Some(5));
        assert_eq!(index("mlx5_1:1 mlx5_3:1", "all"), None);
        assert_eq!(index("mlx5_1:1 mlx5_2:1", "10.1.0.0/16"), None);
    }

    #[test]
    fn the_subnet_of_loopback_is_found() {
        assert!(subnets().contains(&(Ipv4Addr::LOCALHOST.to_ipv6_mapped(), 96 + 8)));
    }
}

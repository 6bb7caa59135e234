//! Chooses the RDMA ports of a connection.
//!
//! A *rail* is a pair of ports, one on each side, and a *path* is the set of rails over which UCX spreads a connection's data. Both
//! sides describe their ports. The client ranks the possible paths, and tries one after the other until one passes the [`probe`].
//!
//! Two ports can form a rail only if they have the same link layer and IP version. These preferences then rank the
//! paths, in this order:
//!
//! 1. Ports that are set up. An Ethernet port without an IP address comes last.
//! 2. The highest rate.
//! 3. Ports in one subnet. If both ports have such a peer, ucrpc never routes between them.
//! 4. Ports with equal names, or else with equal positions among their host's cards.
//! 5. More rails rather than fewer, up to the lower `UCX_MAX_RNDV_RAILS` of the two sides. Hosts that number two cards
//!    in different orders get one rail, because UCX pairs equal cards by number.
//! 6. The NUMA node of the server's dispatcher, and then that of the client's. This counts only for threads that are
//!    confined to a node.

pub(crate) mod history;
pub(crate) mod probe;

use core::net::Ipv6Addr;
use std::cmp::Reverse;

/// The feature of a side that chooses rails, and proves them.
pub(crate) const FEATURE: u64 = 128;

/// The most ports that a side describes. UCX itself has at most 64 devices.
pub(crate) const MAX_PORTS: usize = 64;

/// The most paths that a client tries in one handshake. Each gives it more time at the server.
pub(crate) const MAX_ATTEMPTS: u8 = 16;

/// What a port speaks.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum Link {
    InfiniBand,
    RoceV1,
    RoceV2,
}

/// A usable port.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Port {
    pub(crate) name: String,
    pub(crate) link: Link,
    pub(crate) gid: Ipv6Addr,
    /// How many leading bits of the GID name its subnet.
    pub(crate) prefix: u8,
    /// In Gb/s.
    pub(crate) rate: u16,
    pub(crate) numa_node: u8,
    /// The connection's dispatcher may run on that node.
    pub(crate) is_near: bool,
    /// The user allows no peer in another subnet.
    pub(crate) stays_in_subnet: bool,
}

impl Port {
    fn has_in_subnet(&self, other: &Self) -> bool {
        (self.gid.to_bits() ^ other.gid.to_bits()).leading_zeros() >= u32::from(self.prefix)
    }

    /// Ports can reach each other only if this is equal.
    fn family(&self) -> (Link, bool, bool) {
        (self.link, self.gid.to_ipv4_mapped().is_some(), self.is_unconfigured())
    }

    /// An Ethernet port has such a GID even if nobody has set it up for RoCE.
    fn is_unconfigured(&self) -> bool {
        self.link == Link::RoceV1 || self.link == Link::RoceV2 && self.gid.is_unicast_link_local()
    }
}

/// What a side says about its ports.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Ports {
    /// In the order of their devices.
    pub(crate) list: Vec<Port>,
    /// The most rails of a path.
    pub(crate) width: u8,
    /// Selects among equally good choices. It differs between dispatchers, and stays the same for each.
    pub(crate) turn: u16,
}

/// Two ports, by their positions in the lists.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Rail {
    pub(crate) client: usize,
    pub(crate) server: usize,
}

/// How good a path is. Less is better, and earlier fields count more.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Rank {
    quality: Quality,
    /// How many of the client's ports suit the server's port better.
    better_partners: usize,
    rails: Reverse<usize>,
    is_far_on_server: bool,
    is_far_on_client: bool,
}

/// The part of a [`Rank`] in which all rails of a path are equal.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Quality {
    is_unconfigured: bool,
    rate: Reverse<u16>,
    is_routed: bool,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Path {
    /// They ascend on both sides, because UCX pairs the ports of two workers in the order of their devices.
    pub(crate) rails: Vec<Rail>,
    rank: Rank,
}

/// The ports of both sides.
#[derive(Debug, Clone)]
pub(crate) struct Topology {
    pub(crate) client: Ports,
    pub(crate) server: Ports,
}

impl Topology {
    /// All paths that may work, the best one first.
    pub(crate) fn paths(&self) -> Vec<Path> {
        let qualities = self.qualities();
        let partners: Vec<_> = (0..self.server.list.len()).map(|server| self.partners(&qualities, server)).collect();
        let mut paths = Vec::new();

        for (server, partners) in partners.iter().enumerate() {
            for (better_partners, &(quality, client)) in partners.iter().enumerate() {
                paths.push(self.path(vec![Rail { client, server }], quality, better_partners));
            }
        }

        for group in self.groups() {
            let Some(&(quality, _)) = partners[group[0]].first() else { continue };
            let rail = |&server: &usize| {
                let &(_, client) = partners[server].first().filter(|best| best.0 == quality)?;
                Some(Rail { client, server })
            };
            let Some(rails) = group.iter().map(rail).collect::<Option<Vec<_>>>() else { continue };
            if rails.len() > 1 && self.allows(&rails) {
                paths.push(self.path(rails, quality, 0));
            }
        }

        paths.sort_by_key(|path| path.rank);
        paths
    }

    /// The best of some [`paths`](Self::paths), in their order. The server's dispatchers take turns among equal ones.
    pub(crate) fn choose<'a>(&self, paths: &[&'a Path]) -> Option<&'a Path> {
        let best = paths.first()?.rank;
        let equals = paths.iter().take_while(|path| path.rank == best).count();
        Some(paths[usize::from(self.server.turn) % equals])
    }

    /// Returns true if these rails exist, and both sides' settings allow a path of them.
    pub(crate) fn allows(&self, rails: &[Rail]) -> bool {
        (1..=self.width()).contains(&rails.len())
            && rails.iter().all(|rail| self.quality(*rail).is_some())
            && rails.is_sorted_by(|one, next| one.client < next.client && one.server < next.server)
    }

    /// The client's and the server's port.
    pub(crate) fn ends(&self, rail: Rail) -> [&Port; 2] {
        [&self.client.list[rail.client], &self.server.list[rail.server]]
    }

    /// Names the ports in words that are true on both sides.
    pub(crate) fn describe(&self, rails: &[Rail]) -> String {
        let side = |end: usize| {
            let ports = rails.iter().map(|rail| self.ends(*rail)[end]);
            ports.map(|port| format!("{} ({})", port.name, port.gid.to_canonical())).collect::<Vec<_>>().join(" + ")
        };
        format!("between the client's {} and the server's {}", side(0), side(1))
    }

    fn width(&self) -> usize {
        self.client.width.min(self.server.width).max(1).into()
    }

    fn quality(&self, rail: Rail) -> Option<Quality> {
        let client = self.client.list.get(rail.client)?;
        let server = self.server.list.get(rail.server)?;
        let forbids = |port: &Port, peer| port.stays_in_subnet && !port.has_in_subnet(peer);
        if client.family() != server.family() || forbids(client, server) || forbids(server, client) {
            return None;
        }

        Some(Quality {
            is_unconfigured: client.is_unconfigured(),
            rate: Reverse(client.rate.min(server.rate)),
            is_routed: !client.has_in_subnet(server) || !server.has_in_subnet(client),
        })
    }

    /// The quality of each rail, by the server's port and then the client's. If two ports each have a peer in their own subnet, their
    /// subnets count as separate networks.
    fn qualities(&self) -> Vec<Vec<Option<Quality>>> {
        let clients = 0..self.client.list.len();
        let row = |server| clients.clone().map(|client| self.quality(Rail { client, server })).collect();
        let mut rows: Vec<Vec<_>> = (0..self.server.list.len()).map(row).collect();

        let is_direct = |quality: &Option<Quality>| quality.is_some_and(|quality| !quality.is_routed);
        let direct: Vec<_> = clients.filter(|&client| rows.iter().any(|row| is_direct(&row[client]))).collect();
        for row in rows.iter_mut().filter(|row| row.iter().any(is_direct)) {
            for &client in &direct {
                row[client].take_if(|quality| quality.is_routed);
            }
        }
        rows
    }

    /// The client's ports for one of the server's, the best one first. Where subnets do not tell which ports share a switch, equal
    /// names do, or else equal positions.
    fn partners(&self, qualities: &[Vec<Option<Quality>>], server: usize) -> Vec<(Quality, usize)> {
        let row = &qualities[server];
        let mut partners: Vec<_> =
            row.iter().enumerate().filter_map(|(client, quality)| Some(((*quality)?, client))).collect();
        partners.sort_unstable();

        // A client with more ports than the server spreads its dispatchers over them.
        let is_alike = |other: &&Vec<_>| *other == row;
        let alike = qualities.iter().filter(is_alike).count();
        let position = qualities[..server].iter().filter(is_alike).count();
        for equals in partners.chunk_by_mut(|one, other| one.0 == other.0) {
            let block = usize::from(self.client.turn) % (equals.len() / alike).max(1);
            equals.rotate_left((block * alike + position) % equals.len());
            equals.sort_by_key(|&(_, client)| self.client.list[client].name != self.server.list[server].name);
        }
        partners
    }

    /// Cuts the server's ports into groups of one kind and rate, and if possible of one NUMA node. They do not depend on the client's
    /// ports, so that a dispatcher serves its clients with one worker.
    fn groups(&self) -> Vec<Vec<usize>> {
        let list = &self.server.list;
        let kind = |port: &usize| (list[*port].family(), list[*port].rate);
        let mut ports: Vec<_> = (0..list.len()).collect();
        ports.sort_by_key(|port| (kind(port), list[*port].numa_node));

        let mut groups = Vec::new();
        for of_kind in ports.chunk_by(|one, other| kind(one) == kind(other)) {
            let mut rest = Vec::new();
            for of_node in of_kind.chunk_by(|one, other| list[*one].numa_node == list[*other].numa_node) {
                let whole = of_node.chunks_exact(self.width());
                rest.extend_from_slice(whole.remainder());
                groups.extend(whole.map(<[usize]>::to_vec));
            }
            rest.sort_unstable();
            groups.extend(rest.chunks(self.width()).map(<[usize]>::to_vec));
        }
        groups
    }

    fn path(&self, rails: Vec<Rail>, quality: Quality, better_partners: usize) -> Path {
        let is_far = |end: usize| rails.iter().any(|rail| !self.ends(*rail)[end].is_near);
        let rank = Rank {
            quality,
            better_partners,
            rails: Reverse(rails.len()),
            is_far_on_server: is_far(1),
            is_far_on_client: is_far(0),
        };
        Path { rails, rank }
    }
}

#[cfg(test)]
pub(crate) mod tests;

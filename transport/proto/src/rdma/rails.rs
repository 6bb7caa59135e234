//! Chooses the RDMA ports of a connection.
//!
//! A *rail* is a pair of ports, one on each side, and a *path* is the set of rails over which UCX spreads a connection's data. Both
//! sides describe their ports. The client ranks the possible paths, and tries one after the other until one passes the [`probe`].
//!
//! Two ports can form a rail only if they have the same link layer and IP version. These preferences then rank the
//! paths, in this order:
//!
//! 1. Ports that may be in one fabric. InfiniBand ports with different subnet managers come last.
//! 2. Ports that are set up. An Ethernet port without an IP address comes last.
//! 3. The highest rate.
//! 4. The network in which both hosts have more ports, which tells eight rails from an equally fast front end.
//! 5. Ports in one subnet. If both ports have such a peer, ucrpc never routes between them.
//! 6. More rails rather than fewer, up to the lower `UCX_MAX_RNDV_RAILS` of the two sides. They are all in one network. Hosts that
//!    number two cards in different orders get one rail, because UCX pairs equal cards by number.
//! 7. Ports with equal names, or else with equal positions among their host's cards.
//! 8. The NUMA node of the server's dispatcher, and then that of the client's. This counts only for threads that are
//!    confined to a node.
//!
//! Numbers 2 to 6 are a path's [`Grade`], for which a channel moves. [`search`] changes the order by what has worked and failed.

pub mod history;
pub mod probe;
pub mod search;
pub mod throttle;

use core::net::Ipv6Addr;
use std::{cmp::Reverse, collections::BTreeMap};

use crate::channel::retry::Grade;

/// The feature of a side that chooses rails, and proves them.
pub const FEATURE: u64 = 128;

/// The most ports that a side describes. UCX itself has at most 64 devices.
pub const MAX_PORTS: usize = 64;

/// The most paths that a client tries in one handshake. Each gives it more time at the server.
pub const MAX_ATTEMPTS: u8 = 16;

/// A port in a common subnet counts like so many routed ones. Between hosts without a switch, the cables to third hosts look like a
/// few routed rails.
const DIRECT_WEIGHT: u16 = 3;

/// What a port speaks.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Link {
    InfiniBand,
    RoceV1,
    RoceV2,
}

/// A usable port.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Port {
    pub name: String,
    pub link: Link,
    pub gid: Ipv6Addr,
    /// How many leading bits of the GID name its subnet.
    pub prefix: u8,
    /// In Gb/s.
    pub rate: u16,
    /// The LID of its subnet manager, or 0 if it names none. Separate fabrics may have the same.
    pub sm_lid: u16,
    pub numa_node: u8,
    /// The connection's dispatcher may run on that node.
    pub is_near: bool,
    /// The user allows no peer in another subnet.
    pub stays_in_subnet: bool,
}

impl Port {
    fn has_in_subnet(&self, other: &Self) -> bool {
        (self.gid.to_bits() ^ other.gid.to_bits()).leading_zeros() >= u32::from(self.prefix)
    }

    /// Ports can reach each other only if this is equal.
    fn family(&self) -> (Link, bool, bool) {
        (self.link, self.gid.to_ipv4_mapped().is_some(), self.is_unconfigured())
    }

    /// Ports of one host count as parts of one network if this is equal. On RoCE, each rail may have a subnet of its own.
    fn kind(&self) -> impl Ord + use<> {
        let subnet = (self.link == Link::InfiniBand).then(|| self.gid.to_bits() >> 64);
        (self.family(), self.rate, self.sm_lid, subnet)
    }

    fn is_neighbour_of(&self, other: &Self) -> bool {
        self.has_in_subnet(other) && other.has_in_subnet(self) && self.family() == other.family()
    }

    /// An Ethernet port has such a GID even if nobody has set it up for RoCE.
    fn is_unconfigured(&self) -> bool {
        self.link == Link::RoceV1 || self.link == Link::RoceV2 && self.gid.is_unicast_link_local()
    }
}

/// What a side says about its ports.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Ports {
    /// In the order of their devices.
    pub list: Vec<Port>,
    /// The highest rate that a port shows which is not up, or 0 if there is none. Without a link, a port shows a low one.
    pub dormant_rate: u16,
    /// The most rails of a path.
    pub width: u8,
    /// Selects among equally good choices. It differs between dispatchers, and stays the same for each.
    pub turn: u16,
}

impl Ports {
    /// The set that each port belongs to.
    fn sets(&self, peer: &Self) -> Vec<PortSet> {
        let has_neighbour = |port: &Port| peer.list.iter().any(|other| port.is_neighbour_of(other));
        let kinds: Vec<_> = self.list.iter().map(|port| (port.kind(), has_neighbour(port))).collect();

        let set = |kind: &(_, bool)| PortSet {
            first: kinds.iter().take_while(|other| *other != kind).count(),
            len: kinds.iter().filter(|other| *other == kind).count() as u16,
            has_neighbours: kind.1,
        };
        kinds.iter().map(set).collect()
    }
}

/// The ports of a host that nothing tells apart.
#[derive(Clone, Copy)]
struct PortSet {
    first: usize,
    len: u16,
    /// Each has a port of the peer in its subnet.
    has_neighbours: bool,
}

/// Two ports, by their positions in the lists.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Rail {
    pub client: usize,
    pub server: usize,
}

/// How good a path is. Less is better, and earlier fields count more.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Rank {
    is_apart: bool,
    grade: Reverse<Grade>,
    /// How many of the client's ports in this network suit the server's port better.
    better_partners: usize,
    distance: Distance,
}

/// Says for each dispatcher whether a port is on a NUMA node where it does not run.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Distance {
    is_far_on_server: bool,
    is_far_on_client: bool,
}

/// What all rails of a path have in common.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Quality {
    network: Rail,
    is_apart: bool,
    grade: Grade,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Path {
    /// They ascend on both sides, because UCX pairs the ports of two workers in the order of their devices.
    pub rails: Vec<Rail>,
    rank: Rank,
    /// The first ports of the two sets that it joins.
    network: Rail,
}

impl Path {
    pub fn grade(&self) -> Grade {
        self.rank.grade.0
    }
}

/// The ports of both sides.
#[derive(Debug, Clone)]
pub struct Topology {
    pub client: Ports,
    pub server: Ports,
}

impl Topology {
    /// All paths that may work, the best one first.
    pub fn paths(&self) -> Vec<Path> {
        let qualities = self.qualities();
        let partners: Vec<_> = (0..self.server.list.len()).map(|server| self.partners(&qualities, server)).collect();
        let mut paths = Vec::new();

        for (server, partners) in partners.iter().enumerate() {
            for (quality, clients) in partners {
                for (better_partners, &client) in clients.iter().enumerate() {
                    paths.push(self.path(vec![Rail { client, server }], *quality, better_partners));
                }
            }
        }

        for group in self.groups().iter().filter(|group| group.len() > 1) {
            for quality in partners[group[0]].keys() {
                let rail = |&server: &usize| Some(Rail { client: partners[server].get(quality)?[0], server });
                let Some(rails) = group.iter().map(rail).collect::<Option<Vec<_>>>() else { continue };
                if self.allows(&rails) {
                    paths.push(self.path(rails, *quality, 0));
                }
            }
        }

        paths.sort_by_key(|path| path.rank);
        paths
    }

    /// Returns true if a port that comes up could give a rail of a higher rate.
    fn may_get_faster_than(&self, rate: u16) -> bool {
        let is_faster = |side: &Ports| side.dormant_rate > rate || side.list.iter().any(|port| port.rate > rate);
        (self.client.dormant_rate > 0 && is_faster(&self.server))
            || (self.server.dormant_rate > 0 && is_faster(&self.client))
    }

    /// Returns true if these rails exist, and both sides' settings allow a path of them.
    pub fn allows(&self, rails: &[Rail]) -> bool {
        (1..=self.width()).contains(&rails.len())
            && rails.iter().all(|rail| self.is_possible(*rail))
            && rails.is_sorted_by(|one, next| one.client < next.client && one.server < next.server)
    }

    /// The client's and the server's port.
    pub fn ends(&self, rail: Rail) -> [&Port; 2] {
        [&self.client.list[rail.client], &self.server.list[rail.server]]
    }

    /// Names the ports in words that are true on both sides.
    pub fn describe(&self, rails: &[Rail]) -> String {
        let side = |end: usize| {
            let ports = rails.iter().map(|rail| self.ends(*rail)[end]);
            ports.map(|port| format!("{} ({})", port.name, port.gid.to_canonical())).collect::<Vec<_>>().join(" + ")
        };
        format!("between the client's {} and the server's {}", side(0), side(1))
    }

    fn width(&self) -> usize {
        self.client.width.min(self.server.width).max(1).into()
    }

    fn is_possible(&self, rail: Rail) -> bool {
        let (Some(client), Some(server)) = (self.client.list.get(rail.client), self.server.list.get(rail.server))
        else {
            return false;
        };
        let forbids = |port: &Port, peer| port.stays_in_subnet && !port.has_in_subnet(peer);
        client.family() == server.family() && !forbids(client, server) && !forbids(server, client)
    }

    /// If two ports each have a peer in their own subnet, their subnets count as separate networks.
    fn quality(&self, rail: Rail, of_client: PortSet, of_server: PortSet) -> Option<Quality> {
        let [client, server] = self.ends(rail);
        let is_direct = client.is_neighbour_of(server);
        if !self.is_possible(rail) || (!is_direct && of_client.has_neighbours && of_server.has_neighbours) {
            return None;
        }

        Some(Quality {
            network: Rail { client: of_client.first, server: of_server.first },
            is_apart: client.sm_lid != server.sm_lid && client.sm_lid != 0 && server.sm_lid != 0,
            grade: Grade {
                is_configured: !client.is_unconfigured(),
                rate: client.rate.min(server.rate),
                breadth: of_client.len.min(of_server.len) * if is_direct { DIRECT_WEIGHT } else { 1 },
                is_direct,
                rails: 1,
            },
        })
    }

    /// The quality of each rail, by the server's port and then the client's.
    fn qualities(&self) -> Vec<Vec<Option<Quality>>> {
        let clients = self.client.sets(&self.server);
        let servers = self.server.sets(&self.client);
        let quality =
            |client: usize, server: usize| self.quality(Rail { client, server }, clients[client], servers[server]);
        (0..servers.len()).map(|server| (0..clients.len()).map(|client| quality(client, server)).collect()).collect()
    }

    /// The client's ports for one of the server's in each network, the best one first. Where subnets do not tell which ports share a
    /// switch, equal names do, or else equal positions.
    fn partners(&self, qualities: &[Vec<Option<Quality>>], server: usize) -> BTreeMap<Quality, Vec<usize>> {
        let row = &qualities[server];
        let mut partners = BTreeMap::<_, Vec<_>>::new();
        for (client, quality) in row.iter().enumerate() {
            if let Some(quality) = quality {
                partners.entry(*quality).or_default().push(client);
            }
        }

        let alike: Vec<_> = (0..qualities.len()).filter(|other| qualities[*other] == *row).collect();
        let position = alike.partition_point(|other| *other < server);
        let is_namesake = |client: usize, server: usize| self.client.list[client].name == self.server.list[server].name;

        for clients in partners.values_mut() {
            // A client with more ports than the server spreads its dispatchers over them.
            let count = clients.len();
            let block = usize::from(self.client.turn) % (count / alike.len()).max(1);
            clients.rotate_left((block * alike.len() + position) % count);

            // Hosts that number their cards differently have a few equal names by chance.
            let namesakes = clients.iter().filter(|client| alike.iter().any(|server| is_namesake(**client, *server)));
            if 2 * namesakes.count() > count.min(alike.len()) {
                clients.sort_by_key(|client| !is_namesake(*client, server));
            }
        }
        partners
    }

    /// Cuts the server's ports into groups of one kind, and if possible of one NUMA node. They do not depend on the client's
    /// ports, so that a dispatcher serves its clients with one worker.
    fn groups(&self) -> Vec<Vec<usize>> {
        let list = &self.server.list;
        let kind = |port: &usize| list[*port].kind();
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
            is_apart: quality.is_apart,
            grade: Reverse(Grade { rails: rails.len() as u8, ..quality.grade }),
            better_partners,
            distance: Distance { is_far_on_server: is_far(1), is_far_on_client: is_far(0) },
        };
        Path { rails, rank, network: quality.network }
    }
}

#[cfg(test)]
pub mod tests;

//! Tests whole runs against clusters that are drawn from the kinds of real hosts, with simulated agents.

use std::{
    cell::{Cell, RefCell},
    collections::BTreeMap,
};

use fastrand::Rng;
use futures_util::FutureExt;
use testkit::hosts::{self, KINDS, Kind, Link, Place, Role};

use super::SLOW_FACTOR;
use crate::{
    doctor::machine::Machine,
    fabric::{
        cluster::Agents,
        counters::Counters,
        examination::{Results, examine},
        finding::{Cause, Finding, Severity},
        inventory::{Inventory, Lack, Port, Skipped, State},
        protocol::{Purpose, Ucx},
        rails::Hosts,
        selection,
        survey::Scope,
        trial::{Fault, Figures},
    },
};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Defect {
    NoLink,
    NoSubnetManager,
    Dead,
    SmallMtu,
    WrongBytes,
    Lossy,
}

const DEFECTS: [Defect; 6] =
    [Defect::NoLink, Defect::NoSubnetManager, Defect::Dead, Defect::SmallMtu, Defect::WrongBytes, Defect::Lossy];

/// A host, and the index of one of its ports.
type End = (usize, usize);

#[derive(Default)]
struct Cluster {
    hosts: Vec<Vec<hosts::Port>>,
    defects: BTreeMap<End, Defect>,
    /// The value of `--ports`.
    list: Option<&'static str>,
    /// The port of each host's probe, and the end that it has connected to.
    probes: RefCell<BTreeMap<usize, (usize, Option<End>)>>,
    sequence_errors: RefCell<BTreeMap<End, u64>>,
    search_rounds: Cell<usize>,
}

impl Cluster {
    fn of(kinds: &[(Kind, u8)]) -> Self {
        let of = kinds.iter().map(|(_, count)| count).sum();
        let all = kinds.iter().flat_map(|(kind, count)| (0..*count).map(move |_| kind));
        Self { hosts: (1..).zip(all).map(|(number, kind)| kind(Place { number, of })).collect(), ..Self::default() }
    }

    fn draw(random: &mut Rng) -> (&'static str, Self) {
        let (name, kind) = KINDS[random.usize(..KINDS.len())];
        let storage: [Kind; 2] = [hosts::storage, hosts::two_storage_cards];
        let storage = (storage[random.usize(..2)], if name.starts_with("dgx") { random.u8(..6) } else { 0 });

        let mut cluster = Self::of(&[(kind, random.u8(3..8)), storage]);
        random.shuffle(&mut cluster.hosts);
        cluster.list = (name == "oci").then_some(hosts::OCI_PORTS);

        for _ in 0..random.usize(..=2) {
            cluster.break_a_port(random);
        }
        (name, cluster)
    }

    /// It takes two sound ports to blame a third, so a fabric with few hosts gets only one defect.
    fn break_a_port(&mut self, random: &mut Rng) {
        let ends: Vec<_> = self.ends().filter(|end| self.is_needed(*end)).collect();
        let end = ends[random.usize(..ends.len())];
        let namesakes =
            ends.iter().filter(|other| self.port(**other).name == self.port(end).name && self.meet(end, **other));
        if namesakes.count() >= 5 || self.defects.keys().all(|other| !self.meet(end, *other)) {
            self.defects.insert(end, DEFECTS[random.usize(..DEFECTS.len())]);
        }
    }

    fn ends(&self) -> impl Iterator<Item = End> {
        self.hosts.iter().enumerate().flat_map(|(host, ports)| (0..ports.len()).map(move |port| (host, port)))
    }

    fn port(&self, (host, port): End) -> &hosts::Port {
        &self.hosts[host][port]
    }

    fn meet(&self, one: End, other: End) -> bool {
        self.port(one).wire == self.port(other).wire
    }

    fn peers(&self, end: End) -> impl Iterator<Item = End> {
        self.ends().filter(move |other| other.0 != end.0 && self.meet(end, *other))
    }

    /// Returns true if the port is meant for RDMA between hosts.
    fn is_needed(&self, end: End) -> bool {
        let port = self.port(end);
        port.role == Role::Network && port.wire != "nothing" && self.peers(end).next().is_some()
    }

    fn state(&self, end: End) -> hosts::State {
        match self.defects.get(&end) {
            Some(Defect::NoSubnetManager) if self.port(end).link == Link::InfiniBand => hosts::State::NoSubnetManager,
            Some(Defect::NoLink | Defect::NoSubnetManager) => hosts::State::NoLink,
            _ => self.port(end).state,
        }
    }

    /// What an agent reads from the files of this host.
    fn inventory(&self, host: usize) -> Inventory {
        let mut inventory = Inventory { name: host.to_string(), ..Inventory::default() };
        let mut ports: Vec<_> = self.hosts[host].iter().enumerate().collect();
        ports.sort_by_key(|(_, port)| port.name.split_once(':'));

        for (index, port) in ports {
            let (state, lacks) = match (port.role, self.state((host, index))) {
                (Role::Nvswitch | Role::Management, _) => {
                    inventory.skipped.push(Skipped::new(&port.name, ""));
                    continue;
                }
                (Role::Withheld, _) => (State::NoDeviceFile, None),
                (_, hosts::State::NoLink) => (State::Down, Some(Lack::Link)),
                (_, hosts::State::NoSubnetManager) => (State::Down, Some(Lack::SubnetManager)),
                _ if port.link == Link::Plain => (State::Down, Some(Lack::Gid)),
                _ => (State::Usable, None),
            };

            inventory.ports.push(Port {
                name: port.name.clone(),
                state,
                lacks,
                is_ethernet: Some(port.link != Link::InfiniBand),
                subnet: port.subnet().map(|(network, prefix)| format!("{network}/{prefix}")),
                sm_lid: (port.link == Link::InfiniBand).then(|| format!("{:#x}", port.sm_lid())),
                mtu: matches!(port.link, Link::Roce { .. }).then_some(9000),
                rate_gbit_s: Some(port.gbit_s.into()),
            });
        }
        inventory
    }

    fn run(&self, seed: u64) -> (Hosts, Results) {
        let progress =
            |text: String| self.search_rounds.set(self.search_rounds.get() + usize::from(text.starts_with("finding")));
        let random = RefCell::new(Rng::with_seed(seed));
        let scope = Scope {
            all_pairs: false,
            allows_tcp: false,
            slow_factor: SLOW_FACTOR,
            incast: None,
            random,
            progress: &progress,
        };

        let all = (0..self.hosts.len()).map(|host| (host, self.inventory(host))).collect();
        let selected = selection::select(&all, self.list);
        // Nothing waits, but `join_all` yields between many futures.
        let mut run = Box::pin(examine(self, &selected, &scope));
        let results = std::iter::repeat_with(|| run.as_mut().now_or_never()).flatten().next().expect("it ends");
        drop(run);
        (selected, results)
    }

    fn errors(&self, seed: u64) -> Vec<Finding> {
        self.run(seed).1.findings.into_iter().filter(|finding| finding.severity == Severity::Error).collect()
    }

    fn end_of(&self, host: usize) -> End {
        (host, self.probes.borrow()[&host].0)
    }

    /// Returns true if the finding names this port. It names the far end of a path only by its host.
    fn names(&self, finding: &Finding, end: End) -> bool {
        let host = Some(end.0.to_string());
        let near = self.peers(end).any(|peer| self.is_subject(finding, peer));
        self.is_subject(finding, end) || (finding.peer == host && near)
    }

    fn is_subject(&self, finding: &Finding, end: End) -> bool {
        finding.host == Some(end.0.to_string()) && finding.port.as_ref() == Some(&self.port(end).name)
    }

    /// The other end of a broken cable cannot be shown to work.
    fn is_cut_off(&self, end: End) -> bool {
        self.peers(end).all(|peer| self.defects.contains_key(&peer)) || self.is_on_a_broken_cable(end)
    }

    fn is_on_a_broken_cable(&self, end: End) -> bool {
        self.port(end).wire.starts_with("cable") && self.peers(end).any(|peer| self.defects.contains_key(&peer))
    }

    /// The first thing that is wrong with the verdict of a run.
    fn mistake(&self, selected: &Hosts, results: &Results) -> Option<String> {
        let errors = || results.findings.iter().filter(|finding| finding.severity == Severity::Error);
        for end in self.defects.keys() {
            let is_on_a_cable = self.port(*end).wire.starts_with("cable");
            if !errors().any(|it| if is_on_a_cable { self.names(it, *end) } else { self.is_subject(it, *end) }) {
                return Some(format!("{end:?} is not named"));
            }
        }

        let may_be_named = |end: End| self.defects.contains_key(&end) || self.is_needed(end) && self.is_cut_off(end);
        if let Some(error) = errors().find(|it| !self.ends().any(|end| self.is_subject(it, end) && may_be_named(end))) {
            return Some(format!("a sound port is accused: {error:?}"));
        }

        for end in self.ends().filter(|end| !self.defects.contains_key(end)) {
            let name = &self.port(end).name;
            let mut ports = results.rails.iter().flat_map(|rail| &rail.ports);
            let is_measured = ports.any(|port| port.host == end.0 && port.name == *name && port.figures.is_some());
            let is_skipped = selected[&end.0].skipped.iter().any(|skipped| skipped.port == *name);

            if is_skipped == self.is_needed(end) || !(is_skipped || is_measured || self.is_cut_off(end)) {
                return Some(format!("{end:?} is skipped: {is_skipped}, and measured: {is_measured}"));
            }
        }
        None
    }
}

impl Agents for Cluster {
    fn is_present(&self, _: usize) -> bool {
        true
    }

    async fn open(&self, host: usize, port: Option<&str>) -> Option<Result<Option<Ucx>, String>> {
        let index = self.hosts[host].iter().position(|it| Some(it.name.as_str()) == port);
        // TCP runs over no port of the simulation.
        self.probes.borrow_mut().insert(host, (index.unwrap_or(usize::MAX), None));
        Some(Ok(None))
    }

    async fn count(&self, host: usize) -> Option<Counters> {
        let errors = self.sequence_errors.borrow().get(&self.end_of(host)).copied().unwrap_or(0);
        Some(Counters([("out_of_sequence".to_owned(), errors)].into()))
    }

    async fn check(&self, client: usize, server: usize, purpose: Purpose) -> Option<Result<(), Fault>> {
        assert_ne!(client, server);
        let ends = [self.end_of(client), self.end_of(server)];
        if ends[0].1 == usize::MAX {
            return Some(Ok(()));
        }
        assert!(
            ends.iter().all(|end| self.state(*end) == hosts::State::Active && self.port(*end).role == Role::Network)
        );

        let has = |defect| ends.iter().any(|end| self.defects.get(end) == Some(&defect));
        let is_silent = !self.meet(ends[0], ends[1]) || has(Defect::Dead);
        let cause = match purpose {
            Purpose::Explain if is_silent => Cause::Unreachable,
            Purpose::Explain if has(Defect::SmallMtu) => Cause::Mtu,
            // The proof of a path has full packets.
            _ if is_silent || has(Defect::SmallMtu) => Cause::Dead,
            Purpose::Pair if has(Defect::WrongBytes) => Cause::WrongBytes,
            _ => {
                *self.sequence_errors.borrow_mut().entry(ends[1]).or_default() +=
                    if has(Defect::Lossy) { 100_000 } else { 0 };
                self.probes.borrow_mut().insert(client, (ends[0].1, Some(ends[1])));
                return Some(Ok(()));
            }
        };
        Some(Err(Fault::new(cause, "")))
    }

    async fn measure(&self, client: usize) -> Option<Result<Figures, Fault>> {
        let server = self.probes.borrow()[&client].1;
        let rate = server.map_or(10, |server| self.port(server).gbit_s.min(self.port(self.end_of(client)).gbit_s));
        Some(Ok(Figures { p50_us: 3.0, gbit_s: 0.9 * f64::from(rate), bytes: 8 << 30, ..Figures::default() }))
    }
}

#[test]
fn no_sound_port_is_accused_and_each_broken_one_is_named() {
    let mistake = |seed| {
        let (name, cluster) = Cluster::draw(&mut Rng::with_seed(seed));
        let (selected, results) = cluster.run(seed);
        let mistake = cluster.mistake(&selected, &results)?;

        let ports: Vec<_> = cluster.hosts.iter().map(Vec::len).collect();
        Some(format!("seed {seed}, {name} with {ports:?} ports and {:?}: {mistake}", cluster.defects))
    };
    let mistakes: Vec<_> = (0..1000).filter_map(mistake).collect();
    assert!(mistakes.is_empty(), "{}", mistakes.join("\n"));
}

#[test]
fn a_port_finds_a_peer_that_has_so_far_met_only_a_broken_one() {
    let mut cluster = Cluster::of(&[(hosts::renamed, 3)]);
    cluster.defects = [((1, 3), Defect::SmallMtu), ((0, 2), Defect::NoLink)].into();
    for seed in super::seeds(10) {
        let (selected, results) = cluster.run(seed);
        assert_eq!(cluster.mistake(&selected, &results), None, "seed {seed}");
    }
}

#[test]
fn an_agent_reads_from_a_planted_host_what_the_simulation_assumes() {
    for (name, kind) in KINDS {
        let mut cluster = Cluster::of(&[(*kind, 4)]);
        cluster.hosts[3][0].state = hosts::State::NoLink;
        for host in [2, 3] {
            let root = tempfile::tempdir().expect("a folder");
            hosts::plant(root.path(), 1, &cluster.hosts[host]);
            let read = Inventory::read(&Machine::new(Some(root.path().to_owned())), "", 1);

            let assumed = cluster.inventory(host);
            let skipped = |host: &Inventory| host.skipped.iter().map(|it| it.port.clone()).collect::<Vec<_>>();
            assert_eq!((&read.ports, skipped(&read)), (&assumed.ports, skipped(&assumed)), "{name}");
        }
    }
}

#[test]
fn equal_sound_hosts_need_no_search() {
    for (name, kind) in KINDS.iter().filter(|(name, _)| !["oci", "renamed", "ring", "infiniband_ring"].contains(name)) {
        let cluster = Cluster::of(&[(*kind, 5)]);
        let (_, results) = cluster.run(0);
        assert!(results.findings.is_empty() && results.rails.iter().all(|rail| rail.rounds == 3), "{name}");
        assert_eq!(cluster.search_rounds.get(), 0, "{name}");
    }
}

#[test]
fn a_large_cluster_is_searched_in_few_rounds() {
    let mut cluster = Cluster::of(&[(hosts::dgx_h100, 200), (hosts::storage, 50)]);
    cluster.defects = [((7, 3), Defect::Dead), ((90, 1), Defect::Dead), ((220, 0), Defect::Dead)].into();

    let mut named: Vec<_> = cluster.errors(0).into_iter().map(|it| (it.host, it.port, it.peer)).collect();
    named.sort();
    let port = |host: &str, port: &str| (Some(host.to_owned()), Some(port.to_owned()), None);
    assert_eq!(named, [port("220", "mlx5_0:1"), port("7", "mlx5_3:1"), port("90", "mlx5_1:1")]);
    assert!(cluster.search_rounds.get() < 50, "{} rounds", cluster.search_rounds.get());
}

#[test]
fn a_port_that_cannot_be_told_from_a_broken_one_is_an_error_that_names_the_option() {
    for count in [2, 3, 100] {
        let cluster = Cluster::of(&[(hosts::oci, count)]);
        let errors = cluster.errors(0);
        assert_eq!(
            errors.iter().map(|it| it.port.as_deref()).collect::<Vec<_>>(),
            [Some("mlx5_11:1"), Some("mlx5_2:1")]
        );
        assert!(errors.iter().all(|it| it.host.is_none() && it.fix.contains("--ports")), "{errors:?}");
        assert!(cluster.search_rounds.get() < 30, "{} rounds", cluster.search_rounds.get());
    }
}

#[test]
fn a_fabric_that_has_fallen_apart_is_an_error_between_its_parts() {
    for seed in super::seeds(10) {
        for (one, other) in [(2, 2), (5, 2), (4, 4)] {
            let errors = Cluster::of(&[(hosts::dgx_h100, one), (hosts::other_pod, other)]).errors(seed);
            assert_eq!(errors.len(), 10, "seed {seed}: {errors:#?}");
            assert!(errors.iter().all(|it| it.peer.is_some() && it.what.contains("two networks")), "{errors:#?}");
        }
    }
}

#[test]
fn a_cable_in_the_wrong_switch_and_a_lost_card_are_named() {
    for seed in super::seeds(10) {
        let mut cluster = Cluster::of(&[(hosts::dgx_h100, 5)]);
        cluster.hosts[1][4].wire = "storage".to_owned();
        cluster.hosts[3].remove(9);

        let mut found: Vec<_> = cluster.errors(seed).into_iter().map(|it| (it.cause, it.host, it.port)).collect();
        found.sort();
        let at = |cause, host: &str, port: &str| (cause, Some(host.to_owned()), Some(port.to_owned()));
        assert_eq!(found, [at(Cause::NoPort, "3", "mlx5_9:1"), at(Cause::Dead, "1", "mlx5_4:1")], "seed {seed}");
    }
}

#[test]
fn a_dead_storage_port_is_tested_against_the_storage_fabric() {
    for seed in super::seeds(10) {
        let mut cluster = Cluster::of(&[(hosts::dgx_h100, 4), (hosts::storage, 3)]);
        cluster.defects = [((4, 0), Defect::Dead)].into();

        let (_, results) = cluster.run(seed);
        let rail_of = |host| results.rails.iter().position(|rail| rail.ports.iter().any(|port| port.host == host));
        assert!(rail_of(4).is_some() && rail_of(4) == rail_of(5), "seed {seed}");
    }
}

#[test]
fn a_link_at_a_lower_rate_is_slow_but_a_kind_with_slower_cards_is_not() {
    for seed in super::seeds(10) {
        let mut cluster = Cluster::of(&[(hosts::dgx_slower_storage, 4), (hosts::storage, 8)]);
        cluster.hosts[1][4].gbit_s = 200;

        let found: Vec<_> = cluster.errors(seed).into_iter().map(|it| (it.cause, it.host, it.port)).collect();
        assert_eq!(found, [(Cause::Slow, Some("1".to_owned()), Some("mlx5_4:1".to_owned()))], "seed {seed}");
    }
}

#[test]
fn a_working_management_port_does_not_excuse_the_fast_one() {
    type Spoil = fn(&mut hosts::Port);
    let spoil: [(Spoil, Cause); 3] = [
        (|port| port.state = hosts::State::NoSubnetManager, Cause::PortDown),
        (|port| port.role = Role::Withheld, Cause::DeviceFile),
        (|port| port.link = Link::Plain, Cause::PortDown),
    ];
    for (spoil, cause) in spoil {
        let mut cluster = Cluster::of(&[(hosts::classic, 3)]);
        cluster.hosts.iter_mut().for_each(|ports| spoil(&mut ports[0]));
        assert_eq!(cluster.errors(0).iter().map(|it| it.cause).collect::<Vec<_>>(), [cause; 3]);

        cluster.list = Some("mlx5_1");
        assert!(cluster.errors(0).is_empty());
    }
}

#[test]
fn a_port_without_a_link_is_an_error_if_the_user_names_it() {
    let cluster = Cluster { list: Some("mlx5_[0-1]"), ..Cluster::of(&[(hosts::uncabled, 3)]) };
    assert_eq!(cluster.errors(0).iter().map(|it| it.cause).collect::<Vec<_>>(), [Cause::PortDown; 3]);
}

//! The channels of one process in clusters of real kinds of hosts, with a simulated clock. The search, the judgement of silence and the
//! policy for retries are the real ones. `UCRPC_LONG=1` runs 1,000 seeds.

use core::net::Ipv6Addr;
use std::time::{Duration, Instant};

use fastrand::Rng;

use crate::{
    channel::retry::{ProcessId, Retry, Route, Shortfall},
    error::FallbackReasonExt,
    handshake::validation_timeout::{self, Silence, Verdict},
    rdma::rails::{
        Link, Port, Ports, Rail, Topology,
        history::History,
        probe::{Fault, Step},
        search::{Finding, Search},
    },
    testkit::hosts::{self, KINDS, Kind, Place, Role, State},
};

const SECOND: Duration = Duration::from_secs(1);
const HOUR: Duration = Duration::from_secs(3600);

/// What the LIDs of the subnet managers say.
#[derive(Debug, Clone, Copy, PartialEq)]
enum Hints {
    Telling,
    /// All fabrics have the same.
    Equal,
    /// Each host names another.
    Wrong,
}

#[derive(Debug, Clone, Copy, PartialEq)]
enum Health {
    Sound,
    Loses(Step),
    /// It has a link, but is not active.
    Dormant,
}

#[derive(Debug, Clone)]
struct Plug {
    port: Port,
    wire: String,
    health: Health,
}

#[derive(Debug)]
struct Host(Vec<Plug>);

impl Host {
    fn new(kind: Kind, place: Place, hints: Hints) -> Self {
        let mut plugs = Vec::new();
        for (index, port) in (0..).zip(kind(place)) {
            let local = Ipv6Addr::new(0xfe80, 0, 0, 0, 0, 2, place.number.into(), index);
            let (link, gid, prefix) = match port.link {
                _ if port.state != State::Active || matches!(port.role, Role::Management | Role::Withheld) => continue,
                hosts::Link::Plain => continue,
                hosts::Link::InfiniBand => (Link::InfiniBand, local, 64),
                hosts::Link::Roce { address: None, .. } => (Link::RoceV2, local, 64),
                hosts::Link::Roce { address: Some((ip, bits)), .. } => (Link::RoceV2, ip.to_ipv6_mapped(), 96 + bits),
            };
            let sm_lid = match hints {
                _ if link != Link::InfiniBand => 0,
                Hints::Telling => port.wire.bytes().map(u16::from).sum(),
                Hints::Equal => 1,
                Hints::Wrong => place.number.into(),
            };

            let hosts::Port { name, gbit_s: rate, numa_node, wire, .. } = port;
            let port = Port { name, link, gid, prefix, rate, sm_lid, numa_node, is_near: true, stays_in_subnet: false };
            plugs.push(Plug { port, wire, health: Health::Sound });
        }
        Self(plugs)
    }

    fn up(&self) -> Vec<Plug> {
        self.0.iter().filter(|plug| plug.health != Health::Dormant).cloned().collect()
    }

    fn ports(&self, turn: u16) -> Ports {
        let dormant = self.0.iter().filter(|plug| plug.health == Health::Dormant);
        let dormant_rate = dormant.map(|plug| plug.port.rate).max().unwrap_or(0);
        Ports { list: self.up().into_iter().map(|plug| plug.port).collect(), dormant_rate, width: 2, turn }
    }
}

/// The step that a rail loses.
fn loss(ends: [&Plug; 2]) -> Option<Step> {
    match ends.map(|plug| plug.health) {
        _ if ends[0].wire != ends[1].wire || ends[0].port.family() != ends[1].port.family() => Some(Step::Short),
        // Nothing routes between the two subnets of a cable.
        _ if ends[0].wire.starts_with("cable") && !ends[0].port.is_neighbour_of(&ends[1].port) => Some(Step::Short),
        [Health::Loses(step), _] | [_, Health::Loses(step)] => Some(step),
        _ => None,
    }
}

struct Channel {
    server: Host,
    process: u64,
    retry: Retry,
    route: Route,
    next_dial: Option<Instant>,
}

struct Cluster {
    rng: Rng,
    hints: Hints,
    /// The servers pause in every fourth proof.
    has_pauses: bool,
    now: Instant,
    history: History,
    client: Host,
    channels: Vec<Channel>,
    log: Vec<Finding>,
}

impl Cluster {
    fn new(seed: u64, hints: Hints, client: Kind, servers: &[Kind]) -> Self {
        let now = Instant::now();
        let host = |number, kind| Host::new(kind, Place { number, of: 1 + servers.len() as u8 }, hints);
        let channel = |(number, kind): (u8, &Kind)| Channel {
            server: host(number, *kind),
            process: 0,
            retry: Retry::default(),
            route: Route::default(),
            next_dial: Some(now),
        };
        Self {
            rng: Rng::with_seed(seed),
            hints,
            has_pauses: false,
            now,
            history: History::default(),
            client: host(1, client),
            channels: (2..).zip(servers).map(channel).collect(),
            log: Vec::new(),
        }
    }

    fn best_rate(&self, index: usize) -> Option<u16> {
        let [clients, servers] = [self.client.up(), self.channels[index].server.up()];
        let rails = clients.iter().flat_map(|client| servers.iter().map(move |server| [client, server]));
        rails.filter(|ends| loss(*ends).is_none()).map(|[client, server]| client.port.rate.min(server.port.rate)).max()
    }

    /// Returns true if the probe comes back before the client gives it up. Over a path that works, that takes a few turns of the server.
    fn prove(&mut self, works: bool) -> bool {
        let mut silence = Silence::new(validation_timeout::Timeouts::DEFAULT, self.now);
        let mut slow_turns = if self.has_pauses && self.rng.u8(..4) == 0 { self.rng.u8(1..6) } else { 0 };

        while !works || slow_turns > 0 {
            let due = silence.next_deadline().expect("the last ping was answered");
            assert_eq!(silence.poll(due), Verdict::Ask);
            self.now = due;
            if slow_turns > 0 {
                slow_turns -= 1;
                self.now += SECOND * self.rng.u32(..10);
                assert_eq!(silence.poll(self.now), Verdict::Wait);
            }

            silence.on_pong(self.now);
            if silence.poll(self.now) == Verdict::Lost {
                return false;
            }
        }
        true
    }

    /// The handshake of a default channel, which is late after its first failure.
    fn shake(&mut self, index: usize) -> Route {
        let Channel { server, process, retry, .. } = &self.channels[index];
        let mut route = Route { server: Some(ProcessId(*process)), ..Route::default() };
        let [clients, servers] = [self.client.up(), server.up()];
        if clients.is_empty() || servers.is_empty() {
            return Route { shortfall: Some(Shortfall::PortsDown), ..route };
        }

        let topology = Topology { client: self.client.ports(index as u16), server: server.ports(self.rng.u16(..)) };
        let mut search = Search::new(topology, retry.goal);
        while search.advance(&self.history, self.now, search.has_failed) {
            let ends = |rail: &Rail| [&clients[rail.client], &servers[rail.server]];
            let rails: Vec<_> = search.current().rails.iter().map(ends).collect();
            let tells_fabrics = self.hints == Hints::Telling && rails[0][0].port.link == Link::InfiniBand;
            assert!(
                !tells_fabrics || rails.iter().all(|rail| rail[0].wire == rails[0][0].wire),
                "a stripe over two fabrics"
            );

            // Only a read takes the further rails.
            let lost = loss(rails[0]).or_else(|| rails.iter().find_map(|rail| loss(*rail)).and(Some(Step::Read)));
            if self.prove(lost.is_none()) {
                search.note_success(&mut self.history, self.now);
                route = Route { is_rdma: true, grade: Some(search.current().grade()), ..route };
                break;
            }

            let fault = Fault::Lost(lost.expect("a sound path is not given up"));
            let finding = search.note_fault(&mut self.history, fault, self.now);
            let is_sound = rails.iter().flatten().all(|plug| plug.health == Health::Sound);
            assert!(!(tells_fabrics && is_sound && finding.is_alarming), "sound ports are accused: {}", finding.text);
            self.log.push(finding);
        }

        route.shortfall = search.shortfall(&self.history, route.grade, self.now);
        if !route.is_rdma && route.shortfall.is_none() {
            route.shortfall = search.reason(&self.history, self.now).shortfall();
        }
        route
    }

    fn dial(&mut self, index: usize) {
        self.now = self.now.max(self.channels[index].next_dial.expect("the channel still looks for a better path"));
        let route = self.shake(index);

        let channel = &mut self.channels[index];
        assert_eq!(channel.retry.avoidance(route, self.now), None, "restarts count against the path");
        if channel.retry.prefers(route, false) {
            assert!(route.grade >= channel.route.grade);
            channel.retry.adopt(route);
            channel.route = route;
        }
        channel.next_dial = channel.retry.pause_after(route, self.rng.u32(..)).map(|pause| self.now + pause);
    }

    /// Lets a channel dial until it has the best rate that works. Returns how long that has taken.
    fn settle(&mut self, index: usize, limit: Duration) -> Duration {
        let start = self.now;
        let best = self.best_rate(index);
        while self.channels[index].route.server.is_none()
            || self.channels[index].route.grade.map(|grade| grade.rate) != best
        {
            self.dial(index);
            assert!(
                self.now - start < limit,
                "{:?} instead of {best:?} Gb/s: {:#?}",
                self.channels[index].route,
                self.log
            );
        }
        self.now - start
    }

    /// Lets it also make the attempts that it plans for the next seconds.
    fn exhaust(&mut self, index: usize) {
        let start = self.now;
        while self.channels[index].next_dial.is_some_and(|at| at <= self.now + SECOND) {
            self.dial(index);
            assert!(self.now - start < HOUR, "the channel never rests");
        }
    }

    fn restart(&mut self, index: usize) {
        let channel = &mut self.channels[index];
        channel.retry.note_break(std::mem::take(&mut channel.route), self.now);
        channel.retry.adopt(channel.route);
        channel.process += 1;
        channel.next_dial = Some(self.now);
    }

    /// Each broken port must be in the log if mending it alone would give the channel a higher rate.
    fn check_names(&self, index: usize) {
        let channel = &self.channels[index];
        let rate = channel.route.grade.map_or(0, |grade| grade.rate);
        for (own, peer) in [(&self.client, &channel.server), (&channel.server, &self.client)] {
            for broken in own.0.iter().filter(|plug| matches!(plug.health, Health::Loses(_)) && plug.port.rate > rate) {
                let mended = Plug { health: Health::Sound, ..broken.clone() };
                let matters = peer.up().iter().any(|other| other.port.rate > rate && loss([&mended, other]).is_none());
                let name = format!("{} ({})", broken.port.name, broken.port.gid.to_canonical());
                assert!(!matters || self.log.iter().any(|finding| finding.text.contains(&name)), "{name} is not named");
            }
        }
    }

    fn plugs(&mut self) -> impl Iterator<Item = &mut Plug> {
        self.client.0.iter_mut().chain(self.channels.iter_mut().flat_map(|channel| &mut channel.server.0))
    }
}

fn run(seed: u64) {
    let mut rng = Rng::with_seed(seed);
    let (_, client) = KINDS[rng.usize(..KINDS.len())];
    let others = [hosts::storage, hosts::two_storage_cards, hosts::other_pod, hosts::classic, hosts::dgx_h100];
    let other = others[rng.usize(..others.len())];
    let servers: Vec<_> = (0..rng.usize(1..=3)).map(|_| if rng.u8(..3) == 0 { other } else { client }).collect();
    let hints = [Hints::Telling, Hints::Telling, Hints::Equal, Hints::Wrong][rng.usize(..4)];

    let mut cluster = Cluster::new(seed, hints, client, &servers);
    cluster.has_pauses = true;
    let share = [0.0, 0.1, 0.4][rng.usize(..3)];
    let faults = [Health::Loses(Step::Short), Health::Loses(Step::Full), Health::Loses(Step::Read), Health::Dormant];
    for plug in cluster.plugs() {
        if rng.f64() < share {
            plug.health = faults[rng.usize(..faults.len())];
        }
    }

    // What hints or other servers speak against is tried once in ten minutes.
    let limit = |index| if index == 0 && hints != Hints::Wrong { HOUR / 4 } else { 24 * HOUR };
    for index in 0..servers.len() {
        cluster.settle(index, limit(index));
        if index == 0 && hints != Hints::Wrong {
            cluster.exhaust(index);
            cluster.check_names(index);
        }
        for _ in 0..rng.usize(..4) {
            cluster.restart(index);
            cluster.settle(index, limit(index));
        }
    }

    cluster.plugs().for_each(|plug| plug.health = Health::Sound);
    (0..servers.len()).for_each(|index| _ = cluster.settle(index, 24 * HOUR));
}

#[test]
fn each_channel_reaches_the_best_rate_despite_pauses_restarts_and_broken_ports() {
    let seeds = 0..if std::env::var_os("UCRPC_LONG").is_some() { 1000 } else { 200 };
    let failed: Vec<_> = seeds.filter(|seed| std::panic::catch_unwind(|| run(*seed)).is_err()).collect();
    assert!(failed.is_empty(), "seeds {failed:?}");
}

#[test]
fn equal_sound_hosts_need_one_attempt_and_never_dial_again() {
    for (name, kind) in KINDS {
        for seed in 0..8 {
            let mut cluster = Cluster::new(seed, Hints::Telling, *kind, &[*kind; 2]);
            cluster.dial(0);
            assert_eq!(cluster.settle(0, SECOND), Duration::ZERO, "{name}");
            assert!(cluster.log.is_empty() && cluster.channels[0].next_dial.is_none(), "{name}");
        }
    }
}

#[test]
fn a_gpu_host_finds_the_common_network_soon_and_learns_from_the_first_server() {
    let cases: [(Kind, Kind, u32); 4] = [
        (hosts::dgx_slower_storage, hosts::storage, 7),
        (hosts::dgx_slower_storage, hosts::two_storage_cards, 10),
        (hosts::dgx_h100, hosts::storage, 18),
        (hosts::dgx_h100, hosts::other_pod, 7),
    ];
    for (client, server, without_hints) in cases {
        for seed in 0..8 {
            let mut cluster = Cluster::new(seed, Hints::Telling, client, &[server]);
            cluster.settle(0, SECOND);
            cluster.exhaust(0);
            assert!(cluster.log.is_empty());

            let mut cluster = Cluster::new(seed, Hints::Equal, client, &[server; 2]);
            cluster.settle(0, SECOND * without_hints);
            cluster.settle(1, SECOND * 3);
        }
    }
}

#[test]
fn a_broken_server_is_named_once_misleads_no_other_channel_and_is_used_again() {
    let mut cluster = Cluster::new(0, Hints::Telling, hosts::classic, &[hosts::classic as Kind; 2]);
    cluster.channels[0].server.0[0].health = Health::Loses(Step::Short);
    cluster.settle(0, SECOND * 4);
    cluster.settle(1, SECOND);
    cluster.dial(0);
    assert_eq!(cluster.log.iter().map(|finding| finding.is_alarming).collect::<Vec<_>>(), [true, false]);

    cluster.channels[0].server.0[0].health = Health::Sound;
    cluster.settle(0, SECOND * 61);
    assert_eq!(cluster.channels[0].next_dial, None);
}

#[test]
fn connections_spread_over_the_largest_network() {
    for (kind, expected) in [
        (hosts::dgx_h100 as Kind, "00+33 1010+1111 44+55 66+99"),
        (hosts::routed, "00+11 22+33 44+55 66+77"),
        (hosts::renamed, "00+11 22+33"),
    ] {
        let [client, server] = [1, 2].map(|number| Host::new(kind, Place { number, of: 2 }, Hints::Telling).ports(0));
        assert_eq!(super::chosen(&Topology { client, server }), expected);
    }
}

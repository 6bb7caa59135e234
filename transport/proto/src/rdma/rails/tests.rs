mod clusters;
mod outages;

use core::net::Ipv4Addr;
use std::{
    collections::BTreeSet,
    time::{Duration, Instant},
};

use fastrand::Rng;

use super::{
    history::History,
    probe::{Fault, Step},
    search::Search,
    *,
};
use crate::channel::retry::Shortfall;

fn roce(card: usize, address: [u8; 4]) -> Port {
    Port {
        name: format!("mlx5_{card}:1"),
        link: Link::RoceV2,
        gid: Ipv4Addr::from(address).to_ipv6_mapped(),
        prefix: 120,
        rate: 400,
        sm_lid: 0,
        numa_node: 0,
        is_near: true,
        stays_in_subnet: false,
    }
}

/// Two hosts whose cards are in these subnets.
fn in_subnets(client: &[u8], server: &[u8]) -> Topology {
    let host = |host: u8, subnets: &[u8]| {
        let port = |(card, subnet): (usize, &u8)| roce(card, [10, 0, *subnet, host + card as u8]);
        Ports { list: subnets.iter().enumerate().map(port).collect(), dormant_rate: 0, width: 2, turn: 0 }
    };
    Topology { client: host(1, client), server: host(101, server) }
}

/// The paths that the server's dispatchers get, each as the client's and the server's port of its rails.
fn chosen(topology: &Topology) -> String {
    let mut topology = topology.clone();
    let mut all = BTreeSet::new();
    for turn in 0..8 {
        topology.server.turn = turn;
        let mut search = Search::new(topology.clone(), None);
        if !search.advance(&History::default(), Instant::now(), false) {
            continue;
        }
        let path = search.current();
        all.insert(
            path.rails.iter().map(|rail| format!("{}{}", rail.client, rail.server)).collect::<Vec<_>>().join("+"),
        );
    }
    Vec::from_iter(all).join(" ")
}

#[test]
fn ports_are_paired_by_subnet_and_otherwise_by_name_or_position() {
    let eight = [0, 1, 2, 3, 4, 5, 6, 7];
    for (client, server, expected) in [
        (&eight[..], &eight[..], "00+11 22+33 44+55 66+77"),
        (&[0; 4], &[0; 4], "00+11 22+33"),
        (&[0, 1, 2, 3], &[4, 5, 6, 7], "00+11 22+33"),
        (&[1, 0], &[0, 1], "01 10"),
        (&[2, 3, 0, 1], &[0, 1, 2, 3], "02+13 20+31"),
        (&[5], &eight, "05"),
        (&[0], &[0; 4], "00 01 02 03"),
        (&[0; 2], &[0; 4], "00+11 02+13"),
    ] {
        assert_eq!(chosen(&in_subnets(client, server)), expected, "{client:?} {server:?}");
    }

    let mut first_is_down = in_subnets(&[0; 4], &[0; 4]);
    first_is_down.server.list.remove(0);
    assert_eq!(chosen(&first_is_down), "10+21");
}

#[test]
fn dispatchers_prefer_the_cards_of_their_numa_node() {
    let mut topology = in_subnets(&[0, 1, 2, 3], &[0, 1, 2, 3]);
    topology.server.list.iter_mut().step_by(2).for_each(|port| port.numa_node = 1);
    assert_eq!(chosen(&topology), "00+22 11+33");

    topology.client.list.iter_mut().skip(1).step_by(2).for_each(|port| port.is_near = false);
    assert_eq!(chosen(&topology), "00+22");

    topology.server.list.iter_mut().step_by(2).for_each(|port| port.is_near = false);
    assert_eq!(chosen(&topology), "11+33");
}

#[test]
fn the_users_settings_count() {
    let mut topology = in_subnets(&[0, 1, 2, 3], &[4, 5, 6, 7]);
    topology.server.width = 4;
    for (width, expected) in [(1, "00 11 22 33"), (2, "00+11 22+33"), (8, "00+11+22+33")] {
        topology.client.width = width;
        assert_eq!(chosen(&topology), expected);
    }

    topology.server.list.iter_mut().for_each(|port| port.stays_in_subnet = true);
    assert_eq!(chosen(&topology), "");
}

#[test]
fn a_port_without_an_address_comes_last_however_fast_it_is() {
    let mut topology = in_subnets(&[0, 1], &[0, 2]);
    for ports in [&mut topology.client, &mut topology.server] {
        ports.list[0].gid = Ipv6Addr::new(0xfe80, 0, 0, 0, 0, 0, 0, 1);
        ports.list[1].rate = 25;
    }
    assert_eq!(chosen(&topology), "11");
}

/// Draws a host's ports, and the network that each is plugged into. Networks 0 and 1 are InfiniBand with the default prefix, 2 to 5 are
/// one subnet each, and 6 and 7 are routed, with a subnet for each port.
pub(crate) fn draw_host(rng: &mut Rng, host: u8, networks: &[u8]) -> (Ports, Vec<u8>) {
    let plugged: Vec<_> = (0..rng.usize(1..=9)).map(|_| networks[rng.usize(..networks.len())]).collect();
    let near = rng.u8(..3);

    let mut list = Vec::new();
    for (card, &network) in plugged.iter().enumerate() {
        let own = host * 16 + card as u8;
        let mut port = roce(card, [10, network, if network < 6 { 0 } else { own }, own]);
        if network < 2 {
            port.link = Link::InfiniBand;
            port.gid = Ipv6Addr::new(0xfe80, 0, 0, 0, 0, 0, 0, own.into());
            port.prefix = 64;
            port.sm_lid = 1;
        }
        match rng.u8(..8) {
            0 => port.rate = 100,
            1 if network >= 2 => port = Port { name: format!("mlx5_bond_{card}:1"), rate: 800, ..port },
            _ => {}
        }
        port.numa_node = rng.u8(..2);
        port.is_near = near == 2 || near == port.numa_node;
        list.push(port);
    }
    (Ports { list, dormant_rate: rng.u16(..), width: [1, 2, 2, 4][rng.usize(..4)], turn: rng.u16(..) }, plugged)
}

#[test]
fn a_client_finds_the_fastest_sound_rail_of_any_topology() {
    let mut outcomes = [0; 3];
    for seed in 0..2000 {
        let mut rng = Rng::with_seed(seed);
        let networks: Vec<_> = (0..rng.usize(1..=5)).map(|_| rng.u8(..8)).collect();
        let (client, of_client) = draw_host(&mut rng, 1, &networks);
        let (server, of_server) = draw_host(&mut rng, 2, &networks);
        let topology = Topology { client, server };

        let dead = rng.u32(..) & rng.u32(..);
        let is_sound = |rail: &Rail| {
            of_client[rail.client] == of_server[rail.server] && dead & (1 << rail.client | 1 << (16 + rail.server)) == 0
        };
        let rate = |rail: Rail| topology.ends(rail).map(|port| port.rate).into_iter().min();

        let paths = topology.paths();
        for (index, Path { rails, .. }) in paths.iter().enumerate() {
            let link = topology.ends(rails[0])[0].link;
            assert!(topology.allows(rails), "seed {seed}");
            assert!(rails.len() <= topology.client.width.min(topology.server.width).into(), "seed {seed}");
            assert!(rails.iter().flat_map(|rail| topology.ends(*rail)).all(|port| port.link == link), "seed {seed}");
            assert!(rails.iter().all(|rail| rate(*rail) == rate(rails[0])), "seed {seed}");
            assert!(paths[..index].iter().all(|earlier| earlier.rails != *rails), "seed {seed}");
        }

        let found = paths.iter().find(|path| path.rails.iter().all(is_sound));

        let all =
            (0..of_client.len()).flat_map(|client| (0..of_server.len()).map(move |server| Rail { client, server }));
        assert_eq!(found.map(|path| rate(path.rails[0])), all.filter(is_sound).map(rate).max(), "seed {seed}");
        outcomes[found.map_or(0, |path| path.rails.len().min(2))] += 1;
    }
    assert!(outcomes.iter().all(|count| *count > 50), "no rail, one and several: {outcomes:?}");
}

#[test]
fn a_server_refuses_rails_that_no_client_would_choose() {
    let topology = in_subnets(&[0; 3], &[0; 3]);
    for rails in [&[][..], &[(3, 0)], &[(0, 3)], &[(0, 1), (1, 0)], &[(0, 0), (0, 1)], &[(0, 0), (1, 1), (2, 2)]] {
        let rails: Vec<_> = rails.iter().map(|&(client, server)| Rail { client, server }).collect();
        assert!(!topology.allows(&rails), "{rails:?}");
    }
}

/// A handshake without a channel, which has time for two attempts. Returns the rails that work, and its search.
fn shake(
    topology: &Topology,
    history: &mut History,
    now: Instant,
    is_sound: impl Fn(&Rail) -> bool,
) -> (Option<Vec<Rail>>, Search) {
    let mut search = Search::new(topology.clone(), None);
    let mut failures = 0;
    while search.advance(history, now, failures >= 2) {
        if search.current().rails.iter().all(&is_sound) {
            search.note_success(history, now);
            return (Some(search.current().rails.clone()), search);
        }
        search.note_fault(history, Fault::Lost(Step::Full), now);
        failures += 1;
    }
    (None, search)
}

/// Each handshake takes 3 s, for the proof and the channel's backoff.
#[test]
fn a_client_that_requires_rdma_finds_any_port_that_returns_and_others_keep_their_pauses() {
    let topology = in_subnets(&[0, 1, 2], &[0, 1, 2]);
    for returns in 0..3 {
        let mut history = History::default();
        let mut now = Instant::now();
        let mut insist = |history: &mut History, is_back: bool| {
            now += Duration::from_secs(3);
            let mut search = Search::new(topology.clone(), None).without_tcp(1);
            let mut attempts = 0;
            while search.advance(history, now, false) {
                attempts += 1;
                if is_back && search.current().rails.iter().all(|rail| rail.client == returns) {
                    return (true, attempts, now);
                }
                search.note_fault(history, Fault::Lost(Step::Short), now);
            }
            (false, attempts, now)
        };

        insist(&mut history, false);
        let later: Vec<_> = (0..500).map(|_| insist(&mut history, false)).collect();
        assert!(later.iter().all(|(_, attempts, _)| *attempts == 1), "each handshake tries one path");
        assert!(!Search::new(topology.clone(), None).advance(&history, later[499].2, false), "the long pauses stay");
        assert!((0..topology.paths().len()).any(|_| insist(&mut history, true).0), "port {returns}");
    }
}

#[test]
fn the_only_sound_rail_is_found_although_pauses_end_meanwhile() {
    let topology = in_subnets(&[100; 4], &[100; 4]);
    let paths = topology.paths();
    let worst = paths.last().expect("some paths").rails[0];
    let mut history = History::default();
    let start = Instant::now();

    let finds = |round: usize| {
        shake(&topology, &mut history, start + Duration::from_secs(200 * round as u64), |rail| *rail == worst).0
    };
    assert_eq!((0..paths.len()).find_map(finds), Some(vec![worst]));
}

#[test]
fn failed_paths_are_named_avoided_and_used_again() {
    let topology = in_subnets(&[101, 102], &[101, 102]);
    let history = &mut History::default();
    let now = Instant::now();
    let pause = Duration::from_secs(30);

    for expected in [Shortfall::PathsLeft, Shortfall::Lasting(pause)] {
        assert_eq!(shake(&topology, history, now, |_| false).1.shortfall(history, None, now), Some(expected));
    }

    let (found, search) = shake(&topology, history, now, |_| true);
    let reason = search.reason(history, now).to_string();
    let expected =
        "full packets are lost between the client's mlx5_0:1 (10.0.101.1) and the server's mlx5_0:1 (10.0.101.101)";
    assert!(found.is_none() && reason.contains(expected), "{reason}");

    assert_eq!(shake(&topology, history, now + pause, |_| true).0.map(|rails| rails.len()), Some(2));
}

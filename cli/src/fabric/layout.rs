//! Makes the rails that are tested from the guessed ones and the [`Wiring`] that was found. It does no I/O.
//!
//! A port leaves its guessed rail only if it has reached another, or follows its namesakes with the same subnet manager. The trials of
//! its rail then judge it.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
};

use super::{
    finding::{Cause, Finding},
    inventory::Port,
    rails::{self, Hosts, Rail},
    wiring::{Group, Wiring},
};

/// How many peers a port gets that is alone in its rail. It takes two to blame it.
const BORROWED_PEERS: usize = 2;

type Ports = BTreeMap<usize, Port>;

/// The rails, each with at least two usable ports, and a finding for each usable port that is in none or in the wrong one.
pub(super) fn arrange(hosts: &Hosts, guessed: &[Rail], wiring: &Wiring) -> (Vec<Rail>, Vec<Finding>) {
    let groups = wiring.groups(|_| true);
    let mut rails: Vec<Ports> = Vec::new();
    // For each guess, the rail that takes the ports which have reached nobody.
    let mut homes = BTreeMap::new();
    for group in groups.iter().filter(|group| !group.is_lone()) {
        add_rails(wiring, group, &mut rails, &mut homes);
    }

    let lone: Vec<_> = groups.iter().filter(|group| group.is_lone()).map(|group| &wiring.ends[group.ends[0]]).collect();
    // Two ports that have a subnet to themselves are the ends of one cable. `Wiring::groups` puts them next to each other.
    let mut strays = Vec::new();
    for ends in lone.chunk_by(|one, other| one.shared_subnet == other.shared_subnet) {
        let is_cable =
            |subnet| wiring.ends.iter().filter(|end| end.shared_subnet.as_ref() == Some(subnet)).count() == 2;
        if ends.len() == 2 && ends[0].shared_subnet.as_ref().is_some_and(is_cable) {
            rails.push(ends.iter().map(|end| (end.host, end.port.clone())).collect());
        } else {
            strays.extend(ends.iter().map(|end| (end.guess, end.host, &end.port)));
        }
    }

    let unusable = guessed.iter().enumerate().flat_map(|(guess, rail)| {
        rail.ports.iter().filter(|(_, port)| !port.is_usable()).map(move |(host, port)| (guess, *host, port))
    });
    for (guess, host, port) in strays.into_iter().chain(unusable) {
        let home = *homes.entry(guess).or_insert_with(|| {
            rails.push(Ports::new());
            rails.len() - 1
        });

        // Hosts of different kinds may have ports of one name in different fabrics.
        let is_alike = |other: &Port| port.sm_lid.is_some() && other.sm_lid == port.sm_lid && other.name == port.name;
        let fits = |rail: &usize| !rails[*rail].contains_key(&host) && rails[*rail].values().any(is_alike);
        let rail = [home].into_iter().chain(0..rails.len()).find(fits).unwrap_or(home);
        rails[rail].entry(host).or_insert_with(|| port.clone());
    }

    let mut rails: Vec<_> = rails.into_iter().map(Rail::new).filter(|rail| rail.usable().len() >= 2).collect();
    rails::put_in_order(&mut rails);

    let mut findings = splits(hosts, wiring, &groups);
    for end in lone.iter().filter(|end| !rails.iter().any(|rail| rail.ports.get(&end.host) == Some(&end.port))) {
        let finding = if end.failures.is_empty() {
            Finding::error(Cause::Untested, "no other host has a usable port to test it with")
                .fix("add such a host, or leave the port out with --ports")
        } else {
            Finding::error(Cause::Dead, "the port is up, but reaches no port of another host")
        };
        findings.push(finding.host(&hosts[&end.host].name).port(&end.port.name));
    }
    (rails, findings)
}

/// The ports of one guess stay together. They join those of another guess if no host has a port in both.
fn add_rails(wiring: &Wiring, group: &Group<'_>, rails: &mut Vec<Ports>, homes: &mut BTreeMap<usize, usize>) {
    let ends = || group.ends.iter().map(|end| &wiring.ends[*end]);
    let mut parts: BTreeMap<usize, Ports> = BTreeMap::new();
    for end in ends() {
        parts.entry(end.guess).or_default().insert(end.host, end.port.clone());
    }
    let mut parts: Vec<_> = parts.into_iter().collect();
    parts.sort_by_key(|(_, ports)| Reverse(ports.len()));

    let first = rails.len();
    for (guess, ports) in parts {
        let fits = |rail: &usize| ports.keys().all(|host| !rails[*rail].contains_key(host));
        let rail = (first..rails.len()).find(fits).unwrap_or(rails.len());
        rails.resize_with(rails.len().max(rail + 1), Ports::new);
        rails[rail].extend(ports);
        if group.main_of.contains(&guess) {
            homes.insert(guess, rail);
        }
    }

    for rail in rails[first..].iter_mut().filter(|rail| rail.len() == 1) {
        for end in ends() {
            if rail.len() <= BORROWED_PEERS {
                rail.entry(end.host).or_insert_with(|| end.port.clone());
            }
        }
    }
}

/// Finds ports that work among themselves, but not with the rest of their guessed rail.
///
/// That is normal between hosts of different kinds that another rail joins, and in a ring without a switch. Otherwise nothing tells
/// two fabrics from one that has fallen apart, or from a cable in the wrong switch.
fn splits(hosts: &Hosts, wiring: &Wiring, groups: &[Group<'_>]) -> Vec<Finding> {
    let ends = |group: &Group<'_>| group.ends.iter().map(|end| &wiring.ends[*end]).collect::<Vec<_>>();
    let mut mains = BTreeMap::new();
    for group in groups.iter().filter(|group| !group.is_lone()) {
        for end in ends(group) {
            if group.main_of.contains(&end.guess) || !mains.contains_key(&end.guess) {
                mains.insert(end.guess, (group, end.host));
            }
        }
    }

    // The port that would have reached the rest may be one that has a finding of its own.
    let mut has_fault: BTreeSet<usize> =
        groups.iter().filter(|it| it.is_lone()).flat_map(|it| &it.hosts).copied().collect();
    has_fault.extend(hosts.iter().filter(|(_, host)| !host.ports.iter().all(Port::is_usable)).map(|(index, _)| index));
    let clusters = clusters(groups);

    let mut found = Vec::new();
    for group in groups.iter().filter(|group| !group.is_lone()) {
        let mut reported = BTreeSet::new();
        for end in ends(group).into_iter().filter(|end| !has_fault.contains(&end.host)) {
            let (main, peer) = mains[&end.guess];
            if main.hosts.contains(&end.host) {
                continue;
            }

            let is_like = main.hosts.iter().any(|host| rails::kind(&hosts[host]) == rails::kind(&hosts[&end.host]));
            let is_joined = clusters[&end.host] == clusters[&peer];
            // Two broken cables cut a ring, and have their own findings.
            let is_normal =
                if is_ring(wiring, groups, main) { is_joined || !has_fault.is_empty() } else { is_joined && !is_like };
            if is_normal || !reported.insert(end.guess) {
                continue;
            }

            let (own, other) = (group.hosts.len(), main.hosts.len());
            let what =
                format!("the ports are in two networks that do not reach each other, with {own} and {other} hosts");
            let finding = Finding::error(Cause::Dead, what).host(&hosts[&end.host].name).port(&end.port.name).fix(
                "check the cabling and the links between the switches; if the fabrics are separate, check each alone, \
                 or leave the port out with --ports",
            );
            found.push(Finding { peer: Some(hosts[&peer].name.clone()), ..finding });
        }
    }
    found
}

/// Returns true if all groups that are at least as fast as this one join only two hosts, and some host has several neighbours.
fn is_ring(wiring: &Wiring, groups: &[Group<'_>], like: &Group<'_>) -> bool {
    let rate = |group: &Group<'_>| wiring.ends[group.ends[0]].port.rate_gbit_s;
    let links =
        || groups.iter().filter(|group| !group.is_lone() && rate(group) >= rate(like)).map(|group| &group.hosts);
    links().all(|hosts| hosts.len() == 2)
        && links().any(|one| links().any(|other| one != other && !one.is_disjoint(other)))
}

/// A number for each host, which is the same for those that a chain of groups joins.
fn clusters(groups: &[Group<'_>]) -> BTreeMap<usize, usize> {
    let mut clusters: BTreeMap<usize, usize> = BTreeMap::new();
    for (index, group) in groups.iter().enumerate().filter(|(_, group)| !group.is_lone()) {
        let joined: BTreeSet<usize> = group.hosts.iter().filter_map(|host| clusters.get(host).copied()).collect();
        for cluster in clusters.values_mut().filter(|cluster| joined.contains(cluster)) {
            *cluster = index;
        }
        clusters.extend(group.hosts.iter().map(|host| (*host, index)));
    }
    clusters
}

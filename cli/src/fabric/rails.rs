//! Guesses which ports form a rail, and compares each host with the majority. It does no I/O.

use std::{cmp::Reverse, collections::BTreeMap};

use super::{
    finding::{Cause, Finding},
    inventory::{Inventory, Port, State},
};

/// The hosts that take part, by their index.
pub(super) type Hosts = BTreeMap<usize, Inventory>;

/// Ports that are meant to reach each other, at most one of each host.
#[derive(Debug, Clone, Default)]
pub(super) struct Rail {
    /// What most hosts call their port.
    pub(super) name: String,
    pub(super) ports: BTreeMap<usize, Port>,
}

impl Rail {
    pub(super) const TCP: &str = "tcp";

    /// The network over which the agents reach each other.
    pub(super) fn tcp(hosts: &Hosts) -> Self {
        let port = Port { name: Self::TCP.to_owned(), ..Port::default() };
        Self::new(hosts.keys().map(|host| (*host, port.clone())).collect())
    }

    pub(super) fn new(ports: BTreeMap<usize, Port>) -> Self {
        let name = commonest(ports.values().map(|port| &port.name)).map(|(name, _)| name.clone());
        Self { name: name.unwrap_or_default(), ports }
    }

    pub(super) fn is_tcp(&self) -> bool {
        self.name == Self::TCP
    }

    /// The hosts whose port can be tested.
    pub(super) fn usable(&self) -> Vec<usize> {
        self.ports.iter().filter(|(_, port)| port.state == State::Usable).map(|(host, _)| *host).collect()
    }

    /// For each host, the best rate of the hosts with as many ports, as a share of the rail's best. So a kind of host with slower
    /// cards is not called slow, but a host whose link has come up at a lower rate is.
    pub(super) fn shares_of_fastest(&self, hosts: &Hosts) -> BTreeMap<usize, f64> {
        let mut best: BTreeMap<usize, f64> = BTreeMap::new();
        for (host, port) in self.ports.iter().filter(|(_, port)| port.is_usable()) {
            let rate = best.entry(hosts[host].ports.len()).or_default();
            *rate = rate.max(port.rate_gbit_s.unwrap_or_default());
        }

        let fastest = best.values().copied().fold(0.0, f64::max);
        let share =
            |host| best.get(&hosts[host].ports.len()).filter(|rate| **rate > 0.0).map_or(1.0, |rate| rate / fastest);
        self.ports.keys().map(|host| (*host, share(host))).collect()
    }

    /// A warning for each port that is set up unlike the others.
    fn outliers(&self, hosts: &Hosts) -> Vec<Finding> {
        let usable = self.usable();
        let compare = |what, value: fn(&Port) -> Option<String>| {
            let values = usable.iter().filter_map(|host| Some((*host, value(&self.ports[host])?)));
            let odd = outliers(what, values.collect()).into_iter();
            odd.map(|(host, finding)| finding.host(&hosts[&host].name).port(&self.ports[&host].name))
        };
        let rates = compare("the rate", |port| Some(format!("{} Gb/s", port.rate_gbit_s?)));
        compare("the MTU", |port| Some(port.mtu?.to_string())).chain(rates).collect()
    }
}

/// The names of a host's ports. Hosts are of one kind if these are equal.
pub(super) fn kind(host: &Inventory) -> Vec<&str> {
    host.ports.iter().map(|port| port.name.as_str()).collect()
}

/// Sorts rails by name, and numbers those that have the same.
pub(super) fn put_in_order(rails: &mut [Rail]) {
    rails.sort_by_key(|rail| (rail.name.clone(), Reverse(rail.ports.len())));
    for namesakes in rails.chunk_by_mut(|one, other| one.name == other.name) {
        for (number, rail) in (1..).zip(namesakes).skip(1) {
            rail.name = format!("{} ({number})", rail.name);
        }
    }
}

/// Matches ports by a subnet that most hosts share, then by name, and then by position.
pub(super) fn sort(hosts: &Hosts) -> Vec<Rail> {
    let ports = hosts.iter().flat_map(|(host, inventory)| inventory.ports.iter().map(|port| (*host, port)));
    let mut left: Vec<(usize, &Port)> = ports.collect();

    let mut rails = take_common(&mut left, hosts.len(), |port| port.subnet.as_deref());
    left.retain(|(host, port)| !fill_gap(&mut rails, *host, port, |rail| rail.name == port.name));
    rails.extend(take_common(&mut left, hosts.len(), |port| Some(&port.name)));
    rails.sort_by(|a, b| a.name.cmp(&b.name));

    left.sort_by_key(|(_, port)| port.state != State::Usable);
    for (host, port) in left {
        let is_in_use = |rail: &Rail| rail.ports.values().any(|port| port.state == State::Usable);
        if !fill_gap(&mut rails, host, port, |rail| port.state != State::Usable || is_in_use(rail)) {
            rails.push(Rail::new([(host, port.clone())].into()));
        }
    }
    rails
}

/// Makes a rail for each key that most hosts have on exactly one port.
fn take_common(left: &mut Vec<(usize, &Port)>, hosts: usize, key: fn(&Port) -> Option<&str>) -> Vec<Rail> {
    let mut groups: BTreeMap<&str, BTreeMap<usize, Vec<&Port>>> = BTreeMap::new();
    for &(host, port) in left.iter() {
        if let Some(key) = key(port) {
            groups.entry(key).or_default().entry(host).or_default().push(port);
        }
    }
    groups.retain(|_, group| {
        group.retain(|_, ports| ports.len() == 1);
        group.len() * 2 > hosts
    });

    left.retain(|(host, port)| key(port).and_then(|key| groups.get(key)?.get(host)).is_none());
    groups
        .values()
        .map(|group| Rail::new(group.iter().map(|(host, ports)| (*host, ports[0].clone())).collect()))
        .collect()
}

/// Adds the port to the first rail that fits and lacks its host. Returns false if there is none.
fn fill_gap(rails: &mut [Rail], host: usize, port: &Port, fits: impl Fn(&Rail) -> bool) -> bool {
    let Some(rail) = rails.iter_mut().find(|rail| !rail.ports.contains_key(&host) && fits(rail)) else { return false };
    rail.ports.insert(host, port.clone());
    true
}

/// How hosts and their ports differ from the others.
pub(super) fn findings(hosts: &Hosts, rails: &[Rail]) -> Vec<Finding> {
    let compare = |what, value: fn(&Inventory) -> String| {
        let values = hosts.iter().map(|(host, inventory)| (*host, value(inventory)));
        outliers(what, values.collect()).into_iter().map(|(host, finding)| finding.host(&hosts[&host].name))
    };
    let mut found = Vec::new();
    found.extend(compare("ucrpc's version", |host| host.version.clone()));
    found.extend(compare("the limit on locked memory", |host| host.locked_memory.clone()));
    found.extend(compare("the number of threads", |host| host.threads.to_string()));
    found.extend(rails.iter().flat_map(|rail| rail.outliers(hosts)));
    found.extend(missing_ports(hosts, rails));
    found
}

/// A host with fewer ports than others has lost a card, or is of another kind. It has lost one if few hosts are like it, and it has
/// more than half of those ports, or half of them under their usual names.
fn missing_ports(hosts: &Hosts, rails: &[Rail]) -> Vec<Finding> {
    let mut by_count: BTreeMap<usize, Vec<usize>> = BTreeMap::new();
    for (index, host) in hosts.iter().filter(|(_, host)| !host.ports.is_empty()) {
        by_count.entry(host.ports.len()).or_default().push(*index);
    }
    let Some((&usual, majority)) = by_count.iter().max_by_key(|(_, all)| all.len()) else { return Vec::new() };

    let mut found = Vec::new();
    for (index, host) in hosts.iter().filter(|(_, host)| !host.ports.is_empty()) {
        let count = host.ports.len();
        let equals = by_count[&count].len();
        let has_usual_names =
            || rails.iter().all(|rail| rail.ports.get(index).is_none_or(|port| port.name == rail.name));
        let complete = by_count.range(count + 1..).find(|(more, others)| {
            (equals == 1 || 3 * equals <= others.len())
                && (2 * count > **more || 2 * count == **more && has_usual_names())
        });
        let fewer = |than, others: &[usize]| {
            format!("the number of RDMA ports is {count}, but {than} on {} of {} hosts", others.len(), hosts.len())
        };

        let Some((&more, others)) = complete else {
            if count < usual {
                let finding = Finding::warning(Cause::Differs, fewer(usual, majority)).host(&host.name);
                found.push(finding.fix("unless it is another kind of host, run ucrpc doctor there"));
            }
            continue;
        };
        let finding = Finding::error(Cause::NoPort, fewer(more, others))
            .fix("run ucrpc doctor there; if the host is meant to differ, name the common ports with --ports")
            .host(&host.name);
        let own = kind(host);
        let lacking = kind(&hosts[&others[0]]).into_iter().filter(|name| !own.contains(name));
        let lacking: Vec<_> = lacking.map(|name| finding.clone().port(name)).collect();
        found.extend(if lacking.len() == more - count { lacking } else { vec![finding] });
    }
    found
}

/// A warning for each host whose value is not the commonest one.
pub(super) fn outliers(what: &str, values: Vec<(usize, String)>) -> Vec<(usize, Finding)> {
    let Some((usual, count)) = commonest(values.iter().map(|(_, value)| value)) else { return Vec::new() };
    let finding = |value| {
        Finding::warning(Cause::Differs, format!("{what} is {value}, but {usual} on {count} of {} hosts", values.len()))
    };
    values.iter().filter(|(_, value)| value != usual).map(|(host, value)| (*host, finding(value))).collect()
}

/// The value that occurs most often, and how often. The smallest one wins a tie.
pub(super) fn commonest<T: Ord>(values: impl Iterator<Item = T>) -> Option<(T, usize)> {
    let mut counts = BTreeMap::new();
    for value in values {
        *counts.entry(value).or_insert(0) += 1;
    }
    counts.into_iter().rev().max_by_key(|(_, count)| *count)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fabric::{inventory::Lack, selection};

    /// Each word is a port: `a@1` has the name `a` and the subnet 1, and `-a` is down.
    fn hosts(lines: &[&str]) -> Hosts {
        let port = |word: &str| Port {
            name: word.trim_start_matches('-')[..1].to_owned(),
            state: if word.starts_with('-') { State::Down } else { State::Usable },
            lacks: word.starts_with('-').then_some(Lack::Link),
            subnet: word.split_once('@').map(|(_, subnet)| subnet.to_owned()),
            mtu: Some(9000),
            ..Port::default()
        };
        let host = |(index, line): (usize, &&str)| {
            let ports = line.split_whitespace().map(port).collect();
            (index, Inventory { name: index.to_string(), ports, ..Inventory::default() })
        };
        lines.iter().enumerate().map(host).collect()
    }

    fn found(hosts: &Hosts) -> String {
        let short =
            |it: Finding| format!("{}{}:{:?}", it.host.unwrap_or_default(), it.port.unwrap_or_default(), it.cause);
        let hosts = selection::select(hosts, None);
        let all = selection::findings(&hosts).into_iter().chain(findings(&hosts, &sort(&hosts)));
        all.map(short).collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn ports_are_matched_by_subnet_name_and_position() {
        for (lines, rails, findings) in [
            (["a@1 b@2", "a@1 b@2", "a@2 b@1"], "aab bba", ""),
            (["a@1 b@1", "a@1 b@1", "a@1 b@1"], "aaa bbb", ""),
            (["a@1 b@2", "a@3 b@4", "a@5 b@6"], "aaa bbb", ""),
            (["a b", "c d", "e f"], "ace bdf", ""),
            (["-a b", "-a b", "x -y"], "aay bbx", ""),
            (["a@1 b@2", "a@1 b@2", "-a b@2"], "aaa bbb", "2a:PortDown"),
            (["a b", "b", "a b"], "aa bbb", "1a:NoPort"),
            (["a b", "", "a b"], "aa bb", "1:NoPort"),
            (["a b", "a -b", "a -b"], "aaa bbb", "1b:PortDown 2b:PortDown"),
            (["a -b", "a -b", "a -b"], "aaa bbb", ""),
            (["a b c", "a b c", "a"], "aaa bb cc", "2:Differs"),
            (["-a", "-a", "-a"], "aaa", "0a:PortDown 1a:PortDown 2a:PortDown"),
            (["a", "-a", "-a"], "aaa", "1a:PortDown 2a:PortDown"),
        ] {
            let hosts = hosts(&lines);
            let names = |rail: &Rail| rail.ports.values().map(|port| port.name.as_str()).collect::<String>();
            assert_eq!(sort(&hosts).iter().map(names).collect::<Vec<_>>().join(" "), rails, "{lines:?}");
            assert_eq!(found(&hosts), findings, "{lines:?}");
        }
    }

    #[test]
    fn the_minority_is_named() {
        let mut hosts = hosts(&["a b", "a b", "a b"]);
        hosts.entry(0).or_default().locked_memory = "64 KiB".to_owned();
        hosts.entry(2).or_default().ports[1].mtu = Some(1500);
        assert_eq!(found(&hosts), "0:Differs 2b:Differs");
    }
}

//! Finds out which ports reach each other, where the guess of [`rails::sort`](super::rails::sort) has led to silence. It does no I/O.
//!
//! Ports that have reached each other form a *group*, and any of them stands for all. The group with the most ports of a guessed rail is
//! that rail's *main* group. The others look for a group to join, the likeliest one first. If all guesses hold, nothing is tried.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
};

use super::{
    finding::Cause,
    inventory::Port,
    rails::Rail,
    trial::{Fault, Trial},
};

/// How many groups a group considers on each side of itself, besides the main ones. Up to this many lone ports all try each other,
/// which finds the cables of a ring without a switch.
const FEW: usize = 16;
/// How many other groups that are not main a group tries otherwise. A dead rail would take a round for each host.
const STRANGERS: usize = 3;
/// Each round may take as long as a failed handshake.
const MAX_ROUNDS: usize = 128;
/// The weight of a handshake that got no answer. Any other failure says less about the wiring, and has the weight 1.
const SILENCE: u32 = 2;

/// A usable port.
pub(super) struct End {
    pub(super) host: usize,
    pub(super) port: Port,
    /// The index of its guessed rail.
    pub(super) guess: usize,
    /// False if its rail has been tested without any silence, so that its faults have another cause. Others may still try it.
    is_open: bool,
    /// The port's subnet, if another host has it too.
    pub(super) shared_subnet: Option<String>,
    /// The ends that it has failed with, and the weight of each failure.
    pub(super) failures: Vec<(usize, u32)>,
    /// Another end of its group, or itself for one end of each group.
    parent: usize,
    /// The number of ends in the group, if it is its own parent.
    size: usize,
}

pub(super) struct Wiring {
    pub(super) ends: Vec<End>,
    /// The end for each guessed rail and host.
    places: BTreeMap<(usize, usize), usize>,
    pub(super) rounds: usize,
}

pub(super) struct Group<'a> {
    /// Those with the fewest failures first.
    pub(super) ends: Vec<usize>,
    pub(super) hosts: BTreeSet<usize>,
    /// How many ends it has of each guessed rail.
    guesses: BTreeMap<usize, usize>,
    subnets: BTreeSet<&'a str>,
    /// The weight of the failures with each other group.
    failures: BTreeMap<usize, u32>,
    /// The guessed rails whose main group it is.
    pub(super) main_of: Vec<usize>,
}

impl Group<'_> {
    pub(super) fn is_lone(&self) -> bool {
        self.ends.len() == 1
    }

    fn is_main(&self) -> bool {
        !self.main_of.is_empty()
    }
}

/// How unlikely it is that two groups reach each other. Earlier fields count more.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Distance {
    other_subnet: bool,
    other_guess: bool,
    other_manager: bool,
    shares_a_host: bool,
    other_rate: bool,
    is_not_main: bool,
}

impl Distance {
    fn is_expected(self) -> bool {
        !self.other_subnet || !self.other_guess
    }
}

impl Wiring {
    pub(super) fn new(guessed: &[Rail]) -> Self {
        let ports = || {
            let rails = guessed.iter().enumerate();
            rails.flat_map(|(guess, rail)| rail.usable().into_iter().map(move |host| (guess, host, &rail.ports[&host])))
        };
        let mut subnets: BTreeMap<_, BTreeSet<usize>> = BTreeMap::new();
        for (_, host, port) in ports() {
            subnets.entry(&port.subnet).or_default().insert(host);
        }

        let mut wiring = Self { ends: Vec::new(), places: BTreeMap::new(), rounds: 0 };
        for (parent, (guess, host, port)) in ports().enumerate() {
            let shared_subnet = port.subnet.clone().filter(|_| subnets[&port.subnet].len() > 1);
            let (port, failures) = (port.clone(), Vec::new());
            wiring.ends.push(End { host, port, guess, is_open: true, shared_subnet, failures, parent, size: 1 });
            wiring.places.insert((guess, host), parent);
        }
        wiring
    }

    /// Notes the trials of a guessed rail. If they `are_complete`, none has met with silence.
    pub(super) fn learn(&mut self, guess: usize, trials: &[Trial], are_complete: bool) {
        let mut first_good = None;
        for trial in trials {
            let (client, server) = (self.places[&(guess, trial.client)], self.places[&(guess, trial.server)]);
            self.record(client, server, trial.fault());
            if are_complete && trial.fault().is_none() {
                self.unite(*first_good.get_or_insert(client), client);
            }
        }

        for end in self.ends.iter_mut().filter(|end| end.guess == guess) {
            end.is_open = !are_complete;
        }
    }

    /// Notes the result of an attempt between two ends.
    pub(super) fn record(&mut self, client: usize, server: usize, fault: Option<&Fault>) {
        let Some(fault) = fault else { return self.unite(client, server) };
        let weight = if fault.cause == Cause::Dead { SILENCE } else { 1 };
        self.ends[client].failures.push((server, weight));
        self.ends[server].failures.push((client, weight));
    }

    fn root(&self, mut end: usize) -> usize {
        while self.ends[end].parent != end {
            end = self.ends[end].parent;
        }
        end
    }

    fn unite(&mut self, one: usize, other: usize) {
        let mut roots = [self.root(one), self.root(other)];
        roots.sort_by_key(|root| self.ends[*root].size);
        let [smaller, larger] = roots;
        if smaller != larger {
            self.ends[smaller].parent = larger;
            self.ends[larger].size += self.ends[smaller].size;
        }
    }

    /// The groups of the ends that count. Neighbours in the list tend to share a subnet or a guess.
    pub(super) fn groups(&self, counts: impl Fn(usize) -> bool) -> Vec<Group<'_>> {
        let mut members: BTreeMap<usize, Vec<usize>> = BTreeMap::new();
        for end in (0..self.ends.len()).filter(|end| counts(*end)) {
            members.entry(self.root(end)).or_default().push(end);
        }
        let mut members: Vec<_> = members.into_iter().collect();
        members.sort_by_key(|(_, ends)| (&self.ends[ends[0]].shared_subnet, ends[0]));
        let by_root: BTreeMap<_, _> = members.iter().enumerate().map(|(index, (root, _))| (*root, index)).collect();

        let mut groups: Vec<_> = members.into_iter().map(|(_, ends)| self.group(ends, &by_root)).collect();
        let mut mains = BTreeMap::new();
        for (index, group) in groups.iter().enumerate() {
            for (guess, count) in group.guesses.iter().filter(|(_, count)| **count > 1) {
                let best = mains.entry(*guess).or_insert((*count, Reverse(index)));
                *best = (*count, Reverse(index)).max(*best);
            }
        }
        for (guess, (_, Reverse(index))) in mains {
            groups[index].main_of.push(guess);
        }
        groups
    }

    fn group(&self, mut ends: Vec<usize>, by_root: &BTreeMap<usize, usize>) -> Group<'_> {
        ends.sort_by_key(|end| self.ends[*end].failures.len());
        let all = || ends.iter().map(|end| &self.ends[*end]);

        let (mut guesses, mut failures) = (BTreeMap::new(), BTreeMap::new());
        for end in all() {
            *guesses.entry(end.guess).or_default() += 1;
            for (other, weight) in &end.failures {
                if let Some(group) = by_root.get(&self.root(*other)) {
                    *failures.entry(*group).or_default() += weight;
                }
            }
        }

        let hosts = all().map(|end| end.host).collect();
        let subnets = all().filter_map(|end| end.shared_subnet.as_deref()).collect();
        Group { ends, hosts, guesses, subnets, failures, main_of: Vec::new() }
    }

    /// The clients and servers of the next round, in which no host occurs twice. It is empty if nothing is left to try.
    pub(super) fn next(&mut self, is_present: impl Fn(usize) -> bool) -> Vec<(usize, usize)> {
        if self.rounds == MAX_ROUNDS {
            return Vec::new();
        }

        let groups = self.groups(|end| is_present(self.ends[end].host));
        let mut wishes = self.wishes(&groups);
        // Which of a host's ports are in the wrong rail is known only when the others have been tried in theirs.
        if wishes.iter().any(|(_, distance, _)| distance.is_expected()) {
            wishes.retain(|(_, distance, _)| distance.is_expected());
        }

        let mut busy = BTreeSet::new();
        let mut pairs = Vec::new();
        for (seeker, _, targets) in wishes {
            let free = |group: usize, other: Option<usize>| {
                let is_free = |host: usize| !busy.contains(&host) && other != Some(host);
                groups[group].ends.iter().copied().find(|end| is_free(self.ends[*end].host))
            };
            let Some(client) = free(seeker, None) else { continue };
            let Some(server) = targets.iter().find_map(|target| free(*target, Some(self.ends[client].host))) else {
                continue;
            };

            busy.extend([self.ends[client].host, self.ends[server].host]);
            pairs.push((client, server));
        }

        self.rounds += usize::from(!pairs.is_empty());
        pairs
    }

    /// For each group that has something left to try, the likeliest groups and their distance.
    fn wishes(&self, groups: &[Group<'_>]) -> Vec<(usize, Distance, Vec<usize>)> {
        let (mains, others): (Vec<usize>, Vec<usize>) = (0..groups.len()).partition(|group| groups[*group].is_main());
        let (lone, islands): (Vec<usize>, Vec<usize>) = others.into_iter().partition(|group| groups[*group].is_lone());

        let wish = |(index, seeker): (usize, &Group<'_>)| {
            let near = |class: &[usize], limit: usize| {
                let tried = seeker.failures.keys().filter(|other| class.binary_search(other).is_ok()).count();
                let place = class.partition_point(|other| *other < index);
                let range = place.saturating_sub(FEW)..class.len().min(place + FEW + 1);
                if tried < limit { class[range].to_vec() } else { Vec::new() }
            };

            let mut targets = mains.clone();
            if seeker.is_lone() {
                targets.extend(near(&islands, FEW));
                targets.extend(near(&lone, if lone.len() <= FEW { FEW } else { STRANGERS }));
            } else if !seeker.is_main() {
                targets.extend(near(&islands, STRANGERS));
            }

            let rated = |target: usize| Some((self.distance(seeker, target, &groups[target])?, target));
            let rated: Vec<_> = targets.into_iter().filter(|target| *target != index).filter_map(rated).collect();
            let (least, _) = *rated.iter().min()?;
            Some((index, least, rated.iter().filter(|it| it.0 == least).map(|it| it.1).collect()))
        };
        let may_seek = |(_, group): &(usize, &Group<'_>)| !group.is_lone() || self.ends[group.ends[0]].is_open;
        groups.iter().enumerate().filter(may_seek).filter_map(wish).collect()
    }

    /// `None` if an attempt is of no use.
    fn distance(&self, seeker: &Group<'_>, index: usize, target: &Group<'_>) -> Option<Distance> {
        let [one, other] = [seeker, target].map(|group| &self.ends[group.ends[0]].port);
        let distance = Distance {
            other_subnet: seeker.subnets.is_disjoint(&target.subnets),
            other_guess: !seeker.guesses.keys().any(|guess| target.guesses.contains_key(guess)),
            other_manager: one.sm_lid != other.sm_lid,
            shares_a_host: !seeker.hosts.is_disjoint(&target.hosts),
            other_rate: one.rate_gbit_s != other.rate_gbit_s,
            is_not_main: !target.is_main(),
        };

        let is_other_link = one.is_ethernet.zip(other.is_ethernet).is_some_and(|(one, other)| one != other);
        // Whoever has put a port in a subnet with other hosts has meant it to reach those.
        let is_unconfigured = one.subnet.is_none() && !target.subnets.is_empty();
        let leaves_subnet = (!seeker.subnets.is_empty() || is_unconfigured) && !distance.is_expected();
        // A port that has a peer needs no further one, except to join hosts of different kinds, or the parts of its rail.
        let is_needless = if seeker.is_lone() { target.is_lone() } else { seeker.is_main() || distance.other_guess };
        // One bad path must not split a rail.
        let enough = if distance.is_expected() && !target.is_lone() { 2 * SILENCE } else { SILENCE };
        let has_failed = seeker.failures.get(&index).is_some_and(|weight| *weight >= enough);

        let is_useless = is_other_link || leaves_subnet || (distance.shares_a_host && is_needless) || has_failed;
        (!is_useless).then_some(distance)
    }
}

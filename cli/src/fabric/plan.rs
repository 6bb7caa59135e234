//! Decides which hosts of a rail meet in each round. It does no I/O.
//!
//! The first rounds are fixed. The rounds after them follow up on bad trials that the [`Diagnosis`] cannot explain yet.

use std::collections::BTreeSet;

use super::{
    diagnosis::{Diagnosis, Role},
    trial::Trial,
};

/// The fixed rounds, unless all pairs meet.
const RING_ROUNDS: usize = 3;
const MAX_RETRY_ROUNDS: usize = 7;

/// Clients and their servers. No host occurs twice.
pub(super) struct Round {
    pub(super) pairs: Vec<(usize, usize)>,
    pub(super) is_retry: bool,
}

pub(super) struct Plan {
    /// In random order, because neighbours in a list tend to share a switch.
    hosts: Vec<usize>,
    all_pairs: bool,
    slow_factor: f64,
    random: fastrand::Rng,
    /// How many rounds have been planned.
    pub(super) rounds: usize,
}

impl Plan {
    pub(super) fn new(mut hosts: Vec<usize>, all_pairs: bool, slow_factor: f64, seed: u64) -> Self {
        let mut random = fastrand::Rng::with_seed(seed);
        random.shuffle(&mut hosts);

        // The ring has all pairs of up to four hosts.
        let all_pairs = all_pairs && hosts.len() > 4;
        Self { hosts, all_pairs, slow_factor, random, rounds: 0 }
    }

    /// The next round after these trials, among the hosts that are still present.
    pub(super) fn next(&mut self, trials: &[Trial], is_present: impl Fn(usize) -> bool) -> Option<Round> {
        if self.hosts.len() < 2 {
            return None;
        }

        let fixed_rounds = if self.all_pairs { self.hosts.len().next_multiple_of(2) - 1 } else { RING_ROUNDS };
        if self.rounds < fixed_rounds {
            let pairing = if self.all_pairs { round_robin } else { ring };
            let places = pairing(self.hosts.len(), self.rounds).into_iter();
            let pairs = places.map(|(client, server)| (self.hosts[client], self.hosts[server]));
            let pairs = pairs.filter(|(client, server)| is_present(*client) && is_present(*server)).collect();
            self.rounds += 1;
            return Some(Round { pairs, is_retry: false });
        }

        if self.rounds == fixed_rounds + MAX_RETRY_ROUNDS {
            return None;
        }
        let mut present: Vec<usize> = self.hosts.iter().copied().filter(|host| is_present(*host)).collect();
        self.random.shuffle(&mut present);
        let pairs = retries(&Diagnosis::new(trials, self.slow_factor), &present);
        if pairs.is_empty() {
            return None;
        }
        self.rounds += 1;
        Some(Round { pairs, is_retry: true })
    }
}

/// Each host calls the next one in a ring, so it is both a client and a server. The third round goes across the ring.
fn ring(count: usize, round: usize) -> Vec<(usize, usize)> {
    if round < 2 {
        return (0..count / 2).map(|pair| (2 * pair + round, (2 * pair + round + 1) % count)).collect();
    }

    let half = count / 2;
    if count == 2 * half {
        return (0..half).map(|place| (place, place + half)).collect();
    }
    // Two rounds cannot close a ring of odd length.
    (1..half).map(|place| (place, place + half)).chain([(count - 1, 0)]).collect()
}

/// One round of a tournament by the circle method.
fn round_robin(count: usize, round: usize) -> Vec<(usize, usize)> {
    let circle = count.next_multiple_of(2) - 1;
    let mut pairs: Vec<_> =
        (1..=circle / 2).map(|step| ((round + step) % circle, (round + circle - step) % circle)).collect();
    if circle < count {
        pairs.push(if round < circle / 2 { (round, circle) } else { (circle, round) });
    }
    pairs
}

/// Pairs each suspect with a host that works, and repeats bad pairs whose ends both work with others.
fn retries(diagnosis: &Diagnosis<'_>, hosts: &[usize]) -> Vec<(usize, usize)> {
    let mut free: BTreeSet<usize> = hosts.iter().copied().collect();
    let mut pairs = Vec::new();

    let mut suspects: Vec<usize> = hosts.iter().copied().filter(|host| diagnosis.is_suspect(*host)).collect();
    suspects.sort_by_cached_key(|host| diagnosis.good_percent(*host));
    if suspects.is_empty() && diagnosis.unconfirmed_paths().is_empty() {
        return pairs;
    }

    let mut partners: Vec<usize> = hosts.iter().copied().filter(|host| diagnosis.works(*host)).collect();
    partners.sort_by_cached_key(|host| 100 - diagnosis.good_percent(*host));
    if partners.is_empty() {
        // Hosts that work may so far have met only those that do not.
        partners.clone_from(&suspects);
    }

    for suspect in suspects {
        if !free.remove(&suspect) {
            continue;
        }

        let candidates = || partners.iter().copied().filter(|partner| free.contains(partner));
        let meetings = |partner: &usize| diagnosis.meetings(suspect, *partner);
        let stranger = candidates().find(|partner| meetings(partner) == 0);
        let partner =
            stranger.or_else(|| candidates().filter(|partner| diagnosis.works(*partner)).min_by_key(meetings));
        if let Some(partner) = partner {
            free.remove(&partner);
            pairs.push(match diagnosis.next_role(suspect) {
                Role::Client => (suspect, partner),
                Role::Server => (partner, suspect),
            });
        }
    }

    for (client, server) in diagnosis.unconfirmed_paths() {
        if free.remove(&client) && free.remove(&server) {
            pairs.push((client, server));
        }
    }
    pairs
}

//! Tests the plan and the diagnosis together, against simulated fabrics.

mod clusters;

use std::collections::{BTreeMap, BTreeSet};

use fastrand::Rng;

use super::{
    diagnosis::Diagnosis,
    finding::Cause,
    plan::Plan,
    trial::{Fault, Figures, Outcome, Trial},
};

const SLOW_FACTOR: f64 = 1.5;
const CAUSES: [Cause; 6] = [Cause::Dead, Cause::Mtu, Cause::Loss, Cause::Slow, Cause::WrongBytes, Cause::Unreachable];

#[derive(Default)]
struct Rail {
    hosts: usize,
    all_pairs: bool,
    /// A port that is `Unreachable` fails only as a server, and one with `CallsFail` only in half of its trials.
    bad: BTreeMap<usize, Cause>,
    bad_path: Option<([usize; 2], Cause)>,
    /// The share of pairs that are slow while all others run too.
    congestion: f64,
}

impl Rail {
    fn trial(&self, client: usize, server: usize, is_retry: bool, random: &mut Rng) -> Trial {
        let of_client = self.bad.get(&client).filter(|cause| **cause != Cause::Unreachable);
        let path = self.bad_path.filter(|(ends, _)| ends.contains(&client) && ends.contains(&server));
        let cause = of_client.or(self.bad.get(&server)).copied().or(path.map(|(_, cause)| cause));

        let is_slow = cause == Some(Cause::Slow) || (!is_retry && random.f64() < self.congestion);
        let gbit_s = (340.0 + 50.0 * random.f64()) / if is_slow { 2.0 } else { 1.0 };
        let figures = Figures { p50_us: 3.0 + 6.0 * random.f64(), gbit_s, bytes: 8 << 30, ..Figures::default() };
        let outcome = match cause {
            None | Some(Cause::Slow | Cause::Loss) => Outcome::Figures(figures),
            Some(Cause::CallsFail) if random.bool() => Outcome::Figures(figures),
            Some(cause) => Outcome::Fault(Fault::new(cause, "")),
        };
        let sequence_errors = if cause == Some(Cause::Loss) { 100_000 } else { random.u64(..3) };
        Trial { client, server, is_retry, sequence_errors, tcp_loss: None, share_of_fastest: 1.0, outcome }
    }

    /// Returns the trials and the number of rounds.
    fn run(&self, seed: u64) -> (Vec<Trial>, usize) {
        let mut random = Rng::with_seed(seed);
        let mut plan = Plan::new((0..self.hosts).collect(), self.all_pairs, SLOW_FACTOR, random.u64(..));
        let mut trials = Vec::new();
        while let Some(round) = plan.next(&trials, |_| true) {
            let mut is_busy = vec![false; self.hosts];
            for (client, server) in round.pairs {
                for host in [client, server] {
                    assert!(!std::mem::replace(&mut is_busy[host], true), "{host} is in two pairs");
                }
                trials.push(self.trial(client, server, round.is_retry, &mut random));
            }
        }
        (trials, plan.rounds)
    }

    fn expect_exact_diagnosis(&self, seed: u64) {
        let (trials, rounds) = self.run(seed);
        let diagnosis = Diagnosis::new(&trials, SLOW_FACTOR);
        let found: BTreeMap<_, _> = diagnosis.culprits.iter().map(|(host, fault)| (*host, fault.cause)).collect();
        let paths: Vec<_> = diagnosis.path_faults().iter().map(|(a, b, fault)| ([*a, *b], fault.cause)).collect();

        assert_eq!(found, self.bad, "{} hosts, seed {seed}", self.hosts);
        assert_eq!(paths, Vec::from_iter(self.bad_path), "{} hosts, seed {seed}", self.hosts);
        assert!(self.all_pairs || rounds <= 10, "{rounds} rounds, seed {seed}");
    }
}

fn seeds(usual: u64) -> std::ops::Range<u64> {
    0..if std::env::var_os("UCRPC_LONG").is_some() { 20 * usual } else { usual }
}

#[test]
fn ten_bad_ports_are_found_among_4096_hosts_with_8_rails() {
    for seed in seeds(1) {
        let mut random = Rng::with_seed(seed);
        let mut rails: Vec<_> = (0..8).map(|_| Rail { hosts: 4096, congestion: 0.05, ..Rail::default() }).collect();
        for (port, cause) in random.choose_multiple(0..8 * 4096, 10).into_iter().zip(CAUSES.into_iter().cycle()) {
            rails[port % 8].bad.insert(port / 8, cause);
        }
        for rail in rails {
            rail.expect_exact_diagnosis(random.u64(..));
        }
    }
}

#[test]
fn one_bad_port_is_found_from_three_hosts_on() {
    for seed in seeds(5) {
        for hosts in 3..10 {
            for cause in CAUSES {
                Rail { hosts, bad: [(1, cause)].into(), ..Rail::default() }.expect_exact_diagnosis(seed);
            }
        }
    }
}

#[test]
fn bad_ports_that_meet_each_other_are_found() {
    for seed in seeds(20) {
        let bad = (0..12).zip(CAUSES.into_iter().cycle()).collect();
        Rail { hosts: 64, bad, congestion: 0.1, ..Rail::default() }.expect_exact_diagnosis(seed);
        Rail { hosts: 4, bad: [(0, Cause::Dead), (1, Cause::Mtu)].into(), ..Rail::default() }
            .expect_exact_diagnosis(seed);
    }
}

#[test]
fn a_bad_path_is_not_blamed_on_its_ends() {
    for seed in seeds(5) {
        for hosts in [3, 4, 9] {
            for cause in [Cause::Dead, Cause::Slow] {
                Rail { hosts, all_pairs: true, bad_path: Some(([0, 2], cause)), ..Rail::default() }
                    .expect_exact_diagnosis(seed);
            }
        }
    }
}

#[test]
fn a_failure_that_comes_and_goes_is_never_dropped_or_blamed_on_another_port() {
    for seed in seeds(50) {
        let (trials, _) = Rail { hosts: 16, bad: [(0, Cause::CallsFail)].into(), ..Rail::default() }.run(seed);
        let diagnosis = Diagnosis::new(&trials, SLOW_FACTOR);
        let is_reported = !diagnosis.culprits.is_empty() || !diagnosis.path_faults().is_empty();

        assert_eq!(is_reported, trials.iter().any(|trial| trial.figures().is_none()), "seed {seed}");
        assert!(diagnosis.culprits.keys().all(|host| *host == 0), "seed {seed}");
    }
}

#[test]
fn without_a_good_trial_the_whole_rail_is_reported() {
    for hosts in [2, 3, 50] {
        let (trials, _) =
            Rail { hosts, bad: (1..hosts).map(|host| (host, Cause::Dead)).collect(), ..Rail::default() }.run(0);
        let diagnosis = Diagnosis::new(&trials, SLOW_FACTOR);
        assert!(diagnosis.culprits.is_empty());
        assert_eq!(diagnosis.rail_fault().map(|fault| fault.cause), Some(Cause::Dead));
    }
}

#[test]
fn each_host_is_a_client_and_a_server_and_all_pairs_are_all() {
    for hosts in 2..20 {
        for all_pairs in [false, true] {
            let (trials, rounds) = Rail { hosts, all_pairs, ..Rail::default() }.run(0);
            assert_eq!(trials.iter().map(|trial| trial.client).collect::<BTreeSet<_>>().len(), hosts);
            assert_eq!(trials.iter().map(|trial| trial.server).collect::<BTreeSet<_>>().len(), hosts);

            if all_pairs {
                let pairs: BTreeSet<_> = trials.iter().map(|it| BTreeSet::from([it.client, it.server])).collect();
                assert_eq!(pairs.len(), hosts * (hosts - 1) / 2);
            } else {
                assert_eq!(rounds, 3);
            }
        }
    }
}

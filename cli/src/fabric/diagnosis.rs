//! Concludes from the trials of one rail which ports are faulty. It does no I/O.
//!
//! A bad trial has two ends. It counts against one of them only if the other is a *witness*: a port that has passed a trial, and
//! whose other bad trials have another explanation. What no port can be blamed for is reported for the path.

use std::collections::{BTreeMap, BTreeSet};

use super::{
    finding::Cause,
    rails::commonest,
    trial::{Fault, Figures, Outcome, Trial},
};
use crate::units::number;

/// How many bad trials it takes to blame a port, or to call a path slow.
const CONFIRMATIONS: usize = 3;
/// How many retries a port must pass after a failure, since its fault may come and go.
const CLEARING_RETRIES: usize = 3;
/// By how much further switches may raise the latency of a sound path, microseconds.
const LATENCY_SLACK_US: f64 = 20.0;
/// A path is lossy if it has this many sequence errors, and more than one for each [`BYTES_PER_ERROR`].
const MIN_SEQUENCE_ERRORS: u64 = 3;
/// About a thousand full packets.
const BYTES_PER_ERROR: u64 = 4 << 20;
/// TCP finds a link's rate by losing segments, but far fewer than this share of them.
const MAX_TCP_LOSS: f64 = 0.01;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Role {
    Client,
    Server,
}

/// A trial, and what is wrong with it.
struct Judged<'a> {
    trial: &'a Trial,
    fault: Option<Fault>,
}

impl Judged<'_> {
    /// Other traffic can make a trial slow or lossy, but must not make it fail.
    fn has_failed(&self) -> bool {
        self.trial.figures().is_none()
    }
}

pub(super) struct Diagnosis<'a> {
    judged: Vec<Judged<'a>>,
    /// For each host, the indices of its trials.
    by_host: BTreeMap<usize, Vec<usize>>,
    pub(super) culprits: BTreeMap<usize, Fault>,
}

impl<'a> Diagnosis<'a> {
    /// A trial is slow if it is worse than the rail's better quartile by `slow_factor`.
    pub(super) fn new(trials: &'a [Trial], slow_factor: f64) -> Self {
        let usual = better_quartile(trials);
        let judged = trials.iter().map(|trial| Judged { trial, fault: judge(trial, usual.as_ref(), slow_factor) });
        let mut this = Self { judged: judged.collect(), by_host: BTreeMap::new(), culprits: BTreeMap::new() };
        for (index, trial) in trials.iter().enumerate() {
            this.by_host.entry(trial.client).or_default().push(index);
            this.by_host.entry(trial.server).or_default().push(index);
        }

        // Each culprit explains bad trials of its peers, which may make them witnesses against others.
        loop {
            let involved: BTreeSet<usize> =
                this.unexplained().flat_map(|it| [it.trial.client, it.trial.server]).collect();
            let found: Vec<_> = involved.into_iter().filter_map(|host| Some((host, this.blame(host)?))).collect();
            if found.is_empty() {
                return this;
            }
            this.culprits.extend(found);
        }
    }

    fn all_of(&self, host: usize) -> impl Iterator<Item = &Judged<'a>> {
        self.by_host.get(&host).into_iter().flatten().map(|index| &self.judged[*index])
    }

    /// The trials of a host, without the bad ones that a culprit explains.
    fn of(&self, host: usize) -> impl Iterator<Item = &Judged<'a>> {
        self.all_of(host).filter(|it| it.fault.is_none() || !self.has_culprit(it.trial))
    }

    fn bad_of(&self, host: usize) -> impl Iterator<Item = &Judged<'a>> {
        self.of(host).filter(|it| it.fault.is_some())
    }

    fn unexplained(&self) -> impl Iterator<Item = &Judged<'a>> {
        self.judged.iter().filter(|it| it.fault.is_some() && !self.has_culprit(it.trial))
    }

    fn has_culprit(&self, trial: &Trial) -> bool {
        self.culprits.contains_key(&trial.client) || self.culprits.contains_key(&trial.server)
    }

    fn is_witness(&self, peer: usize, against: usize) -> bool {
        let own_share = self.good_percent(peer);
        let has_other_cause = |it: &Judged<'_>| {
            let other = it.trial.peer_of(peer);
            other == against || !it.has_failed() || self.good_percent(other) < own_share
        };
        self.works(peer) && own_share > self.good_percent(against) && self.bad_of(peer).all(has_other_cause)
    }

    fn blame(&self, host: usize) -> Option<Fault> {
        let evidence: Vec<_> = self.bad_of(host).filter(|it| self.is_witness(it.trial.peer_of(host), host)).collect();
        let is_confirmed = |counts: fn(&Judged<'_>) -> bool| {
            let peers: Vec<_> = evidence.iter().filter(|it| counts(it)).map(|it| it.trial.peer_of(host)).collect();
            peers.len() >= CONFIRMATIONS && peers.iter().any(|peer| *peer != peers[0])
        };

        // In the fixed rounds, all pairs compete for the links between the switches. So only retries show that a port is slow.
        let is_degraded = self.good_percent(host) <= 25 && is_confirmed(|it| it.trial.is_retry || it.has_failed());
        if !is_degraded && !is_confirmed(|it| it.has_failed()) {
            return None;
        }
        typical(&evidence)
    }

    pub(super) fn has_trial(&self, host: usize) -> bool {
        self.by_host.contains_key(&host)
    }

    /// Returns true if the host has passed a trial, and is no culprit.
    pub(super) fn works(&self, host: usize) -> bool {
        !self.culprits.contains_key(&host) && self.all_of(host).any(|it| it.fault.is_none())
    }

    pub(super) fn good_percent(&self, host: usize) -> usize {
        100 * self.of(host).filter(|it| it.fault.is_none()).count() / self.of(host).count().max(1)
    }

    /// Returns true if more trials are needed to blame the host or to clear it.
    pub(super) fn is_suspect(&self, host: usize) -> bool {
        if self.culprits.contains_key(&host) {
            return false;
        }

        if !self.has_been(host, Role::Client) || !self.has_been(host, Role::Server) {
            return true;
        }

        let passed_retries = self.of(host).filter(|it| it.trial.is_retry && it.fault.is_none()).count();
        let failures = self.bad_of(host).filter(|it| it.has_failed()).map(|it| it.trial.peer_of(host));
        let failed_peers: BTreeSet<usize> = failures.filter(|peer| self.works(*peer)).collect();
        passed_retries < CLEARING_RETRIES * failed_peers.len() || (passed_retries < 2 && self.good_percent(host) < 50)
    }

    fn has_been(&self, host: usize, role: Role) -> bool {
        self.of(host).any(|it| (it.trial.client == host) == (role == Role::Client))
    }

    /// The role that the host has not had yet, or else that of its worst trial. A firewall may block only one direction.
    pub(super) fn next_role(&self, host: usize) -> Role {
        if let Some(role) = [Role::Server, Role::Client].into_iter().find(|role| !self.has_been(host, *role)) {
            return role;
        }

        let worst = self.bad_of(host).max_by_key(|it| (it.has_failed(), self.good_percent(it.trial.peer_of(host))));
        if worst.is_some_and(|it| it.trial.client == host) { Role::Client } else { Role::Server }
    }

    pub(super) fn meetings(&self, host: usize, peer: usize) -> usize {
        self.all_of(host).filter(|it| it.trial.peer_of(host) == peer).count()
    }

    /// The unexplained trials of each pair that has failed once, or has never been good.
    fn bad_paths(&self) -> BTreeMap<(usize, usize), Vec<&Judged<'a>>> {
        let mut paths: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for judged in self.unexplained() {
            let Trial { client, server, .. } = *judged.trial;
            paths.entry((client.min(server), client.max(server))).or_default().push(judged);
        }
        paths.retain(|(a, b), bad| bad.iter().any(|it| it.has_failed()) || bad.len() == self.meetings(*a, *b));
        paths
    }

    /// Bad pairs of working hosts that should meet again.
    pub(super) fn unconfirmed_paths(&self) -> Vec<(usize, usize)> {
        let pairs = self.bad_paths().into_values().map(|bad| (bad[0].trial.client, bad[0].trial.server));
        pairs.filter(|(a, b)| self.works(*a) && self.works(*b) && self.meetings(*a, *b) < CONFIRMATIONS).collect()
    }

    /// The faults that no port can be blamed for, each with the two ends of its path.
    pub(super) fn path_faults(&self) -> Vec<(usize, usize, Fault)> {
        let mut faults = Vec::new();
        for ((a, b), bad) in self.bad_paths() {
            let has_retried_in_vain = bad.iter().any(|it| it.trial.is_retry) && !(self.works(a) && self.works(b));
            let is_certain = bad.len() >= CONFIRMATIONS || has_retried_in_vain || bad.iter().any(|it| it.has_failed());
            if let Some(fault) = typical(&bad).filter(|_| is_certain) {
                let text = format!("in {} of {} trials, {}", bad.len(), self.meetings(a, b), fault.text);
                faults.push((a, b, Fault { text, ..fault }));
            }
        }
        faults
    }

    /// The fault of the whole rail, if no trial was good.
    pub(super) fn rail_fault(&self) -> Option<Fault> {
        if self.judged.iter().any(|it| it.fault.is_none()) {
            return None;
        }
        typical(&self.judged.iter().collect::<Vec<_>>())
    }

    /// The medians of a host's trials with peers that are no culprits.
    pub(super) fn figures(&self, host: usize) -> Option<Figures> {
        let trials = self.all_of(host).filter(|it| !self.culprits.contains_key(&it.trial.peer_of(host)));
        Figures::median(&trials.filter_map(|it| it.trial.figures().copied()).collect::<Vec<_>>())
    }
}

/// The latest fault with the commonest cause. Wrong bytes always win, and loss explains whatever else it comes with.
fn typical(trials: &[&Judged<'_>]) -> Option<Fault> {
    let faults = || trials.iter().filter_map(|it| it.fault.as_ref());
    let latest = |cause| faults().rfind(|fault| fault.cause == cause);
    let (common, _) = commonest(faults().map(|fault| fault.cause))?;

    let loss = latest(Cause::Loss).filter(|_| common != Cause::Mtu);
    latest(Cause::WrongBytes).or(loss).or(latest(common)).cloned()
}

/// The median would not do, because one slow host of three takes part in most trials.
fn better_quartile(trials: &[Trial]) -> Option<Figures> {
    let mut all: Vec<&Figures> = trials.iter().filter(|trial| !trial.is_retry).filter_map(Trial::figures).collect();
    let place = all.len().checked_sub(1)? / 4;

    let p50_us = all.select_nth_unstable_by(place, |a, b| a.p50_us.total_cmp(&b.p50_us)).1.p50_us;
    let gbit_s = all.select_nth_unstable_by(place, |a, b| b.gbit_s.total_cmp(&a.gbit_s)).1.gbit_s;
    Some(Figures { p50_us, gbit_s, ..Figures::default() })
}

fn judge(trial: &Trial, usual: Option<&Figures>, slow_factor: f64) -> Option<Fault> {
    let errors = trial.sequence_errors;
    let bytes = trial.figures().map_or(0, |figures| figures.bytes);
    let is_lossy = errors >= MIN_SEQUENCE_ERRORS && errors > bytes / BYTES_PER_ERROR;

    let figures = match &trial.outcome {
        Outcome::Fault(fault) if !is_lossy || matches!(fault.cause, Cause::WrongBytes | Cause::Mtu) => {
            return Some(fault.clone());
        }
        Outcome::Figures(figures) if !is_lossy => figures,
        _ => {
            return Some(Fault::new(
                Cause::Loss,
                format!("packets are lost: the cards counted {errors} sequence errors in one trial"),
            ));
        }
    };

    // TCP repairs its losses, so they are only a matter of speed.
    if let Some(loss) = trial.tcp_loss.filter(|loss| *loss > MAX_TCP_LOSS && slow_factor.is_finite()) {
        return Some(Fault::new(
            Cause::Loss,
            format!("packets are lost: TCP sent {:.1} % of them again", 100.0 * loss),
        ));
    }

    let usual = usual?;
    if figures.gbit_s < trial.share_of_fastest * usual.gbit_s / slow_factor {
        let text =
            format!("the bandwidth is {} Gb/s, where others reach {}", number(figures.gbit_s), number(usual.gbit_s));
        return Some(Fault::new(Cause::Slow, text));
    }
    if figures.p50_us > 2.0 * slow_factor * usual.p50_us + LATENCY_SLACK_US {
        let text = format!("a call takes {} us, where others take {}", number(figures.p50_us), number(usual.p50_us));
        return Some(Fault::new(Cause::Slow, text));
    }
    None
}

//! Runs the trials of one rail. Rails take turns, so that they do not compete for a host's cores and memory.

use std::{cell::RefCell, collections::BTreeMap};

use futures_util::future::{join, join_all};

use super::{
    cluster::Agents,
    counters::{Counters, LINK_ERRORS, SEQUENCE_ERRORS},
    diagnosis::Diagnosis,
    finding::{Cause, Finding},
    plan::Plan,
    protocol::{Purpose, Ucx},
    rails::{Hosts, Rail},
    report::{Incast, PortReport, RailReport},
    trial::{Fault, Outcome, Trial},
};
use crate::out;

/// A rail gets a warning if its median port reaches less than this share of its rate. One thread reaches more on any card.
const LEAST_SHARE_OF_RATE: f64 = 0.1;

/// What the user has chosen, and what else all rails of a run share.
pub(super) struct Scope<'a> {
    pub(super) all_pairs: bool,
    pub(super) allows_tcp: bool,
    pub(super) slow_factor: f64,
    /// The server of the incast.
    pub(super) incast: Option<usize>,
    pub(super) random: RefCell<fastrand::Rng>,
    pub(super) progress: &'a dyn Fn(String),
}

/// How far a survey runs.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Until {
    /// It pauses after a round in which two ports have not reached each other, because they may belong to different rails.
    Silence,
    End,
}

pub(super) struct Survey<'a, A> {
    agents: &'a A,
    hosts: &'a Hosts,
    scope: &'a Scope<'a>,
    pub(super) rail: Rail,
    /// See [`Rail::shares_of_fastest`].
    shares: BTreeMap<usize, f64>,
    /// For each host, its probe's UCX or why the probe has not started.
    probes: RefCell<BTreeMap<usize, Result<Option<Ucx>, String>>>,
    plan: Option<Plan>,
    pub(super) trials: Vec<Trial>,
    incast: Option<Incast>,
    incast_failure: Option<Finding>,
    /// The counters of each port before the first round.
    before: BTreeMap<usize, Counters>,
    /// The same after the last round. `None` until the survey is complete.
    after: Option<BTreeMap<usize, Counters>>,
}

impl<'a, A: Agents> Survey<'a, A> {
    pub(super) fn new(agents: &'a A, hosts: &'a Hosts, scope: &'a Scope<'a>, rail: Rail) -> Self {
        Self {
            agents,
            hosts,
            scope,
            shares: rail.shares_of_fastest(hosts),
            rail,
            probes: RefCell::default(),
            plan: None,
            trials: Vec::new(),
            incast: None,
            incast_failure: None,
            before: BTreeMap::new(),
            after: None,
        }
    }

    /// Takes over the trials that ports of this rail have had with each other in other rails. A fault may not show again.
    pub(super) fn after(mut self, earlier: &[(Rail, Vec<Trial>)]) -> Self {
        for (rail, trials) in earlier {
            let is_here = |host| self.rail.ports.get(&host) == rail.ports.get(&host);
            self.trials.extend(trials.iter().filter(|trial| is_here(trial.client) && is_here(trial.server)).cloned());
        }
        self
    }

    pub(super) fn is_complete(&self) -> bool {
        self.after.is_some()
    }

    pub(super) fn libraries(&self) -> Vec<(usize, Ucx)> {
        self.probes.borrow().iter().filter_map(|(host, probe)| Some((*host, probe.clone().ok()??))).collect()
    }

    /// Starts a probe for each usable port, and runs the rounds that are left.
    pub(super) async fn run(&mut self, until: Until) {
        if self.is_complete() {
            return;
        }
        join_all(self.rail.usable().into_iter().map(|host| self.open(host))).await;

        let Scope { all_pairs, slow_factor, .. } = *self.scope;
        let mut plan = if let Some(plan) = self.plan.take() {
            plan
        } else {
            self.before = self.count_all().await;
            let seed = self.scope.random.borrow_mut().u64(..);
            Plan::new(self.ready().collect(), all_pairs, slow_factor, seed)
        };

        let mut is_paused = false;
        while !is_paused {
            let Some(round) = plan.next(&self.trials, |host| self.is_ready(host)) else { break };
            self.say(&format!("round {}{}", plan.rounds, if round.is_retry { ", with suspects" } else { "" }));
            let running = round.pairs.iter().map(|(client, server)| self.trial(*client, *server, round.is_retry));
            let trials: Vec<_> = join_all(running).await.into_iter().flatten().collect();

            is_paused =
                until == Until::Silence && trials.iter().filter_map(Trial::fault).any(|it| it.cause == Cause::Dead);
            self.trials.extend(trials);
        }
        self.plan = Some(plan);

        if !is_paused {
            self.run_incast().await;
            self.after = Some(self.count_all().await);
        }
    }

    fn say(&self, stage: &str) {
        let (name, count) = (out::visible(&self.rail.name), self.rail.usable().len());
        (self.scope.progress)(format!("testing {name} on {count} of {} hosts: {stage}", self.hosts.len()));
    }

    pub(super) fn conclude(mut self) -> (RailReport, Vec<Finding>) {
        let diagnosis = Diagnosis::new(&self.trials, self.scope.slow_factor);
        let mut findings = self.findings(&diagnosis);
        findings.extend(self.incast_failure.take());
        for host in self.ready().filter(|host| !diagnosis.has_trial(*host)) {
            findings.push(self.at(host, Finding::error(Cause::Untested, "there was no peer to test it with")));
        }

        let mut ports = Vec::new();
        for (&host, port) in &self.rail.ports {
            let after = self.after.as_ref().and_then(|after| after.get(&host));
            let increase =
                after.zip(self.before.get(&host)).map(|(after, before)| after.since(before)).unwrap_or_default();
            if let Some(errors @ 1..) = increase.sum(LINK_ERRORS) {
                let what = format!("the link's error counters rose by {errors}");
                findings.push(self.at(host, Finding::warning(Cause::LinkErrors, what)));
            } else if let Some(name) = after.and_then(Counters::saturated) {
                let finding =
                    Finding::warning(Cause::LinkErrors, format!("the counter {name} has stopped at its maximum"));
                findings.push(
                    self.at(host, finding.fix("reset it with perfquery -R, and check the cable if it rises again")),
                );
            }
            ports.push(PortReport::new(host, port, diagnosis.figures(host), increase));
        }

        let share = measure::median(&ports.iter().filter_map(|port| port.share_of_rate).collect::<Vec<_>>());
        if let Some(share) = share.filter(|share| *share < LEAST_SHARE_OF_RATE && self.scope.slow_factor.is_finite()) {
            let what = format!("the rail reaches only {:.1} % of its ports' rate", 100.0 * share);
            let fix = "check the switches and other load, and use a release build with the usual --size and --threads";
            findings.push(Finding::warning(Cause::Slow, what).fix(fix).port(&self.rail.name));
        }

        let rounds = self.plan.map_or(0, |plan| plan.rounds);
        (RailReport { name: self.rail.name, rounds, ports, incast: self.incast, trials: self.trials }, findings)
    }

    fn findings(&self, diagnosis: &Diagnosis<'_>) -> Vec<Finding> {
        let mut found = Vec::new();
        for (host, probe) in self.probes.borrow().iter() {
            if let Err(error) = probe {
                let cause = if self.rail.is_tcp() { Cause::CallsFail } else { Cause::Fallback };
                found.push(self.at(*host, Finding::error(cause, format!("the port cannot be used: {error}"))));
            }
        }

        if let Some(fault) = diagnosis.rail_fault() {
            let finding = Finding::error(fault.cause, fault.text);
            let tried: Vec<_> = self.rail.usable().into_iter().filter(|host| diagnosis.has_trial(*host)).collect();
            let subnet = |host| &self.rail.ports[&host].subnet;
            match tried[..] {
                _ if tried.len() == self.hosts.len() => found.push(finding.port(&self.rail.name)),
                [host, peer] if subnet(host).is_some() && subnet(host) == subnet(peer) => {
                    found.push(self.between(host, peer, finding))
                }
                _ => found.extend(tried.iter().map(|host| self.at(*host, finding.clone()))),
            }
            return found;
        }

        for (host, fault) in &diagnosis.culprits {
            found.push(self.at(*host, Finding::error(fault.cause, &fault.text)));
        }
        for (host, peer, fault) in diagnosis.path_faults() {
            let finding = if fault.cause == Cause::Slow { Finding::warning } else { Finding::error };
            found.push(self.between(host, peer, finding(fault.cause, fault.text)));
        }
        found
    }

    fn at(&self, host: usize, finding: Finding) -> Finding {
        finding.host(&self.hosts[&host].name).port(&self.rail.ports[&host].name)
    }

    fn between(&self, host: usize, peer: usize, finding: Finding) -> Finding {
        Finding { peer: Some(self.hosts[&peer].name.clone()), ..self.at(host, finding) }
    }

    fn is_ready(&self, host: usize) -> bool {
        self.agents.is_present(host) && self.probes.borrow().get(&host).is_some_and(Result::is_ok)
    }

    fn ready(&self) -> impl Iterator<Item = usize> {
        self.rail.ports.keys().copied().filter(|host| self.is_ready(*host))
    }

    async fn open(&self, host: usize) {
        let port = (!self.rail.is_tcp()).then(|| self.rail.ports[&host].name.as_str());
        if let Some(probe) = self.agents.open(host, port).await {
            self.probes.borrow_mut().insert(host, probe);
        }
    }

    async fn count(&self, host: usize) -> Option<Counters> {
        if !self.is_ready(host) {
            return None;
        }
        self.agents.count(host).await
    }

    async fn count_all(&self) -> BTreeMap<usize, Counters> {
        let counts = join_all(self.ready().map(async |host| Some((host, self.count(host).await?))));
        counts.await.into_iter().flatten().collect()
    }

    async fn count_both(&self, client: usize, server: usize) -> Option<[Counters; 2]> {
        let (client, server) = join(self.count(client), self.count(server)).await;
        Some([client?, server?])
    }

    /// `None` if one of the hosts is lost, because the result then says nothing about the other.
    async fn trial(&self, client: usize, server: usize, is_retry: bool) -> Option<Trial> {
        let outcome = async {
            let before = self.count_both(client, server).await?;
            let result = match self.agents.check(client, server, Purpose::Pair).await? {
                Ok(()) => self.agents.measure(client).await?,
                Err(fault) if fault.cause == Cause::Dead => {
                    Err(explain(fault, self.agents.check(client, server, Purpose::Explain).await?))
                }
                Err(fault) => Err(fault),
            };

            let after = self.count_both(client, server).await?;
            let increases = [0, 1].map(|end| after[end].since(&before[end]));
            Some(Trial {
                client,
                server,
                is_retry,
                sequence_errors: increases.iter().filter_map(|it| it.sum(SEQUENCE_ERRORS)).fold(0, u64::saturating_add),
                tcp_loss: increases.iter().filter_map(Counters::tcp_loss).reduce(f64::max),
                share_of_fastest: self.shares[&client].min(self.shares[&server]),
                outcome: result.map_or_else(Outcome::Fault, Outcome::Figures),
            })
        };
        let trial = outcome.await;

        // After a failure, a probe may have crashed, may still retransmit, or may avoid the path.
        if trial.as_ref().and_then(Trial::figures).is_none() {
            join(self.open(client), self.open(server)).await;
        }
        trial
    }

    async fn run_incast(&mut self) {
        let Some(server) = self.scope.incast.filter(|server| self.is_ready(*server)) else { return };
        let diagnosis = Diagnosis::new(&self.trials, self.scope.slow_factor);
        if !diagnosis.works(server) {
            return;
        }

        self.say("incast");
        let clients: Vec<_> = self.ready().filter(|host| *host != server && diagnosis.works(*host)).collect();
        let connected =
            join_all(clients.iter().map(|client| self.agents.check(*client, server, Purpose::Incast))).await;
        let measure = async |(client, connected): (&usize, Option<Result<(), Fault>>)| match connected? {
            Ok(()) => self.agents.measure(*client).await,
            Err(fault) => Some(Err(fault)),
        };
        let results: Vec<_> =
            join_all(clients.iter().zip(connected).map(measure)).await.into_iter().flatten().collect();

        let rates: Vec<f64> = results.iter().flatten().map(|figures| figures.gbit_s).collect();
        if let Some(fault) = results.iter().find_map(|result| result.as_ref().err()) {
            let failed = results.len() - rates.len();
            let what = format!("for {failed} of {} clients of the incast, {}", results.len(), fault.text);
            self.incast_failure = Some(self.at(server, Finding::error(Cause::CallsFail, what)));
        }
        self.incast = Incast::new(server, &rates);
    }
}

/// Finds the cause of a failed handshake from the result of using the path all the same.
fn explain(fallback: Fault, forced: Result<(), Fault>) -> Fault {
    match forced {
        Ok(()) => Fault { cause: Cause::Fallback, ..fallback },
        Err(fault) if fault.cause == Cause::Unreachable => {
            Fault::new(Cause::Dead, format!("the port is up, but carries no RDMA, so {}", fallback.text))
        }
        Err(fault) if fault.cause == Cause::CallsFail => {
            Fault::new(Cause::Fallback, format!("{}, and over ucx:// {}", fallback.text, fault.text))
        }
        Err(fault) => fault,
    }
}

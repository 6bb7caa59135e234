//! Runs the trials of one rail. Rails take turns, so that they do not compete for a host's cores and memory.

use std::{cell::RefCell, collections::BTreeMap};

use futures_util::future::{join, join_all};

use super::{
    cluster::Cluster,
    counters::{Counters, LINK_ERRORS, SEQUENCE_ERRORS},
    diagnosis::Diagnosis,
    finding::{Cause, Finding},
    plan::Plan,
    protocol::{Purpose, Step, Ucx, random},
    rails::Rail,
    report::{Incast, PortReport, RailReport},
    trial::{Fault, Figures, Outcome, Trial},
};

/// What the user has chosen.
pub(super) struct Scope {
    pub(super) all_pairs: bool,
    pub(super) slow_factor: f64,
    /// The server of the incast.
    pub(super) incast: Option<usize>,
}

pub(super) struct Survey<'a> {
    cluster: &'a Cluster,
    rail: &'a Rail,
    /// For each host, its probe's UCX or why the probe has not started.
    probes: RefCell<BTreeMap<usize, Result<Option<Ucx>, String>>>,
}

impl<'a> Survey<'a> {
    /// Starts a probe for each usable port.
    pub(super) async fn start(cluster: &'a Cluster, rail: &'a Rail) -> Self {
        let survey = Self { cluster, rail, probes: RefCell::default() };
        join_all(rail.usable().into_iter().map(|host| survey.open(host))).await;
        survey
    }

    pub(super) fn libraries(&self) -> Vec<(usize, Ucx)> {
        self.probes.borrow().iter().filter_map(|(host, probe)| Some((*host, probe.clone().ok()??))).collect()
    }

    pub(super) async fn run(&self, scope: &Scope, progress: impl Fn(String)) -> (RailReport, Vec<Finding>) {
        let hosts: Vec<usize> = self.rail.usable().into_iter().filter(|host| self.is_ready(*host)).collect();
        let before = join_all(hosts.iter().map(|host| self.count(*host))).await;

        let mut plan = Plan::new(hosts.clone(), scope.all_pairs, scope.slow_factor, random());
        let mut trials = Vec::new();
        while let Some(round) = plan.next(&trials, |host| self.is_ready(host)) {
            progress(format!("round {}{}", plan.rounds, if round.is_retry { ", with suspects" } else { "" }));
            let running = round.pairs.iter().map(|(client, server)| self.trial(*client, *server, round.is_retry));
            trials.extend(join_all(running).await.into_iter().flatten());
        }

        let diagnosis = Diagnosis::new(&trials, scope.slow_factor);
        let mut findings = self.findings(&diagnosis);
        for &host in hosts.iter().filter(|host| self.is_ready(**host) && !diagnosis.has_trial(**host)) {
            findings.push(self.at(host, Finding::error(Cause::Untested, "there was no peer to test it with")));
        }

        let mut incast = None;
        if let Some(server) = scope.incast.filter(|server| diagnosis.works(*server) && self.is_ready(*server)) {
            progress("incast".to_owned());
            let clients = hosts.iter().copied().filter(|host| *host != server && diagnosis.works(*host));
            incast = self.incast(server, clients.collect(), &mut findings).await;
        }

        let increases = join_all(
            hosts
                .iter()
                .zip(before)
                .map(async |(host, before)| Some((*host, self.count(*host).await?.since(&before?)))),
        );
        let mut increases: BTreeMap<usize, Counters> = increases.await.into_iter().flatten().collect();
        let mut ports = Vec::new();
        for (&host, port) in &self.rail.ports {
            let counters = increases.remove(&host).unwrap_or_default();
            if let Some(errors @ 1..) = counters.sum(LINK_ERRORS) {
                findings.push(self.at(
                    host,
                    Finding::warning(Cause::LinkErrors, format!("the link's error counters rose by {errors}")),
                ));
            }
            ports.push(PortReport::new(host, port, diagnosis.figures(host), counters));
        }
        (RailReport { name: self.rail.name.clone(), rounds: plan.rounds, ports, incast, trials }, findings)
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
            found.push(Finding::error(fault.cause, fault.text).port(&self.rail.name));
            return found;
        }

        for (host, fault) in &diagnosis.culprits {
            found.push(self.at(*host, Finding::error(fault.cause, &fault.text)));
        }
        for (host, peer, fault) in diagnosis.path_faults() {
            let finding = if fault.cause == Cause::Slow { Finding::warning } else { Finding::error };
            let peer = Some(self.cluster.name(peer).to_owned());
            found.push(Finding { peer, ..self.at(host, finding(fault.cause, fault.text)) });
        }
        found
    }

    fn at(&self, host: usize, finding: Finding) -> Finding {
        finding.host(self.cluster.name(host)).port(&self.rail.ports[&host].name)
    }

    fn is_ready(&self, host: usize) -> bool {
        self.cluster.is_present(host) && self.probes.borrow().get(&host).is_some_and(Result::is_ok)
    }

    async fn open(&self, host: usize) {
        let port = (!self.rail.is_tcp()).then(|| self.rail.ports[&host].name.clone());
        if let Some(probe) = self.cluster.ask(host, Step::Open(port)).await {
            self.probes.borrow_mut().insert(host, probe);
        }
    }

    async fn count(&self, host: usize) -> Option<Counters> {
        if !self.is_ready(host) {
            return None;
        }
        self.cluster.ask(host, Step::Count).await
    }

    async fn sequence_errors(&self, client: usize, server: usize) -> Option<u64> {
        let (client, server) = join(self.count(client), self.count(server)).await;
        let sum = |counters: Counters| counters.sum(SEQUENCE_ERRORS).unwrap_or(0);
        Some(sum(client?).saturating_add(sum(server?)))
    }

    async fn check(&self, client: usize, server: usize, purpose: Purpose) -> Option<Result<(), Fault>> {
        self.cluster.ask(client, Step::Check(self.cluster.address(server).to_owned(), purpose)).await
    }

    /// `None` if one of the hosts is lost, because the result then says nothing about the other.
    async fn trial(&self, client: usize, server: usize, is_retry: bool) -> Option<Trial> {
        let outcome = async {
            let before = self.sequence_errors(client, server).await?;
            let result = match self.check(client, server, Purpose::Pair).await? {
                Ok(()) => self.cluster.ask(client, Step::Measure).await?,
                Err(fault) if fault.cause == Cause::Dead => {
                    Err(explain(fault, self.check(client, server, Purpose::Explain).await?))
                }
                Err(fault) => Err(fault),
            };

            let sequence_errors = self.sequence_errors(client, server).await?.saturating_sub(before);
            Some(Trial {
                client,
                server,
                is_retry,
                sequence_errors,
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

    async fn incast(&self, server: usize, clients: Vec<usize>, findings: &mut Vec<Finding>) -> Option<Incast> {
        let connected = join_all(clients.iter().map(|client| self.check(*client, server, Purpose::Incast))).await;
        let measure = async |(client, connected): (&usize, Option<Result<(), Fault>>)| match connected? {
            Ok(()) => self.cluster.ask::<Result<Figures, Fault>>(*client, Step::Measure).await,
            Err(fault) => Some(Err(fault)),
        };
        let results: Vec<_> =
            join_all(clients.iter().zip(connected).map(measure)).await.into_iter().flatten().collect();

        let rates: Vec<f64> = results.iter().flatten().map(|figures| figures.gbit_s).collect();
        if let Some(fault) = results.iter().find_map(|result| result.as_ref().err()) {
            let what = format!(
                "for {} of {} clients of the incast, {}",
                results.len() - rates.len(),
                results.len(),
                fault.text
            );
            findings.push(self.at(server, Finding::error(Cause::CallsFail, what)));
        }

        Some(Incast {
            server,
            clients: rates.len(),
            gbit_s: rates.iter().sum(),
            slowest_gbit_s: rates.iter().copied().reduce(f64::min)?,
            fastest_gbit_s: rates.iter().copied().reduce(f64::max)?,
        })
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

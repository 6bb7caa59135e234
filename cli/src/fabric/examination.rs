//! The course of a run, with any [`Agents`]: it selects the ports, guesses the rails, tests them, and corrects the guess.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::future::{join, join_all};

use super::{
    cluster::Agents,
    finding::{Cause, Finding},
    layout,
    protocol::{Purpose, Ucx},
    rails::{self, Hosts, Rail},
    report::RailReport,
    selection,
    survey::{Scope, Survey, Until},
    trial::Fault,
    wiring::Wiring,
};

#[derive(Default)]
pub(super) struct Results {
    pub(super) findings: Vec<Finding>,
    pub(super) rails: Vec<RailReport>,
    /// The UCX of each host that has started one.
    pub(super) libraries: BTreeMap<usize, Ucx>,
}

/// Tests the ports of `hosts`, which are [selected](selection::select).
pub(super) async fn examine(agents: &impl Agents, hosts: &Hosts, scope: &Scope<'_>) -> Results {
    let guessed = rails::sort(hosts);
    let mut wiring = Wiring::new(&guessed);
    let mut surveys = Vec::new();
    for (guess, rail) in guessed.iter().enumerate().filter(|(_, rail)| rail.usable().len() >= 2) {
        let mut survey = Survey::new(agents, hosts, scope, rail.clone());
        survey.run(Until::Silence).await;
        wiring.learn(guess, &survey.trials, survey.is_complete());
        surveys.push(survey);
    }

    search(agents, &mut wiring, scope).await;
    let (mut rails, findings) = layout::arrange(hosts, &guessed, &wiring);

    let mut results = Results { findings, ..Results::default() };
    if !scope.allows_tcp || hosts.values().any(|host| !host.ports.is_empty()) {
        results.findings.extend(selection::findings(hosts));
    }
    results.findings.extend(rails::findings(hosts, &rails));
    if (scope.allows_tcp || rails.is_empty()) && !hosts.is_empty() {
        rails.push(Rail::tcp(hosts));
    }

    let earlier: Vec<_> = surveys.iter().map(|survey| (survey.rail.clone(), survey.trials.clone())).collect();
    for rail in rails {
        let mut survey = match surveys.iter().position(|survey| survey.rail.ports == rail.ports) {
            Some(index) => surveys.swap_remove(index),
            None => Survey::new(agents, hosts, scope, rail.clone()).after(&earlier),
        };
        survey.rail.name = rail.name;
        survey.run(Until::End).await;

        results.libraries.extend(survey.libraries());
        let (report, findings) = survey.conclude();
        results.rails.push(report);
        results.findings.extend(findings);
    }

    // A port that serves as a peer in a second rail may be found faulty twice.
    let mut seen = BTreeSet::new();
    results.findings.retain(|it| {
        it.cause == Cause::Differs || seen.insert((it.cause, it.host.clone(), it.peer.clone(), it.port.clone()))
    });
    results
}

/// Makes the attempts that the wiring asks for. Each only connects.
async fn search(agents: &impl Agents, wiring: &mut Wiring, scope: &Scope<'_>) {
    // The end for which each host has a probe that has not failed.
    let mut open = BTreeMap::new();
    loop {
        let pairs = wiring.next(|host| agents.is_present(host));
        if pairs.is_empty() {
            return;
        }
        (scope.progress)(format!("finding out which ports reach each other: round {}", wiring.rounds));

        let ends = &wiring.ends;
        let prepare = async |end: usize| {
            if open.get(&ends[end].host) == Some(&end) {
                return Some(Ok(()));
            }
            let probe = agents.open(ends[end].host, Some(&ends[end].port.name)).await?;
            Some(probe.map(drop).map_err(|error| Fault::new(Cause::Fallback, error)))
        };
        let attempt = async |&(client, server): &(usize, usize)| {
            let (one, other) = join(prepare(client), prepare(server)).await;
            match one?.and(other?) {
                Ok(()) => agents.check(ends[client].host, ends[server].host, Purpose::Incast).await,
                failed => Some(failed),
            }
        };
        let outcomes = join_all(pairs.iter().map(attempt)).await;

        for ((client, server), outcome) in pairs.into_iter().zip(outcomes) {
            for end in [client, server] {
                match outcome {
                    Some(Ok(())) => open.insert(wiring.ends[end].host, end),
                    _ => open.remove(&wiring.ends[end].host),
                };
            }
            if let Some(outcome) = outcome {
                wiring.record(client, server, outcome.as_ref().err());
            }
        }
    }
}

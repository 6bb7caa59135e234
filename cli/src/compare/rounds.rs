//! The cases of a comparison, and the processes that measure them. The processes sleep while others are measured.

use std::{
    mem::take,
    net::SocketAddr,
    path::Path,
    time::{Duration, Instant},
};

use measure::{Case, Cpus, Figures, Pair, Perftest, Rounds, Sockets, Task, figures, size_name, this_program};
use serde::de::DeserializeOwned;
use serde_json::Value;
use ucrpc::transport::ucx_report;

use super::{
    candidates::{Baseline, Candidate},
    results::{By, CandidateResult, Figure, Results, Run},
};
use crate::{
    measurement::{Description, Load, Mode, Order, Protocol, Wait, host},
    out::Progress,
    tls::TlsArgs,
};

/// From this size on, calls carry the bytes as an attachment.
const ATTACH_FROM: usize = 64 << 10;
/// Calls in flight when the call rate is measured.
const DEPTH: usize = 64;
/// The same for large calls. More would only measure the caches.
const DEPTH_LARGE: usize = 8;
/// How often ucrpc and a bare socket take turns within a round, with half a slice each. `ucx_perftest` starts too slowly for that.
const TURNS: usize = 3;
/// After this many failures in a row, `ucx_perftest` is not started again. Behind a firewall, each failure takes many seconds.
const PERFTEST_FAILURES: usize = 3;

/// How both sides run.
#[derive(Debug, Clone, Copy)]
pub(super) struct Setup {
    pub(super) cpus: Cpus,
    pub(super) wait: Wait,
    pub(super) rounds: usize,
    pub(super) slice: Duration,
    /// How long connecting or a call may take.
    pub(super) timeout: Duration,
    /// No measurement starts after this.
    pub(super) deadline: Option<Instant>,
}

/// A comparison in progress.
pub(super) struct Runner<'a> {
    setup: Setup,
    tls: &'a TlsArgs,
    perftest: Option<Perftest>,
    /// How often in a row the `ucx_perftest` of another host has failed.
    perftest_failures: usize,
    pub(super) results: Results,
}

impl<'a> Runner<'a> {
    /// `results` must have the sizes to measure.
    pub(super) fn new(results: Results, setup: Setup, tls: &'a TlsArgs) -> Self {
        Self {
            setup,
            tls,
            perftest: Perftest::find().map(|it| it.with_timeout(setup.timeout)),
            perftest_failures: 0,
            results,
        }
    }

    /// Adds a transport, with its cases if it works.
    pub(super) fn add(&mut self, rounds: &mut Rounds, mut of: Candidate) {
        let found = self.ask::<Description>(rounds, &of, "calls", &Order::Describe);
        // Missing UCX is not a failure. We ask only after an error, because loading UCX changes the environment that later
        // children inherit.
        let is_broken =
            found.is_err() && !of.is_remote && (!of.listen.starts_with("ucx") || ucx_report().library.is_ok());
        let (mut transport, mut cases) = (String::new(), Vec::new());
        let other = found.map(|found| {
            self.results.ucx = self.results.ucx.take().or(found.ucx.clone());
            let other = of.mismatch(&found.transport, found.fallback_reason.as_deref());
            if of.is_remote {
                cases = self.add_server(&mut of, &found);
            }
            transport = found.transport;
            other
        });
        let baseline = self.baseline_name(&of);
        if let Err(error) | Ok(Some(error)) = other {
            self.results.note_once(format!("{}: not measured: {error}", of.name));
        } else {
            cases.splice(..0, self.cases(&of, baseline.is_some()));
            of.caveat.iter().for_each(|caveat| self.results.note_once(caveat.clone()));
        }
        let baseline = baseline.unwrap_or_else(|| "none".to_owned());
        self.results.candidates.push(CandidateResult { of, transport, baseline, cases, is_broken });
    }

    /// Takes over what a server on another host has said, and returns the cases of the sweep if that is possible.
    fn add_server(&mut self, of: &mut Candidate, found: &Description) -> Vec<Case<Run>> {
        self.results.hosts = Some([found.client.clone(), found.server.clone().unwrap_or_default()]);
        if let Err(why) = &found.server {
            let what = "no sweep of the rendezvous threshold, no ucx_perftest and no description of the server";
            self.results.note_once(format!("{what}: {why}"));
        }
        let Some(env) = host::perftest_env(&found.transport) else { return Vec::new() };
        let mut ports = host::rdma_ports(Path::new(host::SYSFS)).into_iter();
        of.caveat = match ports.find(|port| found.transport.contains(&format!("/{}", port.name))) {
            Some(port) => port.caveat(),
            None => Some(format!("RDMA was not measured: the connection runs over {}", found.transport)),
        };
        of.baseline_env = env;
        if !found.server_has_perftest {
            of.baseline = Baseline::None;
        }
        if found.server.is_err() {
            return Vec::new();
        }
        if !found.server_has_perftest {
            self.results
                .note_once("UCX has no baseline because ucx_perftest is not installed on the server".to_owned());
        }
        let sides = |figure| Protocol::ALL.map(|protocol| (figure, By::Forced(protocol)));
        let cases =
            |size: &usize| [Figure::PingPong, Figure::OneWay].map(|figure| self.case(of, *size, &sides(figure)));
        self.results.thresholds.iter().flat_map(cases).collect()
    }

    fn baseline_name(&mut self, of: &Candidate) -> Option<String> {
        let env: Vec<String> = of.baseline_env.iter().map(|(name, value)| format!("{name}={value}")).collect();
        match of.baseline {
            Baseline::Perftest if self.perftest.is_none() => {
                let note =
                    "UCX has no baseline because ucx_perftest is not installed (Debian: apt-get install ucx-utils)";
                self.results.note_once(note.to_owned());
                None
            }
            Baseline::Perftest => Some(format!("ucx_perftest -e ucp_am_lat and ucp_am_bw, {}", env.join(" "))),
            Baseline::None => None,
            Baseline::Tcp => Some("a bare TCP socket".to_owned()),
            Baseline::Unix => Some("a bare Unix socket".to_owned()),
        }
    }

    /// The cases of the transport that is being added. The baseline's round trip lies between the two that it is compared with.
    fn cases(&self, of: &Candidate, has_baseline: bool) -> Vec<Case<Run>> {
        let all: [&[(Figure, By)]; 3] = [
            &[(Figure::PingPong, By::Ucrpc), (Figure::PingPong, By::Baseline), (Figure::Rpc, By::Ucrpc)],
            &[(Figure::OneWay, By::Ucrpc), (Figure::OneWay, By::Baseline)],
            &[(Figure::RpcRate, By::Ucrpc)],
        ];
        let is_possible = |(figure, by): &(Figure, By)| {
            (has_baseline || *by != By::Baseline) && (!of.has_only_calls || figure.is_of_calls())
        };
        let all = all.map(|sides| sides.iter().copied().filter(is_possible).collect::<Vec<_>>());
        let cases = |size| all.iter().filter(|sides| !sides.is_empty()).map(move |sides| self.case(of, size, sides));
        self.results.sizes.iter().copied().flat_map(cases).collect()
    }

    fn case(&self, of: &Candidate, size: usize, sides: &[(Figure, By)]) -> Case<Run> {
        let candidate = self.results.candidates.len();
        let case = Case::new(format!("{}, {}", of.name, size_name(size)), turns(of, sides[0].0));
        sides.iter().fold(case, |case, &(figure, by)| case.with("", Run { candidate, size, figure, by }))
    }

    /// Measures all rounds.
    pub(super) fn measure(mut self, rounds: Rounds) -> Results {
        let mut cases: Vec<_> = self.results.candidates.iter_mut().map(|it| take(&mut it.cases)).collect();
        let runs = cases.iter().flatten().flat_map(|case| &case.sides).map(|side| side.run);
        let steps: usize = runs.map(|run| turns(&self.results.candidates[run.candidate].of, run.figure)).sum();
        let progress = Progress::steps((steps * self.setup.rounds) as u64, "");
        let mut cut_in = None;
        rounds.run(cases.iter_mut().flatten(), |rounds, case, run| {
            if self.setup.deadline.is_some_and(|deadline| Instant::now() >= deadline) {
                cut_in.get_or_insert_with(|| rounds.progress());
                return Ok(Figures::new());
            }

            progress.step(format!("{}: {case}", rounds.progress()));
            let of = self.results.candidates[run.candidate].of.clone();
            let time = if turns(&of, run.figure) > 1 { self.setup.slice / 2 } else { self.setup.slice };
            let measured = if run.by == By::Baseline {
                self.baseline(rounds, &of, run, time)
            } else {
                self.ours(rounds, &of, run, time)
            };
            measured.inspect_err(|error| self.failed(&of.name, run, error))
        });

        if let Some(round) = cut_in {
            self.results.note_once(format!(
                "the time limit ended the measurements in {round}, so figures are less certain or missing"
            ));
        }
        self.results.candidates.iter_mut().zip(cases).for_each(|(candidate, cases)| candidate.cases = cases);
        self.results
    }

    /// Notes the first measurement that fails with this error.
    fn failed(&mut self, name: &str, run: &Run, error: &str) {
        if run.by == By::Baseline {
            return self.results.note_once(format!("{name}: the baseline failed: {error}"));
        }
        self.results.candidates[run.candidate].is_broken = true;
        let start = format!("{name}: failed during ");
        if !self.results.notes.iter().any(|note| note.starts_with(&start) && note.ends_with(error)) {
            self.results.notes.push(format!("{start}{:?} of {}: {error}", run.figure, size_name(run.size)));
        }
    }

    /// Gives a client an order. Against another host, each `purpose` has its own client, because each needs other ports of the
    /// server, and a firewall may block some of them.
    fn ask<T: DeserializeOwned>(
        &self,
        rounds: &mut Rounds,
        of: &Candidate,
        purpose: &str,
        order: &Order,
    ) -> Result<T, String> {
        let Setup { cpus, slice, timeout, .. } = self.setup;
        // The client gives up first, because it knows the reason.
        let (time, timeout) = ((slice + timeout) * 2, timeout.as_secs_f64().to_string());
        let command = |args: &[&str], cpu: usize| {
            let mut command = this_program(args);
            command.args(["--child", "--wait", "event", "--pin", &cpu.to_string()]).envs(of.env.iter().cloned());
            self.tls.pass_to(&mut command);
            command
        };
        let client =
            |address: &str| command(&["perf", "client", "--timeout", &timeout, "--addr", address], cpus.client);
        if of.is_remote {
            let start = || Pair::without_server(&mut client(&of.listen));
            return rounds.ask(&format!("{} {purpose}", of.name), start, order, time);
        }
        let mut server = command(&["perf", "server", "--listen", &of.listen], cpus.server);
        rounds.ask(&of.name, || Pair::start(&mut server, |address, _| client(address)), order, time)
    }

    fn ours(&self, rounds: &mut Rounds, of: &Candidate, run: &Run, time: Duration) -> Result<Figures, String> {
        let size = run.size;
        let (rpc, many) = if size >= ATTACH_FROM { (Mode::Attachment, DEPTH_LARGE) } else { (Mode::Echo, DEPTH) };
        let (mode, depth) = match run.figure {
            Figure::PingPong => (Mode::Pingpong, 1),
            Figure::Rpc => (rpc, 1),
            Figure::OneWay => (Mode::Send, 1),
            Figure::RpcRate => (rpc, many),
        };
        let (purpose, protocol) = match run.by {
            By::Forced(protocol) => ("sweep", Some(protocol)),
            _ => (if run.figure.is_of_calls() { "calls" } else { "frames" }, None),
        };
        let load = Load { mode, size, depth, time, warmup: time / 4, rate: None, protocol };
        let point: Value = self.ask(rounds, of, purpose, &Order::Measure(load, self.setup.wait))?;
        // The figures of another transport must not appear under this one's name.
        let other = of.mismatch(point["transport"].as_str().unwrap_or_default(), point["fallback_reason"].as_str());
        other.map_or_else(|| figures(&point), Err)
    }

    fn baseline(&mut self, rounds: &mut Rounds, of: &Candidate, run: &Run, time: Duration) -> Result<Figures, String> {
        let (one_way, size, Setup { cpus, wait, .. }) = (run.figure == Figure::OneWay, run.size, self.setup);
        if of.is_remote {
            let mut perftest = self.perftest.take().ok_or("no ucx_perftest")?;
            let serve =
                || Ok((self.ask::<Result<SocketAddr, String>>(rounds, of, "calls", &Order::StartPerftest)??, None));
            let measured = if self.perftest_failures < PERFTEST_FAILURES {
                perftest.measure_against(&of.baseline_env, one_way, size, time, cpus.client, serve)
            } else {
                Err(format!("ucx_perftest was given up after {PERFTEST_FAILURES} failures in a row"))
            };
            self.perftest_failures = if measured.is_ok() { 0 } else { self.perftest_failures + 1 };
            self.perftest = Some(perftest);
            return measured;
        }
        let Some(family) = of.baseline.family() else {
            return self.perftest.as_mut().ok_or("no ucx_perftest")?.measure(
                &of.baseline_env,
                one_way,
                size,
                time,
                cpus,
            );
        };
        let task = Task { one_way, size, in_flight: 1, time, spin: wait == Wait::Busy };
        let start = || Sockets::start(&["perf", "baseline"], family, cpus).map(Pair::from);
        rounds.ask(&format!("bare {family}"), start, &task, time * 2)
    }
}

fn turns(of: &Candidate, figure: Figure) -> usize {
    if of.baseline.family().is_some() && figure != Figure::RpcRate { TURNS } else { 1 }
}

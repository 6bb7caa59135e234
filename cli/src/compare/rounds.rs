//! The cases of a comparison, and the processes that measure them. The processes sleep while others are measured.

use std::{mem::take, time::Duration};

use measure::{Case, Cpus, Figures, Pair, Perftest, Rounds, Sockets, Task, figures, size_name, this_program};
use serde::de::DeserializeOwned;
use serde_json::Value;
use ucrpc::transport::ucx_report;

use super::{
    candidates::{Baseline, Candidate},
    results::{By, CandidateResult, Figure, Results, Run},
};
use crate::{
    out::Progress,
    perf::{Description, Load, Mode, Order, Wait},
};

/// From this size on, calls carry the bytes as an attachment.
const ATTACH_FROM: usize = 64 << 10;
/// Calls in flight when the call rate is measured.
const DEPTH: usize = 64;
/// The same for large calls. More would only measure the caches.
const DEPTH_LARGE: usize = 8;
/// How often ucrpc and a bare socket take turns within a round, with half a slice each. `ucx_perftest` starts too slowly for that.
const TURNS: usize = 3;

/// How both sides run.
#[derive(Debug, Clone, Copy)]
pub(super) struct Setup {
    pub(super) cpus: Cpus,
    pub(super) wait: Wait,
    pub(super) rounds: usize,
    pub(super) slice: Duration,
}

/// A comparison in progress.
pub(super) struct Runner {
    setup: Setup,
    perftest: Option<Perftest>,
    pub(super) results: Results,
}

impl Runner {
    pub(super) fn new(sizes: &[usize], setup: Setup) -> Self {
        let mut results = Results { sizes: sizes.to_vec(), ..Results::default() };
        if setup.wait != Wait::Busy {
            let note = "both sides share one CPU and sleep, so each round trip includes two switches between processes";
            results.note_once(note.to_owned());
        }
        Self { setup, perftest: Perftest::find(), results }
    }

    /// Adds a transport, with its cases if it works.
    pub(super) fn add(&mut self, rounds: &mut Rounds, of: Candidate) {
        let found = self.ask::<Description>(rounds, &of, &Order::Describe);
        // Missing UCX is not a failure. We ask only after an error, because loading UCX changes the environment that later
        // children inherit.
        let is_broken = found.is_err() && (!of.listen.starts_with("ucx") || ucx_report().library.is_ok());
        let found = found.and_then(|found| {
            self.results.ucx = self.results.ucx.take().or(found.ucx);
            of.mismatch(&found.transport, found.fallback_reason.as_deref()).map_or(Ok(found.transport), Err)
        });
        let (baseline, mut cases) = (self.baseline_name(&of), Vec::new());
        match &found {
            Ok(_) => {
                cases = self.cases(&of, baseline.is_some());
                of.caveat.iter().for_each(|caveat| self.results.note_once(caveat.clone()));
            }
            Err(error) => self.results.note_once(format!("{}: not measured: {error}", of.name)),
        }
        let (transport, baseline) = (found.unwrap_or_default(), baseline.unwrap_or_else(|| "none".to_owned()));
        self.results.candidates.push(CandidateResult { of, transport, baseline, cases, is_broken });
    }

    fn baseline_name(&mut self, of: &Candidate) -> Option<String> {
        let env: Vec<String> = of.env.iter().map(|(name, value)| format!("{name}={value}")).collect();
        match of.baseline {
            Baseline::Perftest if self.perftest.is_none() => {
                let note =
                    "UCX has no baseline because ucx_perftest is not installed (Debian: apt-get install ucx-utils)";
                self.results.note_once(note.to_owned());
                None
            }
            Baseline::Perftest => Some(format!("ucx_perftest -e ucp_am_lat and ucp_am_bw, {}", env.join(" "))),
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
        let candidate = self.results.candidates.len();
        let case = |size, sides: &[(Figure, By)]| {
            let case = Case::new(format!("{}, {}", of.name, size_name(size)), turns(of, sides[0].0));
            let sides = sides.iter().filter(|(_, by)| has_baseline || *by != By::Baseline);
            sides.fold(case, |case, &(figure, by)| case.with("", Run { candidate, size, figure, by }))
        };
        self.results.sizes.iter().flat_map(|size| all.map(|sides| case(*size, sides))).collect()
    }

    /// Measures all rounds.
    pub(super) fn measure(mut self, rounds: Rounds) -> Results {
        let mut cases: Vec<_> = self.results.candidates.iter_mut().map(|it| take(&mut it.cases)).collect();
        let runs = cases.iter().flatten().flat_map(|case| &case.sides).map(|side| side.run);
        let steps: usize = runs.map(|run| turns(&self.results.candidates[run.candidate].of, run.figure)).sum();
        let progress = Progress::steps((steps * self.setup.rounds) as u64, "");
        rounds.run(cases.iter_mut().flatten(), |rounds, case, run| {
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

    fn ask<T: DeserializeOwned>(&self, rounds: &mut Rounds, of: &Candidate, order: &Order) -> Result<T, String> {
        let command = |args: &[&str], cpu: usize| {
            let mut command = this_program(args);
            command.args(["--child", "--wait", "event", "--pin", &cpu.to_string()]).envs(of.env.iter().cloned());
            command
        };
        let client = |address: &str| command(&["perf", "client", "--addr", address], self.setup.cpus.client);
        let mut server = command(&["perf", "server", "--listen", &of.listen], self.setup.cpus.server);
        rounds.ask(&of.name, || Pair::start(&mut server, |address, _| client(address)), order, self.setup.slice * 2)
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
        let load = Load { mode, size, depth, time, warmup: time / 4, rate: None };
        let point: Value = self.ask(rounds, of, &Order::Measure(load, self.setup.wait))?;
        // The figures of another transport must not appear under this one's name.
        let other = of.mismatch(point["transport"].as_str().unwrap_or_default(), point["fallback_reason"].as_str());
        other.map_or_else(|| figures(&point), Err)
    }

    fn baseline(&mut self, rounds: &mut Rounds, of: &Candidate, run: &Run, time: Duration) -> Result<Figures, String> {
        let (one_way, size, Setup { cpus, wait, .. }) = (run.figure == Figure::OneWay, run.size, self.setup);
        let Some(family) = of.baseline.family() else {
            return self.perftest.as_mut().ok_or("no ucx_perftest")?.measure(&of.env, one_way, size, time, cpus);
        };
        let task = Task { one_way, size, in_flight: 1, time, spin: wait == Wait::Busy };
        let start = || Sockets::start(&["perf", "baseline"], family, cpus).map(Pair::from);
        rounds.ask(&format!("bare {family}"), start, &task, time * 2)
    }
}

fn turns(of: &Candidate, figure: Figure) -> usize {
    if of.baseline.family().is_some() && figure != Figure::RpcRate { TURNS } else { 1 }
}

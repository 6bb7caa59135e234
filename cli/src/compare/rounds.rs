//! The rounds: which processes run, and what they measure in turn.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use measure::{Perftest, Sockets, Task, Worker, size_name, this_program};
use ucrpc::transport::ucx_report;

use super::{
    Setup,
    candidates::{Baseline, Candidate},
};
use crate::{
    out::Progress,
    perf::{Load, Mode, Point, Wait},
};

/// From this size on, calls carry the bytes as an attachment.
const ATTACH_FROM: usize = 64 << 10;
/// Calls in flight when the call rate is measured.
const DEPTH: usize = 64;
/// The same for large calls. More would only measure the caches.
const DEPTH_LARGE: usize = 8;
/// How often ucrpc and a bare socket take turns within a round.
const TURNS: usize = 3;

/// What is measured of a transport at each size.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Figure {
    /// Round trip of a frame below RPC: p50, us.
    PingPong,
    /// Unary calls one at a time: p50, us.
    Rpc,
    /// Frames one way below RPC: MB/s.
    OneWay,
    /// Many calls at a time: calls per second.
    RpcRate,
}

impl Figure {
    const ALL: [Self; 4] = [Self::PingPong, Self::Rpc, Self::OneWay, Self::RpcRate];

    fn load(self, size: usize, slice: Duration) -> Load {
        let rpc = if size >= ATTACH_FROM { Mode::Attachment } else { Mode::Echo };
        let (mode, depth) = match self {
            Self::PingPong => (Mode::Pingpong, 1),
            Self::Rpc => (rpc, 1),
            Self::OneWay => (Mode::Send, 1),
            Self::RpcRate => (rpc, if size >= ATTACH_FROM { DEPTH_LARGE } else { DEPTH }),
        };
        Load { mode, size, depth, time: slice, warmup: slice / 4, rate: None }
    }

    fn of(self, point: &Point) -> Option<f64> {
        match self {
            Self::PingPong | Self::Rpc => point.p50_us,
            Self::OneWay => Some(point.mb_s),
            Self::RpcRate => Some(point.calls_s),
        }
    }
}

/// What the rounds measured for one figure.
#[derive(Debug, Clone, Default)]
pub(super) struct Samples {
    pub(super) ours: Vec<f64>,
    pub(super) baseline: Vec<f64>,
    /// Of two values that were measured right after each other.
    pub(super) ratios: Vec<f64>,
}

/// The results of one transport.
pub(super) struct CandidateResult {
    pub(super) of: Candidate,
    /// What its connections say they run over.
    pub(super) transport: String,
    pub(super) baseline: String,
    pub(super) samples: BTreeMap<(usize, Figure), Samples>,
    /// Why it was not measured, or only in part.
    pub(super) notes: Vec<String>,
    /// True if a measurement failed that should have worked.
    pub(super) is_broken: bool,
}

impl CandidateResult {
    fn broke(&mut self, why: &str) {
        self.is_broken = true;
        self.notes.push(format!("{}: {why}", self.of.name));
    }
}

/// All results.
pub(super) struct Results {
    pub(super) sizes: Vec<usize>,
    pub(super) candidates: Vec<CandidateResult>,
    pub(super) notes: Vec<String>,
    /// The UCX that the clients loaded.
    pub(super) ucx: Option<String>,
}

impl Results {
    /// Adds a transport, and starts its processes.
    fn add(&mut self, of: Candidate, has_perftest: bool, setup: &Setup) -> Option<Pair> {
        let env: Vec<String> = of.env.iter().map(|(name, value)| format!("{name}={value}")).collect();
        let baseline = match of.baseline {
            Baseline::Perftest if !has_perftest => "none".to_owned(),
            Baseline::Perftest => format!("ucx_perftest -e ucp_am_lat and ucp_am_bw, {}", env.join(" ")),
            Baseline::Tcp => "a bare TCP socket".to_owned(),
            Baseline::Unix => "a bare Unix socket".to_owned(),
        };
        let started = Pair::start(&of, setup);
        // Missing UCX is not a failure. We ask only after an error, because loading UCX changes the environment that later
        // children inherit.
        let is_broken = started.is_err() && (!of.listen.starts_with("ucx") || ucx_report().library.is_ok());
        let (transport, ucx) =
            started.as_ref().map(|pair| (pair.transport.clone(), pair.ucx.clone())).unwrap_or_default();
        self.ucx = self.ucx.take().or(ucx);
        let pair = started.and_then(|pair| pair.checked(&of));
        let notes =
            pair.as_ref().err().map(|error| format!("{}: not measured: {error}", of.name)).into_iter().collect();
        of.caveat.iter().filter(|_| pair.is_ok()).for_each(|caveat| self.note_once(caveat.clone()));
        self.candidates.push(CandidateResult { of, transport, baseline, samples: BTreeMap::new(), notes, is_broken });
        pair.ok()
    }

    /// The sizes at which a transport was measured.
    pub(super) fn sizes_of(&self, candidate: &CandidateResult) -> impl Iterator<Item = usize> {
        self.sizes.iter().copied().filter(|size| candidate.samples.contains_key(&(*size, Figure::PingPong)))
    }

    fn note_once(&mut self, note: String) {
        if !self.notes.contains(&note) {
            self.notes.push(note);
        }
    }
}

/// A server and a client over one transport.
struct Pair {
    client: Worker,
    _server: Worker,
    /// What the connection runs over.
    transport: String,
    fallback_reason: Option<String>,
    /// The UCX that the client loaded.
    ucx: Option<String>,
}

impl Pair {
    fn start(candidate: &Candidate, setup: &Setup) -> Result<Self, String> {
        let start = |args: &[&str], cpu: usize| {
            let mut command = this_program(args);
            command.args(["--child", "--wait", "event", "--pin", &cpu.to_string()]);
            Worker::start(command.envs(candidate.env.iter().map(|(name, value)| (name, value))))
        };
        let mut server = start(&["perf", "server", "--listen", &candidate.listen], setup.cpus.server)?;
        let line = server.line(Duration::ZERO)?;
        let address = line.strip_prefix("listening ").ok_or_else(|| format!("the server printed {line:?}"))?;
        let mut client = start(&["perf", "client", "--addr", address], setup.cpus.client)?;
        let (transport, fallback_reason, ucx) = client.answer(Duration::ZERO)?;
        Ok(Self { client, _server: server, transport, fallback_reason, ucx })
    }

    /// The figures of another transport must not appear under the candidate's name.
    fn checked(self, candidate: &Candidate) -> Result<Self, String> {
        candidate.mismatch(&self.transport, self.fallback_reason.as_deref()).map_or(Ok(self), Err)
    }
}

/// A comparison in progress.
pub(super) struct Rounds {
    setup: Setup,
    /// The processes of each of the results' candidates, unless they have failed.
    pairs: Vec<Option<Pair>>,
    sockets: BTreeMap<&'static str, Sockets>,
    perftest: Option<Perftest>,
    pub(super) results: Results,
}

impl Rounds {
    /// Starts all processes.
    pub(super) fn start(candidates: Vec<Candidate>, sizes: &[usize], setup: Setup) -> Self {
        let perftest = Perftest::find();
        let mut results = Results { sizes: sizes.to_vec(), candidates: Vec::new(), notes: Vec::new(), ucx: None };
        if perftest.is_none() && candidates.iter().any(|candidate| candidate.baseline == Baseline::Perftest) {
            let note = "UCX has no baseline because ucx_perftest is not installed (Debian: apt-get install ucx-utils)";
            results.note_once(note.to_owned());
        }
        if setup.wait != Wait::Busy {
            let note = "both sides share one CPU and sleep, so each round trip includes two switches between processes";
            results.note_once(note.to_owned());
        }
        let pairs =
            candidates.into_iter().map(|candidate| results.add(candidate, perftest.is_some(), &setup)).collect();
        let mut rounds = Self { setup, pairs, sockets: BTreeMap::new(), perftest, results };
        rounds.start_sockets();
        rounds
    }

    fn start_sockets(&mut self) {
        self.sockets.clear();
        let families: BTreeSet<_> = self.results.candidates.iter().filter_map(|it| it.of.baseline.family()).collect();
        for family in families {
            match Sockets::start(&["perf", "baseline"], family, self.setup.cpus) {
                Ok(pair) => drop(self.sockets.insert(family, pair)),
                Err(error) => self.results.note_once(format!("{family} has no baseline: {error}")),
            }
        }
    }

    /// Replaces all processes. Where the memory of a process lies affects its speed for as long as it lives. Only new processes
    /// average this out.
    fn restart(&mut self) {
        self.start_sockets();
        for (pair, result) in self.pairs.iter_mut().zip(&mut self.results.candidates) {
            if pair.take().is_some() {
                let started = Pair::start(&result.of, &self.setup).and_then(|pair| pair.checked(&result.of));
                *pair = started.map_err(|error| result.broke(&format!("not measured to the end: {error}"))).ok();
            }
        }
    }

    /// Measures all rounds.
    pub(super) fn measure(&mut self) {
        let count = self.setup.rounds;
        let progress = Progress::steps((count * self.results.sizes.len() * self.pairs.len()) as u64, "");
        for round in 0..count {
            if round > 0 {
                progress.say(format!("round {} of {count}: starting processes", round + 1));
                self.restart();
            }
            for size in self.results.sizes.clone() {
                for at in 0..self.pairs.len() {
                    let name = &self.results.candidates[at].of.name;
                    progress.step(format!("round {} of {count}: {name}, {}", round + 1, size_name(size)));
                    self.measure_way(at, size, round % 2 == 0);
                }
            }
        }
    }

    fn measure_way(&mut self, at: usize, size: usize, ours_first: bool) {
        for figure in Figure::ALL {
            match figure {
                Figure::PingPong | Figure::OneWay if self.results.candidates[at].of.baseline == Baseline::Perftest => {
                    self.around_perftest(at, size, figure);
                }
                Figure::PingPong | Figure::OneWay => self.take_turns(at, size, figure, ours_first),
                // Compared with the baseline's last round trip.
                Figure::Rpc => {
                    for _ in 0..2 {
                        let ours = self.ours(at, size, figure, self.setup.slice / 2);
                        let bare = self.results.candidates[at].samples.get(&(size, Figure::PingPong));
                        let bare = bare.and_then(|samples| samples.baseline.last().copied());
                        self.keep(at, size, figure, ours, bare);
                    }
                }
                Figure::RpcRate => {
                    let ours = self.ours(at, size, figure, self.setup.slice);
                    self.keep(at, size, figure, ours, None);
                }
            }
        }
    }

    /// Measures short slices of ucrpc and of a bare socket in turns. Which goes first alternates.
    fn take_turns(&mut self, at: usize, size: usize, figure: Figure, ours_first: bool) {
        let slice = self.setup.slice / 2;
        for turn in 0..TURNS {
            if self.pairs[at].is_none() {
                return;
            }
            let before = if ours_first == (turn % 2 == 0) { self.ours(at, size, figure, slice) } else { None };
            let baseline = self.baseline(at, size, figure == Figure::OneWay, slice);
            let ours = before.or_else(|| self.ours(at, size, figure, slice));
            self.keep(at, size, figure, ours, baseline);
        }
    }

    /// `ucx_perftest` starts slowly. Measures ucrpc before and after it, so that a steady change of the machine cancels out.
    fn around_perftest(&mut self, at: usize, size: usize, figure: Figure) {
        let slice = self.setup.slice / 2;
        let Some(before) = self.ours(at, size, figure, slice) else { return };
        let baseline = self.baseline(at, size, figure == Figure::OneWay, self.setup.slice);
        let Some(after) = self.ours(at, size, figure, slice) else { return };
        self.keep(at, size, figure, Some((before + after) / 2.0), baseline);
    }

    fn keep(&mut self, at: usize, size: usize, figure: Figure, ours: Option<f64>, baseline: Option<f64>) {
        let Some(ours) = ours else { return };
        let samples = self.results.candidates[at].samples.entry((size, figure)).or_default();
        samples.ours.push(ours);
        if let Some(baseline) = baseline {
            samples.ratios.push(ours / baseline);
            samples.baseline.push(baseline);
        }
    }

    fn ours(&mut self, at: usize, size: usize, figure: Figure, slice: Duration) -> Option<f64> {
        let client = &mut self.pairs[at].as_mut()?.client;
        match client.ask::<Point>(&(figure.load(size, slice), self.setup.wait), slice * 2) {
            Ok(point) if point.errors > 0 => {
                let texts: Vec<&str> = point.error_texts.keys().map(String::as_str).collect();
                self.results.candidates[at].broke(&format!("{} calls failed: {}", point.errors, texts.join("; ")));
                None
            }
            Ok(point) => figure.of(&point),
            Err(error) => {
                self.pairs[at] = None;
                self.results.candidates[at].broke(&format!("ended during {figure:?} of {}: {error}", size_name(size)));
                None
            }
        }
    }

    fn baseline(&mut self, at: usize, size: usize, one_way: bool, time: Duration) -> Option<f64> {
        let candidate = &self.results.candidates[at].of;
        let measured = match candidate.baseline.family() {
            None => self.perftest.as_mut()?.measure(&candidate.env, one_way, size, time, self.setup.cpus),
            Some(family) => {
                let task = Task { one_way, size, in_flight: 1, time, spin: self.setup.wait == Wait::Busy };
                let measured = self.sockets.get_mut(family)?.measure(&task);
                if measured.is_err() {
                    self.sockets.remove(family);
                }
                measured
            }
        };
        match measured {
            Ok(figures) => figures.get(if one_way { "mb_s" } else { "p50_us" }).copied(),
            Err(error) => {
                let note = format!("{}: the baseline failed: {error}", candidate.name);
                self.results.note_once(note);
                None
            }
        }
    }
}

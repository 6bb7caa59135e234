//! The rounds: which processes run, and what they measure in turn.

use std::{collections::BTreeMap, time::Duration};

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
    pub(super) name: String,
    /// What its connections say they run over.
    pub(super) transport: String,
    pub(super) baseline: String,
    pub(super) samples: BTreeMap<(usize, Figure), Samples>,
    /// Why it was not measured, or only in part.
    pub(super) notes: Vec<String>,
    /// True if a measurement failed that should have worked.
    pub(super) is_broken: bool,
}

/// All results.
pub(super) struct Results {
    pub(super) sizes: Vec<usize>,
    pub(super) candidates: Vec<CandidateResult>,
    pub(super) notes: Vec<String>,
}

impl Results {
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

/// A comparison in progress.
pub(super) struct Rounds {
    setup: Setup,
    candidates: Vec<(Candidate, Option<Pair>)>,
    results: Results,
    sockets: BTreeMap<&'static str, Sockets>,
    perftest: Option<Perftest>,
    ucx_version: Option<String>,
}

impl Rounds {
    /// Starts all processes.
    pub(super) fn start(candidates: Vec<Candidate>, sizes: &[usize], setup: Setup) -> Self {
        let perftest = Perftest::find();
        let mut results = Results { sizes: sizes.to_vec(), candidates: Vec::new(), notes: Vec::new() };
        if perftest.is_none() && candidates.iter().any(|candidate| candidate.baseline == Baseline::Perftest) {
            let note = "UCX has no baseline because ucx_perftest is not installed (Debian: apt-get install ucx-utils)";
            results.note_once(note.to_owned());
        }
        if setup.wait != Wait::Busy {
            let note = "both sides share one CPU and sleep, so each round trip includes two switches between processes";
            results.note_once(note.to_owned());
        }
        let (sockets, ucx_version) = (BTreeMap::new(), None);
        let mut rounds = Self { setup, candidates: Vec::new(), results, sockets, perftest, ucx_version };
        rounds.start_sockets(&candidates);
        for candidate in candidates {
            rounds.start_way(candidate);
        }
        rounds
    }

    /// The UCX that the clients loaded.
    pub(super) fn ucx_version(&self) -> Option<String> {
        self.ucx_version.clone()
    }

    fn start_sockets(&mut self, candidates: &[Candidate]) {
        let mut families: Vec<&str> = candidates.iter().filter_map(|candidate| candidate.baseline.family()).collect();
        families.dedup();
        for family in families {
            match Sockets::start(&["perf", "baseline"], family, self.setup.cpus) {
                Ok(pair) => drop(self.sockets.insert(family, pair)),
                Err(error) => self.results.note_once(format!("{family} has no baseline: {error}")),
            }
        }
    }

    fn start_way(&mut self, candidate: Candidate) {
        let baseline = match candidate.baseline {
            Baseline::Perftest if self.perftest.is_none() => "none".to_owned(),
            Baseline::Perftest => {
                let env: Vec<String> = candidate.env.iter().map(|(name, value)| format!("{name}={value}")).collect();
                format!("ucx_perftest -e ucp_am_lat and ucp_am_bw, {}", env.join(" "))
            }
            Baseline::Tcp => "a bare TCP socket".to_owned(),
            Baseline::Unix => "a bare Unix socket".to_owned(),
        };
        let mut result = CandidateResult {
            name: candidate.name.clone(),
            transport: String::new(),
            baseline,
            samples: BTreeMap::new(),
            notes: Vec::new(),
            is_broken: false,
        };
        let mut pair = None;
        match self.connect(&candidate) {
            Ok(connected) => {
                self.ucx_version = self.ucx_version.take().or_else(|| connected.ucx.clone());
                result.transport.clone_from(&connected.transport);
                // The figures of another transport must not appear under this name.
                match candidate.mismatch(&connected.transport, connected.fallback_reason.as_deref()) {
                    Some(text) => result.notes.push(format!("{}: not measured: {text}", candidate.name)),
                    None => {
                        candidate.caveat.iter().for_each(|caveat| self.results.note_once(caveat.clone()));
                        pair = Some(connected);
                    }
                }
            }
            Err(error) => {
                // Missing UCX is not a failure. We ask only after an error, because loading UCX changes the environment
                // that later children inherit.
                result.is_broken = !candidate.listen.starts_with("ucx") || ucx_report().library.is_ok();
                result.notes.push(format!("{}: not measured: {error}", candidate.name));
            }
        }
        self.results.candidates.push(result);
        self.candidates.push((candidate, pair));
    }

    fn connect(&self, candidate: &Candidate) -> Result<Pair, String> {
        let start = |args: &[&str], cpu: usize| {
            let mut command = this_program(args);
            command.args(["--child", "--wait", "event", "--pin", &cpu.to_string()]);
            Worker::start(command.envs(candidate.env.iter().map(|(name, value)| (name, value))))
        };
        let mut server = start(&["perf", "server", "--listen", &candidate.listen], self.setup.cpus.server)?;
        let line = server.line(Duration::ZERO)?;
        let address = line.strip_prefix("listening ").ok_or_else(|| format!("the server printed {line:?}"))?;
        let mut client = start(&["perf", "client", "--addr", address], self.setup.cpus.client)?;
        let (transport, fallback_reason, ucx) = client.answer(Duration::ZERO)?;
        Ok(Pair { client, _server: server, transport, fallback_reason, ucx })
    }

    /// Replaces all processes. Where the memory of a process lies affects its speed for as long as it lives. Only new processes
    /// average this out.
    fn restart(&mut self) {
        self.sockets.clear();
        let candidates: Vec<Candidate> = self.candidates.iter().map(|(candidate, _)| candidate.clone()).collect();
        self.start_sockets(&candidates);
        for (at, candidate) in candidates.iter().enumerate() {
            if self.candidates[at].1.take().is_none() {
                continue;
            }
            let connected = self.connect(candidate).and_then(|pair| {
                candidate.mismatch(&pair.transport, pair.fallback_reason.as_deref()).map_or(Ok(pair), Err)
            });
            match connected {
                Ok(pair) => self.candidates[at].1 = Some(pair),
                Err(error) => self.broke(at, &format!("not measured to the end: {error}")),
            }
        }
    }

    fn broke(&mut self, at: usize, why: &str) {
        let result = &mut self.results.candidates[at];
        result.is_broken = true;
        result.notes.push(format!("{}: {why}", result.name));
    }

    /// Measures all rounds.
    pub(super) fn measure(&mut self) {
        let count = self.setup.rounds;
        let progress = Progress::steps((count * self.results.sizes.len() * self.candidates.len()) as u64, "");
        for round in 0..count {
            if round > 0 {
                progress.say(format!("round {} of {count}: starting processes", round + 1));
                self.restart();
            }
            for size in self.results.sizes.clone() {
                for at in 0..self.candidates.len() {
                    let name = &self.candidates[at].0.name;
                    progress.step(format!("round {} of {count}: {name}, {}", round + 1, size_name(size)));
                    self.measure_way(at, size, round % 2 == 0);
                }
            }
        }
    }

    fn measure_way(&mut self, at: usize, size: usize, ours_first: bool) {
        for figure in Figure::ALL {
            match figure {
                Figure::PingPong | Figure::OneWay if self.candidates[at].0.baseline == Baseline::Perftest => {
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
            if self.candidates[at].1.is_none() {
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
        let client = &mut self.candidates[at].1.as_mut()?.client;
        match client.ask::<Point>(&(figure.load(size, slice), self.setup.wait), slice * 2) {
            Ok(point) if point.errors > 0 => {
                let texts: Vec<&str> = point.error_texts.keys().map(String::as_str).collect();
                self.broke(at, &format!("{} calls failed: {}", point.errors, texts.join("; ")));
                None
            }
            Ok(point) => figure.of(&point),
            Err(error) => {
                self.candidates[at].1 = None;
                self.broke(at, &format!("ended during {figure:?} of {}: {error}", size_name(size)));
                None
            }
        }
    }

    fn baseline(&mut self, at: usize, size: usize, one_way: bool, time: Duration) -> Option<f64> {
        let candidate = &self.candidates[at].0;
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

    /// Ends all processes.
    pub(super) fn finish(self) -> Results {
        self.results
    }
}

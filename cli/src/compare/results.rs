//! What a comparison measures, and what it has found.

use measure::{Case, Sample, Side, plot::Panel};

use super::candidates::Candidate;
use crate::measurement::{Protocol, host::Facts};

/// What is measured of a transport at each size.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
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
    /// Its name in [`measure::Figures`].
    fn key(self) -> &'static str {
        match self {
            Self::PingPong | Self::Rpc => "p50_us",
            Self::OneWay => "mb_s",
            Self::RpcRate => "rate",
        }
    }

    pub(super) fn is_of_calls(self) -> bool {
        matches!(self, Self::Rpc | Self::RpcRate)
    }

    /// An empty diagram of this figure.
    pub(super) fn panel(self) -> Panel {
        match self {
            Self::PingPong | Self::Rpc => Panel::new("Round trip, one at a time (p50)", "us"),
            Self::OneWay => Panel::new("One way, as fast as possible", "MB/s"),
            Self::RpcRate => Panel::new("Calls, many at a time", "1/s"),
        }
    }
}

/// What moves the bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum By {
    Ucrpc,
    Baseline,
    /// ucrpc, with one protocol for all sizes.
    Forced(Protocol),
}

/// One measurement.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Run {
    /// The index of the transport in [`Results::candidates`].
    pub(super) candidate: usize,
    pub(super) size: usize,
    pub(super) figure: Figure,
    pub(super) by: By,
}

/// The results of one transport.
pub(super) struct CandidateResult {
    pub(super) of: Candidate,
    /// What its connections say they run over.
    pub(super) transport: String,
    pub(super) baseline: String,
    pub(super) cases: Vec<Case<Run>>,
    /// True if a measurement failed that should have worked.
    pub(super) is_broken: bool,
}

impl CandidateResult {
    fn side(&self, size: usize, (figure, by): (Figure, By)) -> Option<&Side<Run>> {
        let mut sides = self.cases.iter().flat_map(|case| &case.sides);
        sides.find(|side| (side.run.size, side.run.figure, side.run.by) == (size, figure, by))
    }

    pub(super) fn sample(&self, size: usize, figure: Figure, by: By) -> Sample {
        self.side(size, (figure, by)).map(|side| side.sample(figure.key())).unwrap_or_default()
    }

    /// The ratios of two sides of one case.
    pub(super) fn ratios(&self, size: usize, of: (Figure, By), to: (Figure, By)) -> Sample {
        let sides = self.side(size, of).zip(self.side(size, to));
        sides.map(|(own, other)| own.ratios(other, of.0.key())).unwrap_or_default()
    }

    /// Sizes and medians for a chart.
    pub(super) fn by_size(&self, sizes: &[usize], figure: Figure, by: By) -> impl Iterator<Item = (f64, f64)> {
        sizes.iter().filter_map(move |size| Some((*size as f64, self.sample(*size, figure, by).median()?)))
    }
}

/// All results.
#[derive(Default)]
pub(super) struct Results {
    pub(super) sizes: Vec<usize>,
    /// The sizes of the sweep, in ascending order.
    pub(super) thresholds: Vec<usize>,
    pub(super) candidates: Vec<CandidateResult>,
    /// What was not measured and why, and what else a reader must know.
    pub(super) notes: Vec<String>,
    /// The UCX that the clients loaded.
    pub(super) ucx: Option<String>,
    /// Facts about the client's host and the server's, if these are two.
    pub(super) hosts: Option<[Facts; 2]>,
}

impl Results {
    /// The sizes at which a transport was measured.
    pub(super) fn sizes_of(&self, candidate: &CandidateResult) -> impl Iterator<Item = usize> {
        let has = |size, figure| candidate.sample(size, figure, By::Ucrpc).count() > 0;
        self.sizes.iter().copied().filter(move |size| has(*size, Figure::PingPong) || has(*size, Figure::Rpc))
    }

    pub(super) fn note_once(&mut self, note: String) {
        if !self.notes.contains(&note) {
            self.notes.push(note);
        }
    }
}

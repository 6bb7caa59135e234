//! The result of testing one pair of ports.

use serde::{Deserialize, Serialize};

use super::finding::Cause;
use crate::perf::verify::Defect;

/// One test of two hosts on one rail. Hosts are known by their index.
#[derive(Debug, Clone, Serialize)]
pub(super) struct Trial {
    pub(super) client: usize,
    pub(super) server: usize,
    /// True if it was made because of an earlier result.
    pub(super) is_retry: bool,
    /// How often the two cards have noticed a missing packet.
    pub(super) sequence_errors: u64,
    /// On the rail `tcp`, the share of its segments that one of the hosts had to send again.
    pub(super) tcp_loss: Option<f64>,
    /// The share of the rail's usual bandwidth that the cards of these two kinds of hosts can reach.
    #[serde(skip)]
    pub(super) share_of_fastest: f64,
    #[serde(flatten)]
    pub(super) outcome: Outcome,
}

impl Trial {
    pub(super) fn peer_of(&self, host: usize) -> usize {
        if host == self.client { self.server } else { self.client }
    }

    pub(super) fn fault(&self) -> Option<&Fault> {
        match &self.outcome {
            Outcome::Figures(_) => None,
            Outcome::Fault(fault) => Some(fault),
        }
    }

    pub(super) fn figures(&self) -> Option<&Figures> {
        match &self.outcome {
            Outcome::Figures(figures) => Some(figures),
            Outcome::Fault(_) => None,
        }
    }
}

#[derive(Debug, Clone, Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Outcome {
    Figures(Figures),
    Fault(Fault),
}

#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
pub(super) struct Figures {
    pub(super) p50_us: f64,
    pub(super) p99_us: f64,
    pub(super) calls_s: f64,
    /// 10^9 bits of payload per second, in each direction.
    pub(super) gbit_s: f64,
    /// The payload from which `gbit_s` was calculated.
    pub(super) bytes: u64,
}

impl Figures {
    /// The median of each figure.
    pub(super) fn median(all: &[Self]) -> Option<Self> {
        let median = |figure: fn(&Self) -> f64| measure::median(&all.iter().map(figure).collect::<Vec<_>>());
        Some(Self {
            p50_us: median(|it| it.p50_us)?,
            p99_us: median(|it| it.p99_us)?,
            calls_s: median(|it| it.calls_s)?,
            gbit_s: median(|it| it.gbit_s)?,
            bytes: median(|it| it.bytes as f64)? as u64,
        })
    }
}

/// What is wrong with a trial.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct Fault {
    pub(super) cause: Cause,
    pub(super) text: String,
}

impl Fault {
    pub(super) fn new(cause: Cause, text: impl Into<String>) -> Self {
        Self { cause, text: text.into() }
    }
}

impl From<Defect> for Fault {
    fn from(defect: Defect) -> Self {
        if let Some((arrives, lost)) = defect.mtu_between() {
            return Self::new(Cause::Mtu, format!("calls with {arrives} bytes arrive, but those with {lost} are lost"));
        }

        match defect {
            Defect::WrongBytes { .. } => Self::new(Cause::WrongBytes, defect.to_string()),
            Defect::CallFailed { .. } => Self::new(Cause::CallsFail, defect.to_string()),
        }
    }
}

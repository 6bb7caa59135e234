//! Finds the best rendezvous threshold.
//!
//! A threshold only chooses between two protocols for each message. So each size is measured once with each protocol on both sides,
//! and the result of every threshold follows from these measurements.

use measure::{number, plot::Panel, size_name};
use serde::Serialize;

use super::results::{By, CandidateResult, Figure};
use crate::{measurement::Protocol, out, units};

/// The transport sends frames of up to this size eagerly, whatever the threshold is.
const ALWAYS_EAGER: usize = 8 << 10;

/// Parses a threshold to try.
pub(super) fn threshold(text: &str) -> Result<usize, String> {
    let largest = Protocol::Eager.threshold() as usize / 2;
    let size = units::size(text)?;
    let allowed = format!("must be more than {} and at most {}", size_name(ALWAYS_EAGER), size_name(largest));
    if size > ALWAYS_EAGER && size <= largest { Ok(size) } else { Err(allowed) }
}

/// One threshold, and what was measured with messages of that size.
#[derive(Debug, Default, Serialize)]
pub(super) struct Row {
    threshold: usize,
    eager_p50_us: Option<f64>,
    rendezvous_p50_us: Option<f64>,
    eager_mb_s: Option<f64>,
    rendezvous_mb_s: Option<f64>,
    /// How much longer a round trip takes with this threshold than with the better protocol at each size. It is the geometric mean
    /// over all sizes.
    latency_loss_percent: f64,
    /// The same for the time that a stream of messages takes.
    bandwidth_loss_percent: f64,
}

/// The thresholds in ascending order. The last one lies above all sizes that were measured.
#[derive(Serialize)]
pub(super) struct Sweep {
    kind: &'static str,
    best: usize,
    thresholds: Vec<Row>,
}

impl Sweep {
    /// Evaluates the measurements at these ascending sizes. `None` if one of them is missing.
    pub(super) fn of(candidate: &CandidateResult, sizes: &[usize]) -> Option<Self> {
        let [eager, rendezvous] = Protocol::ALL.map(By::Forced);
        let ratio = |size, figure, of, to| candidate.ratios(size, (figure, of), (figure, to)).median();
        let times = |size: &usize| {
            Some([ratio(*size, Figure::PingPong, rendezvous, eager)?, ratio(*size, Figure::OneWay, eager, rendezvous)?])
        };
        let mut sweep = Self::judge(sizes, &sizes.iter().map(times).collect::<Option<Vec<_>>>()?)?;
        for row in &mut sweep.thresholds {
            let size = row.threshold;
            let medians = |figure| [eager, rendezvous].map(|by| candidate.sample(size, figure, by).median());
            [row.eager_p50_us, row.rendezvous_p50_us] = medians(Figure::PingPong);
            [row.eager_mb_s, row.rendezvous_mb_s] = medians(Figure::OneWay);
        }
        Some(sweep)
    }

    /// For each size, `times` has the time of rendezvous divided by that of eager: for a round trip, and for a stream of messages.
    fn judge(sizes: &[usize], times: &[[f64; 2]]) -> Option<Self> {
        let row = |threshold: usize| {
            let [latency_loss_percent, bandwidth_loss_percent] = [0, 1].map(|figure| {
                let chosen = |(size, time): (&usize, &[f64; 2])| {
                    if *size >= threshold { time[figure] } else { 1.0 / time[figure] }
                };
                let sum: f64 = sizes.iter().zip(times).map(|both| chosen(both).max(1.0).ln()).sum();
                (sum / sizes.len() as f64).exp_m1() * 100.0
            });
            Row { threshold, latency_loss_percent, bandwidth_loss_percent, ..Row::default() }
        };
        let thresholds: Vec<Row> = sizes.iter().copied().chain([sizes.last()? * 2]).map(row).collect();
        let cost = |row: &Row| (100.0 + row.latency_loss_percent) * (100.0 + row.bandwidth_loss_percent);
        let best = thresholds.iter().min_by(|a, b| cost(a).total_cmp(&cost(b)))?.threshold;
        Some(Self { kind: "sweep", best, thresholds })
    }

    pub(super) fn table(&self) -> String {
        let head = [
            "threshold",
            "eager us",
            "rendezvous us",
            "eager MB/s",
            "rendezvous MB/s",
            "latency loss",
            "bandwidth loss",
        ];
        let cells = |row: &Row| {
            let name =
                format!("{}{}", size_name(row.threshold), if row.threshold == self.best { " (best)" } else { "" });
            let measured = [row.eager_p50_us, row.rendezvous_p50_us, row.eager_mb_s, row.rendezvous_mb_s];
            let losses = [row.latency_loss_percent, row.bandwidth_loss_percent].map(|loss| format!("{loss:.1} %"));
            [name].into_iter().chain(measured.map(|it| it.map_or("-".to_owned(), number))).chain(losses).collect()
        };
        out::table(&head, &self.thresholds.iter().map(cells).collect::<Vec<_>>(), 1)
    }

    /// Names the best threshold, and says how to set it.
    pub(super) fn advice(&self) -> Vec<String> {
        let is_beyond = self.thresholds.last().is_some_and(|row| row.threshold == self.best);
        let more =
            if is_beyond { " or more, because rendezvous did not pay at the sizes that were measured" } else { "" };
        vec![
            "A row has the figures of messages of its size. Its losses are those of using it as the threshold: the mean".to_owned(),
            "extra time over all sizes, compared with the better protocol at each size.".to_owned(),
            format!("The best threshold is {}{more}.", size_name(self.best)),
            "Set it on both sides, because each side chooses for the messages that it sends:".to_owned(),
            format!("  let connection = ConnectionConfig::default().rendezvous_from({});", self.best),
            "  Channel::builder(address).transport(connection.clone())".to_owned(),
            "  Server::builder().transport(ListenConfig::default().connection(connection))".to_owned(),
        ]
    }

    pub(super) fn chart(&self, candidate: &CandidateResult) -> (String, Vec<Panel>) {
        let sizes: Vec<usize> = self.thresholds.iter().map(|row| row.threshold).collect();
        let panels = [Figure::PingPong, Figure::OneWay].map(|figure| {
            let mut panel = figure.panel();
            for (colour, protocol) in Protocol::ALL.into_iter().enumerate() {
                panel.add(protocol.name(), colour, false, candidate.by_size(&sizes, figure, By::Forced(protocol)));
            }
            panel
        });
        (format!("Eager and rendezvous: the best threshold is {}", size_name(self.best)), panels.into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn judge(times: &[[f64; 2]]) -> Sweep {
        Sweep::judge(&[16, 32, 64, 128][..times.len()], times).expect("there are sizes")
    }

    #[test]
    fn the_best_threshold_is_where_rendezvous_begins_to_pay() {
        let sweep = judge(&[[4.0, 2.0], [4.0, 1.0], [0.5, 0.5], [0.5, 0.25]]);
        assert_eq!(sweep.best, 64);
        let losses: Vec<f64> = sweep.thresholds.iter().map(|row| row.latency_loss_percent.round()).collect();
        assert_eq!(losses, [100.0, 41.0, 0.0, 19.0, 41.0]);
        assert!(sweep.advice().concat().contains("rendezvous_from(64)"));
    }

    #[test]
    fn one_small_gain_does_not_outweigh_larger_losses() {
        assert_eq!(judge(&[[0.9, 0.9], [2.0, 2.0], [0.5, 0.5]]).best, 64);
        assert_eq!(judge(&[[1.1, 0.3], [0.5, 0.5]]).best, 16);
        let never = judge(&[[2.0, 2.0], [1.5, 1.5]]);
        assert!(never.best == 64 && never.advice().concat().contains("64 B or more"));
    }
}

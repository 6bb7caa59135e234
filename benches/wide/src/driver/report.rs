//! The table of comparisons and its summary, in Markdown.

use measure::{number, rate_name};

/// Below this ratio of rates, ucrpc is behind.
const BEHIND: f64 = 0.9;
/// From this ratio of rates on, ucrpc is far ahead.
const FAR_AHEAD: f64 = 2.0;

const HEAD: &str =
    "| row | ours | peer | rate, ours / peer | ours, 1/s | peer, 1/s | p99, ours / peer | CPU, ours / peer |
|---|---|---|--:|--:|--:|--:|--:|
";

/// One of our sides next to the peer of its row.
pub(crate) struct Comparison {
    pub(crate) row: String,
    pub(crate) ours: String,
    pub(crate) peer: String,
    /// The figures, or the cause of the first failure on either side.
    pub(crate) outcome: Result<Ratios, String>,
}

/// Medians of all rounds. A ratio is our figure divided by the peer's in the same round.
pub(crate) struct Ratios {
    pub(crate) rate: f64,
    /// The smallest and the largest ratio of rates.
    pub(crate) range: (f64, f64),
    pub(crate) our_rate: f64,
    pub(crate) peer_rate: f64,
    pub(crate) p99: f64,
    pub(crate) cpu: f64,
}

impl Comparison {
    fn rate(&self) -> Option<f64> {
        self.outcome.as_ref().ok().map(|ratios| ratios.rate)
    }

    fn line(&self) -> String {
        let cells = match &self.outcome {
            Ok(Ratios { rate, range: (low, high), our_rate, peer_rate, p99, cpu }) => {
                let [rate, low, high, p99, cpu] = [rate, low, high, p99, cpu].map(|ratio| number(*ratio));
                let (ours, peer) = (rate_name(*our_rate), rate_name(*peer_rate));
                format!("**{rate}** ({low} to {high}) | {ours} | {peer} | {p99} | {cpu}")
            }
            Err(cause) => format!("**failed**: {} | | | |", cause.replace('|', "\\|")),
        };
        format!("| {} | {} | {} | {cells} |\n", self.row, self.ours, self.peer)
    }
}

/// Returns the table and the summary. Failures come first, and then the lowest ratios of rates.
pub(crate) fn render(comparisons: &[Comparison]) -> String {
    let mut sorted: Vec<&Comparison> = comparisons.iter().collect();
    sorted.sort_by(|a, b| a.rate().unwrap_or(-1.0).total_cmp(&b.rate().unwrap_or(-1.0)));
    let lines: String = sorted.iter().map(|comparison| comparison.line()).collect();
    format!("{HEAD}{lines}\n{}", summary(&sorted))
}

fn summary(sorted: &[&Comparison]) -> String {
    let rates = || sorted.iter().filter_map(|comparison| comparison.rate());
    let worst = sorted.iter().find_map(|it| Some(format!("{} ({}; {})", number(it.rate()?), it.row, it.ours)));
    let lines = [
        format!("comparisons: {}", sorted.len()),
        format!("failed: {}", sorted.len() - rates().count()),
        format!("below {BEHIND} of the peer's rate: {}", rates().filter(|rate| *rate < BEHIND).count()),
        format!("the worst: {}", worst.as_deref().unwrap_or("none")),
        format!("at least {FAR_AHEAD} times the peer's rate: {}", rates().filter(|rate| *rate >= FAR_AHEAD).count()),
    ];
    lines.iter().map(|line| format!("- {line}\n")).collect()
}

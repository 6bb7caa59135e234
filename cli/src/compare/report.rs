//! The results of a comparison as a table, as JSON, and as a picture.

use std::path::Path;

use measure::{
    Machine, median, number,
    plot::{Panel, Series},
    size_name,
};
use serde::Serialize;

use super::{
    Setup,
    rounds::{CandidateResult, Figure, Results, Samples},
};
use crate::{Done, out, perf::json as to_json, plot::draw as draw_panels, units::rate_name};

/// From this load average on, others use the machine.
const BUSY_MACHINE: f64 = 0.7;

/// Where and how the figures were measured.
#[derive(Serialize)]
pub(super) struct Head {
    kind: &'static str,
    #[serde(flatten)]
    machine: Machine,
    version: &'static str,
    /// The UCX that ucrpc loaded, if any.
    ucx: Option<String>,
    wait: &'static str,
    rounds: usize,
    slice_ms: u64,
}

impl Head {
    pub(super) fn new(machine: Machine, setup: &Setup, ucx: Option<String>) -> Self {
        Self {
            kind: "machine",
            machine,
            version: env!("CARGO_PKG_VERSION"),
            ucx,
            wait: setup.wait.name(),
            rounds: setup.rounds,
            slice_ms: setup.slice.as_millis() as u64,
        }
    }

    pub(super) fn print(&self, json: bool) -> Done {
        if json {
            return Ok(out::line(&to_json(self)?)?);
        }
        out::line(&self.machine.to_string())?;
        out::line(&format!(
            "ucrpc    {} with {}; {} rounds of {} ms slices, waiting {}",
            self.version,
            self.ucx(),
            self.rounds,
            self.slice_ms,
            self.wait
        ))?;
        if self.machine.load_average > BUSY_MACHINE {
            eprintln!("note: other programs use this machine, so expect noise");
        }
        Ok(())
    }

    fn ucx(&self) -> String {
        self.ucx.as_ref().map_or_else(|| "no usable UCX".to_owned(), |version| format!("UCX {version}"))
    }

    /// One line for a picture.
    fn in_short(&self) -> String {
        let Machine { cpu, cores, kernel, commit, .. } = &self.machine;
        format!("{cpu}, {cores} cores, Linux {kernel}; ucrpc {} ({commit}), {}", self.version, self.ucx())
    }
}

/// Prints the table, and what needs words.
pub(super) fn table(results: &Results) -> Done {
    let head = [
        "transport",
        "size",
        "ping-pong us",
        "baseline us",
        "ratio",
        "rpc us",
        "ratio",
        "one-way MB/s",
        "baseline MB/s",
        "ratio",
        "rpc calls/s",
    ];
    let mut rows = Vec::new();
    for candidate in &results.candidates {
        if candidate.samples.is_empty() {
            let mut row = vec![candidate.of.name.clone(), "not measured".to_owned()];
            row.resize(head.len(), "-".to_owned());
            rows.push(row);
        }
        rows.extend(results.sizes_of(candidate).map(|size| row(candidate, size)));
    }
    out::line("")?;
    out::line(out::table(&head, &rows, 2).trim_end())?;
    out::line("")?;
    for candidate in results.candidates.iter().filter(|candidate| !candidate.samples.is_empty()) {
        out::line(&format!(
            "{}: runs over {}; baseline: {}",
            candidate.of.name, candidate.transport, candidate.baseline
        ))?;
    }
    for note in notes(results) {
        out::line(&format!("note: {note}"))?;
    }
    Ok(())
}

fn row(candidate: &CandidateResult, size: usize) -> Vec<String> {
    let none = Samples::default();
    let of = |figure| candidate.samples.get(&(size, figure)).unwrap_or(&none);
    let cell = |values: &[f64]| median(values).map_or_else(|| "-".to_owned(), number);
    let ratio = |values: &[f64]| median(values).map_or_else(|| "-".to_owned(), |ratio| format!("{ratio:.2}"));
    let (ping, rpc, send, rate) = (of(Figure::PingPong), of(Figure::Rpc), of(Figure::OneWay), of(Figure::RpcRate));
    vec![
        candidate.of.name.clone(),
        size_name(size),
        cell(&ping.ours),
        cell(&ping.baseline),
        ratio(&ping.ratios),
        cell(&rpc.ours),
        ratio(&rpc.ratios),
        cell(&send.ours),
        cell(&send.baseline),
        ratio(&send.ratios),
        median(&rate.ours).map_or_else(|| "-".to_owned(), rate_name),
    ]
}

fn notes(results: &Results) -> impl Iterator<Item = &String> {
    results.candidates.iter().flat_map(|candidate| &candidate.notes).chain(&results.notes)
}

/// A line for one transport and size.
#[derive(Serialize)]
struct Line<'a> {
    kind: &'static str,
    name: &'a str,
    transport: &'a str,
    baseline: &'a str,
    size: usize,
    samples: usize,
    pingpong_p50_us: Option<f64>,
    baseline_p50_us: Option<f64>,
    pingpong_ratio: Option<f64>,
    pingpong_ratio_quartiles: Option<(f64, f64)>,
    rpc_p50_us: Option<f64>,
    /// To `baseline_p50_us`.
    rpc_ratio: Option<f64>,
    one_way_mb_s: Option<f64>,
    baseline_mb_s: Option<f64>,
    one_way_ratio: Option<f64>,
    one_way_ratio_quartiles: Option<(f64, f64)>,
    rpc_calls_s: Option<f64>,
    rpc_mb_s: Option<f64>,
}

/// Prints a line for each transport and size, and one for each note.
pub(super) fn json(results: &Results) -> Done {
    for candidate in &results.candidates {
        for size in results.sizes_of(candidate) {
            out::line(&to_json(&line(candidate, size))?)?;
        }
    }
    for note in notes(results) {
        out::line(&serde_json::json!({ "kind": "note", "text": note }).to_string())?;
    }
    Ok(())
}

fn line(candidate: &CandidateResult, size: usize) -> Line<'_> {
    let of = |figure| candidate.samples.get(&(size, figure)).cloned().unwrap_or_default();
    let (ping, rpc, send, rate) = (of(Figure::PingPong), of(Figure::Rpc), of(Figure::OneWay), of(Figure::RpcRate));
    let calls = median(&rate.ours);
    Line {
        kind: "point",
        name: &candidate.of.name,
        transport: &candidate.transport,
        baseline: &candidate.baseline,
        size,
        samples: ping.ours.len(),
        pingpong_p50_us: median(&ping.ours),
        baseline_p50_us: median(&ping.baseline),
        pingpong_ratio: median(&ping.ratios),
        pingpong_ratio_quartiles: quartiles(&ping.ratios),
        rpc_p50_us: median(&rpc.ours),
        rpc_ratio: median(&rpc.ratios),
        one_way_mb_s: median(&send.ours),
        baseline_mb_s: median(&send.baseline),
        one_way_ratio: median(&send.ratios),
        one_way_ratio_quartiles: quartiles(&send.ratios),
        rpc_calls_s: calls,
        rpc_mb_s: calls.map(|calls| calls * size as f64 / 1e6),
    }
}

/// The values that limit the lower and the upper quarter.
fn quartiles(values: &[f64]) -> Option<(f64, f64)> {
    let mut sorted = values.to_vec();
    sorted.sort_by(f64::total_cmp);
    let last = sorted.len().checked_sub(1)?;
    let at = |quarter: usize| sorted[(last * quarter + 2) / 4];
    Some((at(1), at(3)))
}

/// Draws latency on the left and throughput on the right. A baseline is dashed, in the colour of its transport.
pub(super) fn draw(file: &Path, head: &Head, results: &Results) -> Done {
    let mut latency = Panel::new("Round trip, one at a time (p50)", "us");
    let mut throughput = Panel::new("One way, as fast as possible", "MB/s");
    let by_size = |candidate: &CandidateResult, figure: Figure, baseline: bool| -> Vec<(f64, f64)> {
        let of = |size: &usize| {
            let samples = candidate.samples.get(&(*size, figure))?;
            Some((*size as f64, median(if baseline { &samples.baseline } else { &samples.ours })?))
        };
        let mut points: Vec<(f64, f64)> = results.sizes.iter().filter_map(of).collect();
        points.sort_by(|a, b| a.0.total_cmp(&b.0));
        points
    };
    for (colour, candidate) in results.candidates.iter().enumerate() {
        let baseline = if candidate.baseline.starts_with("ucx_perftest") { "ucx_perftest" } else { "bare socket" };
        for (panel, figure) in [(&mut latency, Figure::PingPong), (&mut throughput, Figure::OneWay)] {
            for (dashed, name) in
                [(false, candidate.of.name.clone()), (true, format!("{}: {baseline}", candidate.of.name))]
            {
                let points = by_size(candidate, figure, dashed);
                if !points.is_empty() {
                    panel.series.push(Series { name, colour, dashed, points });
                }
            }
        }
    }
    draw_panels(file, "ucrpc perf compare: messages of the transport", &head.in_short(), &[latency, throughput])
}

#[cfg(test)]
mod tests {
    use super::quartiles;

    #[test]
    fn quartiles_are_values_that_were_measured() {
        assert_eq!(quartiles(&[5.0, 1.0, 2.0, 4.0, 3.0]), Some((2.0, 4.0)));
        assert_eq!((quartiles(&[1.0]), quartiles(&[])), (Some((1.0, 1.0)), None));
    }
}

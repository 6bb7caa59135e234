//! The results of a comparison as a table, as JSON, and as a picture.

use std::path::Path;

use measure::{Machine, Sample, number, plot::Panel, size_name};
use serde::Serialize;
use serde_json::json;

use super::{
    results::{By, CandidateResult, Figure, Results},
    rounds::Setup,
};
use crate::{Done, out, perf::json as to_json, plot::draw as draw_panels, units::rate_name};

/// From this load average on, others use the machine.
const BUSY_MACHINE: f64 = 0.7;

/// What a column has the median of.
#[derive(Clone, Copy)]
enum Values {
    Of(Figure, By),
    /// A figure of ucrpc, divided by one of the baseline.
    Ratio(Figure, Figure),
}

impl Values {
    fn sample(self, candidate: &CandidateResult, size: usize) -> Sample {
        match self {
            Self::Of(figure, by) => candidate.sample(size, figure, by),
            Self::Ratio(figure, to) => candidate.ratios(size, (figure, By::Ucrpc), (to, By::Baseline)),
        }
    }
}

/// Each column with its heading in the table and its name in JSON.
const COLUMNS: [(&str, &str, Values); 9] = [
    ("ping-pong us", "pingpong_p50_us", Values::Of(Figure::PingPong, By::Ucrpc)),
    ("baseline us", "baseline_p50_us", Values::Of(Figure::PingPong, By::Baseline)),
    ("ratio", "pingpong_ratio", Values::Ratio(Figure::PingPong, Figure::PingPong)),
    ("rpc us", "rpc_p50_us", Values::Of(Figure::Rpc, By::Ucrpc)),
    ("ratio", "rpc_ratio", Values::Ratio(Figure::Rpc, Figure::PingPong)),
    ("one-way MB/s", "one_way_mb_s", Values::Of(Figure::OneWay, By::Ucrpc)),
    ("baseline MB/s", "baseline_mb_s", Values::Of(Figure::OneWay, By::Baseline)),
    ("ratio", "one_way_ratio", Values::Ratio(Figure::OneWay, Figure::OneWay)),
    ("rpc calls/s", "rpc_calls_s", Values::Of(Figure::RpcRate, By::Ucrpc)),
];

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
        let (Self { version, rounds, slice_ms, wait, .. }, ucx) = (self, self.ucx());
        out::line(&format!("ucrpc    {version} with {ucx}; {rounds} rounds of {slice_ms} ms slices, waiting {wait}"))?;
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
    let head = [&["transport", "size"][..], &COLUMNS.map(|column| column.0)].concat();
    let mut rows = Vec::new();
    for candidate in &results.candidates {
        if results.sizes_of(candidate).next().is_none() {
            let mut row = vec![candidate.of.name.clone(), "not measured".to_owned()];
            row.resize(head.len(), "-".to_owned());
            rows.push(row);
        }
        rows.extend(results.sizes_of(candidate).map(|size| row(candidate, size)));
    }
    out::line("")?;
    out::line(out::table(&head, &rows, 2).trim_end())?;
    out::line("")?;
    for CandidateResult { of, transport, baseline, .. } in results.candidates.iter().filter(|it| !it.cases.is_empty()) {
        out::line(&format!("{}: runs over {transport}; baseline: {baseline}", of.name))?;
    }
    for note in &results.notes {
        out::line(&format!("note: {note}"))?;
    }
    Ok(())
}

fn row(candidate: &CandidateResult, size: usize) -> Vec<String> {
    let cells = COLUMNS.map(|(_, _, values)| match (values.sample(candidate, size).median(), values) {
        (None, _) => "-".to_owned(),
        (Some(ratio), Values::Ratio(..)) => format!("{ratio:.2}"),
        (Some(rate), Values::Of(Figure::RpcRate, _)) => rate_name(rate),
        (Some(value), Values::Of(..)) => number(value),
    });
    [candidate.of.name.clone(), size_name(size)].into_iter().chain(cells).collect()
}

/// Prints a line for each transport and size, and one for each note.
pub(super) fn json(results: &Results) -> Done {
    for candidate in &results.candidates {
        for size in results.sizes_of(candidate) {
            let CandidateResult { of, transport, baseline, .. } = candidate;
            let mut line =
                json!({ "kind": "point", "name": of.name, "transport": transport, "baseline": baseline, "size": size });
            for (_, name, values) in COLUMNS {
                line[name] = json!(values.sample(candidate, size).median());
                if let Values::Ratio(..) = values {
                    line[format!("{name}_quartiles")] = json!(values.sample(candidate, size).quartiles());
                }
            }
            line["samples"] = json!(candidate.sample(size, Figure::PingPong, By::Ucrpc).count());
            line["rpc_mb_s"] = json!(line["rpc_calls_s"].as_f64().map(|calls| calls * size as f64 / 1e6));
            out::line(&line.to_string())?;
        }
    }
    Ok(results.notes.iter().try_for_each(|note| out::line(&json!({ "kind": "note", "text": note }).to_string()))?)
}

/// Draws latency on the left and throughput on the right. A baseline is dashed, in the colour of its transport.
pub(super) fn draw(file: &Path, head: &Head, results: &Results) -> Done {
    let mut latency = Panel::new("Round trip, one at a time (p50)", "us");
    let mut throughput = Panel::new("One way, as fast as possible", "MB/s");
    for (colour, candidate) in results.candidates.iter().enumerate() {
        let baseline = if candidate.baseline.starts_with("ucx_perftest") { "ucx_perftest" } else { "bare socket" };
        for (panel, figure) in [(&mut latency, Figure::PingPong), (&mut throughput, Figure::OneWay)] {
            let (name, points) = (&candidate.of.name, |by| candidate.by_size(&results.sizes, figure, by));
            panel.add(name, colour, false, points(By::Ucrpc));
            panel.add(&format!("{name}: {baseline}"), colour, true, points(By::Baseline));
        }
    }
    draw_panels(file, "ucrpc perf compare: messages of the transport", &head.in_short(), &[latency, throughput])
}

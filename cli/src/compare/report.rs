//! The results of a comparison as text, as JSON, as charts, and as a report in Markdown.

use std::{fs, path::Path};

use measure::{Machine, Sample, number, size_name};
use serde::Serialize;
use serde_json::json;

use super::{
    results::{By, CandidateResult, Figure, Results},
    rounds::Setup,
    sweep::Sweep,
};
use crate::{
    Done,
    exit::{Exit, Failure},
    measurement::{host::Facts, json as to_json},
    out,
    plot::draw as draw_panels,
    units::rate_name,
};

/// From this load average on, others use the machine.
const BUSY_MACHINE: f64 = 0.7;
/// A ratio that differs from the quotient of its row's figures by more than this factor gets a mark.
const RATIO_TOLERANCE: f64 = 1.1;
const NOISY: char = '?';
/// The files of the charts in a report.
const CHART: &str = "transports.svg";
const SWEEP_CHART: &str = "threshold.svg";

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
    /// The address of the server, if it is on another host.
    #[serde(skip_serializing_if = "Option::is_none")]
    server: Option<String>,
}

impl Head {
    pub(super) fn new(machine: Machine, setup: &Setup, ucx: Option<String>, server: Option<String>) -> Self {
        Self {
            kind: "machine",
            machine,
            version: env!("CARGO_PKG_VERSION"),
            ucx,
            wait: setup.wait.name(),
            rounds: setup.rounds,
            slice_ms: setup.slice.as_millis() as u64,
            server,
        }
    }

    fn json(&self) -> String {
        let mut line = json!(self);
        if self.server.is_some() {
            line["server_cpu"] = json!(null);
        }
        line.to_string()
    }

    fn lines(&self) -> Vec<String> {
        let (Self { version, rounds, slice_ms, wait, .. }, ucx) = (self, self.ucx());
        // Between two hosts, each has a section of its own.
        let machine =
            if self.server.is_some() { format!("command  {}", self.machine.command) } else { self.machine.to_string() };
        let last = format!("ucrpc    {version} with {ucx}; {rounds} rounds of {slice_ms} ms slices, waiting {wait}");
        machine.lines().map(str::to_owned).chain([last]).collect()
    }

    pub(super) fn print(&self, json: bool) -> Done {
        if json {
            return Ok(out::line(&self.json())?);
        }
        out::line(&self.lines().join("\n"))?;
        if self.machine.load_average > BUSY_MACHINE {
            eprintln!("note: other programs use this machine, so expect noise");
        }
        Ok(())
    }

    fn ucx(&self) -> String {
        self.ucx.as_ref().map_or_else(|| "no UCX loaded".to_owned(), |version| format!("UCX {version}"))
    }

    /// One line for a picture.
    fn in_short(&self) -> String {
        let Machine { cpu, cores, kernel, commit, .. } = &self.machine;
        format!("{cpu}, {cores} cores, Linux {kernel}; ucrpc {} ({commit}), {}", self.version, self.ucx())
    }
}

/// A part of the report.
struct Section {
    title: &'static str,
    /// The name of the chart's file.
    chart: Option<&'static str>,
    table: Option<String>,
    /// Plain text, which may come from the server.
    lines: Vec<String>,
}

fn sweep(results: &Results) -> Option<(Sweep, &CandidateResult)> {
    results.candidates.iter().find_map(|candidate| Some((Sweep::of(candidate, &results.thresholds)?, candidate)))
}

fn sections(results: &Results) -> Vec<Section> {
    let mut all = vec![transports(results)];
    if let Some(hosts) = &results.hosts {
        let title = "Rendezvous threshold";
        all.push(match sweep(results) {
            Some((sweep, _)) => {
                Section { title, chart: Some(SWEEP_CHART), table: Some(sweep.table()), lines: sweep.advice() }
            }
            None => {
                Section { title, chart: None, table: None, lines: vec!["not measured; the notes say why".to_owned()] }
            }
        });
        for (title, facts) in ["Client", "Server"].into_iter().zip(hosts) {
            let mut lines: Vec<String> = facts.iter().map(|(name, value)| format!("{name:<14} {value}")).collect();
            lines.extend(facts.is_empty().then(|| "not described; the notes say why".to_owned()));
            all.push(Section { title, chart: None, table: None, lines });
        }
    }
    all
}

/// Prints the tables, and what needs words.
pub(super) fn text(results: &Results) -> Done {
    for Section { title, table, lines, .. } in sections(results) {
        let title = results.hosts.as_ref().map(|_| format!("## {title}\n"));
        let lines = lines.iter().map(|line| out::visible(line));
        out::line(&[String::new()].into_iter().chain(title).chain(table).chain(lines).collect::<Vec<_>>().join("\n"))?;
    }
    Ok(())
}

/// Writes `report.md`, its charts, and the figures as JSON.
pub(super) fn write(folder: &Path, head: &Head, results: &Results) -> Done {
    // In an indented block, no character has a meaning for Markdown.
    let block = |lines: &[String]| lines.iter().map(|line| format!("    {}\n", out::visible(line))).collect::<String>();
    let mut parts = vec!["# ucrpc between two hosts\n".to_owned(), block(&head.lines())];
    for Section { title, chart, table, lines } in sections(results) {
        parts.push(format!("## {title}\n"));
        parts.extend(chart.map(|file| format!("![{title}]({file})\n")).into_iter().chain(table).chain([block(&lines)]));
    }
    let json = [vec![head.json()], json(results)?].concat().join("\n") + "\n";
    for (name, text) in [("report.md", parts.join("\n")), ("report.jsonl", json)] {
        let failed =
            |error| Failure::new(Exit::Failed, format!("cannot write {name} in {}: {error}", folder.display()));
        fs::write(folder.join(name), text).map_err(failed)?;
    }
    if let Some((sweep, candidate)) = sweep(results) {
        let (title, panels) = sweep.chart(candidate);
        draw_panels(
            &folder.join(SWEEP_CHART),
            &title,
            &format!("{}; {}", candidate.transport, head.in_short()),
            &panels,
        )?;
    }
    draw(&folder.join(CHART), head, results)
}

fn transports(results: &Results) -> Section {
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
    let mut lines = Vec::new();
    for CandidateResult { of, transport, baseline, .. } in results.candidates.iter().filter(|it| !it.cases.is_empty()) {
        lines.push(format!("{}: runs over {transport}; baseline: {baseline}", of.name));
    }
    if rows.iter().flatten().any(|cell| cell.ends_with(NOISY)) {
        lines.push(format!("{NOISY}: the rounds were noisy, so the median of their ratios disagrees with the row"));
    }
    lines.extend(results.notes.iter().map(|note| format!("note: {note}")));
    Section { title: "Transports", chart: Some(CHART), table: Some(out::table(&head, &rows, 2)), lines }
}

fn row(candidate: &CandidateResult, size: usize) -> Vec<String> {
    let cells = COLUMNS.map(|(_, _, values)| match (values.sample(candidate, size).median(), values) {
        (None, _) => "-".to_owned(),
        (Some(ratio), Values::Ratio(figure, to)) => {
            let median = |figure, by| candidate.sample(size, figure, by).median().unwrap_or(f64::NAN);
            ratio_cell(ratio, median(figure, By::Ucrpc) / median(to, By::Baseline))
        }
        (Some(rate), Values::Of(Figure::RpcRate, _)) => rate_name(rate),
        (Some(value), Values::Of(..)) => number(value),
    });
    [candidate.of.name.clone(), size_name(size)].into_iter().chain(cells).collect()
}

/// Marks the median of the ratios if it is far from the `quotient` of the medians, or names another winner.
fn ratio_cell(ratio: f64, quotient: f64) -> String {
    let is_near = (1.0 / RATIO_TOLERANCE..=RATIO_TOLERANCE).contains(&(ratio / quotient));
    let has_same_winner = (ratio - 1.0) * (quotient - 1.0) >= 0.0;
    if is_near && has_same_winner { format!("{ratio:.2}") } else { format!("{ratio:.2}{NOISY}") }
}

/// A line for each transport and size, for the sweep, for each host, and for each note.
pub(super) fn json(results: &Results) -> Result<Vec<String>, Failure> {
    let mut lines = Vec::new();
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
            lines.push(line.to_string());
        }
    }
    lines.extend(sweep(results).map(|(sweep, _)| to_json(&sweep)).transpose()?);
    let host = |(side, facts): (&str, &Facts)| json!({ "kind": "host", "side": side, "facts": facts }).to_string();
    lines.extend(["client", "server"].into_iter().zip(results.hosts.iter().flatten()).map(host));
    lines.extend(results.notes.iter().map(|note| json!({ "kind": "note", "text": note }).to_string()));
    Ok(lines)
}

/// Draws latency and throughput, and between two hosts the rate of calls. A baseline is dashed, in the colour of its transport.
pub(super) fn draw(file: &Path, head: &Head, results: &Results) -> Done {
    let figures = &[Figure::PingPong, Figure::OneWay, Figure::RpcRate][..if head.server.is_some() { 3 } else { 2 }];
    let mut panels: Vec<_> = figures.iter().map(|figure| figure.panel()).collect();
    for (colour, candidate) in results.candidates.iter().enumerate() {
        let baseline = if candidate.baseline.starts_with("ucx_perftest") { "ucx_perftest" } else { "bare socket" };
        for (panel, figure) in panels.iter_mut().zip(figures.iter().copied()) {
            let (name, points) = (&candidate.of.name, |by| candidate.by_size(&results.sizes, figure, by));
            panel.add(name, colour, false, points(By::Ucrpc));
            panel.add(&format!("{name}: {baseline}"), colour, true, points(By::Baseline));
        }
    }
    let subject = head.server.as_deref().unwrap_or("messages of the transport");
    draw_panels(file, &format!("ucrpc perf compare: {subject}"), &head.in_short(), &panels)
}

#[cfg(test)]
mod tests {
    use super::ratio_cell;

    #[test]
    fn a_ratio_that_contradicts_its_row_has_a_mark() {
        assert_eq!(ratio_cell(1.36, 60.0 / 46.0), "1.36");
        assert_eq!(ratio_cell(1.36, 7635.0 / 46.0), "1.36?");
        assert_eq!(ratio_cell(0.5, 0.4), "0.50?");
        assert_eq!(ratio_cell(0.98, 1.02), "0.98?");
    }
}

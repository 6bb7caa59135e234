//! The result of one measurement, as JSON, as CSV and as a row of a table.

use std::collections::BTreeMap;

use measure::{Tally, Usage};
use serde::{Deserialize, Serialize};

use super::Mode;
use crate::{
    Done,
    exit::{Exit, Failure},
    out, units,
};

/// One measurement. Times are in microseconds, CPU time in seconds. What was not measured is `null`.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct Point {
    /// `null` for `press`.
    pub(crate) mode: Option<Mode>,
    /// Bytes of payload in one direction.
    pub(crate) size: usize,
    /// Calls in flight on each connection.
    pub(crate) depth: usize,
    pub(crate) conns: usize,
    /// Calls per second that were asked for.
    pub(crate) rate: Option<f64>,
    pub(crate) seconds: f64,
    /// Calls or messages that succeeded.
    pub(crate) count: u64,
    pub(crate) errors: u64,
    /// Calls that were due but never made. The time that they waited counts in the percentiles.
    pub(crate) unsent: u64,
    /// How often each error occurred.
    pub(crate) error_texts: BTreeMap<String, u64>,
    pub(crate) calls_s: f64,
    /// 10^6 bytes of payload per second in one direction.
    pub(crate) mb_s: f64,
    pub(crate) p50_us: Option<f64>,
    pub(crate) p90_us: Option<f64>,
    pub(crate) p99_us: Option<f64>,
    pub(crate) p999_us: Option<f64>,
    pub(crate) max_us: Option<f64>,
    /// CPU time of this process, all threads.
    pub(crate) cpu_s: f64,
    /// CPU time of the server, which only `perf server` reports.
    pub(crate) server_cpu_s: Option<f64>,
    pub(crate) cpu_s_per_100k: f64,
    pub(crate) server_cpu_s_per_100k: Option<f64>,
    /// Context switches of all threads of both processes, if the server reports its own.
    pub(crate) switches_per_call: Option<f64>,
    /// What the connections run over.
    pub(crate) transport: String,
    /// Why they do not run over UCX.
    pub(crate) fallback_reason: Option<String>,
}

impl Point {
    /// The first line of CSV.
    pub(crate) const CSV_HEAD: &str = "mode,size,depth,conns,rate,seconds,count,errors,unsent,calls_s,mb_s,p50_us,p90_us,p99_us,\
        p999_us,max_us,cpu_s,server_cpu_s,cpu_s_per_100k,server_cpu_s_per_100k,transport,fallback_reason";

    /// Calculates the figures from what this process and the server have used. The caller fills in what was measured.
    pub(crate) fn new(size: usize, tally: Tally, own: Usage, server: Option<Usage>) -> Self {
        let percentile = |p| tally.percentile(p).map(|us| round(us, 3));
        let calls = tally.count as f64;
        let switches = server.filter(|server| server.switches > 0 && calls > 0.0).map(|it| it.switches + own.switches);
        Self {
            size,
            seconds: round(tally.elapsed.as_secs_f64(), 6),
            count: tally.count,
            errors: tally.errors.values().sum(),
            unsent: tally.unsent,
            calls_s: round(tally.rate(), 1),
            mb_s: round(tally.rate() * size as f64 / 1e6, 3),
            p50_us: percentile(50.0),
            p90_us: percentile(90.0),
            p99_us: percentile(99.0),
            p999_us: percentile(99.9),
            max_us: percentile(100.0),
            cpu_s: round(own.cpu.as_secs_f64(), 6),
            server_cpu_s: server.map(|server| round(server.cpu.as_secs_f64(), 6)),
            cpu_s_per_100k: round(own.cpu_per_100k(calls), 4),
            server_cpu_s_per_100k: server.map(|server| round(server.cpu_per_100k(calls), 4)),
            switches_per_call: switches.map(|switches| round(switches as f64 / calls, 4)),
            error_texts: tally.errors,
            ..Self::default()
        }
    }

    /// A line of CSV.
    pub(crate) fn csv(&self) -> String {
        let fields = serde_json::to_value(self).unwrap_or_default();
        let cell = |name| {
            let text = fields[name].as_str().unwrap_or_default();
            match name {
                "transport" | "fallback_reason" => format!("\"{}\"", text.replace('"', "\"\"")),
                _ => fields[name].as_f64().map_or_else(|| text.to_owned(), |number| number.to_string()),
            }
        };
        Self::CSV_HEAD.split(',').map(cell).collect::<Vec<_>>().join(",")
    }

    /// The table's head.
    pub(crate) fn row_head() -> String {
        let names = [
            "size", "calls/s", "MB/s", "p50 us", "p90 us", "p99 us", "p99.9 us", "max us", "cpu s", "server", "errors",
        ];
        row(names.map(str::to_owned))
    }

    /// A row of the table. CPU time is per 100,000 calls.
    pub(crate) fn row(&self) -> String {
        let cell = |value: Option<f64>| value.map_or_else(|| "-".to_owned(), units::number);
        row([
            units::size_name(self.size),
            units::rate_name(self.calls_s),
            units::number(self.mb_s),
            cell(self.p50_us),
            cell(self.p90_us),
            cell(self.p99_us),
            cell(self.p999_us),
            cell(self.max_us),
            units::number(self.cpu_s_per_100k),
            cell(self.server_cpu_s_per_100k),
            self.errors.to_string(),
        ])
    }
}

fn row(cells: [String; 11]) -> String {
    let cells: Vec<String> = cells.iter().map(|cell| format!("{cell:>9}")).collect();
    cells.join(" ")
}

pub(crate) fn round(value: f64, digits: i32) -> f64 {
    let scale = 10_f64.powi(digits);
    (value * scale).round() / scale
}

/// One line of JSON.
pub(crate) fn json(value: &impl Serialize) -> Result<String, Failure> {
    serde_json::to_string(value).map_err(|error| Failure::new(Exit::Failed, format!("cannot print JSON: {error}")))
}

/// Fails if calls failed, after their figures were printed.
pub(crate) fn judge(points: &[Point]) -> Done {
    let sum = |of: fn(&Point) -> u64| points.iter().map(of).sum::<u64>();
    let (count, errors, unsent) = (sum(|p| p.count), sum(|p| p.errors), sum(|p| p.unsent));
    if errors + unsent == 0 {
        return Ok(());
    }
    for (text, times) in points.iter().flat_map(|point| &point.error_texts) {
        eprintln!("{times} calls failed: {}", out::visible(text));
    }
    let text = format!("{count} calls succeeded, {errors} failed, {unsent} were due but never made");
    let failure = Failure::new(Exit::Bad, text);
    Err(if unsent > 0 {
        failure.hint("the server is too slow for this rate: lower --rate, or raise --depth or --conns")
    } else {
        failure
    })
}

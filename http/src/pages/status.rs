//! `/status`: whether the server is overloaded, which methods take its time, and how calls fail.

use std::{cmp::Reverse, time::Duration};

use ucrpc_rpc::server::{Activity, ErrorCounts, MethodLatency, Monitor};

use crate::{
    metrics::{LONGEST, Process, RESIDENT, code_name},
    table::{Column, Layout, Page, Table, rate, size},
};

/// From this share of its time on, requests queue up for a dispatcher.
const OVERLOADED: f64 = 0.9;

pub(super) fn page(server: &Monitor) -> Page {
    let (total, recent) = (server.activity(), server.recent_activity());
    let tables =
        vec![methods(&total, &recent), errors(&total, &recent), dispatchers(server, &recent), facts(server, &total)];
    Page { summary: summary(&recent), tables }
}

fn share(busy: Duration, recent: &Activity) -> f64 {
    (busy.as_secs_f64() / recent.time.as_secs_f64()).min(1.0)
}

fn percent(share: f64) -> String {
    format!("{:.0} %", share * 100.0)
}

fn us(time: Duration) -> String {
    if time == Duration::MAX { format!("> {} us", LONGEST.as_micros()) } else { format!("{} us", time.as_micros()) }
}

fn summary(recent: &Activity) -> Vec<String> {
    let Some(busiest) = recent.busy.iter().max().map(|busy| share(*busy, recent)) else {
        return vec![
            "load, latencies and errors are not measured: start the server with measure_latency(true)".to_owned(),
        ];
    };
    let sum = |of: fn(&MethodLatency) -> u64| rate(recent.rate(recent.methods.iter().map(of).sum()));
    let mut line = format!(
        "last {} s: {} calls/s, {} failed/s, {} refused/s; the busiest dispatcher is {} busy",
        recent.time.as_secs().max(1),
        sum(MethodLatency::count),
        sum(|method| method.failed),
        rate(recent.rate(recent.refused.values().sum())),
        percent(busiest),
    );
    if recent.waits.count() > 0 {
        let [half, most, all] = [0.5, 0.99, 1.0].map(|part| us(recent.waits.quantile(part)));
        line += &format!("; requests waited for their dispatcher up to {half} (p50), {most} (p99), {all} (all)");
    }
    let advice =
        "overloaded: callers wait longer than the latencies below say. /connections lists the busiest clients first";
    std::iter::once(line).chain((busiest >= OVERLOADED).then(|| advice.to_owned())).collect()
}

/// As in brpc, `count` and `error` are all since the start, and the rest is recent.
fn methods(total: &Activity, recent: &Activity) -> Table {
    let mut methods: Vec<_> = total.methods.iter().map(|all| (all, recent.method(all.service, all.method))).collect();
    methods.sort_by_key(|(all, now)| Reverse((now.map(|now| now.total), all.total)));
    let row = |(all, now): (&MethodLatency, Option<&MethodLatency>)| {
        let mut row = vec![format!("{}/{}", all.service, all.method), all.count().to_string(), all.failed.to_string()];
        let quantile = |part| now.map(|now| us(now.quantile(part))).unwrap_or_default();
        row.extend([0.5, 0.9, 0.99, 0.999, 0.9999, 1.0].map(quantile));
        row.extend(now.map_or([0, 0], |now| [now.count(), now.failed]).map(|count| rate(recent.rate(count))));
        row.push(format!("{} ms", now.map_or(0, |now| now.total.as_millis())));
        row
    };
    let columns = &[
        Column::Text("method"),
        Column::Number("count"),
        Column::Number("error"),
        Column::Number("latency_50"),
        Column::Number("latency_90"),
        Column::Number("latency_99"),
        Column::Number("latency_999"),
        Column::Number("latency_9999"),
        Column::Number("max_latency"),
        Column::Number("qps"),
        Column::Number("eps"),
        Column::Number("time_spent"),
    ];
    Table { layout: Layout::Blocks, columns, rows: methods.into_iter().map(row).collect() }
}

fn errors(total: &Activity, recent: &Activity) -> Table {
    let mut rows = Vec::new();
    let mut add = |of: &str, all: &ErrorCounts, now: Option<&ErrorCounts>| {
        for (code, count) in all {
            let now = now.and_then(|now| now.get(code)).copied().unwrap_or_default();
            let meaning = code.filter(|code| code.name().is_some()).map(|code| code.to_string()).unwrap_or_default();
            let row = vec![code_name(*code), meaning, of.to_owned(), now.to_string(), count.to_string()];
            rows.push((Reverse((now, *count)), row));
        }
    };
    add("the server, before a handler", &total.refused, Some(&recent.refused));
    for all in &total.methods {
        let now = recent.method(all.service, all.method).map(|now| &now.errors);
        add(&format!("{}/{}", all.service, all.method), &all.errors, now);
    }
    rows.sort();
    let columns = &[
        Column::Text("error"),
        Column::Text("meaning"),
        Column::Text("from"),
        Column::Number("recent"),
        Column::Number("in all"),
    ];
    Table { layout: Layout::Columns, columns, rows: rows.into_iter().map(|(_, row)| row).collect() }
}

fn dispatchers(server: &Monitor, recent: &Activity) -> Table {
    let rows = server.dispatchers().iter().zip(&recent.busy).map(|(dispatcher, busy)| {
        vec![dispatcher.name().to_owned(), percent(share(*busy, recent)), dispatcher.stats().connections.to_string()]
    });
    let columns = &[Column::Text("dispatcher"), Column::Number("busy"), Column::Number("connections")];
    Table { layout: Layout::Columns, columns, rows: rows.collect() }
}

fn facts(server: &Monitor, total: &Activity) -> Table {
    let fact = |name: &str, value: String, help: &str| vec![name.to_owned(), value, help.trim().to_owned()];
    let up = total.time.as_secs();
    let up = format!("{} d {:02}:{:02}:{:02}", up / 86_400, up / 3600 % 24, up / 60 % 60, up % 60);
    let mut rows = vec![
        fact("version", concat!("ucrpc ", env!("CARGO_PKG_VERSION")).to_owned(), ""),
        fact("ready", server.is_ready().to_string(), "Whether clients should use the server."),
        fact("uptime", up, "Time since the server started."),
    ];
    if let Some(process) = Process::read() {
        rows.push(fact("memory", size(process.resident_bytes as u64), RESIDENT));
        let descriptors = format!("{} of {}", process.open_fds, process.max_fds);
        rows.push(fact("descriptors", descriptors, "Open descriptors of the process, and their limit."));
    }
    rows.extend(server.stats().named().map(|(name, help, value)| fact(name, value.to_string(), help)));
    let columns = &[Column::Text("name"), Column::Number("value"), Column::Text("meaning")];
    Table { layout: Layout::Lines(": "), columns, rows }
}

//! `/status`: whether the server is overloaded, which methods take its time, and how calls fail.

use std::{cmp::Reverse, time::Duration};

use ucrpc_rpc::{
    Code,
    server::{Activity, ErrorCounts, MethodLatency, Monitor, ServerStats},
};
use ucrpc_transport::__private::HeldBytes;

use super::connections::remote;
use crate::{
    metrics::{LONGEST, Process, RESIDENT, StreamingMethods, code_name, declared_streams},
    outcomes,
    table::{Column, Layout, Page, Table, View},
    units::{self, percent, rate, size},
};

/// From this share of its time on, requests queue up for a dispatcher.
const OVERLOADED: f64 = 0.9;

/// From this share of errors on, a method is in trouble. `monitoring/alerts.yml` has the same share and the same answers.
const FAILING: f64 = 0.05;
/// These errors are ordinary answers of a healthy method, unless it has given nothing else in `ALWAYS` calls.
const ANSWERS: [&str; 7] =
    ["ENOENT", "EEXIST", "EINVAL", "ECANCELED", "ABORTED", "FAILED_PRECONDITION", "OUT_OF_RANGE"];
const ALWAYS: u64 = 10;

/// The most failing methods, and the most silent clients, that get a line above the tables.
const LINES: usize = 5;

pub(super) fn page(server: &Monitor, view: View) -> Page {
    let (total, recent) = (server.activity(), server.recent_activity());
    let streaming = declared_streams(server);
    let tables = vec![
        methods(&total, &recent, &streaming, view),
        errors(&total, &recent, view),
        dispatchers(server, &recent, view),
        facts(server, &total, view),
    ];
    Page { summary: summary(&recent), troubles: troubles(server, &total, &recent, &streaming), tables }
}

fn share(busy: Duration, recent: &Activity) -> f64 {
    (busy.as_secs_f64() / recent.time.as_secs_f64()).min(1.0)
}

fn time(time: Duration, view: View) -> String {
    if time == Duration::MAX { format!("> {}", view.time(LONGEST)) } else { view.time(time) }
}

/// The share of a method's calls that fail, and their most frequent error, if the method is in trouble.
fn failing(all: &MethodLatency, recent: &Activity, streaming: &StreamingMethods) -> Option<(f64, String)> {
    // A method that has never succeeded stays in trouble when its callers pause.
    let calls = recent.method(all.service, all.method).or((all.succeeded == 0).then_some(all))?;
    // A subscription has no other regular end than that its reader leaves.
    let is_stream = streaming.contains(&(all.service, all.method));
    let has_been_left = is_stream && all.errors.contains_key(&Some(Code::ECANCELED));
    let never_works = all.succeeded == 0 && !has_been_left && all.failed >= ALWAYS;
    let faults = calls.errors.iter().filter(|(code, _)| never_works || !ANSWERS.contains(&&*code_name(**code)));
    let share = faults.clone().map(|(_, count)| count).sum::<u64>() as f64 / calls.count() as f64;
    let (code, _) = faults.max_by_key(|(_, count)| **count)?;
    (share > FAILING).then(|| (share.min(1.0), code_name(*code)))
}

fn troubles(server: &Monitor, total: &Activity, recent: &Activity, streaming: &StreamingMethods) -> Vec<String> {
    let mut lines = Vec::new();
    if !server.is_ready() {
        lines.push("not ready: the health check tells clients to stay away".to_owned());
    }
    if let Some(error) = server.tls().and_then(|tls| tls.renewal_error) {
        lines.push(format!("the certificate was not renewed: {}", error.replace(char::is_control, " ")));
    }
    if recent.busy.iter().any(|busy| share(*busy, recent) >= OVERLOADED) {
        let advice = "callers wait longer than the latencies below say. /connections lists the busiest clients first";
        lines.push(format!("overloaded: {advice}"));
    }
    let ServerStats { workers, queued, .. } = server.stats();
    if workers > 0 && queued > workers {
        lines.push(format!(
            "{queued} calls of slow methods wait for one of {workers} workers, or for a place within a limit"
        ));
    }
    let refused = recent.refused.values().sum::<u64>() as f64;
    let refused = refused / (refused + recent.methods.iter().map(MethodLatency::count).sum::<u64>() as f64);
    if let Some((code, _)) = recent.refused.iter().max_by_key(|(_, count)| **count).filter(|_| refused > FAILING) {
        lines.push(format!("{} of the calls are refused, mostly with {}", percent(refused), code_name(*code)));
    }
    let mut methods: Vec<_> =
        total.methods.iter().filter_map(|all| Some((all, failing(all, recent, streaming)?))).collect();
    methods.sort_by(|(_, (one, _)), (_, (other, _))| other.total_cmp(one));
    lines.extend(methods.iter().take(LINES).map(|(all, (share, code))| {
        format!("{} of the calls of {}/{} fail, mostly with {code}", percent(*share), all.service, all.method)
    }));
    lines.extend((methods.len() > LINES).then(|| format!("{} more methods fail", methods.len() - LINES)));
    lines.extend(silent_clients(recent));
    lines
}

/// Names the clients that are paused or unreachable. Those that hold most memory come first.
fn silent_clients(recent: &Activity) -> Vec<String> {
    let connections = recent.clients.iter().map(|client| &client.connection);
    let mut silent: Vec<_> = connections.filter_map(|it| Some((it.info()?, HeldBytes::of(it)?))).collect();
    let total = |held: &HeldBytes| held.outgoing + held.incoming.unwrap_or(0);
    silent.sort_by_key(|(_, held)| Reverse(total(held)));
    let (named, others) = silent.split_at(silent.len().min(LINES));

    let mut lines = Vec::new();
    for (info, held) in named {
        let requests = held.incoming.map(|bytes| format!(" and {} of requests", size(bytes))).unwrap_or_default();
        lines.push(format!(
            "the client on {} is silent, and holds {} of responses{requests}",
            remote(info),
            size(held.outgoing)
        ));
    }
    if !others.is_empty() {
        let bytes = others.iter().map(|(_, held)| total(held)).sum();
        lines.push(format!("{} more connections are silent, and hold {}", others.len(), size(bytes)));
    }
    lines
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
        let [half, most, all] = [0.5, 0.99, 1.0].map(|part| time(recent.waits.quantile(part), View::Html));
        line += &format!("; requests waited for their dispatcher up to {half} (p50), {most} (p99), {all} (all)");
    }
    vec![line]
}

/// These are brpc's names. As there, `count` and `error` are all since the start, and the rest is recent.
const METHODS_AS_TEXT: &[Column] = &[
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

const METHODS_AS_HTML: &[Column] = &[
    Column::Trouble("trouble"),
    Column::Text("method"),
    Column::Number("calls in all"),
    Column::Number("failed in all"),
    Column::Number("median"),
    Column::Number("p90"),
    Column::Number("p99"),
    Column::Number("p99.9"),
    Column::Number("p99.99"),
    Column::Number("longest"),
    Column::Number("calls/s"),
    Column::Number("failed/s"),
    Column::Number("time spent"),
];

fn methods(total: &Activity, recent: &Activity, streaming: &StreamingMethods, view: View) -> Table {
    let is_html = view == View::Html;
    let mut methods: Vec<_> = total.methods.iter().map(|all| (all, recent.method(all.service, all.method))).collect();
    methods.sort_by_cached_key(|(all, now)| {
        Reverse((is_html && failing(all, recent, streaming).is_some(), now.map(|now| now.total), all.total))
    });
    let row = |(all, now): (&MethodLatency, Option<&MethodLatency>)| {
        let trouble =
            || failing(all, recent, streaming).map(|(share, _)| format!("{} fail", percent(share))).unwrap_or_default();
        let mut row = Vec::from_iter(is_html.then(trouble));
        row.extend([format!("{}/{}", all.service, all.method), view.count(all.count()), view.count(all.failed)]);
        let quantile = |part| now.map(|now| time(now.quantile(part), view)).unwrap_or_default();
        row.extend([0.5, 0.9, 0.99, 0.999, 0.9999, 1.0].map(quantile));
        row.extend(now.map_or([0, 0], |now| [now.count(), now.failed]).map(|count| rate(recent.rate(count))));
        let spent = now.map_or(Duration::ZERO, |now| now.total);
        row.push(if is_html { units::time(spent) } else { format!("{} ms", spent.as_millis()) });
        row
    };
    let columns = if is_html { METHODS_AS_HTML } else { METHODS_AS_TEXT };
    Table { layout: Layout::Blocks, columns, rows: methods.into_iter().map(row).collect() }
}

fn meaning(code: Code) -> Option<String> {
    code.name().map(|_| code.to_string()).or_else(|| outcomes::grpc_name(code).map(outcomes::in_words))
}

fn errors(total: &Activity, recent: &Activity, view: View) -> Table {
    let mut rows = Vec::new();
    let mut add = |of: &str, all: &ErrorCounts, now: Option<&ErrorCounts>| {
        for (code, count) in all {
            let now = now.and_then(|now| now.get(code)).copied().unwrap_or_default();
            let meaning = code.and_then(meaning).unwrap_or_default();
            let row = vec![code_name(*code), meaning, of.to_owned(), view.count(now), view.count(*count)];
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

fn dispatchers(server: &Monitor, recent: &Activity, view: View) -> Table {
    let first = usize::from(view == View::Text);
    let rows = server.dispatchers().iter().zip(&recent.busy).map(|(dispatcher, busy)| {
        let (share, connections) = (share(*busy, recent), dispatcher.stats().connections);
        let trouble = if share >= OVERLOADED { "overloaded" } else { "" };
        vec![trouble.to_owned(), dispatcher.name().to_owned(), percent(share), view.count(connections)].split_off(first)
    });
    let columns = &[
        Column::Trouble("trouble"),
        Column::Text("dispatcher"),
        Column::Number("busy"),
        Column::Number("connections"),
    ];
    Table { layout: Layout::Columns, columns: &columns[first..], rows: rows.collect() }
}

fn facts(server: &Monitor, total: &Activity, view: View) -> Table {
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
    rows.extend(crate::metrics::server_stats(server).named().map(|(name, help, value)| {
        fact(name, if view == View::Html && name.ends_with("bytes") { size(value) } else { view.count(value) }, help)
    }));
    let columns = &[Column::Text("name"), Column::Number("value"), Column::Text("meaning")];
    Table { layout: Layout::Lines(": "), columns, rows }
}

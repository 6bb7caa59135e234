//! Metrics under the names of brpc's `/brpc_metrics`, so that a team's dashboards go on working.

use std::{collections::BTreeSet, time::Duration};

use prometheus::proto::MetricType::{COUNTER, GAUGE};
use ucrpc_rpc::server::{Activity, MethodLatency, Monitor};

use super::{
    family::{Family, LONGEST},
    process::Process,
};

/// brpc's defaults.
const QUANTILES: [f64; 6] = [0.8, 0.9, 0.99, 0.999, 0.9999, 1.0];

fn gauge(prefix: &str, (name, help, value): (&str, &'static str, f64)) -> Family {
    Family::single(format!("{prefix}_{name}"), help, GAUGE, value)
}

/// The names contain the server's `port`.
pub(super) fn collect(server: &Monitor, port: u16) -> Vec<Family> {
    let (total, recent, prefix) = (server.activity(), server.recent_activity(), format!("rpc_server_{port}"));
    let of_server = [
        ("concurrency", "Running calls.", server.stats().running as f64),
        ("error", "Calls that got no handler.", total.refused.values().sum::<u64>() as f64),
        ("eps", "Such calls per second.", recent.rate(recent.refused.values().sum())),
        ("uptime", "Seconds since the server started.", total.time.as_secs_f64()),
    ];
    let mut all = Vec::from(of_server.map(|fact| gauge(&prefix, fact)));
    if let Some(process) = Process::read() {
        let of_process = [
            ("memory_resident", "Bytes.", process.resident_bytes),
            ("memory_virtual", "Bytes.", process.virtual_bytes),
            ("fd_count", "Open descriptors.", process.open_fds),
            ("thread_count", "Threads.", process.threads),
        ];
        all.extend(of_process.map(|fact| gauge("process", fact)));
    }
    for method in &total.methods {
        let name = underscored(&format!("{prefix}_{}.{}", method.service, method.method));
        all.extend(of_method(&name, method, &recent));
    }
    // The errors of `Get` and the calls of `GetError` have one name, and Prometheus refuses a name that comes twice.
    let mut seen = BTreeSet::new();
    all.retain(|family| seen.insert(family.0.name().to_owned()));
    all
}

/// brpc does not count failed calls as calls.
///
/// brpc declares the latencies as a summary, but Prometheus's parser `expfmt` refuses a summary with `quantile="avg"`. A gauge and
/// two counters give the same series.
fn of_method(name: &str, total: &MethodLatency, recent: &Activity) -> [Family; 6] {
    let now = recent.method(total.service, total.method);
    let us = |time: Duration| time.as_micros() as f64;
    let quantiles = QUANTILES.map(|part| (part.to_string(), now.map(|now| us(now.quantile(part).min(LONGEST)))));
    let mean = ("avg".to_owned(), now.map(|now| (us(now.total) / now.count().max(1) as f64).round()));
    let mut latency = Family::new(name.to_owned(), "Recent latency in microseconds.", GAUGE);
    for (quantile, value) in quantiles.into_iter().chain([mean]) {
        latency.add(vec![("quantile", quantile)], value.unwrap_or(0.0));
    }
    [
        latency,
        Family::single(format!("{name}_sum"), "Microseconds that calls have taken.", COUNTER, us(total.total)),
        Family::single(format!("{name}_count"), "Successful calls.", COUNTER, total.succeeded as f64),
        gauge(name, ("qps", "Successful calls per second.", recent.rate(now.map_or(0, |now| now.succeeded)))),
        gauge(name, ("error", "Failed calls.", total.failed as f64)),
        gauge(name, ("eps", "Failed calls per second.", recent.rate(now.map_or(0, |now| now.failed)))),
    ]
}

/// Writes a name as brpc does: in lower case, with `_` between words. A run of capitals begins one word.
fn underscored(name: &str) -> String {
    let (mut words, mut after_capital) = (String::new(), false);
    for c in name.chars() {
        let separates = !c.is_ascii_alphanumeric() || (c.is_ascii_uppercase() && !after_capital);
        if separates && !words.ends_with('_') {
            words.push('_');
        }
        words.extend(c.is_ascii_alphanumeric().then(|| c.to_ascii_lowercase()));
        after_capital = c.is_ascii_uppercase();
    }
    words
}

#[cfg(test)]
mod tests {
    #[test]
    fn names_are_written_as_brpc_does() {
        for (name, written) in [
            ("example.EchoService.Echo", "example_echo_service_echo"),
            ("kv.v2.KVStore.GetV2_Row", "kv_v2_kvstore_get_v2_row"),
            ("a\"{ä}\n b", "a_b"),
        ] {
            assert_eq!(super::underscored(name), written);
        }
    }
}

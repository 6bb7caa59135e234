//! The server's metrics, in the text format of Prometheus and for people.

mod brpc;
mod family;
mod process;

use std::{
    collections::{BTreeMap, BTreeSet, HashSet},
    panic::{AssertUnwindSafe, catch_unwind},
    time::{Duration, Instant},
};

use bytes::Bytes;
use prometheus::proto::MetricType::{COUNTER, GAUGE, HISTOGRAM};
use ucrpc_rpc::{
    Channel, Code,
    client::ServerState,
    server::{Activity, Monitor, ServerStats},
};
use ucrpc_transport::__private::Mutex;
use ucrpc_transport::{__private::HeldBytes, Pool, log};

use self::family::{Family, Labels, and, family};
pub(crate) use self::{
    family::LONGEST,
    process::{Process, RESIDENT},
};
use crate::table::{Column, Layout, Page, Table};

/// Prometheus 3 refuses answers without it.
pub(crate) const CONTENT_TYPE: &str = "text/plain; version=0.0.4; charset=utf-8";

/// The values that go up and down. All others count.
const GAUGES: [&str; 23] = [
    "busy_workers",
    "cached_bytes",
    "connections",
    "handshakes",
    "kept_bytes",
    "listeners",
    "pinned_bytes",
    "pinned_free_bytes",
    "queued",
    "running",
    "running_bytes",
    "sources",
    "side_connections",
    "tasks",
    "timers",
    "ucx_endpoints",
    "ucx_held",
    "ucx_inflight",
    "ucx_stuck_transfers",
    "ucx_parked_workers",
    "ucx_worker_bytes",
    "unread_bytes",
    "workers",
];

/// A key of [`ErrorCounts`](ucrpc_rpc::server::ErrorCounts) as text.
pub(crate) fn code_name(code: Option<Code>) -> String {
    let Some(code) = code else { return "_OTHER".to_owned() };
    code.name().or(crate::outcomes::grpc_name(code)).map_or_else(|| code.to_wire().to_string(), str::to_owned)
}

/// A counter of a statistics structure, by its field's name.
fn field(prefix: &str, name: &str, help: &'static str) -> Family {
    // Only the sums of `ServerStats` are gauges there.
    if GAUGES.contains(&name) && (prefix, name) != ("server", "connections") {
        family(&format!("{prefix}_{name}"), help, GAUGE)
    } else {
        family(&format!("{prefix}_{name}_total"), help, COUNTER)
    }
}

fn collect(server: &Monitor, channels: &[(String, Channel)]) -> Vec<Family> {
    let build = [(vec![("version", env!("CARGO_PKG_VERSION").to_owned())], 1)];
    let mut all = vec![
        family("build_info", "The version of ucrpc.", GAUGE).with(build),
        family("server_ready", "Whether clients should use the server.", GAUGE)
            .with([(Labels::new(), server.is_ready().into())]),
    ];
    for (name, help, value) in server_stats(server).named() {
        all.push(field("server", name, help).with([(Labels::new(), value)]));
    }
    connections(server, &mut all);
    all.extend(traffic(server));
    let fallbacks = server.fallbacks().into_iter().map(|(reason, count)| (vec![("reason", reason.to_owned())], count));
    let help = "Clients that got TCP although they had asked for something faster.";
    all.push(family("fallbacks_total", help, COUNTER).with(fallbacks));
    tls(server, &mut all);
    dispatchers(server, &mut all);
    let activity = server.activity();
    load(&activity, &mut all);
    calls(&activity, &mut all);
    all.push(streaming_methods(server, &activity));
    all.extend(of_channels(channels));
    all.extend(Process::read().into_iter().flat_map(Process::families));
    all
}

/// The counters of the channels that the server shows. Channels with the same name are added up.
fn of_channels(channels: &[(String, Channel)]) -> impl Iterator<Item = Family> {
    let mut all = BTreeMap::<_, BTreeMap<_, u64>>::new();
    for (channel_name, channel) in channels {
        let help = "Whether the latest look for servers gave no list that the channel could take.";
        let stats = channel.stats();
        let gauges = [
            ("list_failing", help, channel.resolve_error().is_some().into()),
            ("servers_down", "Servers to which the channel cannot open a connection.", servers_down(channel)),
        ];
        for (name, help, value) in stats.named().chain(gauges) {
            *all.entry((name, help)).or_default().entry(channel_name.clone()).or_default() += value;
        }
    }
    all.into_iter().map(|((name, help), values)| {
        let family = match name {
            "in_flight" | "list_failing" | "servers_down" => family(&format!("channel_{name}"), help, GAUGE),
            _ => field("channel", name, help),
        };
        family.with(values.into_iter().map(|(channel, value)| (vec![("channel", channel)], value)))
    })
}

/// Counts each address once, and only if none of its connections is open.
fn servers_down(channel: &Channel) -> u64 {
    let health = channel.health();
    let addresses =
        |state| -> HashSet<_> { health.iter().filter(|it| it.state == state).map(|it| &it.address).collect() };
    addresses(ServerState::Down).difference(&addresses(ServerState::Open)).count() as u64
}

/// Adds the responses that the transport holds. That takes a look at each connection, which is too slow for [`Monitor::stats`].
pub(crate) fn server_stats(server: &Monitor) -> ServerStats {
    let mut stats = server.stats();
    stats.unread_bytes += server.connections().iter().map(HeldBytes::outgoing).sum::<u64>();
    stats
}

fn tls(server: &Monitor, all: &mut Vec<Family>) {
    let Some(stats) = server.tls() else { return };
    let results = [("ok", stats.accepted), ("failed", stats.failed), ("no_tls", stats.plain)];
    let results = results.map(|(result, count)| (vec![("result", result.to_owned())], count));
    all.push(family("tls_handshakes_total", "TLS handshakes of clients, by how they ended.", COUNTER).with(results));
    let (help, fails) = ("1 while a changed file for TLS cannot be used.", u64::from(stats.renewal_error.is_some()));
    all.push(family("tls_renewal_failing", help, GAUGE).with([(Labels::new(), fails)]));
    if let Some(at) = stats.expires.and_then(|at| at.duration_since(std::time::UNIX_EPOCH).ok()) {
        let help = "When the server's certificate expires, in seconds since 1970.";
        all.push(family("tls_certificate_expires_seconds", help, GAUGE).with([(Labels::new(), at.as_secs())]));
    }
    if let Some(time) = stats.lifetime {
        let help = "The whole period of validity of the server's certificate.";
        all.push(family("tls_certificate_lifetime_seconds", help, GAUGE).with([(Labels::new(), time.as_secs())]));
    }
}

fn connections(server: &Monitor, all: &mut Vec<Family>) {
    let (mut open, mut stalled) = (BTreeMap::new(), BTreeMap::new());
    for connection in server.connections() {
        let Some(info) = connection.info() else { continue };
        *open.entry((info.transport.label(), info.framing.unwrap_or("ucrpc"))).or_default() += 1;
        if let Some(stall) = connection.stalled() {
            *stalled.entry(stall.to_string()).or_default() += 1;
        }
    }
    let labels = |(transport, protocol): (&str, &str)| {
        vec![("transport", transport.to_owned()), ("protocol", protocol.to_owned())]
    };
    let open = open.into_iter().map(|(key, count)| (labels(key), count));
    all.push(family("connections", "Open connections of clients.", GAUGE).with(open));
    let stalled = stalled.into_iter().map(|(reason, count)| (vec![("reason", reason)], count));
    all.push(family("stalled_connections", "Connections on which data waits and nothing moves.", GAUGE).with(stalled));
}

fn traffic(server: &Monitor) -> [Family; 2] {
    let mut received = family("server_received_bytes_total", "Bytes from clients, in all protocols.", COUNTER);
    let mut sent = family("server_sent_bytes_total", "Bytes to clients, in all protocols.", COUNTER);
    for (transport, bytes) in server.traffic() {
        received.add(vec![("transport", transport.to_owned())], bytes.0 as f64);
        sent.add(vec![("transport", transport.to_owned())], bytes.1 as f64);
    }
    [received, sent]
}

fn dispatchers(server: &Monitor, all: &mut Vec<Family>) {
    let first = all.len();
    for (number, dispatcher) in server.dispatchers().iter().enumerate() {
        for (at, (name, help, value)) in dispatcher.stats().named().enumerate() {
            if number == 0 {
                all.push(field("dispatcher", name, help));
            }
            all[first + at].add(vec![("dispatcher", number.to_string())], value as f64);
        }
    }
    let pools = || ucrpc_transport::__private::pools(server.dispatchers()).map(Pool::stats);
    let (receive, send) = (pools().map(|pool| pool.receive_in_use).sum(), pools().map(|pool| pool.send_in_use).sum());
    let lent = [("receive", receive), ("send", send)].map(|(to, bytes)| (vec![("purpose", to.to_owned())], bytes));
    all.push(family("pool_bytes", "Buffers for large messages that are in use.", GAUGE).with(lent));
    for (name, help, value) in ucrpc_transport::MemoryStats::now().named() {
        all.push(field("memory", name, help).with([(Labels::new(), value)]));
    }
}

fn load(activity: &Activity, all: &mut Vec<Family>) {
    if activity.busy.is_empty() {
        return;
    }
    let help = "Time in which the dispatcher worked or was blocked. Spinning does not count.";
    let mut busy = family("dispatcher_busy_seconds_total", help, COUNTER);
    for (number, time) in activity.busy.iter().enumerate() {
        busy.add(vec![("dispatcher", number.to_string())], time.as_secs_f64());
    }
    let help = "Time from the dispatcher's last look before a request arrived to the start of its handler.";
    let mut waits = family("server_call_wait_seconds", help, HISTOGRAM);
    waits.add_histogram(Labels::new(), &activity.waits);
    all.extend([busy, waits]);
}

fn calls(activity: &Activity, all: &mut Vec<Family>) {
    let mut calls = family("server_calls_total", "Calls that have ended, by their code.", COUNTER);
    let mut errors = family("server_call_errors_total", "Calls that ended with an error.", COUNTER);
    let help = "Time from the start of a call's handler to its result.";
    let mut durations = family("server_call_duration_seconds", help, HISTOGRAM);
    let help = "Time from the start of a call's handler to the first message of the stream that it returns.";
    let mut first_messages = family("server_first_message_seconds", help, HISTOGRAM);
    for method in &activity.methods {
        let labels = vec![("service", method.service.to_owned()), ("method", method.method.to_owned())];
        let mut codes = method.errors.clone();
        *codes.entry(Some(Code::OK)).or_default() += method.succeeded;
        codes.into_iter().for_each(|(code, count)| calls.add(and(&labels, "code", code_name(code)), count as f64));
        errors.add(labels.clone(), method.failed as f64);
        if method.first_messages.count() > 0 {
            first_messages.add_histogram(labels.clone(), &method.first_messages);
        }
        durations.add_histogram(labels, &method.durations);
    }
    let refused = activity.refused.iter().map(|(code, count)| (vec![("code", code_name(*code))], *count));
    let refused = family("server_refused_total", "Calls that got no handler, by their code.", COUNTER).with(refused);
    all.extend([calls, errors, refused, durations, first_messages]);
}

/// The names of the services and methods that return a stream.
pub(crate) type StreamingMethods = BTreeSet<(&'static str, &'static str)>;

pub(crate) fn declared_streams(server: &Monitor) -> StreamingMethods {
    let mut streaming = BTreeSet::new();
    for service in server.services().map(|service| service.descriptor()) {
        let methods = service.methods.iter().filter(|method| method.server_streaming);
        streaming.extend(methods.map(|method| (service.name, method.name)));
    }
    streaming
}

/// The methods that have had calls and return a stream. Alerts need them, because a subscription usually ends by being cancelled.
fn streaming_methods(server: &Monitor, activity: &Activity) -> Family {
    let streaming = declared_streams(server);
    let called = activity.methods.iter().filter(|method| streaming.contains(&(method.service, method.method)));
    let labels =
        called.map(|method| vec![("service", method.service.to_owned()), ("method", method.method.to_owned())]);
    family("server_method_streams", "1 for a method that returns a stream.", GAUGE).with(labels.map(|of| (of, 1)))
}

/// How long clients share the same answer, so that many of them at once cost little.
pub(crate) const FRESH: Duration = Duration::from_millis(100);

/// Whose names the metrics have.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Names {
    Ucrpc,
    /// Those of a brpc server on this port.
    Brpc(u16),
}

/// The latest texts for Prometheus, and when they were written.
#[derive(Default)]
pub(crate) struct Latest {
    texts: Mutex<BTreeMap<Names, (Instant, Bytes)>>,
    appendices: Mutex<Vec<Appendix>>,
}

/// Writes a program's own metrics into an empty text.
type Appendix = Box<dyn Fn(&mut String) + Send>;

impl Latest {
    pub(crate) fn add_appendix(&self, appendix: Appendix) {
        self.appendices.lock().push(appendix);
    }

    fn append_to(&self, text: &mut String) {
        for write in self.appendices.lock().iter() {
            let mut own = String::new();
            if catch_unwind(AssertUnwindSafe(|| write(&mut own))).is_err() {
                log!(warn, "a function of `Http::metrics` has panicked, so /metrics lacks its metrics");
                continue;
            }
            text.push_str(&own);
            if !text.ends_with('\n') {
                text.push('\n');
            }
        }
    }

    pub(crate) fn get(&self, server: &Monitor, channels: &[(String, Channel)], names: Names) -> Bytes {
        let write = || {
            let began = Instant::now();
            let mut text = prometheus(server, channels, names);
            if names == Names::Ucrpc {
                self.append_to(&mut text);
            }
            (began, text.into())
        };

        let mut latest = self.texts.lock();
        latest.retain(|_, (at, _)| at.elapsed() < FRESH);
        latest.entry(names).or_insert_with(write).1.clone()
    }
}

/// All metrics, for Prometheus.
fn prometheus(server: &Monitor, channels: &[(String, Channel)], names: Names) -> String {
    let families = match names {
        Names::Ucrpc => collect(server, channels),
        Names::Brpc(port) => brpc::collect(server, port),
    };
    families.iter().map(Family::text).collect()
}

/// The metrics whose names match a pattern, one a line as in brpc.
pub(crate) fn vars(server: &Monitor, channels: &[(String, Channel)], patterns: &str) -> Page {
    let mut rows = Vec::new();
    for family in collect(server, channels) {
        if patterns.split(';').any(|pattern| matches(pattern, family.0.name())) {
            let text = family.text();
            let samples = text.lines().filter(|line| !line.starts_with('#')).filter_map(|line| line.rsplit_once(' '));
            // Once is enough for the buckets of a histogram.
            let helps = std::iter::once(family.0.help()).chain(std::iter::repeat(""));
            rows.extend(samples.zip(helps).map(|((name, value), help)| [name, value, help].map(str::to_owned).into()));
        }
    }
    let columns = &[Column::Text("name"), Column::Number("value"), Column::Text("meaning")];
    Page { tables: vec![Table { layout: Layout::Lines(" : "), columns, rows }], ..Page::default() }
}

/// Whether a name matches a pattern, in which `*` stands for any text.
fn matches(pattern: &str, name: &str) -> bool {
    let Some((begin, rest)) = pattern.split_once('*') else { return pattern == name };
    let Some(mut name) = name.strip_prefix(begin) else { return false };
    let mut parts: Vec<_> = rest.split('*').collect();
    let end = parts.pop().unwrap_or_default();
    for part in parts {
        let Some((_, after)) = name.split_once(part) else { return false };
        name = after;
    }
    name.ends_with(end)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stars_stand_for_any_text() {
        for (pattern, name) in
            [("a", "a"), ("*", "abc"), ("a*", "abc"), ("*c", "abc"), ("a*c*e", "abcde"), ("a**", "a")]
        {
            assert!(matches(pattern, name), "{pattern} {name}");
        }
        for (pattern, name) in [("a", "ab"), ("", "a"), ("b*", "abc"), ("*b", "abc"), ("a*a", "a"), ("a*x*e", "abcde")]
        {
            assert!(!matches(pattern, name), "{pattern} {name}");
        }
    }
}

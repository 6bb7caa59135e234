//! The report as text for the terminal. The web page uses the same sentences and columns.

use std::collections::BTreeMap;

use super::{
    counters::{CONGESTION, LINK_ERRORS, RETRIES, SEQUENCE_ERRORS},
    finding::{Finding, Severity},
    report::{PortReport, RailReport, Report, natural_key},
    trial::Figures,
};
use crate::{
    out,
    units::{number, rate_name, size_name},
};

/// How many lines of findings the terminal gets, and how many of skipped ports.
const MAX_LINES: usize = 20;
/// How many hosts such a line names.
const MAX_NAMES: usize = 5;

/// The heads of [`cells`].
pub(super) const COLUMNS: [&str; 8] =
    ["p50 us", "p99 us", "calls/s", "Gb/s", "of rate", "errors", "retransmits", "congestion"];

pub(super) fn text(report: &Report) -> String {
    let mut lines = Vec::new();
    if !report.rails.is_empty() {
        let head = [&["rail", "hosts"][..], &COLUMNS].concat();
        let rows: Vec<Vec<_>> =
            report.rails.iter().map(|rail| row(rail).iter().map(|cell| out::visible(cell)).collect()).collect();
        lines.extend(out::table(&head, &rows, 1).lines().map(str::to_owned));
        lines.push(String::new());
        lines.extend(notes(report));
        lines.push(String::new());
    }

    let skipped = skipped(report, MAX_NAMES);
    lines.extend(skipped.iter().take(MAX_LINES).cloned());
    if skipped.len() > MAX_LINES {
        lines.push("and more skipped ports, which --json and --html show".to_owned());
    }

    let findings = findings(report, MAX_NAMES);
    for (severity, subject, text) in findings.iter().take(MAX_LINES) {
        lines.push(format!("{}: {subject}: {text}", severity.word()));
    }
    if findings.len() > MAX_LINES {
        lines.push(format!("and {} more, which --json and --html show", findings.len() - MAX_LINES));
    }
    lines.push(verdict(report));

    lines.iter().map(|line| out::visible(line)).collect::<Vec<_>>().join("\n")
}

pub(super) fn verdict(report: &Report) -> String {
    let found = |severity: Severity| {
        count(report.findings.iter().filter(|it| it.severity == severity).count(), severity.word())
    };
    let result = if report.findings.is_empty() {
        "no faults".to_owned()
    } else {
        format!("{} and {}", found(Severity::Error), found(Severity::Warning))
    };

    let mut hosts = count(report.hosts.len() + report.absent_hosts, "host");
    if report.absent_hosts > 0 {
        hosts = format!("{} of {hosts}", report.hosts.len());
    }
    let skipped = match report.hosts.iter().map(|host| host.inventory.skipped.len()).sum() {
        0 => String::new(),
        ports => format!(" Skipped {}.", count(ports, "port")),
    };
    format!("Checked {hosts} and {} in {:.0} s: {result}.{skipped}", count(report.rails.len(), "rail"), report.seconds)
}

fn count(number: usize, noun: &str) -> String {
    format!("{number} {noun}{}", if number == 1 { "" } else { "s" })
}

/// What a reader of the figures must know, and the results of the incast.
pub(super) fn notes(report: &Report) -> Vec<String> {
    let size = size_name(report.size);
    let mut notes = vec![format!(
        "Figures are medians over the hosts. Calls have 64 B. Gb/s is for echoes of {size}, in each direction."
    )];
    if cfg!(debug_assertions) {
        notes.push("This is a debug build, which is many times slower than a release build.".to_owned());
    }

    for rail in &report.rails {
        let Some(incast) = &rail.incast else { continue };
        let [total, slowest, fastest] = [incast.gbit_s, incast.slowest_gbit_s, incast.fastest_gbit_s].map(number);
        let server = report.name(incast.server);
        let clients = count(incast.clients, "client");
        notes.push(format!(
            "Incast on {}: {server} served {clients} with {total} Gb/s, each with {slowest} to {fastest}.",
            rail.name
        ));
    }
    notes
}

/// A line for the ports that the same hosts have skipped for the same reason.
pub(super) fn skipped(report: &Report, max_names: usize) -> Vec<String> {
    let mut hosts_of: BTreeMap<_, Vec<&str>> = BTreeMap::new();
    for host in report.hosts_in_order() {
        for skipped in &report.hosts[host].inventory.skipped {
            let key = (&skipped.reason, natural_key(&skipped.port), &skipped.port);
            hosts_of.entry(key).or_default().push(report.name(host));
        }
    }

    let mut ports_of: BTreeMap<_, Vec<&str>> = BTreeMap::new();
    for ((reason, _, port), hosts) in hosts_of {
        ports_of.entry((reason, hosts)).or_default().push(port);
    }
    let line = |((reason, hosts), ports): ((_, Vec<&str>), Vec<&str>)| {
        let hosts = if hosts.len() == report.hosts.len() { "all hosts".to_owned() } else { some_of(&hosts, max_names) };
        format!("skipped: {hosts}, {}: {reason}", ports.join(" "))
    };
    ports_of.into_iter().map(line).collect()
}

fn some_of(names: &[&str], max: usize) -> String {
    match names.split_at_checked(max) {
        Some((first, rest @ [_, ..])) => format!("{} and {} more", first.join(", "), rest.len()),
        _ => names.join(", "),
    }
}

/// The severity, the subject and the text of each finding. Hosts with the same finding share an entry.
pub(super) fn findings(report: &Report, max_names: usize) -> Vec<(Severity, String, String)> {
    let is_same =
        |a: &Finding, b: &Finding| a.peer.is_none() && b.peer.is_none() && a.port == b.port && a.what == b.what;
    let describe = |group: &[Finding]| {
        let first = &group[0];
        let mut names: Vec<_> = group.iter().map(|it| it.host.as_deref().unwrap_or("all hosts")).collect();
        names.sort_by_cached_key(|name| natural_key(name));

        let mut subject = some_of(&names, max_names);
        if let Some(peer) = &first.peer {
            subject = format!("between {subject} and {peer}");
        }
        if let Some(port) = &first.port {
            subject += &format!(", {port}");
        }
        (first.severity, subject, format!("{}; {}", first.what, first.fix))
    };
    report.findings.chunk_by(is_same).map(describe).collect()
}

/// The rail's name, the number of hosts that were measured, and its [`cells`].
pub(super) fn row(rail: &RailReport) -> Vec<String> {
    let measured = rail.ports.iter().filter(|port| port.figures.is_some()).count();
    [rail.name.clone(), measured.to_string()].into_iter().chain(cells(&rail.ports)).collect()
}

/// The medians of these ports' figures, and the sums of their counters.
pub(super) fn cells(ports: &[PortReport]) -> [String; 8] {
    let figures = Figures::median(&ports.iter().filter_map(|port| port.figures).collect::<Vec<_>>());
    let share = measure::median(&ports.iter().filter_map(|port| port.share_of_rate).collect::<Vec<_>>());
    let sum = |names: &[&str]| {
        let sum = ports.iter().filter_map(|port| port.counters.sum(names)).reduce(u64::saturating_add)?;
        Some(rate_name(sum as f64))
    };

    let cells = [
        figures.map(|it| number(it.p50_us)),
        figures.map(|it| number(it.p99_us)),
        figures.map(|it| rate_name(it.calls_s)),
        figures.map(|it| number(it.gbit_s)),
        share.map(|share| format!("{:.0} %", 100.0 * share)),
        sum(LINK_ERRORS),
        sum(&[SEQUENCE_ERRORS, RETRIES].concat()),
        sum(CONGESTION),
    ];
    cells.map(|cell| cell.unwrap_or_else(|| "-".to_owned()))
}

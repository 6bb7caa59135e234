//! `/connections`: who the clients are, how much they send, and over what.

use std::{cmp::Reverse, collections::BTreeMap, time::Duration};

use ucrpc_rpc::server::{Activity, ClientActivity, Monitor};
use ucrpc_transport::{__private::has_rdma_lane, ConnectionInfo, FallbackReason, PeerProcess, TlsInfo, Transport};

use crate::{
    table::{Column, Layout, Page, Table, View},
    units::{rate, size},
};

/// The most connections that the page lists.
const ROWS: usize = 1024;

/// For the order of the rows, a frame is as much work as this many bytes.
const FRAME: u64 = 4096;

const TEXT: &[Column] = &[
    Column::Text("remote"),
    Column::Text("protocol"),
    Column::Text("transport"),
    Column::Text("why not faster"),
    Column::Text("stalled"),
    Column::Number("received"),
    Column::Number("sent"),
    Column::Number("queued"),
    Column::Number("ping us"),
    Column::Number("frames in/s"),
    Column::Number("in/s"),
    Column::Number("out/s"),
    Column::Text("client"),
    Column::Text("tls"),
];

const HTML: &[Column] = &[
    Column::Trouble("trouble"),
    Column::Text("client"),
    Column::Word("remote"),
    Column::Word("protocol"),
    Column::Text("transport"),
    Column::Number("frames/s"),
    Column::Number("in/s"),
    Column::Number("out/s"),
    Column::Number("received"),
    Column::Number("sent"),
    Column::Number("queued"),
    Column::Number("ping"),
    Column::Text("tls"),
    Column::Remark("remark"),
];

const FOREIGN: &str = "the client uses tcp:// or is not ucrpc";

pub(super) fn page(server: &Monitor, view: View) -> Page {
    let mut recent = server.recent_activity();
    let is_stalled = |client: &ClientActivity| client.connection.stalled().is_some();
    recent.clients.sort_by_cached_key(|client| {
        let work = client.frames_received * FRAME + client.bytes_received + client.bytes_sent;
        Reverse((view == View::Html && is_stalled(client), work))
    });
    let users = std::fs::read_to_string("/etc/passwd").unwrap_or_default();
    let row = if view == View::Html { html_row } else { row };
    let rows = recent.clients.iter().filter_map(|client| row(client, &recent, &users)).take(ROWS).collect();
    let infos = recent.clients.iter().filter_map(|client| client.connection.info());
    let mut summary = summary(infos.clone().map(|info| (&info.transport, &info.fallback_reason, info.framing)));
    let foreign = infos.filter(|info| info.framing != Some("http") && why_not_faster(info) == FOREIGN).count();
    if view == View::Html && foreign > 0 {
        summary.push(format!("{foreign} cannot use rdma or shared memory: {FOREIGN}"));
    }
    if recent.clients.len() > ROWS {
        summary.push(format!("only the {ROWS} busiest are listed, and {} are left out", recent.clients.len() - ROWS));
    }
    let stalled = recent.clients.iter().filter(|client| is_stalled(client)).count();
    let troubles = (stalled > 0).then(|| format!("{stalled} stalled: data waits, and nothing moves"));
    let table = Table { layout: Layout::Columns, columns: if view == View::Html { HTML } else { TEXT }, rows };
    Page { summary, troubles: troubles.into_iter().collect(), tables: vec![table] }
}

/// Says how many connections use RDMA, what the others use, and why clients that wanted more got TCP.
fn summary<'a>(all: impl Iterator<Item = (&'a Transport, &'a Option<FallbackReason>, Option<&'a str>)>) -> Vec<String> {
    let (mut total, mut rdma, mut others, mut fallbacks) = (0, 0, BTreeMap::new(), BTreeMap::new());
    for (transport, fallback_reason, framing) in all {
        total += 1;
        match transport {
            Transport::Ucx(lanes) if has_rdma_lane(lanes) => rdma += 1,
            // Browsers and Prometheus, not callers.
            _ if framing == Some("http") => *others.entry("for http".to_owned()).or_insert(0) += 1,
            other => *others.entry(format!("over {other}")).or_insert(0) += 1,
        }
        if let Some(reason) = fallback_reason {
            // Peers write a part of the text, so there may be many. One is enough for each kind.
            fallbacks.entry(reason.name()).or_insert_with(|| (0, printable(reason))).0 += 1;
        }
    }
    let others: String = others.iter().map(|(what, count)| format!(", {count} {what}")).collect();
    let mut lines = vec![format!("connections: {total} ({rdma} over rdma{others})")];
    lines.extend(fallbacks.values().map(|(count, reason)| format!("{count} fell back to tcp: {reason}")));
    lines
}

fn row(client: &ClientActivity, recent: &Activity, users: &str) -> Option<Vec<String>> {
    let connection = &client.connection;
    let (info, stats) = (connection.info()?, connection.stats());
    Some(vec![
        remote(info),
        info.framing.unwrap_or("ucrpc").to_owned(),
        info.transport.to_string(),
        why_not_faster(info),
        connection.stalled().map(|stall| stall.to_string()).unwrap_or_default(),
        format!("{} ({})", stats.frames_received, size(stats.bytes_received)),
        format!("{} ({})", stats.frames_sent, size(stats.bytes_sent)),
        connection.queued().0.to_string(),
        if stats.ping_us > 0 { stats.ping_us.to_string() } else { String::new() },
        rate(recent.rate(client.frames_received)),
        size(recent.rate(client.bytes_received) as u64),
        size(recent.rate(client.bytes_sent) as u64),
        who(client.name.as_deref(), info.process, users),
        info.tls.as_deref().map(tls).unwrap_or_default(),
    ])
}

fn html_row(client: &ClientActivity, recent: &Activity, users: &str) -> Option<Vec<String>> {
    let connection = &client.connection;
    let (info, stats, stall) = (connection.info()?, connection.stats(), connection.stalled());
    let protocol = match info.framing {
        Some("h2") => "gRPC, HTTP/2",
        Some("http") => "HTTP/1",
        Some("baidu_std") => "brpc",
        other => other.unwrap_or("ucrpc"),
    };
    // The summary has the usual reason once.
    let why = Some(why_not_faster(info)).filter(|why| why != FOREIGN);
    Some(vec![
        if stall.is_some() { "stalled" } else { "" }.to_owned(),
        who(client.name.as_deref(), info.process, users),
        remote(info),
        protocol.to_owned(),
        info.transport.to_string(),
        rate(recent.rate(client.frames_received)),
        size(recent.rate(client.bytes_received) as u64),
        size(recent.rate(client.bytes_sent) as u64),
        size(stats.bytes_received),
        size(stats.bytes_sent),
        connection.queued().0.to_string(),
        if stats.ping_us > 0 { View::Html.time(Duration::from_micros(stats.ping_us)) } else { String::new() },
        info.tls.as_deref().map(tls).unwrap_or_default(),
        stall.map(|stall| stall.to_string()).or(why).unwrap_or_default(),
    ])
}

/// Shared memory and Unix sockets have no address.
pub(super) fn remote(info: &ConnectionInfo) -> String {
    info.peer.map_or_else(|| "this host".to_owned(), |peer| peer.to_string())
}

/// What is known of a client: `tenant a, backup[812], user root`. `users` is the text of `/etc/passwd`.
fn who(name: Option<&str>, process: Option<PeerProcess>, users: &str) -> String {
    let program = process.and_then(|process| process.pid).map(|pid| {
        let program = std::fs::read_to_string(format!("/proc/{pid}/comm")).unwrap_or_default();
        format!("{}[{pid}]", program.trim_end())
    });
    let user = process.map(|process| {
        let uid = process.uid.to_string();
        let line = users.lines().find(|line| line.split(':').nth(2) == Some(&uid));
        format!("user {}", line.and_then(|line| line.split(':').next()).unwrap_or(&uid))
    });
    printable(&[name.map(str::to_owned), program, user].into_iter().flatten().collect::<Vec<_>>().join(", "))
}

/// The version of TLS, and the name in the client's certificate.
fn tls(info: &TlsInfo) -> String {
    let name = info.certificate.as_ref().map_or("(no certificate)", |shown| shown.name().unwrap_or("(no name)"));
    printable(&format!("{} {name}", info.version))
}

/// For text of which a peer wrote a part.
fn printable(text: &impl ToString) -> String {
    text.to_string().replace(char::is_control, " ")
}

fn why_not_faster(info: &ConnectionInfo) -> String {
    match (&info.fallback_reason, &info.transport) {
        (Some(reason), _) => printable(reason),
        (None, Transport::Tcp | Transport::Unix) if info.framing.is_some() => FOREIGN.to_owned(),
        (None, _) if info.faster_possible => "the client's first calls: a faster connection follows".to_owned(),
        (None, Transport::Tcp | Transport::Unix) => "one side's address allows nothing else".to_owned(),
        _ => String::new(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_summary_counts_rdma_and_names_each_kind_of_fallback_once() {
        let no_ucx = |text: &'static str| Some(FallbackReason::PeerHasNone(text.into()));
        let rdma = Transport::Ucx("rc_verbs/rxe0:1".to_owned());
        let ucx = Transport::Ucx("posix+tcp/lo".to_owned());
        let all = [
            (&rdma, &None, None),
            (&ucx, &None, None),
            (&Transport::Tcp, &no_ucx("a"), None),
            (&Transport::Tcp, &no_ucx("b\n"), None),
            (&Transport::Tcp, &Some(FallbackReason::ProofTimedOut(5)), None),
            (&Transport::Tcp, &None, Some("http")),
        ];
        let lines = [
            "connections: 6 (1 over rdma, 1 for http, 3 over tcp, 1 over ucx (posix+tcp/lo))",
            "2 fell back to tcp: the peer has no ucx: a",
            "1 fell back to tcp: ucx did not answer within 5 ms",
        ];
        assert_eq!(summary(all.into_iter()), lines);
    }
}

//! `/servers`: the servers that this process calls.

use std::{cmp::Reverse, time::Duration};

use ucrpc_rpc::{
    Channel,
    client::{ServerHealth, ServerState},
};

use crate::{
    table::{Column, Layout, Page, Table, View},
    units,
};

/// From so many failures in a row, a server is in trouble.
const FAILING: u32 = 3;
/// So it is if opening its connection takes this long.
const SLOW: Duration = Duration::from_secs(3);

/// The most rows for one channel. Servers in trouble come first.
const ROWS: usize = 1024;

/// Only HTML has the first one.
const COLUMNS: &[Column] = &[
    Column::Trouble("trouble"),
    Column::Word("channel"),
    Column::Text("server"),
    Column::Text("state"),
    Column::Number("for"),
    Column::Word("transport"),
    Column::Text("near"),
    Column::Number("weight"),
    Column::Number("latency"),
    Column::Number("calls"),
    Column::Number("in flight"),
    Column::Number("failures"),
    Column::Text("why"),
];

pub(super) fn page(channels: &[(String, Channel)], view: View) -> Page {
    let (mut summary, mut troubles, mut rows) = (Vec::new(), Vec::new(), Vec::new());
    let first = usize::from(view == View::Text);
    for (name, channel) in channels {
        let mut servers = channel.health();
        let open = servers.iter().filter(|server| server.is_open).count();
        let cut = if servers.len() > ROWS { format!(" The worst {ROWS} are shown.") } else { String::new() };
        summary.push(format!("{name}: {open} of {} connections are open.{cut}", servers.len()));
        for kind in ["down", "failing", "not answering"] {
            let count = servers.iter().filter(|server| trouble(server) == kind).count();
            troubles.extend((count > 0).then(|| format!("{name}: {count} of {} servers {kind}", servers.len())));
        }
        let stale = channel.resolve_error().map(|error| format!("{name} has no new list: {error}"));
        troubles.extend(stale.map(|line| line.replace(char::is_control, " ")));
        // The clock must not change the order while it is sorted.
        servers.sort_by_cached_key(|server| (trouble(server).is_empty(), server.is_open, Reverse(server.rating)));
        rows.extend(servers.iter().take(ROWS).map(|server| row(name, server, view).split_off(first)));
    }
    if channels.is_empty() {
        summary.push("This page shows the channels that were given to Http::channel. There is none.".to_owned());
    }
    if view == View::Html {
        rows.sort_by_key(|row| row[0].is_empty());
    }
    Page { summary, troubles, tables: vec![Table { layout: Layout::Columns, columns: &COLUMNS[first..], rows }] }
}

/// What is wrong with a server. It is empty for a healthy one, which may have no connection because no call needs it.
fn trouble(server: &ServerHealth) -> &'static str {
    match server.state {
        ServerState::Down => "down",
        ServerState::Connecting if server.since.elapsed() >= SLOW => "not answering",
        _ if server.is_paused => "not answering",
        _ if server.is_ejected || server.failures >= FAILING => "failing",
        _ => "",
    }
}

fn row(channel: &str, server: &ServerHealth, view: View) -> Vec<String> {
    let age = server.since.elapsed();
    let cells = [
        trouble(server).to_owned(),
        channel.to_owned(),
        format!("{} {}", server.address, server.tag),
        server.state.to_string(),
        if view == View::Html { units::age(age) } else { format!("{} s", age.as_secs()) },
        server.transport.unwrap_or_default().to_owned(),
        if server.is_near { "yes" } else { "no" }.to_owned(),
        server.weight.to_string(),
        server.latency.map(|latency| view.time(latency)).unwrap_or_default(),
        view.count(server.calls),
        view.count(server.in_flight),
        view.count(server.failures.into()),
        server.why.clone(),
    ];
    // Servers and name services choose some of this text.
    cells.map(|cell| cell.trim_end().replace(char::is_control, " ")).into()
}

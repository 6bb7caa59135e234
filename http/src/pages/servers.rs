//! `/servers`: the servers that this process calls.

use std::{cmp::Reverse, time::Duration};

use ucrpc_rpc::{Channel, client::ServerHealth};

use crate::table::{Column, Layout, Page, Table};

/// The most rows for one channel. Servers in trouble come first.
const ROWS: usize = 1024;

const COLUMNS: &[Column] = &[
    Column::Text("channel"),
    Column::Text("server"),
    Column::Text("state"),
    Column::Number("for"),
    Column::Text("transport"),
    Column::Text("near"),
    Column::Number("weight"),
    Column::Number("latency"),
    Column::Number("calls"),
    Column::Number("in flight"),
    Column::Number("failures"),
    Column::Text("why"),
];

pub(super) fn page(channels: &[(String, Channel)]) -> Page {
    let (mut summary, mut rows) = (Vec::new(), Vec::new());
    for (name, channel) in channels {
        let mut servers = channel.health();
        let open = servers.iter().filter(|server| server.is_open).count();
        let cut = if servers.len() > ROWS { format!(" The worst {ROWS} are shown.") } else { String::new() };
        summary.push(format!("{name}: {open} of {} connections are open.{cut}", servers.len()));
        summary.extend(channel.resolve_error().map(|error| format!("{name} has no new list: {error}")));
        servers.sort_by_key(|server| (server.is_open, Reverse(server.rating)));
        rows.extend(servers.iter().take(ROWS).map(|server| row(name, server)));
    }
    if channels.is_empty() {
        summary.push("This page shows the channels that were given to Http::channel. There is none.".to_owned());
    }
    Page { summary, tables: vec![Table { layout: Layout::Columns, columns: COLUMNS, rows }] }
}

fn row(channel: &str, server: &ServerHealth) -> Vec<String> {
    let cells = [
        channel.to_owned(),
        format!("{} {}", server.address, server.tag),
        server.state.to_string(),
        format!("{} s", server.since.elapsed().as_secs()),
        server.transport.unwrap_or_default().to_owned(),
        if server.is_near { "yes" } else { "no" }.to_owned(),
        server.weight.to_string(),
        server.latency.as_ref().map(Duration::as_micros).map(|us| format!("{us} us")).unwrap_or_default(),
        server.calls.to_string(),
        server.in_flight.to_string(),
        server.failures.to_string(),
        server.why.clone(),
    ];
    // Servers and name services choose some of this text.
    cells.map(|cell| cell.trim_end().replace(char::is_control, " ")).into()
}

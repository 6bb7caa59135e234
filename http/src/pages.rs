//! The pages, and who may see them.
//!
//! The status pages are off by default, and otherwise only for clients on the same host. A browser on that host may run somebody else's page, so the name in
//! the `Host` header must be local as well. The page about UCX never loads UCX, because loading it changes the environment of a running
//! process.

mod connections;
mod servers;
mod status;

use std::{
    net::IpAddr,
    sync::Arc,
    time::{Duration, Instant},
};

use bytes::Bytes;
use http_body_util::Full;
use hyper::{HeaderMap, Method, Request, Response, StatusCode, header};
use ucrpc_rpc::{__private::workers_respond, Channel, server::Monitor};
use ucrpc_transport::{__private::Mutex, ConnectionInfo, Transport, UcxReport, ucx_report_so_far};

use crate::{
    metrics::{self, FRESH, Latest, Names},
    table::{Column, Layout, Page, Table, View},
};

const TEXT: &str = "text/plain; charset=utf-8";
const HTML: &str = "text/html; charset=utf-8";

/// Paths and what they show.
const INDEX: [(&str, &str); 10] = [
    ("/connections", "who the clients are, how much they send, over what, and why not over RDMA or shared memory"),
    ("/status", "how busy the server is, which methods take its time, and how calls fail"),
    ("/servers", "the servers that this process calls: their state and latency, and why some get no calls"),
    ("/ucx", "the library for RDMA: its version, devices and settings"),
    ("/vars", "all metrics. /vars/*ucx*;*shm* shows those with ucx or shm in their names"),
    ("/metrics", "all metrics, for Prometheus"),
    ("/brpc_metrics", "the main ones under brpc's names"),
    ("/health", "whether clients should use the server"),
    ("/readyz", "the same, for Kubernetes"),
    ("/livez", "whether the server answers at all"),
];
/// The pages that link to each other.
const LINKS: [&str; 6] = ["/", INDEX[0].0, INDEX[1].0, INDEX[2].0, INDEX[3].0, INDEX[4].0];
const NOT_NEAR: &str = "/health, /readyz, /livez, /metrics and /brpc_metrics are for everybody. All other pages are only for \
                        clients on this host, without a proxy: use ssh -L or kubectl port-forward, and the name localhost.\n";
const NO_PAGES: &str = "This server has only /health, /readyz, /livez, /metrics and /brpc_metrics. Its status pages need \
                        Http::pages(true).\n";

/// The channels that `/servers` shows, with their names.
pub(crate) type Channels = Arc<Vec<(String, Channel)>>;

/// Who sends the requests of a connection.
pub(crate) struct Visitor {
    is_local: bool,
    /// The server's port, or 0 on a Unix socket.
    port: u16,
    has_pages: bool,
    pub(crate) has_json: bool,
    latest: Arc<Latest>,
    channels: Channels,
}

impl Visitor {
    pub(crate) fn new(info: Option<&ConnectionInfo>, has_pages: bool, latest: Arc<Latest>, channels: Channels) -> Self {
        let is_local = info.is_some_and(|info| match info.transport {
            Transport::Unix | Transport::Mem => true,
            _ => info.peer.is_some_and(|peer| peer.ip().to_canonical().is_loopback()),
        });
        let port = info.and_then(|info| info.local).map_or(0, |local| local.port());
        Self { is_local, port, has_pages, has_json: false, latest, channels }
    }

    /// Whether the client is on this host. A web page could make a browser send its request here, but then `Host` is the
    /// name of that page's server.
    fn is_near(&self, headers: &HeaderMap) -> bool {
        let proxied = ["x-forwarded-for", "forwarded", "via"].iter().any(|name| headers.contains_key(*name));
        let host = headers.get(header::HOST).and_then(|host| host.to_str().ok());
        self.is_local && !proxied && host.is_some_and(is_loopback)
    }
}

/// Whether the value of `Host` names this host: `localhost` or a loopback address, perhaps with a port.
fn is_loopback(host: &str) -> bool {
    let name = match host.strip_prefix('[') {
        Some(rest) => rest.split(']').next(),
        None => host.split(':').next(),
    };
    let name = name.unwrap_or_default();
    name.eq_ignore_ascii_case("localhost") || name.parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback())
}

pub(crate) fn answer<B>(request: &Request<B>, visitor: &Visitor, server: &Monitor) -> Response<Full<Bytes>> {
    let (method, path) = (request.method(), request.uri().path());
    // haproxy asks with OPTIONS by default.
    let is_check = method == Method::OPTIONS && matches!(path, "/" | "/health" | "/readyz" | "/livez");
    if method != Method::GET && method != Method::HEAD && !is_check {
        return wrong_method(path, visitor.has_json);
    }
    let path = if is_check && path == "/" { "/health" } else { path };
    match path {
        "/health" | "/readyz" if !server.is_ready() => {
            return page(StatusCode::SERVICE_UNAVAILABLE, TEXT, "not ready\n");
        }
        "/health" | "/readyz" | "/livez" => return page(StatusCode::OK, TEXT, "OK\n"),
        "/metrics" | "/brpc_metrics" => {
            let names = if path == "/metrics" { Names::Ucrpc } else { Names::Brpc(visitor.port) };
            return page(StatusCode::OK, metrics::CONTENT_TYPE, visitor.latest.get(server, &visitor.channels, names));
        }
        _ => {}
    }
    if !visitor.has_pages {
        return page(StatusCode::FORBIDDEN, TEXT, NO_PAGES);
    }
    if !visitor.is_near(request.headers()) {
        return page(StatusCode::FORBIDDEN, TEXT, NOT_NEAR);
    }
    let view = if wants_html(request.headers()) { View::Html } else { View::Text };
    let shown = match path {
        "/" => index(),
        "/connections" => connections::page(server, view),
        "/status" => status::page(server, view),
        "/servers" => servers::page(&visitor.channels, view),
        "/ucx" => ucx(server, ucx_report_so_far()),
        "/vars" => metrics::vars(server, &visitor.channels, "*"),
        _ => match path.strip_prefix("/vars/") {
            Some(pattern) => metrics::vars(server, &visitor.channels, pattern),
            None => return page(StatusCode::NOT_FOUND, TEXT, "There is no such page.\n"),
        },
    };
    if view == View::Text {
        return page(StatusCode::OK, TEXT, shown.text());
    }
    let mut response = page(StatusCode::OK, HTML, shown.html(path, &LINKS, &this_process()));
    let policy = header::HeaderValue::from_static("default-src 'none'; style-src 'unsafe-inline'");
    response.headers_mut().insert(header::CONTENT_SECURITY_POLICY, policy);
    response
}

/// Whoever posts to a path that is no page probably wants to make a call.
fn wrong_method(path: &str, has_json: bool) -> Response<Full<Bytes>> {
    let text = if path == "/" || path.starts_with("/vars/") || INDEX.iter().any(|(page, _)| *page == path) {
        "Use GET.\n"
    } else if has_json {
        "To call a method, use POST /package.Service/Method, with one slash between the names and none after them.\n"
    } else {
        "This server takes no calls with JSON. In Rust, it needs Http::json(true) and the feature json of ucrpc-http.\n"
    };
    let mut response = page(StatusCode::METHOD_NOT_ALLOWED, TEXT, text);
    response.headers_mut().insert(header::ALLOW, header::HeaderValue::from_static("GET, HEAD"));
    response
}

/// Browsers name HTML. `curl` and scripts accept everything, and get text.
fn wants_html(headers: &HeaderMap) -> bool {
    headers
        .get_all(header::ACCEPT)
        .iter()
        .any(|accept| accept.to_str().is_ok_and(|accept| accept.contains("text/html")))
}

/// Tells the pages of several servers apart: through `ssh -L`, all of them are `localhost`.
fn this_process() -> String {
    let program = std::env::current_exe().unwrap_or_default();
    let program = program.file_name().unwrap_or_default().to_string_lossy();
    let host = std::fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default();
    format!("{program}, process {} on {}", std::process::id(), host.trim())
}

fn page(status: StatusCode, content_type: &'static str, text: impl Into<Bytes>) -> Response<Full<Bytes>> {
    let mut response = Response::new(Full::new(text.into()));
    *response.status_mut() = status;
    let headers = response.headers_mut();
    headers.insert(header::CONTENT_TYPE, header::HeaderValue::from_static(content_type));
    // A peer chooses some of the text. No browser may take it for a page with scripts.
    headers.insert(header::X_CONTENT_TYPE_OPTIONS, header::HeaderValue::from_static("nosniff"));
    response
}

fn index() -> Page {
    let columns = &[Column::Link("page"), Column::Text("shows")];
    let rows = INDEX.iter().map(|(path, shows)| vec![(*path).to_owned(), (*shows).to_owned()]).collect();
    Page { tables: vec![Table { layout: Layout::Lines(" : "), columns, rows }], ..Page::default() }
}

/// What UCX is and uses in this process, and how many clients did not get it.
fn ucx(server: &Monitor, report: Option<UcxReport>) -> Page {
    let mut summary = Vec::new();
    let mut tables = Vec::new();
    match report {
        None => summary.push("UCX is not loaded: no client has asked for RDMA yet".to_owned()),
        Some(UcxReport { library: Ok(library), resources, .. }) => {
            let (major, minor, release) = library.version;
            summary.push(format!("UCX {major}.{minor}.{release} from {}", library.path.display()));
            match resources {
                Err(reason) => summary.push(format!("UCX does not start: {reason}")),
                Ok(found) => tables.push(Table {
                    layout: Layout::Columns,
                    columns: &[Column::Text("device"), Column::Text("transport")],
                    rows: found.into_iter().map(|resource| vec![resource.device, resource.transport]).collect(),
                }),
            }
            let settings = library.settings.into_iter().map(|setting| {
                let source = match (setting.is_default, setting.acts) {
                    (_, false) => "too late: UCX was loaded before",
                    (true, _) => "ucrpc",
                    (false, _) => "the environment",
                };
                vec![setting.name, setting.value, source.to_owned(), setting.why.to_owned()]
            });
            tables.push(Table {
                layout: Layout::Columns,
                columns: &[
                    Column::Text("setting"),
                    Column::Text("value"),
                    Column::Text("set by"),
                    Column::Text("why ucrpc sets it"),
                ],
                rows: settings.collect(),
            });
        }
        Some(UcxReport { library: Err(reason), .. }) => summary.push(format!("UCX is not used: {reason}")),
    }
    tables.push(Table {
        layout: Layout::Columns,
        columns: &[Column::Text("clients fell back to tcp because of"), Column::Number("times")],
        rows: server
            .fallbacks()
            .into_iter()
            .map(|(reason, count)| vec![reason.to_owned(), count.to_string()])
            .collect(),
    });
    Page { summary, tables, ..Page::default() }
}

/// When all dispatchers were last seen working. Clients share this, so that many of them do not keep the dispatchers busy.
#[derive(Default)]
pub(crate) struct Alive(Mutex<Option<Instant>>);

impl Alive {
    /// Waits until each dispatcher works, and one worker if the server has a pool, unless all did so a moment ago.
    pub(crate) async fn wait_for(&self, server: &Monitor) {
        let seen = || self.0.lock();
        if seen().is_some_and(|at| at.elapsed() < FRESH) {
            return;
        }
        for dispatcher in server.dispatchers() {
            // This does not end while a handler blocks the dispatcher.
            dispatcher.sleep_until(Instant::now() + Duration::from_millis(1)).await;
        }
        workers_respond(server).await;
        *seen() = Some(Instant::now());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_names_of_this_host_are_near() {
        for host in ["localhost", "LocalHost:8000", "127.0.0.1:8000", "127.1.2.3", "[::1]:8000", "[::1]"] {
            assert!(is_loopback(host), "{host}");
        }
        for host in ["", "node7:8000", "localhost.example.com", "10.0.0.1", "[fe80::1]", "127.0.0.1.example.com", "["] {
            assert!(!is_loopback(host), "{host}");
        }
    }
}

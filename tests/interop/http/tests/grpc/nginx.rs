//! nginx with the configuration that `docs/grpc.md` prints.

use std::{net::TcpStream, process::Command};

use futures_util::{StreamExt, stream};
use testkit::{ports::free_port, process::Process};
use tokio::sync::mpsc;
use ucrpc::Streaming;
use ucrpc_http_interop::api::mirror_client::MirrorClient;

use crate::*;

pub(crate) struct Nginx {
    _process: Process,
    folder: tempfile::TempDir,
    pub(crate) grpc: SocketAddr,
    json: SocketAddr,
}

impl Nginx {
    /// Starts it in front of two servers. The manual's hours become minutes, and `defaults` apply to all that it does not set.
    pub(crate) async fn start([one, other]: [String; 2], defaults: &str) -> Self {
        let page = include_str!("../../../../../docs/grpc.md").split_once("### Behind nginx").unwrap().1;
        let mut manual = page.split_once("```text").unwrap().1.split_once("```").unwrap().0.to_owned();
        let [grpc, json] = [free_port(), free_port()].map(|port| SocketAddr::from(([127, 0, 0, 1], port)));
        let (listen_grpc, listen_json) = (format!("listen {grpc} "), format!("listen {json};"));
        for (printed, here) in [
            ("node7:8000", one.as_str()),
            ("node8:8000", &other),
            ("listen 50051 ", &listen_grpc),
            ("listen 8080;", &listen_json),
            (" 1h;", " 1m;"),
        ] {
            assert!(manual.contains(printed), "the manual has no {printed:?}");
            manual = manual.replace(printed, here);
        }

        let paths =
            ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"].map(|kind| format!("{kind}_temp_path {kind};"));
        let config = format!(
            "daemon off; master_process off; pid pid; error_log log; events {{}}
            http {{ access_log off; {} {defaults} {manual} }}",
            paths.concat()
        );
        let (folder, mut command) = (tempfile::tempdir().unwrap(), Command::new("/usr/sbin/nginx"));
        std::fs::write(folder.path().join("nginx.conf"), config).unwrap();
        let _process = Process::spawn(command.arg("-p").arg(folder.path()).args(["-c", "nginx.conf", "-e", "log"]));
        PATIENTLY.until("nginx listens", || [grpc, json].iter().all(|at| TcpStream::connect(at).is_ok())).await;
        Self { _process, folder, grpc, json }
    }

    pub(crate) fn log(&self) -> String {
        std::fs::read_to_string(self.folder.path().join("log")).unwrap()
    }
}

async fn in_front_of_one(defaults: &str) -> (Server, Nginx, MirrorClient<GrpcChannel>) {
    let (server, address) = start(builder_with(Http::new().max_json(4 << 20)));
    let nginx = Nginx::start([address; 2].map(|at| at.to_string()), defaults).await;
    let client = MirrorClient::new(channel(nginx.grpc));
    (server, nginx, client)
}

#[tokio::test]
#[ignore = "needs nginx"]
async fn long_requests_and_json_pass_but_no_page() {
    let (_server, nginx, client) = in_front_of_one("").await;
    assert_eq!(client.echo(note(vec![7; 2 << 20])).await.unwrap().payload.len(), 2 << 20);
    let notes = Streaming::iter(vec![Ok(note(vec![7; 4096])); 300]);
    assert_eq!(soon(client.join(notes)).await.unwrap().payload.len(), 300 * 4096);

    // nginx now has idle connections for gRPC to the server.
    let long = format!(r#"{{"payload":"{}"}}"#, "AAAA".repeat(500_000));
    for body in [r#"{"count":7}"#, &long] {
        let answer = http1::ask(nginx.json, "POST /Mirror/Echo", body);
        assert_eq!(answer.status, 200, "{}", nginx.log());
    }
    assert_eq!(http1::ask(nginx.json, "GET /connections", "").status, 403);
}

/// nginx's defaults of a minute become a second.
#[tokio::test]
#[ignore = "needs nginx"]
async fn quiet_streams_stay_open() {
    let defaults = "grpc_read_timeout 1s; grpc_send_timeout 1s; client_body_timeout 1s; send_timeout 1s;";
    let (_server, nginx, client) = in_front_of_one(defaults).await;
    let (notes, mut requests) = mpsc::unbounded_channel();
    let requests = stream::poll_fn(move |cx| requests.poll_recv(cx)).map(Ok);
    let mut replies = soon(client.chat(Streaming::new(requests))).await.unwrap();
    for pause in [0, 2500] {
        tokio::time::sleep(Duration::from_millis(pause)).await;
        notes.send(note("here")).unwrap();
        let reply = soon(replies.next()).await.unwrap();
        assert_eq!(reply.unwrap_or_else(|status| panic!("{status}\n{}", nginx.log())).payload, "here");
    }
}

/// nginx ends each connection after 1,000 requests, so the last calls wait on five of them.
#[tokio::test]
#[ignore = "needs nginx"]
async fn a_burst_of_calls_outlasts_several_connections() {
    let (_server, nginx, client) = in_front_of_one("").await;
    let calls = (0..5000).map(|_| client.echo(note("")).into_future());
    futures_util::future::try_join_all(calls).await.unwrap_or_else(|status| panic!("{status}\n{}", nginx.log()));
}

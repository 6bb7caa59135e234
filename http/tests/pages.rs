//! What clients see on the port of a server, next to its calls.

mod operator;
mod tls;
mod util;

use std::{
    io::{Read, Write},
    net::TcpStream,
    process::{Command, Stdio},
    sync::{Arc, Mutex},
    time::{Duration, Instant},
};

use testkit::{
    ports,
    process::Process,
    wait::{Wait, eventually, holds},
};
use ucrpc_http::Http;
use ucrpc_rpc::{Channel, Server, call::MethodName, client::RawCaller, wire::Limits};
use ucrpc_transport::{Dispatcher, DispatcherConfig};
use util::{Echo, ask, builder, connect, get, say, socket_address, start};

#[test]
fn the_servers_of_a_channel_are_shown_with_their_reasons() {
    let _backend = Server::builder().service(Echo::default()).listen("mem://shown").start().unwrap();
    let channel = Channel::cluster("list://mem://shown w=3 <b>,mem://missing").connect_lazy().unwrap();
    let server = builder().protocol(Http::new().pages(true).channel("store", &channel)).start().unwrap();
    let all =
        ucrpc_rpc::client::Call::new(channel.all().fail_limit(2), MethodName::new("demo.Echo", "Say"), "x".to_owned());
    let _: ucrpc_rpc::Response<String> = all.blocking().unwrap();
    say(&channel, "y").unwrap();
    let page = get(&server, "/servers");
    let row = |of| page.lines().find(|line| line.contains(of)).unwrap().split('|').map(str::trim).collect::<Vec<_>>();
    let (good, bad) = (row("mem://shown"), row("mem://missing"));
    assert!(page.contains("store: 1 of 2 connections are open.") && good[7].ends_with(" us"), "{page}");
    assert_eq!([good[2], good[5], good[6], good[8], good[11]], ["open", "yes", "3", "2", "near: in this process"]);
    assert!(bad[2] == "down" && bad[11].contains("refused"), "{page}");
    let metrics = get(&server, "/metrics");
    assert!(metrics.lines().any(|line| line == r#"ucrpc_channel_servers_down{channel="store"} 1"#), "{metrics}");
    let html = ask(&server, "GET /servers HTTP/1.0\r\nHost: localhost\r\nAccept: text/html\r\n\r\n");
    assert!(html.contains("&lt;b") && !html.contains("<b>"), "{html}");
}

#[test]
fn the_counters_of_channels_are_metrics() {
    let (list, resolver) = ucrpc_rpc::cluster::feed();
    list.send(Ok(Vec::new()));
    let channel = Channel::with_resolver(resolver).connect_lazy().unwrap();
    assert!(say(&channel, "x").is_err());
    let http = Http::new().pages(true).channel("a\"", &channel).channel("twice", &channel).channel("twice", &channel);
    let metrics = get(&builder().protocol(http).start().unwrap(), "/metrics");
    for line in [
        r#"ucrpc_channel_lists_refused_total{channel="a\""} 1"#,
        r#"ucrpc_channel_failed_total{channel="twice"} 2"#,
        r#"ucrpc_channel_list_failing{channel="a\""} 1"#,
        "# TYPE ucrpc_channel_in_flight gauge",
    ] {
        assert!(metrics.lines().any(|found| found == line), "{line}: {metrics}");
    }
}

#[test]
fn calls_and_pages_use_one_port() {
    let server = start();
    let channel = Channel::builder(server.address()).connect_lazy().unwrap();
    for _ in 0..10 {
        assert_eq!(say(&channel, "hello").unwrap(), "hello");
    }
    assert!(say(&channel, "").is_err());
    let metrics = get(&server, "/metrics");
    assert!(metrics.starts_with("HTTP/1.1 200 OK\r\n"), "{metrics}");
    assert!(metrics.contains("content-type: text/plain; version=0.0.4; charset=utf-8\r\n"), "{metrics}");
    let labels = r#"{service="demo.Echo",method="Say"}"#;
    for line in [
        format!("ucrpc_server_call_duration_seconds_count{labels} 11"),
        format!("ucrpc_server_call_errors_total{labels} 1"),
        "ucrpc_server_started_total 11".to_owned(),
        "# TYPE ucrpc_memory_pinned_bytes gauge".to_owned(),
        "# TYPE ucrpc_memory_kept_bytes gauge".to_owned(),
        "# TYPE ucrpc_memory_cached_bytes gauge".to_owned(),
        "# TYPE ucrpc_memory_pinned_free_bytes gauge".to_owned(),
        "# TYPE ucrpc_memory_ucx_worker_bytes gauge".to_owned(),
        "ucrpc_memory_registrations_total 0".to_owned(),
        "ucrpc_memory_fallback_copies_total 0".to_owned(),
        r#"ucrpc_connections{transport="tcp",protocol="http"} 1"#.to_owned(),
    ] {
        assert!(metrics.lines().any(|found| found == line), "{line} is not in {metrics}");
    }
    let status = get(&server, "/status");
    assert!(status.contains("demo.Echo/Say\ncount: 11\nerror: 1\nlatency_50: "), "{status}");
    let vars = get(&server, "/vars/*ready;*build*");
    let body = vars.split("\r\n\r\n").nth(1).unwrap();
    assert_eq!(
        body,
        format!("ucrpc_build_info{{version=\"{}\"}} : 1\nucrpc_server_ready : 1\n", env!("CARGO_PKG_VERSION"))
    );
}

#[test]
fn bytes_count_once_by_transport_also_after_their_connection_has_ended() {
    const MIB: u64 = 1 << 20;
    let server = builder().concurrent(true).protocol(Http::new()).start().unwrap();
    let channel = Channel::builder(format!("tcp://{}", socket_address(&server))).connect_lazy().unwrap();
    let mut calls = 0;
    let mut calls_with_side = 0;
    eventually("a side connection carries calls", || {
        util::saying(&channel, &"x".repeat(MIB as usize)).attachment(vec![0; MIB as usize]).blocking().unwrap();
        calls += 1;
        calls_with_side += u64::from(server.stats().side_connections > 0);
        calls_with_side == 20
    });
    let mebibytes = || Vec::from_iter(server.monitor().traffic().map(|(by, (up, down))| (by, up / MIB, down / MIB)));
    eventually("the last response counts", || holds(mebibytes() == [("tcp", 2 * calls, calls)], mebibytes));
    drop(channel);
    eventually("the connection ends", || server.monitor().connections().is_empty());

    let metrics = get(&server, "/metrics");
    let value = |name| {
        let prefix = format!("ucrpc_server_{name}_bytes_total{{transport=\"tcp\"}} ");
        metrics.lines().find_map(|line| line.strip_prefix(&prefix)?.parse::<u64>().ok()).map(|bytes| bytes / MIB)
    };
    assert_eq!(["received", "sent"].map(value), [Some(2 * calls), Some(calls)], "{metrics}");
}

#[test]
fn a_connection_says_why_it_is_not_faster() {
    let server = start();
    let clients = ["auto", "tcp"].map(|scheme| {
        let address = format!("{scheme}://{}", socket_address(&server));
        let channel = Channel::builder(address.as_str()).connect_lazy().unwrap();
        channel.block_on(channel.connected()).unwrap();
        say(&channel, "hello").unwrap();
        channel
    });
    let page = get(&server, "/connections");
    let rows: Vec<Vec<_>> = page.lines().map(|line| line.split(" | ").map(str::trim).collect()).collect();
    let find =
        |protocol: &str| rows.iter().find(|row| row.get(1) == Some(&protocol)).unwrap_or_else(|| panic!("{page}"));
    assert_eq!(find("ucrpc")[..4], ["this host", "ucrpc", "shared memory", "-"], "{page}");
    for protocol in ["baidu_std", "http"] {
        assert_eq!(find(protocol)[2..4], ["tcp", "the client uses tcp:// or is not ucrpc"], "{page}");
    }
    drop(clients);
}

#[test]
fn a_fallback_to_tcp_is_counted_with_its_reason() {
    let server = start();
    let alone = Dispatcher::spawn(DispatcherConfig::default().ucx(false).shared_memory(false)).unwrap();
    let channel = Channel::builder(server.address()).on(&alone).connect_lazy().unwrap();
    say(&channel, "hello").unwrap();
    let infos = server.connection_infos();
    let reason = infos[0].fallback_reason.as_ref().expect("nothing but tcp is possible");
    assert!(get(&server, "/connections").contains(&format!("| ucrpc    | tcp       | {reason} ")));
    let line = format!("ucrpc_fallbacks_total{{reason=\"{}\"}} 1", reason.name());
    let metrics = get(&server, "/metrics");
    assert!(metrics.lines().any(|found| found == line), "{line} is not in {metrics}");
}

#[test]
fn browsers_get_html_and_others_text() {
    let server = start();
    let channel = Channel::builder(server.address()).connect_lazy().unwrap();
    channel.block_on(channel.connected()).unwrap();
    say(&channel, "hello").unwrap();
    let page = |path: &str, accept: &str| {
        ask(
            &server,
            &format!("GET {path} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\nAccept: {accept}\r\n\r\n"),
        )
    };
    for (path, cell) in [
        ("/", "<td><a href=\"/connections\">/connections</a></td>"),
        ("/connections", "<td>ucrpc</td><td>shared memory</td>"),
        ("/status", "<td>demo.Echo/Say</td><td>1</td><td>0</td>"),
        ("/vars/*ready", "<td>ucrpc_server_ready</td><td>1</td>"),
        ("/vars/\"&*", "<title>/vars/&quot;&amp;* - "),
    ] {
        let html = page(path, "text/html,application/xhtml+xml,*/*;q=0.8");
        assert!(html.starts_with("HTTP/1.1 200 OK\r\n") && html.contains(cell), "{cell} is not in {html}");
        for header in [
            "content-type: text/html; charset=utf-8\r\n",
            "content-security-policy: default-src 'none'; style-src 'unsafe-inline'\r\n",
            "x-content-type-options: nosniff\r\n",
        ] {
            assert!(html.contains(header), "{header} is not in {html}");
        }
        let text = page(path, "*/*");
        assert!(text.contains("content-type: text/plain; charset=utf-8\r\n") && !text.contains("<td>"), "{text}");
    }
    // Load balancers and Prometheus may name any type.
    for path in ["/health", "/metrics"] {
        assert!(page(path, "text/html").contains("content-type: text/plain"), "{path}");
    }
}

/// The bytes that brpc 1.17 sends with `-health_check_path=/health`. It wants the status 200. A client with pooled
/// connections would use this one for calls next, so it must end.
#[test]
fn the_health_check_of_brpc_succeeds() {
    let server = start();
    let request = format!(
        "GET /health HTTP/1.1\r\nHost: {}\r\nAccept: */*\r\nUser-Agent: brpc/1.0 curl/7.0\r\n\r\n",
        socket_address(&server)
    );
    let answer = ask(&server, &request);
    assert!(answer.starts_with("HTTP/1.1 200 OK\r\n") && answer.contains("connection: close\r\n"), "{answer}");
    assert!(answer.contains("content-length: 3\r\n") && answer.ends_with("\r\n\r\nOK\n"), "{answer}");
}

#[test]
fn other_clients_keep_their_connection() {
    let server = start();
    let mut stream = connect(&server);
    for _ in 0..2 {
        stream.write_all(b"GET /health HTTP/1.1\r\nHost: localhost\r\n\r\n").unwrap();
        let mut answer = Vec::new();
        while !answer.ends_with(b"\r\n\r\nOK\n") {
            let mut byte = [0];
            stream.read_exact(&mut byte).unwrap();
            answer.push(byte[0]);
        }
    }
}

#[test]
fn a_server_that_is_not_ready_says_so_and_serves() {
    let server = start();
    server.set_ready(false);
    for path in ["/health", "/readyz"] {
        assert!(get(&server, path).starts_with("HTTP/1.1 503 "));
    }
    assert!(get(&server, "/livez").starts_with("HTTP/1.1 200 "));
    let channel = Channel::builder(server.address()).connect_lazy().unwrap();
    assert_eq!(say(&channel, "hello").unwrap(), "hello");
    server.set_ready(true);
    assert!(get(&server, "/readyz").starts_with("HTTP/1.1 200 "));
}

#[test]
fn strangers_see_health_and_metrics_only() {
    let server = start();
    let page = |server: &Server, path: &str, headers: &str| {
        ask(server, &format!("GET {path} HTTP/1.1\r\nConnection: close\r\n{headers}\r\n\r\n"))
    };
    // A page of example.com that the browser of somebody on this host has opened; and a proxy on this host.
    for headers in
        ["Host: example.com", "Host: localhost\r\nX-Forwarded-For: 10.0.0.1", "Host: localhost\r\nVia: 1.1 x"]
    {
        for path in ["/", "/connections", "/status", "/vars", "/vars/*"] {
            assert!(page(&server, path, headers).starts_with("HTTP/1.1 403 "), "{path} {headers}");
        }
        for path in ["/health", "/metrics"] {
            assert!(page(&server, path, headers).starts_with("HTTP/1.1 200 "), "{path} {headers}");
        }
    }
    assert!(page(&server, "/other", "Host: localhost").starts_with("HTTP/1.1 404 "));
    let server = builder().protocol(Http::new()).start().unwrap();
    for path in ["/", "/connections", "/status", "/servers", "/ucx", "/vars", "/vars/*"] {
        let answer = get(&server, path);
        assert!(answer.starts_with("HTTP/1.1 403 ") && answer.contains("Http::pages(true)"), "{answer}");
    }
    assert!(get(&server, "/metrics").starts_with("HTTP/1.1 200 "));
}

#[test]
fn long_headers_and_other_methods_are_refused() {
    let server = start();
    let long = format!("GET / HTTP/1.1\r\nHost: localhost\r\nX: {}\r\n\r\n", "x".repeat(100_000));
    let mut stream = connect(&server);
    // The server may close the connection before it has read everything.
    let _ = stream.write_all(long.as_bytes());
    let mut answer = Vec::new();
    let _ = stream.read_to_end(&mut answer);
    assert!(answer.starts_with(b"HTTP/1.1 431 "), "{}", answer.escape_ascii());
    let post = "POST /status HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\nContent-Length: 2\r\n\r\nhi";
    assert!(ask(&server, post).starts_with("HTTP/1.1 405 "));
}

#[test]
fn limits_for_calls_do_not_affect_pages() {
    let limits = Limits::DEFAULT.max_body_size(2000);
    let server = builder().limits(limits).protocol(Http::new().pages(true)).start().unwrap();
    let request = format!("GET /metrics HTTP/1.1\r\nConnection: close\r\nX: {}\r\n\r\n", "x".repeat(5000));
    let answer = ask(&server, &request);
    assert!(answer.starts_with("HTTP/1.1 200 ") && answer.len() > 10_000, "{answer}");
}

#[test]
fn a_server_without_http_refuses_it() {
    let server = builder().start().unwrap();
    assert_eq!(get(&server, "/health"), "");
}

#[test]
fn clients_do_not_delay_the_end_of_the_server() {
    let server = start();
    let mut idle = connect(&server);
    idle.write_all(b"GET /health HTTP/1.1\r\nHost: localhost\r\n\r\n").unwrap();
    idle.read_exact(&mut [0; 12]).unwrap();
    // Another one asks for thousands of pages and reads none, until the server reads no more either.
    let mut deaf = connect(&server);
    deaf.set_write_timeout(Some(Duration::from_millis(500))).unwrap();
    while deaf.write_all("GET /metrics HTTP/1.1\r\nHost: localhost\r\n\r\n".repeat(1000).as_bytes()).is_ok() {}
    let started = Instant::now();
    let dispatcher = server.monitor().dispatchers()[0].clone();
    let (sender, done) = std::sync::mpsc::channel();
    dispatcher.spawn_task(move || async move {
        server.shutdown(Duration::from_secs(60)).await;
        sender.send(()).unwrap();
    });
    done.recv_timeout(Duration::from_secs(30)).expect("the server has stopped");
    assert!(started.elapsed() < Duration::from_secs(8), "it waited for the clients");
    idle.read_to_end(&mut Vec::new()).unwrap();
}

#[test]
#[ignore = "needs curl"]
fn curl_gets_the_pages() {
    let server = start();
    let port = socket_address(&server).port();
    for path in ["health", "readyz", "livez", "metrics", "connections", "status", "vars"] {
        let url = format!("http://localhost:{port}/{path}");
        let output =
            Command::new("curl").args(["-sS", "-4", "--fail", "--max-time", "20", &url, &url]).output().unwrap();
        assert!(output.status.success(), "{path}: {}", String::from_utf8_lossy(&output.stderr));
        assert!(!output.stdout.is_empty());
    }
}

#[test]
#[ignore = "needs promtool"]
fn promtool_finds_no_fault_in_the_metrics() {
    let server = start();
    let channel = Channel::builder(server.address()).connect_lazy().unwrap();
    say(&channel, "hello").unwrap();
    // promtool exits with 3 if it can parse a page and dislikes its names, and with 1 if it cannot parse it.
    for (path, code) in [("/metrics", 0), ("/brpc_metrics", 3)] {
        let metrics = get(&server, path);
        let (_, body) = metrics.split_once("\r\n\r\n").unwrap();
        assert_eq!(body.contains("{quantile=\"avg\"}"), code == 3, "{body}");
        let mut promtool = Command::new("promtool");
        let mut promtool =
            promtool.args(["check", "metrics"]).stdin(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
        promtool.stdin.take().unwrap().write_all(body.as_bytes()).unwrap();
        let output = promtool.wait_with_output().unwrap();
        assert_eq!(output.status.code(), Some(code), "{}", String::from_utf8_lossy(&output.stderr));
    }
}

#[test]
#[ignore = "needs prometheus"]
fn prometheus_scrapes_the_server() {
    let server = start();
    operator::a_bit_of_everything(&server);
    let dir = tempfile::tempdir().unwrap();
    let config = format!(
        "{{global: {{scrape_interval: 1s, scrape_timeout: 1s}}, \
         scrape_configs: [{{job_name: ucrpc, static_configs: [{{targets: ['{0}']}}]}}, \
         {{job_name: operator, static_configs: [{{targets: ['{0}'], labels: {{service: store}}}}]}}, \
         {{job_name: brpc, metrics_path: /brpc_metrics, static_configs: [{{targets: ['{0}']}}]}}]}}",
        socket_address(&server)
    );
    std::fs::write(dir.path().join("prometheus.yml"), config).unwrap();
    let port = ports::free_port();
    let mut prometheus = Command::new("prometheus");
    prometheus.current_dir(&dir).stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
    prometheus.args(["--config.file=prometheus.yml", "--storage.tsdb.path=data"]);
    let _prometheus = Process::spawn(prometheus.arg(format!("--web.listen-address=127.0.0.1:{port}")));
    let query = |what: &str| {
        let url = format!("http://127.0.0.1:{port}/api/v1/query");
        let output =
            Command::new("curl").args(["-sS", "--max-time", "5", "-G", &url, "--data-urlencode"]).arg(what).output();
        String::from_utf8(output.unwrap().stdout).unwrap()
    };
    let expect = |what: &str, text: &str| {
        let wait = Wait::up_to(Duration::from_secs(60)).every(Duration::from_millis(200));
        wait.blocking(what, || holds(query(what).contains(text), || query(what)));
    };
    for (what, value) in [
        ("query=sum(up)", "3"),
        ("query=ucrpc_server_call_duration_seconds_count{job='ucrpc'}", "2"),
        ("query=histogram_quantile(0.5, ucrpc_server_call_duration_seconds_bucket{job='ucrpc'}) < bool 1", "1"),
    ] {
        expect(what, &format!(",\"{value}\"]}}]}}}}"));
    }
    let panels = operator::dashboard_queries();
    assert!(panels.len() > 10);
    for panel in panels {
        expect(&format!("query={panel}"), "\"value\"");
        if panel.contains("method") {
            // The job `operator` displaces our label `service`, as the Prometheus Operator does.
            let displaced = panel.replace("{instance=", "{job='operator', instance=");
            expect(&format!("query={displaced}"), "\"service\":\"demo.Echo\"");
        }
    }
}

#[test]
fn a_blocked_dispatcher_is_not_alive() {
    let dispatcher = Dispatcher::spawn(DispatcherConfig::default()).unwrap();
    let lock = Arc::new(Mutex::new(()));
    let server =
        Server::builder().service(Echo(lock.clone())).listen("tcp://127.0.0.1:0").protocol(Http::new().pages(true));
    let server = server.on(&dispatcher).start().unwrap();
    let channel = Channel::builder(server.address()).connect_lazy().unwrap();
    let client = connect(&server);
    let mut reader = client.try_clone().unwrap();
    let asks = |path: &str| write!(&client, "GET {path} HTTP/1.1\r\nHost: x\r\n\r\n").unwrap();
    let answered = |client: &mut TcpStream| {
        let mut answer = [0; 1000];
        let count = client.read(&mut answer)?;
        assert!(answer[..count].starts_with(b"HTTP/1.1 200 ") && answer[..count].ends_with(b"OK\n"));
        Ok::<_, std::io::Error>(())
    };
    asks("/health");
    answered(&mut reader).unwrap();
    std::thread::scope(|scope| {
        let blocking = lock.lock().unwrap();
        scope.spawn(|| say(&channel, "blocked").unwrap());
        eventually("the handler runs", || server.stats().running > 0);
        asks("/health");
        answered(&mut reader).unwrap();
        asks("/livez");
        reader.set_read_timeout(Some(Duration::from_millis(100))).unwrap();
        answered(&mut reader).unwrap_err();
        drop(blocking);
        reader.set_read_timeout(Some(Duration::from_secs(30))).unwrap();
        answered(&mut reader).unwrap();
    });
}

//! `ucrpc perf server` and `ucrpc perf client`, run as programs.

mod util;

use std::{process::Stdio, time::Duration};

use rustix::process::Signal;
use serde_json::Value;
use testkit::{certs, ports, process::Process};
use util::{CountingRelay, Server, finish, json, lines, number, run, run_with, stderr, stdout, ucrpc};

const FIELDS: &[&str] = &[
    "size",
    "depth",
    "conns",
    "count",
    "calls_s",
    "mb_s",
    "p50_us",
    "p90_us",
    "p99_us",
    "p999_us",
    "max_us",
    "cpu_s",
    "server_cpu_s",
    "cpu_s_per_100k",
    "server_cpu_s_per_100k",
    "switches_per_call",
    "errors",
    "unsent",
    "seconds",
];

fn client<'a>(address: &'a str, more: &[&'a str]) -> Vec<&'a str> {
    [&["perf", "client", "--addr", address, "--warmup", "0.05", "--seconds", "0.2"], more].concat()
}

/// Measures for longer than a busy machine pauses a thread, and checks that each point has more than `least` messages.
fn measure(address: &str, more: &[&str], env: &[(&str, &str)], least: f64) -> Vec<Value> {
    let client = ["perf", "client", "--addr", address, "--warmup", "0.05", "--seconds", "0.8", "--json"];
    let points = json(&run_with(&[&client, more].concat(), env));
    assert!(points.iter().all(|point| number(point, "count") > least), "{points:?}");
    points
}

#[test]
fn json_has_a_line_for_each_size_and_its_figures_agree() {
    let server = Server::start("tcp://127.0.0.1:0");
    let points = measure(&server.address, &["--size", "64,4k,64k", "--depth", "4", "--conns", "2"], &[], 50.0);
    assert_eq!(points.iter().map(|point| number(point, "size") as u64).collect::<Vec<_>>(), [64, 4096, 65_536]);
    for point in &points {
        for field in FIELDS {
            assert!(number(point, field) >= 0.0, "{field}");
        }
        assert_eq!((number(point, "depth"), number(point, "conns"), number(point, "errors")), (4.0, 2.0, 0.0));
        assert_eq!(point["transport"], "tcp");
        assert!(point["fallback_reason"].is_null() && point["error_texts"] == serde_json::json!({}));
        let per_second = number(point, "count") / number(point, "seconds");
        assert!((number(point, "calls_s") / per_second - 1.0).abs() < 0.01, "{point}");
        let mb_s = per_second * number(point, "size") / 1e6;
        // It is rounded to three decimals, which matters on a busy machine.
        assert!((number(point, "mb_s") - mb_s).abs() < 0.01 * mb_s + 0.0005, "{point}");
        let ordered = ["p50_us", "p90_us", "p99_us", "p999_us", "max_us"].map(|field| number(point, field));
        assert!(ordered.is_sorted(), "{point}");
        assert!(number(point, "cpu_s") > 0.0 && number(point, "server_cpu_s") > 0.0, "{point}");
        // Little's law: 8 calls are always in flight, and more than half of them take about the median.
        let in_flight = per_second * number(point, "p50_us") / 1e6;
        assert!(in_flight > 0.5 && in_flight < 16.0, "{in_flight} calls in flight in {point}");
    }
}

#[test]
fn every_mode_measures_small_and_large_messages() {
    let server = Server::start("auto://127.0.0.1:0");
    let address = server.over("tcp");
    for mode in ["echo", "attachment", "oneway", "stream", "pingpong", "send"] {
        for depth in ["1", "8"] {
            let more = ["--mode", mode, "--depth", depth, "--size", "64,256k"];
            let points = measure(&address, &more, &[], 3.0);
            assert_eq!(points.len(), 2);
            for point in &points {
                assert_eq!(point["mode"], mode);
                assert!(number(point, "mb_s") > 0.0, "{point}");
                // Messages without an answer are not timed one by one.
                assert_eq!(point["p50_us"].is_null(), mode == "send", "{point}");
            }
        }
    }
}

#[test]
fn several_threads_serve_a_unix_socket() {
    let dir = tempfile::tempdir().expect("a directory");
    let address = format!("unix://{}", dir.path().join("perf.sock").display());
    let server = Server::start_with(&["--listen", &address, "--threads", "2"], &[]);
    for mode in ["echo", "stream", "pingpong"] {
        let points = json(&run(&client(&server.address, &["--mode", mode, "--conns", "3", "--depth", "2", "--json"])));
        assert_eq!(points[0]["transport"], "unix");
    }
}

#[test]
fn an_auto_address_uses_shared_memory_on_this_host() {
    let server = Server::start("auto://127.0.0.1:0");
    for mode in ["echo", "attachment", "stream", "pingpong", "send"] {
        for point in measure(&server.address, &["--mode", mode, "--size", "64,256k"], &[], 3.0) {
            assert_eq!(point["transport"], "shared memory", "{point}");
        }
    }
}

#[test]
fn csv_and_the_table_have_a_line_for_each_size() {
    let server = Server::start("tcp://127.0.0.1:0");
    let csv = lines(&run(&client(&server.address, &["--size", "64,1k", "--csv"])));
    assert_eq!(csv.len(), 3);
    assert!(csv[0].starts_with("mode,size,depth,"));
    assert!(csv.iter().all(|line| line.matches(',').count() == csv[0].matches(',').count()), "{csv:?}");
    let table = lines(&run(&client(&server.address, &["--size", "64,1k"])));
    assert_eq!(table.len(), 3);
    assert!(table[1].trim_start().starts_with("64 B") && table[2].trim_start().starts_with("1 KiB"), "{table:?}");
}

#[test]
fn the_progress_bar_does_not_appear_in_a_pipe() {
    let server = Server::start("tcp://127.0.0.1:0");
    let output = run(&client(&server.address, &["--json"]));
    assert_eq!(stdout(&output).lines().count(), 1);
    let said = stderr(&output);
    assert_eq!(said.lines().count(), 1, "only the line about the connection: {said:?}");
    assert!(!said.contains(['\u{1b}', '\r', '[']), "{said:?}");
}

#[test]
fn the_diagram_has_percentiles_and_sizes() {
    let server = Server::start("tcp://127.0.0.1:0");
    let dir = tempfile::tempdir().expect("a directory");
    let file = dir.path().join("perf.svg");
    let path = file.to_str().expect("text");
    lines(&run(&client(&server.address, &["--size", "64,4k", "--svg", path])));
    let text = std::fs::read_to_string(&file).expect("it was written");
    assert!(text.starts_with("<svg") && text.trim_end().ends_with("</svg>"));
    for part in ["p50", "p99.9", "64 B", "4 KiB", "Throughput"] {
        assert!(text.contains(part), "{part}");
    }
}

#[test]
fn the_reason_for_a_fallback_is_reported() {
    let none = [("UCRPC_UCX_LIBRARY", "none")];
    let server = Server::start_with(&["--listen", "tcp://127.0.0.1:0"], &none);
    let output = run_with(&client(&server.over("auto"), &["--json"]), &none);
    let point = &json(&output)[0];
    assert_eq!(point["transport"], "tcp");
    let reason = point["fallback_reason"].as_str().expect("a reason");
    // On one host, shared memory needs no UCX. So the cause is the server's address.
    assert!(reason.contains("the policy is tcp only"), "{reason}");
    assert!(stderr(&output).contains(&format!("note: tcp is used: {reason}")), "{}", stderr(&output));
}

#[test]
fn a_ucx_address_without_ucx_fails_with_its_own_exit_code() {
    let none = [("UCRPC_UCX_LIBRARY", "none")];
    let server = Server::start_with(&["--listen", "auto://127.0.0.1:0"], &none);
    let output = run_with(&client(&server.over("ucx"), &["--json"]), &none);
    assert_eq!(output.status.code(), Some(5), "{}", stderr(&output));
    assert!(stdout(&output).is_empty());
}

#[test]
fn every_mode_runs_over_ucx() {
    let env = [("UCX_TLS", "posix")];
    let server = Server::start_with(&["--listen", "ucx://127.0.0.1:0"], &env);
    for mode in ["echo", "attachment", "stream", "pingpong", "send"] {
        let points = measure(&server.address, &["--mode", mode, "--size", "64,256k"], &env, 3.0);
        for point in &points {
            assert_eq!(point["transport"], "ucx (posix)", "{point}");
        }
    }
}

#[test]
fn a_refused_connection_and_a_port_in_use_come_with_a_hint() {
    let port = ports::free_port();
    let output = run(&["perf", "client", "--addr", &format!("tcp://127.0.0.1:{port}")]);
    assert_eq!(output.status.code(), Some(3));
    let said = stderr(&output);
    assert!(said.contains("refused") && said.contains("hint: "), "{said}");
    let busy = std::net::TcpListener::bind("127.0.0.1:0").expect("a port");
    let address = format!("tcp://{}", busy.local_addr().expect("bound"));
    let output = run(&["perf", "server", "--listen", &address]);
    assert_eq!(output.status.code(), Some(3), "{}", stderr(&output));
    assert!(stderr(&output).contains("hint: "), "{}", stderr(&output));
}

#[test]
fn wrong_arguments_are_refused() {
    for args in [
        &["perf", "client", "--size", "big"][..],
        &["perf", "client", "--size", "0"],
        &["perf", "client", "--addr", "http://host:1"],
        &["perf", "client", "--json", "--csv"],
        &["perf", "client", "--rate", "5k", "--mode", "stream"],
        &["perf", "client", "--seconds", "0"],
        &["perf", "client", "--seconds", "-1"],
        &["perf", "client", "--size", "100G"],
        &["perf", "client", "--rate", "0.0000001"],
        &["perf", "client", "--depth", "0"],
        &["perf"],
        &["nonsense"],
    ] {
        let output = run(args);
        assert_eq!(output.status.code(), Some(2), "{args:?}: {}", stderr(&output));
        assert!(stdout(&output).is_empty() && !stderr(&output).is_empty(), "{args:?}");
    }
}

#[test]
fn the_death_of_the_server_ends_the_measurement_without_figures() {
    for mode in ["echo", "stream", "pingpong", "send"] {
        let server = Server::start("tcp://127.0.0.1:0");
        let args =
            ["perf", "client", "--addr", &server.address, "--warmup", "0", "--mode", mode, "--seconds", "60", "--json"];
        let mut child = ucrpc(&args).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().expect("it starts");
        assert!(server.wait_until_busy(&mut child), "{mode}: {}", stderr(&finish(child)));
        server.signal(Signal::KILL);
        let start = std::time::Instant::now();
        let output = finish(child);
        assert_eq!(output.status.code(), Some(4), "{mode}: {}", stderr(&output));
        assert!(stdout(&output).is_empty(), "{mode}: figures were printed");
        assert!(stderr(&output).lines().any(|line| line.starts_with("ucrpc: ")), "{mode}: {}", stderr(&output));
        assert!(start.elapsed() < Duration::from_secs(20), "{mode}: it took {:?}", start.elapsed());
    }
}

#[test]
fn the_server_of_frames_waits_for_a_paused_client() {
    let server = Server::start("tcp://127.0.0.1:0");
    let mut command = ucrpc(&["perf", "client", "--addr", &server.address, "--mode", "pingpong"]);
    // The measurement outlasts the test, so the pause falls into it.
    let mut client = Process::spawn(command.args(["--seconds", "600", "--timeout", "30"]).stdout(Stdio::null()));
    assert!(server.wait_until_busy(&mut client), "the client has failed");

    client.pause();
    // This is longer than the deadline of the heartbeats.
    std::thread::sleep(Duration::from_millis(3200));
    client.resume();
    assert!(server.wait_until_busy(&mut client), "the client has lost its connection");
}

/// Measures while the server stops for 400 ms.
fn with_a_stall(more: &[&str]) -> Value {
    let server = Server::start("tcp://127.0.0.1:0");
    let relay = CountingRelay::to(&server);
    let args = ["perf", "client", "--addr", &relay.address, "--seconds", "2", "--warmup", "0", "--json"];
    let child =
        ucrpc(&[&args, more].concat()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().expect("it starts");
    relay.wait_for_requests();
    server.signal(Signal::STOP);
    std::thread::sleep(Duration::from_millis(400));
    server.signal(Signal::CONT);
    json(&finish(child)).remove(0)
}

#[test]
fn with_a_rate_a_stall_of_the_server_shows_in_the_percentiles() {
    let point = with_a_stall(&["--rate", "1000", "--depth", "16"]);
    // Every call that was due was made, if late.
    assert_eq!(number(&point, "count"), 2000.0, "{point}");
    assert_eq!((number(&point, "errors"), number(&point, "unsent")), (0.0, 0.0), "{point}");
    // 400 of 2000 calls were due during the stall and waited 200 ms on average: every 10th call waited 200 ms or more.
    assert!(number(&point, "p90_us") > 100_000.0, "{point}");
    assert!(number(&point, "p99_us") > 300_000.0, "{point}");
    // Without a rate, only one call is in flight during the stall, so only one is slow.
    let closed = with_a_stall(&["--depth", "1"]);
    assert!(number(&closed, "max_us") > 300_000.0, "{closed}");
    assert!(number(&closed, "p99_us") < 100_000.0, "{closed}");
}

#[test]
fn a_rate_that_is_too_high_for_the_server_is_reported() {
    let server = Server::start("tcp://127.0.0.1:0");
    // One call at a time is far too slow for this. Late calls may be made for a second after the end.
    let more = ["--rate", "10M", "--seconds", "0.3", "--timeout", "1", "--json"];
    let args = [&["perf", "client", "--addr", &server.address, "--warmup", "0"], &more[..]].concat();
    let output = run(&args);
    assert_eq!(output.status.code(), Some(6), "{}", stderr(&output));
    let point: Value = serde_json::from_str(stdout(&output).trim()).expect("a line of JSON");
    assert!(number(&point, "unsent") > 0.0, "{point}");
    assert!(stderr(&output).contains("too slow for this rate"), "{}", stderr(&output));
}

#[test]
fn the_memory_of_idle_connections_is_measured_on_both_sides() {
    let server = Server::start("tcp://127.0.0.1:0");
    let output = run(&["perf", "client", "--addr", &server.address, "--idle", "200", "--seconds", "0.2", "--json"]);
    let idle = &json(&output)[0];
    assert_eq!((number(idle, "idle"), number(idle, "open"), number(idle, "errors")), (200.0, 200.0, 0.0));
    for field in ["rss_per_conn_kib", "server_rss_per_conn_kib"] {
        let kib = number(idle, field);
        assert!(kib > 0.0 && kib < 200.0, "{field}: {idle}");
    }
}

#[test]
fn a_server_that_closes_the_connection_is_not_measured() {
    let other = std::net::TcpListener::bind("127.0.0.1:0").expect("a port");
    let address = format!("tcp://{}", other.local_addr().expect("bound"));
    let thread = std::thread::spawn(move || {
        drop(other.accept());
    });
    let output = run(&["perf", "client", "--addr", &address, "--timeout", "2"]);
    std::assert_matches!(output.status.code(), Some(3 | 4), "{}: {}", output.status, stderr(&output));
    thread.join().expect("it ends");
}

#[test]
fn a_server_of_ucrpc_that_closes_a_handshake_is_not_taken_for_brpc() {
    let server = Server::start("auto://127.0.0.1:0");
    let address = format!("ucx://{}", util::close_handshakes(&server.over("tcp"), 1));
    let output = run_with(&["perf", "client", "--addr", &address], &[("UCX_TLS", "tcp")]);
    let said = stderr(&output);
    assert!(said.contains(&format!("cannot connect to {address}")) && !said.contains("brpc"), "{said}");
}

#[test]
fn a_message_above_the_limit_is_refused_with_the_limit() {
    let output = run(&["perf", "client", "--size", "100G"]);
    assert!(stderr(&output).contains("at most 64 MiB"), "{}", stderr(&output));
    let output = run(&["perf", "client", "--mode", "stream", "--size", "17M"]);
    assert!(stderr(&output).contains("at most 16 MiB"), "{}", stderr(&output));
}

#[test]
fn a_rate_is_counted_over_the_whole_time_and_not_up_to_the_last_response() {
    let server = Server::start("tcp://127.0.0.1:0");
    let args =
        ["perf", "client", "--addr", &server.address, "--warmup", "0", "--seconds", "0.5", "--rate", "2", "--json"];
    let point = &json(&run(&args))[0];
    assert_eq!((number(point, "count"), number(point, "calls_s")), (1.0, 2.0), "{point}");
}

#[test]
fn every_command_speaks_tls() {
    let (folder, authority) = (tempfile::tempdir().unwrap(), certs::Authority::new("ca"));
    let [certificate, key] = authority.issue(&["spiffe://prod/perf"]).write(folder.path(), "tls");
    let tls = ["--tls-ca", &authority.write(folder.path()), "--tls-cert", &certificate, "--tls-key", &key];
    let server = Server::start_with(&[&["--listen", "auto://127.0.0.1:0"], &tls[..]].concat(), &[]);
    let said = |line: &str, tls: &[&str]| {
        let line = line.replace("AUTO", &server.address).replace("TCP", &server.over("tcp"));
        let output = run(&line.split(' ').chain(tls.iter().copied()).collect::<Vec<_>>());
        (output.status.success(), stdout(&output) + &stderr(&output))
    };
    for line in [
        "call TCP ucrpc.perf.Perf/Echo --raw /dev/null",
        "press AUTO --rate 100 --seconds 0.1",
        "perf client --addr TCP --size 64 --seconds 0.1 --mode pingpong",
    ] {
        let (ok, text) = said(&format!("{line} --tls-name spiffe://prod/perf"), &tls);
        assert!(ok, "{line}: {text}");
        for (tls, why) in
            [(&tls[..0], "requires TLS"), (&tls[..2], "demands a certificate"), (&tls[2..], "needs --tls-ca")]
        {
            let (ok, text) = said(line, tls);
            assert!(!ok && text.contains(why), "{line}: {text}");
        }
    }
    let (_, text) = said("doctor --quick --peer AUTO", &tls);
    assert!(
        text.contains("names: spiffe://prod/perf, localhost; expires in ") && text.contains("ALPN: none"),
        "{text}"
    );
}

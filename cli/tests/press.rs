//! `ucrpc press`.

#[path = "press/streams.rs"]
mod streams;
mod util;

use std::{
    process::{Child, Stdio},
    time::Duration,
};

use rustix::process::{Pid, Signal, kill_process};
use util::{CountingRelay, Server, finish, json, lines, number, run, stderr, stdout, ucrpc};

#[test]
fn calls_are_made_at_the_rate_and_the_ramp_is_not_counted() {
    let server = Server::start("tcp://127.0.0.1:0");
    let args = ["press", &server.address, "--rate", "500", "--ramp", "0.5", "--seconds", "1"];
    let is_on_time = |output: &_| (number(&json(output)[0], "calls_s") - 500.0).abs() < 50.0;
    // A busy machine may delay the last calls, which lowers the rate.
    let mut outputs = (0..3).map(|_| run(&[&args[..], &["--size", "100", "--json"]].concat()));
    let output = outputs.find(is_on_time).expect("500 calls a second");
    let summary = &json(&output)[0];
    assert_eq!((number(summary, "count"), number(summary, "size")), (500.0, 100.0), "{summary}");

    assert_eq!(summary["method"], "ucrpc.perf.Perf/Echo");
    for field in ["p50_us", "p90_us", "p99_us", "p999_us", "max_us", "cpu_s"] {
        assert!(number(summary, field) > 0.0, "{field}: {summary}");
    }
    assert_eq!(stderr(&output).lines().count(), 1, "no live figures in a pipe: {}", stderr(&output));
    let table = lines(&run(&args));
    assert_eq!(table.len(), 2, "{table:?}");
    assert!(table[0].contains("calls/s") && table[0].contains("p99 us"), "{table:?}");
}

#[test]
fn the_request_can_come_from_a_file() {
    let server = Server::start("tcp://127.0.0.1:0");
    let dir = tempfile::tempdir().expect("a directory");
    let file = dir.path().join("request");
    // Field 1, three bytes.
    std::fs::write(&file, [0x0a, 3, 1, 2, 3]).expect("written");
    let path = file.to_str().expect("text");
    let args = ["press", &server.address, "ucrpc.perf.Perf/Push", "--raw", path, "--rate", "200", "--seconds", "0.5"];
    assert_eq!(number(&json(&run(&[&args[..], &["--json"]].concat()))[0], "count"), 100.0);
    // The same, cut short: the server cannot parse it.
    std::fs::write(&file, [0x0a, 3, 1]).expect("written");
    let output = run(&args);
    assert_eq!(output.status.code(), Some(6), "{}", stderr(&output));
    let output = run(&["press", &server.address, "--raw", "/nowhere/request", "--rate", "200"]);
    assert_eq!(output.status.code(), Some(2), "{}", stderr(&output));
    assert!(stderr(&output).contains("/nowhere/request"), "{}", stderr(&output));
}

#[test]
fn the_request_can_be_json() {
    let server = Server::start("tcp://127.0.0.1:0");
    let proto = concat!(env!("CARGO_MANIFEST_DIR"), "/proto/perf.proto");
    let args = ["press", &server.address, "Perf/Echo", "--proto", proto, "--rate", "200", "--seconds", "0.5", "--json"];
    let summary = &json(&run(&[&args[..], &["--data", r#"{"payload": "AQID"}"#]].concat()))[0];
    assert_eq!((&summary["method"], number(summary, "count")), (&"ucrpc.perf.Perf/Echo".into(), 100.0));
    let output = run(&[&args[..], &["--data", r#"{"nonsense": 1}"#]].concat());
    assert_eq!(output.status.code(), Some(2), "{}", stderr(&output));
}

#[test]
fn an_unknown_method_ends_it_at_once() {
    let server = Server::start("tcp://127.0.0.1:0");
    let output = run(&["press", &server.address, "no.Such/Method", "--rate", "200", "--seconds", "30"]);
    assert_eq!(output.status.code(), Some(6));
    assert!(stderr(&output).contains("no.Such"), "{}", stderr(&output));
    assert!(stdout(&output).is_empty());
}

#[test]
fn wrong_arguments_are_refused() {
    for args in [
        &["press", "tcp://127.0.0.1:1", "nothing", "--rate", "1"][..],
        &["press", "tcp://127.0.0.1:1"],
        &["press", "tcp://127.0.0.1:1", "--rate", "0.0000001"],
        &["press", "tcp://127.0.0.1:1", "--rate", "10", "--size", "100G"],
    ] {
        assert_eq!(run(args).status.code(), Some(2), "{args:?}");
    }
}

/// Makes calls for a minute, and returns while it runs.
fn call_for_a_minute(command: &[&str], through: &CountingRelay) -> Child {
    let args = ["--rate", "500", "--seconds", "60", "--timeout", "60", "--json"];
    let child = ucrpc(&[command, &[&through.address], &args].concat())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .expect("it starts");
    through.wait_for_requests();
    child
}

fn ctrl_c(child: &Child) {
    kill_process(Pid::from_child(child), Signal::INT).expect("it runs");
}

#[test]
fn ctrl_c_prints_the_figures_so_far() {
    let server = Server::start("tcp://127.0.0.1:0");
    for command in [&["press"][..], &["perf", "client", "--warmup", "0", "--addr"]] {
        let child = call_for_a_minute(command, &CountingRelay::to(&server));
        ctrl_c(&child);
        let output = finish(child);
        // On a busy machine it says that it could not make all calls that were due.
        std::assert_matches!(output.status.code(), Some(0 | 6), "{}", stderr(&output));
        let summary: &serde_json::Value = &serde_json::from_str(&stdout(&output)).expect("one line of JSON");
        let (count, seconds) = (number(summary, "count"), number(summary, "seconds"));
        assert!(count > 0.0 && seconds < 50.0, "{summary}");
        assert!(count / seconds < 550.0, "{summary}");
    }
}

#[test]
fn a_second_ctrl_c_ends_it_although_calls_are_unanswered() {
    let server = Server::start("tcp://127.0.0.1:0");
    let relay = CountingRelay::to(&server);
    let mut child = call_for_a_minute(&["press"], &relay);
    server.signal(Signal::STOP);
    relay.wait_for_requests();
    ctrl_c(&child);
    std::thread::sleep(Duration::from_millis(300));
    assert!(child.try_wait().expect("a child").is_none(), "it waits for responses");
    // Two signals are one for a process that has had no CPU between them.
    while child.try_wait().expect("a child").is_none() {
        ctrl_c(&child);
        std::thread::sleep(Duration::from_millis(100));
    }
    let output = finish(child);
    server.signal(Signal::CONT);
    assert_eq!(output.status.code(), Some(130), "{}", stderr(&output));
    assert!(stdout(&output).is_empty());
}

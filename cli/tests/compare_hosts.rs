//! `ucrpc perf compare --addr`, against a `ucrpc perf server` on the loopback interface.

mod util;

use std::{
    fs,
    process::Output,
    sync::{Mutex, PoisonError},
};

use serde_json::Value;
use testkit::{ports, wait::eventually};
use util::{Server, json, lines, number, run, run_with, stderr};

const UCX: &[(&str, &str)] = &[("UCX_TLS", "tcp"), ("UCX_NET_DEVICES", "lo")];
/// For clients that come and go, which can make UCX 1.13 abort a server on its TCP lane.
const POSIX: &[(&str, &str)] = &[("UCX_TLS", "posix")];
const SHORT: &[&str] =
    &["perf", "compare", "--rounds", "1", "--slice", "0.005", "--size", "64", "--thresholds", "64k,9k"];

/// Compares with short rounds. Each comparison keeps two CPUs busy, so only one runs at a time.
fn compare(address: &str, args: &[&str], env: &[(&str, &str)]) -> Output {
    static RUNS: Mutex<()> = Mutex::new(());
    let _guard = RUNS.lock().unwrap_or_else(PoisonError::into_inner);
    run_with(&[SHORT, &["--addr", address], args].concat(), env)
}

fn allowing(env: &[(&str, &str)]) -> Server {
    Server::start_with(&["--listen", "ucx://127.0.0.1:0", "--allow-compare"], &[UCX, env].concat())
}

fn find<'a>(all: &'a [Value], field: &str, value: &str) -> &'a Value {
    all.iter().find(|line| line[field] == value).unwrap_or_else(|| panic!("no {field} is {value} in {all:?}"))
}

fn assert_has(text: &str, parts: &[&str]) {
    parts.iter().for_each(|part| assert!(text.contains(part), "no {part:?} in {text}"));
}

/// Calls a method whose request is empty.
fn call(address: &str, method: &str) -> Output {
    run_with(&["call", address, &format!("ucrpc.perf.Perf/{method}"), "--raw", "/dev/null", "--timeout", "60"], POSIX)
}

/// The folders in `/proc` of a server's children.
fn children(server: &Server) -> Vec<String> {
    let folders =
        fs::read_dir("/proc").expect("it is mounted").flatten().map(|entry| entry.path().display().to_string());
    let line = format!("\nPPid:\t{}\n", server.id());
    folders.filter(|folder| fs::read_to_string(format!("{folder}/status")).is_ok_and(|it| it.contains(&line))).collect()
}

#[test]
fn the_report_has_both_transports_the_best_threshold_and_both_hosts() {
    let odd = "a\n# <script>\u{1b}[2J";
    let server = allowing(&[("PATH", "/nowhere"), ("UCX_ODD", odd), ("UCRPC_CREDENTIALS", "a secret")]);
    let folder = tempfile::tempdir().expect("a directory");
    let printed =
        lines(&compare(&server.address, &["--report", &format!("{}/new", folder.path().display())], UCX)).join("\n");
    let read = |name: &str| fs::read_to_string(folder.path().join("new").join(name)).expect("it was written");
    let all: Vec<Value> = read("report.jsonl").lines().map(|line| serde_json::from_str(line).expect("JSON")).collect();
    for (name, field) in
        [("tcp", "rpc_p50_us"), ("tcp", "rpc_calls_s"), ("ucx", "rpc_calls_s"), ("ucx", "one_way_mb_s")]
    {
        assert!(number(find(&all, "name", name), field) > 0.0, "{name} {field}");
    }
    // The client has counted the frames that went by rendezvous in both directions, and would have failed otherwise.
    let sweep = find(&all, "kind", "sweep");
    let rows = sweep["thresholds"].as_array().expect("a list");
    assert_eq!(rows.iter().map(|row| number(row, "threshold")).collect::<Vec<_>>(), [9216.0, 65_536.0, 131_072.0]);
    for field in ["eager_p50_us", "rendezvous_p50_us", "eager_mb_s", "rendezvous_mb_s"] {
        assert!(rows[..2].iter().all(|row| number(row, field) > 0.0), "{field}: {sweep}");
    }
    for side in ["client", "server"] {
        let facts = find(&all, "side", side)["facts"].to_string();
        assert_has(&facts, &[r#"["card","#, r#"["UCX","1."#, "Linux ", "UCX_TLS=tcp", "ucx (tcp/lo)"]);
    }
    let advice = format!("rendezvous_from({})", sweep["best"]);
    for text in [printed, read("report.md")] {
        assert_has(&text, &[&advice, "(best)", "## Client", "## Server", r"UCX_ODD=a\n# <script>\u{1b}[2J"]);
        assert_has(&text, &["RDMA was not measured", "ucx_perftest is not installed on the server"]);
        assert!(!text.contains("a secret"), "{text}");
    }
    assert_has(&read("report.md"), &["](transports.svg)", "](threshold.svg)", "\n    setting        UCX_ODD"]);
    assert_has(&read("transports.svg"), &["Calls, many at a time", "\ntcp\n", "\nucx\n"]);
    assert_has(&read("threshold.svg"), &["\neager\n", "\nrendezvous\n", "9 KiB"]);
}

#[test]
fn without_the_flag_a_server_tells_and_starts_nothing_and_the_rest_is_measured() {
    let server = Server::start_with(&["--listen", "ucx://127.0.0.1:0"], UCX);
    for method in ["Describe", "StartPerftest"] {
        assert_has(&stderr(&call(&server.over("tcp"), method)), &["without --allow-compare"]);
    }
    let all = json(&compare(&server.address, &["--json", "--only", "ucx"], UCX));
    let ucx = find(&all, "name", "ucx");
    assert!(number(ucx, "pingpong_p50_us") > 0.0 && ucx["baseline"] == "none", "{ucx}");
    assert!(all.iter().all(|line| line["kind"] != "sweep"), "{all:?}");
    assert_eq!(find(&all, "side", "server")["facts"], serde_json::json!([]));
    assert_has(&format!("{all:?}"), &["no sweep of the rendezvous threshold", "without --allow-compare"]);
    assert_eq!(children(&server), [""; 0]);
}

#[test]
fn without_rdma_tcp_is_measured_and_the_note_says_why() {
    let none = [("UCRPC_UCX_LIBRARY", "none")];
    let server = Server::start_with(&["--listen", "tcp://127.0.0.1:0", "--allow-compare"], &none);
    let text = lines(&compare(&server.over("auto"), &[], &none)).join("\n");
    let row = text.lines().find(|line| line.starts_with("| tcp ")).unwrap_or_else(|| panic!("{text}"));
    assert_eq!(row.split('|').filter(|cell| cell.trim().starts_with(char::is_numeric)).count(), 5, "{row}");
    let note =
        text.lines().find(|line| line.starts_with("note: ucx: not measured: ")).unwrap_or_else(|| panic!("{text}"));
    assert_has(note, &["runs over tcp", "the policy is tcp only"]);
    assert_has(&text, &["## Rendezvous threshold\n\nnot measured", "## Server\n\nhost "]);
}

#[test]
fn a_missing_server_and_wrong_arguments_have_their_exit_codes() {
    let output = compare(&format!("tcp://127.0.0.1:{}", ports::free_port()), &[], &[]);
    assert_eq!(output.status.code(), Some(3), "{}", stderr(&output));
    assert_has(&stderr(&output), &["refused", "hint: "]);
    for args in [
        &["compare", "--report", "folder"][..],
        &["compare", "--addr", "mem://server"],
        &["compare", "--addr", "127.0.0.1:0", "--thresholds", "8k"],
        &["compare", "--addr", "127.0.0.1:0", "--thresholds", "5M"],
        &["server", "--listen", "mem://server", "--allow-compare"],
    ] {
        assert_eq!(run(&[&["perf"], args].concat()).status.code(), Some(2), "{args:?}");
    }
}

#[test]
#[ignore = "needs ucx_perftest"]
fn ucx_perftest_is_the_baseline_on_the_lanes_of_the_connection() {
    let all = json(&compare(&allowing(&[]).address, &["--json", "--only", "ucx"], UCX));
    let ucx = find(&all, "name", "ucx");
    assert_has(&ucx["baseline"].to_string(), &["UCX_TLS=tcp UCX_NET_DEVICES=lo"]);
    for field in ["baseline_p50_us", "baseline_mb_s", "pingpong_ratio", "rpc_ratio", "one_way_ratio"] {
        assert!(ucx[field].as_f64().is_some_and(|value| value > 0.0), "{field}: {all:?}");
    }
}

#[test]
#[ignore = "needs ucx_perftest"]
fn one_ucx_perftest_runs_for_clients_over_ucx_with_limited_memory_and_ends_with_the_server() {
    let server = allowing(POSIX);
    assert_has(&stderr(&call(&server.over("tcp"), "StartPerftest")), &["only a client that is connected over UCX"]);
    assert_eq!(children(&server), [""; 0]);
    let [first, second] = [(); 2].map(|()| {
        let output = call(&server.address, "StartPerftest");
        assert!(output.status.success(), "{}", stderr(&output));
        let [child] = children(&server).try_into().expect("one child");
        child
    });
    assert_ne!(first, second);
    let read = |name: &str| fs::read_to_string(format!("{second}/{name}")).unwrap_or_default();
    assert!(read("cmdline").starts_with("ucx_perftest\0-e\0-f\0-p\0"), "{:?}", read("cmdline"));
    let limits = read("limits").split_whitespace().collect::<Vec<_>>().join(" ");
    assert_has(&limits, &["Max address space 4294967296 4294967296"]);
    drop(server);
    // A process that has ended has no command line, even if nobody has waited for it.
    eventually("it ends with the server", || read("cmdline").is_empty());
}

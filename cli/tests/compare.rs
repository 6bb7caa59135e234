//! `ucrpc perf compare`, with short rounds.

mod util;

use std::{
    process::Output,
    sync::{Mutex, PoisonError},
};

use serde_json::Value;
use util::{json, lines, number, run, run_with, stderr, stdout};

const SHORT: &[&str] = &["perf", "compare", "--slice", "0.02", "--size", "64,64k"];

/// Compares with short rounds. Each comparison keeps two CPUs busy, so only one runs at a time.
fn compare(args: &[&str], env: &[(&str, &str)]) -> Output {
    static RUNS: Mutex<()> = Mutex::new(());
    let _guard = RUNS.lock().unwrap_or_else(PoisonError::into_inner);
    run_with(&[SHORT, args].concat(), env)
}

fn points(all: &[Value]) -> Vec<&Value> {
    all.iter().filter(|value| value["kind"] == "point").collect()
}

#[test]
fn json_has_the_machine_and_each_transport_with_its_baseline_and_ratios() {
    let all = json(&compare(&["--rounds", "2", "--only", "tcp,unix", "--json"], &[]));
    assert_eq!(all[0]["kind"], "machine");
    for field in ["cpu", "kernel", "commit", "version", "command"] {
        assert!(all[0][field].as_str().is_some_and(|text| !text.is_empty()), "{field}");
    }
    for name in ["tcp", "unix"] {
        let points: Vec<_> = points(&all).into_iter().filter(|point| point["name"] == name).collect();
        assert_eq!(points.len(), 2, "{name}: {all:?}");
        for point in points {
            assert_eq!(point["transport"], name);
            // Three in each round.
            assert_eq!(number(point, "samples"), 6.0);
            for field in [
                "rpc_p50_us",
                "rpc_calls_s",
                "rpc_ratio",
                "pingpong_p50_us",
                "baseline_p50_us",
                "pingpong_ratio",
                "one_way_mb_s",
                "baseline_mb_s",
                "one_way_ratio",
            ] {
                assert!(number(point, field) > 0.0, "{field}: {point}");
            }
        }
    }
}

#[test]
fn ucx_runs_over_the_transport_that_the_row_names() {
    let all = json(&compare(&["--rounds", "1", "--only", "ucx over tcp,memory", "--json"], &[]));
    for (name, transport) in [("ucx over tcp", "ucx (tcp/"), ("ucx over shared memory", "ucx (posix")] {
        let points: Vec<_> = points(&all).into_iter().filter(|point| point["name"] == name).collect();
        assert_eq!(points.len(), 2, "{name}: {all:?}");
        for point in points {
            assert!(point["transport"].as_str().is_some_and(|text| text.starts_with(transport)), "{point}");
            assert!(number(point, "pingpong_p50_us") > 0.0, "{point}");
        }
    }
    assert!(all[0]["ucx"].as_str().is_some_and(|version| version.starts_with("1.")), "{}", all[0]);
}

#[test]
fn ucx_that_is_switched_off_is_not_measured_and_the_note_says_why() {
    let output = compare(&["--rounds", "1", "--only", "unix,ucx"], &[("UCRPC_UCX_LIBRARY", "none")]);
    let text = lines(&output).join("\n");
    for name in ["ucx over tcp", "ucx over shared memory"] {
        let start = format!("note: {name}: not measured: ");
        let note = text.lines().find(|line| line.starts_with(&start)).unwrap_or_else(|| panic!("{text}"));
        assert!(note.contains("UCRPC_UCX_LIBRARY=none"), "{note}");
    }
    // All else is measured.
    let row = text.lines().find(|line| line.starts_with("| unix ")).unwrap_or_else(|| panic!("{text}"));
    assert!(!row.contains("not measured"), "{row}");
}

#[test]
fn the_table_and_the_diagram_name_transport_and_baseline() {
    let dir = tempfile::tempdir().expect("a directory");
    let file = dir.path().join("compare.svg");
    let output = compare(&["--rounds", "1", "--only", "unix", "--svg", file.to_str().expect("text")], &[]);
    let text = lines(&output).join("\n");
    for part in ["machine  ", "| transport ", "| baseline us ", "baseline: a bare Unix socket"] {
        assert!(text.contains(part), "no {part:?} in {text}");
    }
    let picture = std::fs::read_to_string(&file).expect("it was written");
    for part in ["unix: bare socket", "64 KiB"] {
        assert!(picture.contains(part), "{part}");
    }
}

#[test]
fn wrong_arguments_are_refused_and_the_message_lists_the_transports() {
    let output = run(&["perf", "compare", "--only", "pigeons"]);
    assert_eq!(output.status.code(), Some(2));
    assert!(stderr(&output).contains("ucx over shared memory"), "{}", stderr(&output));
    for args in [&["--cpus", "0,4000"][..], &["--slice", "0"], &["--rounds", "0"], &["--size", "100G"]] {
        assert_eq!(run(&[&["perf", "compare"], args].concat()).status.code(), Some(2), "{args:?}");
    }
    assert!(stdout(&output).is_empty());
}

#[test]
fn no_socket_file_stays() {
    let dir = tempfile::tempdir().expect("a directory");
    let env = [("TMPDIR", dir.path().to_str().expect("text")), ("UCRPC_UCX_LIBRARY", "none")];
    let all = json(&compare(&["--rounds", "1", "--only", "unix,memory", "--json"], &env));
    assert_eq!(points(&all).len(), 4, "{all:?}");

    let left: Vec<_> = std::fs::read_dir(dir.path()).expect("it exists").collect();
    assert!(left.is_empty(), "{left:?}");
}

#[test]
fn a_time_limit_ends_the_rounds() {
    let output = compare(&["--only", "unix", "--rounds", "1000", "--time-limit", "0.5"], &[]);
    let text = stdout(&output);
    assert!(output.status.success() && text.contains("the time limit ended the measurements in round"), "{output:?}");
}

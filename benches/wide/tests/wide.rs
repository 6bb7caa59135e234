//! Tests the command through its command line, and its report with fixed figures. Nothing here depends on speed.

#[path = "../src/driver/report.rs"]
mod report;

use std::process::Command;

use report::{Comparison, Ratios, render};

const WIDE: &str = env!("CARGO_BIN_EXE_wide");

/// Returns whether the command has succeeded, and the cells of its table below the head.
fn table(command: &mut Command) -> (bool, Vec<Vec<String>>) {
    let output = command.output().unwrap();
    let text = String::from_utf8(output.stdout).unwrap();
    println!("{text}{}", String::from_utf8_lossy(&output.stderr));
    let cells = |line: &str| line.split('|').skip(1).map(|cell| cell.trim().to_owned()).collect();
    (output.status.success(), text.lines().filter(|line| line.starts_with('|')).skip(2).map(cells).collect())
}

/// Returns the names and the drawn sizes of the rows that `words` select.
fn list(seed: u32, words: &[&str]) -> Vec<Vec<String>> {
    table(Command::new(WIDE).args(["--list", "--seed", &seed.to_string()]).args(words)).1
}

#[test]
fn sizes_depend_only_on_the_seed_and_the_row() {
    let all = list(1, &[]);
    assert_eq!(all, list(1, &[]));
    assert_ne!(all, list(2, &[]));

    let some = list(1, &["JSON", "--skip", "64 B", "--skip", "connect"]);
    assert_eq!(some.len(), 3);
    assert!(some.iter().all(|row| all.contains(row)));
}

#[test]
fn sizes_spread_around_the_nominal_ones_and_stay_within_the_limits() {
    let number = |row: &[String], name: &str| -> usize {
        row[1].split(' ').find_map(|word| word.strip_prefix(name)).unwrap().parse().unwrap()
    };
    let draws: Vec<_> = (0..20).map(|seed| list(seed, &["quiet streams", "100,000 floats"])).collect();
    assert_eq!(draws.iter().map(|rows| number(&rows[0], "quiet_streams=")).max(), Some(1000));

    let mut floats: Vec<_> = draws.iter().map(|rows| number(&rows[1], "len=")).collect();
    floats.sort_unstable();
    assert!((70_000..85_000).contains(&floats[0]) && (120_000..=140_000).contains(&floats[19]), "{floats:?}");
}

#[test]
fn the_report_begins_with_the_worst_and_counts_both_ends() {
    let comparison =
        |row: &str, outcome| Comparison { row: row.to_owned(), ours: "tcp".into(), peer: "tonic".into(), outcome };
    let ratios = |rate| Ok(Ratios { rate, range: (0.25, 3.0), our_rate: 500.0, peer_rate: 1000.0, p99: 4.0, cpu: 5.0 });
    let report = render(&[
        comparison("twice", ratios(2.0)),
        comparison("level", ratios(0.9)),
        comparison("broken", Err("a | b".to_owned())),
        comparison("half", ratios(0.5)),
    ]);
    let expected = [
        r"| broken | tcp | tonic | **failed**: a \| b | | | | |",
        "| half | tcp | tonic | **0.50** (0.25 to 3.00) | 500 | 1000 | 4.00 | 5.00 |",
        "| level | tcp | tonic | **0.90** (0.25 to 3.00) | 500 | 1000 | 4.00 | 5.00 |",
        "| twice | tcp | tonic | **2.00** (0.25 to 3.00) | 500 | 1000 | 4.00 | 5.00 |",
        "",
        "- comparisons: 4",
        "- failed: 1",
        "- below 0.9 of the peer's rate: 1",
        "- the worst: 0.50 (half; tcp)",
        "- at least 2 times the peer's rate: 1",
    ];
    assert_eq!(report.lines().skip(2).collect::<Vec<_>>(), expected);
}

#[test]
fn a_row_of_each_family_in_rust_is_measured() {
    let rows = [
        "TLS 64 B",
        "short streams up",
        "gRPC server: ping-pong",
        "GrpcChannel: 64 B",
        "JSON: connect",
        "ucrpc-net: 64 B",
        "start: README",
    ];
    let (is_success, table) = table(Command::new(WIDE).args(["--rounds", "1", "--millis", "1"]).args(rows));
    assert!(is_success);
    assert_eq!(table.len(), rows.len());
}

#[test]
fn a_failed_measurement_shows_its_cause_and_fails_the_command() {
    // The certificates fit into this limit, and the file that the server should send does not.
    let script = r#"trap '' XFSZ && ulimit -f 1024 && exec "$0" --rounds 1 --millis 1 "file of 8 MiB""#;
    let (is_success, table) = table(Command::new("sh").args(["-c", script, WIDE]));
    assert!(!is_success);
    assert!(table[0][3].starts_with("**failed**") && table[0][3].contains("File too large"), "{table:?}");
}

//! `ucrpc doctor` finds misconfigurations. Tests in `real` misconfigure this machine, the others a directory that
//! imitates one.
//!
//! Each test runs the program without the misconfiguration and with it. The finding must appear only the second time.

mod card;
mod machine;
mod planted;
mod real;
mod traffic;
mod trust;
#[path = "../util/mod.rs"]
mod util;

use std::process::{Command, Output};

use serde_json::Value;

/// The output of a run.
struct Said {
    code: Option<i32>,
    report: Value,
}

impl Said {
    fn of(output: &Output) -> Self {
        let text = String::from_utf8_lossy(&output.stdout);
        let report = serde_json::from_str(&text)
            .unwrap_or_else(|e| panic!("{e}: {text}\n{}", String::from_utf8_lossy(&output.stderr)));
        Self { code: output.status.code(), report }
    }

    fn findings(&self) -> &[Value] {
        self.report["findings"].as_array().expect("a list")
    }

    /// The finding with this name and severity.
    fn find(&self, id: &str, severity: &str) -> Option<&Value> {
        self.findings().iter().find(|f| f["id"] == id && f["severity"] == severity)
    }

    /// As [`Self::find`], but fails without the finding, or if it has no effect or fix.
    #[track_caller]
    fn expect(&self, id: &str, severity: &str) -> String {
        let all = || serde_json::to_string_pretty(self.findings()).expect("JSON");
        let finding = self.find(id, severity).unwrap_or_else(|| panic!("no {severity} {id} in {}", all()));
        for field in ["what", "effect", "fix"] {
            assert!(finding[field].as_str().is_some_and(|text| text.len() > 5), "{field} of {finding}");
        }
        assert_eq!(self.code, Some(if self.count("error") > 0 { 6 } else { 0 }), "{}", all());
        finding.to_string()
    }

    fn count(&self, severity: &str) -> u64 {
        self.report["counts"][severity].as_u64().expect("a number")
    }
}

/// The program without any variables of UCX or ucrpc, except the one that says where UCX is.
fn doctor() -> Command {
    clean(Command::new(env!("CARGO_BIN_EXE_ucrpc")), &["doctor", "--json"])
}

/// The program, started by another one such as `unshare`.
fn doctor_under(program: &str, arguments: &[&str]) -> Command {
    let mut command = Command::new(program);
    command.args(arguments);
    clean(command, &[env!("CARGO_BIN_EXE_ucrpc"), "doctor", "--json"])
}

fn clean(mut command: Command, arguments: &[&str]) -> Command {
    for (name, _) in std::env::vars_os() {
        let name = name.to_string_lossy();
        if (name.starts_with("UCX_") || name.starts_with("UCRPC_")) && name != "UCRPC_UCX_LIBRARY" {
            command.env_remove(&*name);
        }
    }
    command.args(arguments);
    command
}

#[track_caller]
fn run(mut command: Command) -> Said {
    Said::of(&command.output().expect("it runs"))
}

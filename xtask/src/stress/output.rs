//! Runs a tool for its output.

use std::{io, process::Command};

pub(super) fn output(command: &mut Command) -> io::Result<String> {
    let output = command.env("LC_ALL", "C").output();
    let failure = |why: &dyn std::fmt::Display| io::Error::other(format!("{command:?} has failed: {why}"));
    let output = output.map_err(|error| failure(&error))?;
    if !output.status.success() {
        return Err(failure(&String::from_utf8_lossy(&output.stderr)));
    }
    Ok(String::from_utf8_lossy_owned(output.stdout))
}

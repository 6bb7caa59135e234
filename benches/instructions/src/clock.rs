//! Builds the simulated clock of `clock.c`. A program that has preloaded it starts it with `SIGUSR1`.

use std::{env, fs, path::PathBuf, process::Command};

/// Compiles the clock next to this program, and returns the path of its library.
pub(crate) fn build() -> PathBuf {
    let program = env::current_exe().expect("this program has a path");
    let [source, library] = ["clock.c", "clock.so"].map(|extension| program.with_extension(extension));
    fs::write(&source, include_str!("../clock.c")).expect("the clock's source can be written");
    let flags = ["-O2", "-Wall", "-Wextra", "-shared", "-fPIC"];
    let status = Command::new("cc").args(flags).arg(&source).arg("-o").arg(&library).status();
    assert!(status.is_ok_and(|status| status.success()), "`cc` does not compile {}", source.display());
    library
}

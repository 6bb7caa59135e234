//! Starts commands so that they find the tools and the UCX that were put below `target/`.

use std::{
    ffi::{OsStr, OsString},
    path::PathBuf,
    process::{Command, Stdio},
};

use crate::{ucx, workspace::root};

/// The folder for tools from conda-forge.
pub(crate) fn tools() -> PathBuf {
    root().join("target/tools")
}

/// The user's `PATH`, and after it the folders of the system's and of our own tools.
fn search_path() -> OsString {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let ours = ["deny", "actionlint", "consul", "mdbook"].map(|folder| tools().join(folder).join("bin"));
    let all = std::env::split_paths(&path).chain(["/usr/sbin", "/sbin"].map(PathBuf::from)).chain(ours);
    std::env::join_paths(all.chain(ucx::programs())).unwrap_or_else(|_| path.clone())
}

/// Returns true if a line of `sh` succeeds in the workspace's root. It prints nothing.
pub(crate) fn works(line: &str) -> bool {
    let mut command = command("sh");
    command.args(["-c", line]).current_dir(root()).stdout(Stdio::null()).stderr(Stdio::null());
    command.status().is_ok_and(|status| status.success())
}

/// A command that finds our tools and our copy of UCX, and reads no input.
pub(crate) fn command(program: impl AsRef<OsStr>) -> Command {
    let mut command = Command::new(program);
    command.stdin(Stdio::null()).env("PATH", search_path()).envs(ucx::variables());
    // Cargo sets these for this program. If a build script depends on one, the cargo that we start would run it again.
    for (name, _) in std::env::vars_os() {
        let name = name.to_string_lossy();
        if name.starts_with("CARGO_PKG_") || name.starts_with("CARGO_MANIFEST_") {
            command.env_remove(&*name);
        }
    }
    command
}

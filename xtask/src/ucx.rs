//! Finds UCX: the system's, or the copy that `install` puts below `target/` on a machine that has none.

use std::{
    ffi::OsString,
    path::{Path, PathBuf},
    process::Command,
};

use crate::workspace::root;

/// The variable with which a user names the library, or switches UCX off.
const LIBRARY: &str = "UCRPC_UCX_LIBRARY";

/// The folder of the copy, with `lib` and `bin` in it.
fn copy() -> PathBuf {
    root().join("target/ucx/copy")
}

fn has_library(folder: &Path) -> bool {
    folder.join("libucp.so.0").exists()
}

/// Returns true if the loader would find a libucp without our help. The tests show whether it works.
pub(crate) fn is_installed() -> bool {
    match std::env::var(LIBRARY).as_deref() {
        Ok("none") => return false,
        Ok(path) if !path.is_empty() => return Path::new(path).exists(),
        _ => {}
    }
    let known = ["ldconfig", "/sbin/ldconfig"].iter().find_map(|program| Command::new(program).arg("-p").output().ok());
    known.is_some_and(|all| String::from_utf8_lossy(&all.stdout).contains("libucp.so.0"))
        || library_path().iter().any(|folder| has_library(folder))
}

fn library_path() -> Vec<PathBuf> {
    std::env::var_os("LD_LIBRARY_PATH").map(|path| std::env::split_paths(&path).collect()).unwrap_or_default()
}

/// Returns true if the machine has no UCX, and the user has not chosen one or switched it off.
pub(crate) fn needs_copy() -> bool {
    std::env::var_os(LIBRARY).is_none_or(|chosen| chosen.is_empty()) && !is_installed()
}

/// Returns true if commands that get [`variables`] can load UCX.
pub(crate) fn is_available() -> bool {
    is_installed() || (needs_copy() && has_library(&copy().join("lib")))
}

/// The folder with the copy's programs, such as `ucx_perftest`.
pub(crate) fn programs() -> Option<PathBuf> {
    needs_copy().then(|| copy().join("bin"))
}

/// The variable with which a command and its children find the copy, if it is used.
pub(crate) fn variables() -> Option<(&'static str, OsString)> {
    let folder = copy().join("lib");
    if !has_library(&folder) || !needs_copy() {
        return None;
    }
    Some(("LD_LIBRARY_PATH", std::env::join_paths(library_path().into_iter().chain([folder])).ok()?))
}

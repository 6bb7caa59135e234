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

/// Returns true if the user has named a library, or has switched UCX off.
pub(crate) fn is_chosen() -> bool {
    std::env::var_os(LIBRARY).is_some_and(|chosen| !chosen.is_empty())
}

/// The folder in which the loader would find a libucp without our help.
pub(crate) fn installed() -> Option<PathBuf> {
    let folder_of = |path: &Path| if path.is_file() { path.parent().map(Path::to_owned) } else { Some(path.into()) };
    match std::env::var(LIBRARY).as_deref() {
        Ok("none") => return None,
        Ok(path) if !path.is_empty() => return folder_of(Path::new(path)).filter(|folder| folder.exists()),
        _ => {}
    }

    library_path().into_iter().find(|folder| has_library(folder)).or_else(|| {
        let list = |program: &&str| Command::new(program).arg("-p").output().ok();
        let known = String::from_utf8_lossy(&["ldconfig", "/sbin/ldconfig"].iter().find_map(list)?.stdout).into_owned();
        let (_, path) = known.lines().find(|line| line.contains("libucp.so.0"))?.split_once(" => ")?;
        folder_of(Path::new(path))
    })
}

/// Returns true if there is such a library. The tests show whether it works.
pub(crate) fn is_installed() -> bool {
    installed().is_some()
}

pub(crate) fn library_path() -> Vec<PathBuf> {
    std::env::var_os("LD_LIBRARY_PATH").map(|path| std::env::split_paths(&path).collect()).unwrap_or_default()
}

/// Returns true if the machine has no UCX, and the user has not chosen one or switched it off.
pub(crate) fn needs_copy() -> bool {
    !is_chosen() && !is_installed()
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

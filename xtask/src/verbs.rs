//! Finds a UCX with verbs and the headers of libibverbs for the simulated card: the system's, or a copy below `target/verbs`.

use std::{
    ffi::OsString,
    path::{Path, PathBuf},
};

use crate::{shell::works, ucx, workspace::root};

/// The folder of the copy, with `lib` and `include` in it. `xtask/scripts/fetch-verbs.sh` makes it.
fn copy() -> PathBuf {
    root().join("target/verbs/copy")
}

/// Returns true if the UCX in this folder has its module for verbs. UCX's own wheels lack it.
fn has_verbs(folder: &Path) -> bool {
    // NIXL's wheel has only the longer name.
    ["ucx/libuct_ib.so.0", "ucx/libuct_ib.so.0.0.0"].iter().any(|module| folder.join(module).exists())
}

pub(crate) fn has_copy() -> bool {
    has_verbs(&copy().join("lib")) && copy().join("include/infiniband/verbs.h").exists()
}

fn has_own_ucx() -> bool {
    ucx::installed().is_some_and(|folder| has_verbs(&folder))
}

fn has_own_headers() -> bool {
    works("echo '#include <infiniband/verbs.h>' | ${CC:-cc} -E -")
}

/// A copy never replaces a UCX that the user has chosen.
pub(crate) fn has_ucx() -> bool {
    has_own_ucx() || (!ucx::is_chosen() && has_copy())
}

pub(crate) fn has_headers() -> bool {
    has_copy() || has_own_headers()
}

/// The variables with which the card's build and its programs find the copy, as far as they need it.
pub(crate) fn variables() -> Vec<(&'static str, OsString)> {
    let mut variables = vec![("CARD_INCLUDE", copy().join("include").into())];
    if !has_own_ucx() {
        let folders = [copy().join("lib")].into_iter().chain(ucx::library_path());
        variables.extend(std::env::join_paths(folders).map(|path| ("LD_LIBRARY_PATH", path)));
    }
    variables
}

//! Leaves incremental data and line tables out of a newcomer's build, as CI does. They take a third of the transport's time.

use std::{env, fs, os::unix::process::CommandExt, path::Path, process::Command};

/// They affect only the workspace's own crates, so a later build without them keeps all dependencies.
const VARIABLES: [(&str, &str); 3] = [
    ("CARGO_INCREMENTAL", "0"),
    ("CARGO_PROFILE_DEV_DEBUG", "false"),
    ("CARGO_PROFILE_DEV_BUILD_OVERRIDE_DEBUG", "false"),
];

/// Replaces this process with one that has these variables. It returns if one is set, or if there is a developer's build to share.
pub(crate) fn restart_if_fresh() -> Result<(), String> {
    let xtask = env::current_exe().map_err(|e| format!("cannot find xtask: {e}"))?;
    let is_chosen = VARIABLES.iter().any(|(name, _)| env::var_os(name).is_some());
    if is_chosen || has_incremental_transport(&xtask.with_file_name("incremental")) {
        return Ok(());
    }

    let error = Command::new(xtask).args(env::args_os().skip(1)).envs(VARIABLES).exec();
    Err(format!("cannot start xtask again: {error}"))
}

fn has_incremental_transport(folder: &Path) -> bool {
    let mut crates = fs::read_dir(folder).into_iter().flatten().flatten();
    crates.any(|entry| entry.file_name().to_string_lossy().starts_with("ucrpc_transport-"))
}

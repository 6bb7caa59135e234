//! `cargo xtask bindings`: runs bindgen on the installed headers and updates the committed file.

use std::{
    fs,
    path::PathBuf,
    process::{Command, ExitCode, Stdio},
};

use crate::{
    install::install,
    need::{LIBCLANG, UCX_HEADERS},
    workspace::root,
};

const COMMITTED: &str = "ucx-sys/src/bindings.rs";

pub(crate) fn run() -> Result<ExitCode, String> {
    let needs = [UCX_HEADERS, LIBCLANG];
    install(&needs);
    if let Some(missing) = needs.iter().find(|n| !n.is_met()) {
        return Err(format!("missing: {}", missing.remedy()));
    }
    // Cargo reports the build script's OUT_DIR only in its messages.
    let mut command = Command::new("cargo");
    command.args(["build", "-p", "ucrpc-ucx-sys", "--features", "bindgen", "--message-format=json-render-diagnostics"]);
    command.current_dir(root()).stdin(Stdio::null()).stderr(Stdio::inherit());
    let output = command.output().map_err(|e| format!("cannot start cargo: {e}"))?;
    if !output.status.success() {
        return Err("the build with feature bindgen failed".to_owned());
    }
    let messages = String::from_utf8_lossy(&output.stdout);
    let generated = messages.lines().filter_map(out_dir).map(|dir| dir.join("bindings.rs")).find(|f| f.is_file());
    let generated = generated.ok_or("the build script did not write bindings.rs")?;
    let committed = root().join(COMMITTED);
    let read = |path: &PathBuf| fs::read(path).map_err(|e| format!("{}: {e}", path.display()));
    if read(&generated)? == read(&committed)? {
        println!("{COMMITTED} is up to date");
        return Ok(ExitCode::SUCCESS);
    }
    fs::copy(&generated, &committed).map_err(|e| format!("{COMMITTED}: {e}"))?;
    println!("{COMMITTED} has changed; review it with git diff, and run cargo xtask test bindgen test");
    Ok(ExitCode::SUCCESS)
}

/// Finds the `OUT_DIR` of ucx_sys in a message of cargo.
fn out_dir(message: &str) -> Option<PathBuf> {
    if !message.contains(r#""reason":"build-script-executed""#) || !message.contains("ucrpc-ucx-sys") {
        return None;
    }
    let (_, rest) = message.split_once(r#""out_dir":""#)?;
    let (dir, _) = rest.split_once('"')?;
    Some(PathBuf::from(dir))
}

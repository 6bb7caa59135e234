//! Runs each case in a child process, because UCX reads its settings once per process, and aborts on misuse.

use std::{
    process::Command,
    time::{Duration, Instant},
};

use libtest_mimic::Failed;

/// Names the case that a child process runs: `backend/case`.
pub(crate) const CHILD: &str = "UCRPC_CHILD";

/// Runs a case in a process with the backend's settings. `UCRPC_TIMES` prints how long each one takes.
pub(crate) fn run(environment: &[(&str, &str)], name: &str) -> Result<(), Failed> {
    let me = std::env::current_exe().map_err(|e| e.to_string())?;
    let started = Instant::now();
    // Cases make handlers panic. On a busy machine, a backtrace holds up their dispatcher until its peers take it for dead.
    let output =
        Command::new(me).env("RUST_BACKTRACE", "0").env(CHILD, name).envs(environment.iter().copied()).output();
    let output = output.map_err(|e| format!("cannot start a child: {e}"))?;
    if std::env::var_os("UCRPC_TIMES").is_some() {
        eprintln!("{:8.3} s  {name}", started.elapsed().as_secs_f64());
    }
    if output.status.success() {
        return Ok(());
    }
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    Err(format!("{}\n{}{}", output.status, text(&output.stdout), text(&output.stderr)).into())
}

/// Ends this process if its case takes longer than `patience`.
pub(crate) fn end_after(patience: Duration) {
    std::thread::spawn(move || {
        std::thread::sleep(patience);
        eprintln!("the case did not end within {patience:?}");
        std::process::exit(3);
    });
}

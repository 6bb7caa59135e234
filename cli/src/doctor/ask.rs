//! Starts child processes that load UCX, and collects their answers, UCX's log, and their exit status.

use std::{
    io::Read,
    os::unix::process::ExitStatusExt,
    process::{Child, Command, ExitStatus, Stdio},
    thread,
    time::{Duration, Instant},
};

use serde::{Deserialize, Serialize};

use super::{
    machine::Machine,
    probe::{Facts, Setting},
};
use crate::{
    exit::{Exit, Failure},
    tls::TlsArgs,
};

/// A child that takes longer is killed.
const PATIENCE: Duration = Duration::from_secs(30);
/// How much of a child's output is read, bytes.
const MAX_OUTPUT: u64 = 1 << 20;

/// What UCX can do, with all transports and with each alone.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Ucx {
    #[serde(flatten)]
    pub(crate) answer: Answer,
    /// For each transport, the result of a connection that uses nothing else.
    pub(crate) alone: Vec<Alone>,
}

/// The answer of one child.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct Answer {
    /// `None` if the child failed before.
    pub(crate) facts: Option<Facts>,
    /// UCX's log, from level `info` up.
    pub(crate) log: Vec<LogLine>,
    /// How the child failed: `killed by signal 11 (SIGSEGV)`, `no answer within 30 s`.
    pub(crate) ended: Option<String>,
}

/// A line of UCX's log.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LogLine {
    /// `ERROR`, `WARN`, `DIAG`, `INFO`.
    pub(crate) level: String,
    pub(crate) text: String,
}

/// A connection over one transport.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Alone {
    pub(crate) transport: String,
    pub(crate) works: bool,
    /// Why it does not work.
    pub(crate) reason: Option<String>,
}

/// Asks UCX what it can do. Unless `quick`, asks again with each transport alone.
pub(crate) fn ucx(machine: &Machine, peer: Option<(&str, &TlsArgs)>, quick: bool) -> Result<Ucx, Failure> {
    if let Some(planted) = planted(machine)? {
        return Ok(planted);
    }
    let mut answer = ask(peer, &[])?;
    if let Some(library) = answer.facts.as_mut().and_then(|facts| facts.library.as_mut()) {
        as_for_a_program(&mut library.settings, machine);
    }
    let mut alone = Vec::new();
    if let Some(facts) = answer.facts.as_ref().filter(|facts| facts.unusable.is_none() && !quick) {
        let mut names: Vec<&str> = facts.resources.iter().filter_map(|r| Some(r.split_once('/')?.0)).collect();
        names.sort_unstable();
        names.dedup();
        for name in names {
            alone.push(one_alone(name)?);
        }
    }
    Ok(Ucx { answer, alone })
}

/// The probe changes some settings of UCX's log. Puts back the values that a program would have.
fn as_for_a_program(settings: &mut [Setting], machine: &Machine) {
    for (name, default) in [("UCX_LOG_FILE", "stderr"), ("UCX_WARN_UNUSED_ENV_VARS", "n")] {
        for setting in settings.iter_mut().filter(|setting| setting.name == name) {
            setting.is_default = machine.env(name).is_none();
            setting.value = machine.env(name).unwrap_or(default).to_owned();
        }
    }
}

/// Tests can also provide UCX's answer, for builds and devices that this machine does not have.
fn planted(machine: &Machine) -> Result<Option<Ucx>, Failure> {
    let path = machine.path("/ucx.json");
    if machine.is_real() || !path.exists() {
        return Ok(None);
    }
    let text = std::fs::read_to_string(&path)?;
    let parsed = serde_json::from_str(&text).map_err(|e| Failure::usage(format!("{}: {e}", path.display())))?;
    Ok(Some(parsed))
}

fn one_alone(name: &str) -> Result<Alone, Failure> {
    // RDMA transports need a second one to connect. These names stand for both.
    let tls = match name {
        "rc_verbs" => "rc_v",
        "rc_mlx5" => "rc_x",
        "dc_mlx5" => "dc_x",
        "ud_verbs" => "ud_v",
        "ud_mlx5" => "ud_x",
        other => other,
    };
    let answer = ask(None, &[("UCX_TLS", tls)])?;
    let link = answer.facts.as_ref().map(|facts| &facts.loopback);
    let works = link.is_some_and(|link| link.is_ucx());
    // UCX's log says more than the status that it returns.
    let said = answer.log.iter().rfind(|line| line.level == "ERROR").map(|line| line.text.clone());
    let fallback = link.and_then(|link| link.fallback.as_ref().map(|f| f.text.clone()).or_else(|| link.error.clone()));
    let reason = if works { None } else { said.or(fallback).or(answer.ended) };
    Ok(Alone { transport: name.to_owned(), works, reason })
}

/// Starts this program as a probe, and waits for its answer.
fn ask(peer: Option<(&str, &TlsArgs)>, env: &[(&str, &str)]) -> Result<Answer, Failure> {
    let failed = |error: std::io::Error| Failure::new(Exit::Failed, format!("cannot start the probe: {error}"));
    let mut command = Command::new(std::env::current_exe().map_err(failed)?);
    command.args(["doctor", "--probe"]);
    if let Some((peer, tls)) = peer {
        tls.pass_to(command.args(["--peer", peer]));
    }
    // The doctor reads UCX's log, whatever the user chose for programs.
    command.envs([("UCX_LOG_LEVEL", "info"), ("UCX_LOG_FILE", "stderr"), ("UCX_WARN_UNUSED_ENV_VARS", "y")]);
    // An override must not change what UCX can do. Another check reports it.
    command
        .env_remove("UCX_LOG_FILE_SIZE")
        .env_remove("UCRPC_TRANSPORT")
        .env_remove("UCRPC_REQUIRE")
        .envs(env.iter().copied());
    command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = command.spawn().map_err(failed)?;
    let out = read_all(child.stdout.take());
    let err = read_all(child.stderr.take());
    let status = wait(&mut child)?;
    let (out, err) = (out.join().unwrap_or_default(), err.join().unwrap_or_default());
    let mut log: Vec<LogLine> = err.lines().filter_map(log_line).collect();
    log.dedup();
    let facts = out.lines().rev().find_map(|line| serde_json::from_str(line).ok());
    let ended = match status {
        None => Some(format!("no answer within {} s", PATIENCE.as_secs())),
        Some(status) => ended(status),
    };
    Ok(Answer { facts, log, ended })
}

/// Reads a pipe to its end on a new thread, so that neither of two pipes fills up.
fn read_all(pipe: Option<impl Read + Send + 'static>) -> thread::JoinHandle<String> {
    thread::spawn(move || {
        let mut bytes = Vec::new();
        if let Some(mut pipe) = pipe {
            let _ = pipe.by_ref().take(MAX_OUTPUT).read_to_end(&mut bytes);
            let _ = std::io::copy(&mut pipe, &mut std::io::sink());
        }
        String::from_utf8_lossy_owned(bytes)
    })
}

/// Waits for the child's end, or kills it after [`PATIENCE`].
fn wait(child: &mut Child) -> Result<Option<ExitStatus>, Failure> {
    let deadline = Instant::now() + PATIENCE;
    loop {
        if let Some(status) = child.try_wait()? {
            return Ok(Some(status));
        }
        if Instant::now() >= deadline {
            child.kill()?;
            child.wait()?;
            return Ok(None);
        }
        thread::sleep(Duration::from_millis(5));
    }
}

fn ended(status: ExitStatus) -> Option<String> {
    if status.success() {
        return None;
    }
    let name = |signal| match signal {
        6 => " (SIGABRT)",
        7 => " (SIGBUS)",
        11 => " (SIGSEGV)",
        _ => "",
    };
    Some(match status.signal() {
        Some(signal) => format!("killed by signal {signal}{}", name(signal)),
        None => status.to_string(),
    })
}

/// A line such as `[1795352074.035289] [host:5858 :0]  ucp_context.c:1849 UCX  INFO  Version 1.13.1 (loaded from ...)`.
fn log_line(line: &str) -> Option<LogLine> {
    let (_, rest) = line.split_once(" UCX ")?;
    let (level, text) = rest.trim_start().split_once(' ')?;
    let known = ["FATAL", "ERROR", "WARN", "DIAG", "INFO"];
    known.contains(&level).then(|| LogLine { level: level.to_owned(), text: text.trim().to_owned() })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_lines_of_ucx_are_read_from_the_log() {
        let line =
            "[1795352077.262015] [vm:6074 :0]     ucp_context.c:1014 UCX  WARN  transport 'bogus' is not available";
        let expected = LogLine { level: "WARN".into(), text: "transport 'bogus' is not available".into() };
        assert_eq!(log_line(line), Some(expected));
        assert_eq!(log_line("ucrpc: something else"), None);
        assert_eq!(log_line("some UCX nonsense here"), None);
    }

    #[test]
    fn a_signal_is_named() {
        assert_eq!(ended(ExitStatus::from_raw(0)), None);
        assert_eq!(ended(ExitStatus::from_raw(11)).as_deref(), Some("killed by signal 11 (SIGSEGV)"));
    }
}

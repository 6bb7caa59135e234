//! Runs the command lines of a step.

use std::{
    io::{BufRead, BufReader},
    process::{Child, Command, Stdio},
    time::Duration,
};

use crate::{filters::Filters, shell::command, workspace::root};

/// The exit code with which a command says that it could not check anything.
pub(crate) const NOT_CHECKED: u8 = 77;

/// Why a step has not passed.
#[derive(Debug)]
pub(crate) enum Fault {
    Failed(String),
    /// It could not run. The text says what to do about that.
    NotRun(String),
}

impl From<Fault> for String {
    fn from(fault: Fault) -> Self {
        let (Fault::Failed(why) | Fault::NotRun(why)) = fault;
        why
    }
}

/// Where the output of a command goes, and which share of the processors it gets.
pub(crate) enum Mode<'a> {
    Foreground,
    /// The command runs only while a processor has nothing else to do, and its output is appended to this text.
    Background(&'a mut String),
}

impl Mode<'_> {
    fn print(&mut self, line: &str) {
        match self {
            Self::Foreground => println!("{line}"),
            Self::Background(output) => output.extend([line, "\n"]),
        }
    }
}

/// Runs lines of `sh` in the workspace's root, until one fails.
pub(crate) fn lines(lines: &[&str], mode: Mode<'_>) -> Result<(), Fault> {
    timed_lines(lines, mode, &mut Duration::default())
}

/// Like [`lines`], and adds the CPU time of their processes to `cpu`.
pub(crate) fn timed_lines(lines: &[&str], mut mode: Mode<'_>, cpu: &mut Duration) -> Result<(), Fault> {
    lines.iter().try_for_each(|line| one(line, &mut Filters::of(line), &mut mode, cpu))
}

/// Runs a line, and returns true if one of its tests fails. Any other failure, such as that of its build, is an error.
pub(crate) fn fails_a_test(line: &str) -> Result<bool, Fault> {
    let mut filters = Filters::of(line);
    match one(line, &mut filters, &mut Mode::Foreground, &mut Duration::default()) {
        Ok(()) => Ok(false),
        Err(_) if filters.has_failures() => Ok(true),
        Err(fault) => Err(fault),
    }
}

/// Waits until a child has ended, without reaping it. Returns its CPU time, with that of the descendants that were waited for.
fn cpu_time(child: &Child) -> Option<Duration> {
    /// The unit of the times in `/proc`.
    const TICK: Duration = Duration::from_millis(10);

    loop {
        let stat = std::fs::read_to_string(format!("/proc/{}/stat", child.id())).ok()?;
        // These are the fields of proc_pid_stat(5) from `state` on. The times are `utime`, `stime`, `cutime` and `cstime`.
        let fields: Vec<&str> = stat.rsplit_once(") ")?.1.split(' ').collect();
        if fields[0] == "Z" {
            return fields.get(11..15)?.iter().map(|ticks| Some(TICK * ticks.parse().ok()?)).sum();
        }
        std::thread::sleep(TICK);
    }
}

fn one(line: &str, filters: &mut Filters<'_>, mode: &mut Mode<'_>, cpu: &mut Duration) -> Result<(), Fault> {
    mode.print(&format!("$ {line}"));
    let failed = |error: std::io::Error| Fault::Failed(format!("{line}: {error}"));
    let mut child = shell(line, mode).spawn().map_err(failed)?;
    for output in child.stdout.take().into_iter().flat_map(|out| BufReader::new(out).split(b'\n')) {
        let output = output.map_err(failed)?;
        let output = String::from_utf8_lossy(&output);
        mode.print(&output);
        filters.read(&output);
    }

    *cpu += cpu_time(&child).unwrap_or_default();
    let status = child.wait().map_err(failed)?;
    match status.code() {
        Some(0) => filters.check().map_err(|error| Fault::Failed(format!("{error}: {line}"))),
        Some(code) if code == i32::from(NOT_CHECKED) => Err(Fault::NotRun(format!("`{line}` says why"))),
        _ => Err(Fault::Failed(format!("{}{line} ({status})", filters.failures()))),
    }
}

fn shell(line: &str, mode: &Mode<'_>) -> Command {
    let mut shell = command(if matches!(mode, Mode::Foreground) { "sh" } else { "chrt" });
    match mode {
        Mode::Foreground => shell.args(["-c", line]),
        Mode::Background(_) => shell.args(["--idle", "0", "sh", "-c", &format!("exec 2>&1; {line}")]),
    };
    // Tests make handlers panic. On a busy machine, printing a backtrace would hold up their dispatcher for seconds.
    shell.current_dir(root()).stdout(Stdio::piped()).env("RUST_BACKTRACE", "0");
    shell
}

#[cfg(test)]
mod tests {
    use super::{Duration, Fault, Mode, fails_a_test, lines, timed_lines};

    #[test]
    fn a_broken_build_is_no_failed_test() {
        std::assert_matches!(fails_a_test("echo test one ... FAILED; exit 101"), Ok(true));
        std::assert_matches!(fails_a_test("echo test one ... ok"), Ok(false));
        assert!(fails_a_test("echo could not compile; exit 101").is_err());
    }

    #[test]
    fn cpu_time_counts_the_work_of_descendants_and_not_their_sleep() {
        let mut cpu = Duration::ZERO;
        let line = "sleep 2 & sh -c 'ulimit -t 1; while :; do :; done' 2>/dev/null; wait";
        timed_lines(&[line], Mode::Foreground, &mut cpu).expect("the line passes");
        assert!((500..1900).contains(&cpu.as_millis()), "{cpu:?}");
    }

    #[test]
    fn the_first_line_that_does_not_pass_ends_a_step() {
        let mut output = String::new();
        let result = lines(&["echo one >&2", "exit 3", "echo three"], Mode::Background(&mut output));
        std::assert_matches!(result, Err(Fault::Failed(why)) if why == "exit 3 (exit status: 3)");
        assert_eq!(output, "$ echo one >&2\none\n$ exit 3\n");
    }

    #[test]
    fn a_line_that_checks_nothing_does_not_pass() {
        let run = |line| lines(&[line], Mode::Background(&mut String::new()));
        std::assert_matches!(run("exit 77"), Err(Fault::NotRun(_)));
        std::assert_matches!(run("echo cargo test -- nothing"), Err(Fault::Failed(_)));
    }
}

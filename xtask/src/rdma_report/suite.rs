//! Runs a test program, and sums up what it has printed.

use std::{
    io::{self, BufRead, BufReader, Read},
    process::{Command, Stdio},
    thread,
};

use super::redact::Redactor;

/// The report has so many lines of each failure, with so many characters.
const LINES: usize = 20;
const WIDTH: usize = 400;

pub(super) struct Outcome {
    about: &'static str,
    pub(super) has_passed: bool,
    output: Vec<String>,
    errors: Vec<String>,
}

fn show_and_keep(stream: impl Read) -> Vec<String> {
    let lines = BufReader::new(stream).split(b'\n').map_while(io::Result::ok);
    lines.map(String::from_utf8_lossy_owned).inspect(|line| println!("{line}")).collect()
}

impl Outcome {
    pub(super) fn of(about: &'static str, cargo: &mut Command) -> Result<Self, String> {
        let cannot_run = |error| format!("cannot run cargo: {error}");
        cargo.arg("--color=never").stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut child = cargo.spawn().map_err(cannot_run)?;

        let errors = child.stderr.take().expect("piped");
        let errors = thread::spawn(|| show_and_keep(errors));
        let output = show_and_keep(child.stdout.take().expect("piped"));
        let has_passed = child.wait().map_err(cannot_run)?.success();
        Ok(Self { about, has_passed, output, errors: errors.join().expect("no panic") })
    }

    /// The rest of the line `NAME: `.
    pub(super) fn value(&self, name: &str) -> Option<&str> {
        self.output.iter().find_map(|line| line.strip_prefix(name)?.strip_prefix(": "))
    }

    /// The names of the cases that are `ok`, `FAILED` or `ignored`.
    pub(super) fn cases(&self, result: &str) -> Vec<&str> {
        let results = self.output.iter().filter_map(|line| line.strip_prefix("test ")?.split_once(" ... "));
        results.filter(|(_, other)| *other == result).map(|(name, _)| name.trim_end()).collect()
    }

    fn output_of(&self, case: &str) -> impl Iterator<Item = &String> {
        let heading = format!("---- {case} ----");
        let rest = self.output.iter().skip_while(move |line| **line != heading).skip(1);
        rest.take_while(|line| !line.starts_with("---- ") && *line != "failures:")
    }

    /// Its part of the report.
    pub(super) fn lines(&self, redactor: &Redactor) -> Vec<String> {
        let quote = |line: &String| format!("    {:.WIDTH$}", redactor.line(line));
        let [passed, failed, ignored] = ["ok", "FAILED", "ignored"].map(|result| self.cases(result));

        let mut lines = vec![format!("{}: {} passed, {} failed", self.about, passed.len(), failed.len())];
        lines.extend(ignored.iter().map(|case| format!("  NOT RUN {case}")));
        for case in &failed {
            lines.push(format!("  FAILED {case}"));
            lines.extend(self.output_of(case).filter(|line| !line.is_empty()).take(LINES).map(quote));
        }

        if !self.has_passed && failed.is_empty() {
            lines[0] = format!("{}: FAILED", self.about);
            for stream in [&self.output, &self.errors] {
                lines.extend(stream[stream.len().saturating_sub(LINES)..].iter().map(quote));
            }
        }
        lines
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn report_of(script: &str) -> Vec<String> {
        Outcome::of("calls", Command::new("sh").args(["-c", script])).unwrap().lines(&Redactor::new(&[]))
    }

    #[test]
    fn a_failed_case_has_its_redacted_output() {
        let output = "test rc/a  ... ok\ntest rc/b  ... FAILED\ntest rc/cc ... ignored\n\nfailures:\n\n\
                      ---- rc/b ----\nno route to 10.0.0.1\n\nfailures:\n    rc/b";
        let expected = ["calls: 1 passed, 1 failed", "  NOT RUN rc/cc", "  FAILED rc/b", "    no route to #"];
        assert_eq!(report_of(&format!("echo '{output}'; exit 101")), expected);
    }

    #[test]
    fn a_program_that_fails_before_its_cases_is_a_failure() {
        assert_eq!(report_of("echo no /home/me >&2; exit 1"), ["calls: FAILED", "    no #"]);
    }
}

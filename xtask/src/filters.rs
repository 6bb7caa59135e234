//! Notices a `cargo test` that runs no test, or has a filter that matches none. Cargo calls both a success.

/// What one command line must run, and what it has run so far.
#[derive(Debug)]
pub(crate) struct Filters<'a> {
    /// The filters that have not matched a test yet. The empty filter matches any test.
    unmatched: Vec<&'a str>,
    failed: Vec<String>,
    cause: Cause,
}

/// The search for the first panic in the report on failed tests. The summary repeats it, because long logs get cut.
#[derive(Debug)]
enum Cause {
    BeforeReport,
    InReport,
    /// The file and line. The message follows.
    At(String),
    Found(String),
}

impl Cause {
    fn read(&mut self, output: &str) {
        match self {
            Self::BeforeReport if output == "failures:" => *self = Self::InReport,
            Self::InReport if output.starts_with("test result:") => *self = Self::BeforeReport,
            Self::InReport => {
                if let Some((_, place)) = output.split_once(" panicked at ") {
                    *self = Self::At(place.to_owned());
                }
            }
            Self::At(place) => *self = Self::Found(format!("{place} {output:.400}")),
            Self::BeforeReport | Self::Found(_) => {}
        }
    }
}

pub(crate) fn runs_tests(line: &str) -> bool {
    ["cargo test ", "miri test "].iter().any(|words| line.contains(words)) && !line.contains("--no-run")
}

/// The filters behind ` -- `. Options must have their value in the same word, as in `--skip=name`.
pub(crate) fn named_in(line: &str) -> impl Iterator<Item = &str> {
    let arguments = line.split_once(" -- ").map_or("", |(_, arguments)| arguments);
    arguments.split_whitespace().filter(|word| !word.starts_with('-'))
}

impl<'a> Filters<'a> {
    pub(crate) fn of(line: &'a str) -> Self {
        let unmatched = if runs_tests(line) { named_in(line).chain([""]).collect() } else { Vec::new() };
        Self { unmatched, failed: Vec::new(), cause: Cause::BeforeReport }
    }

    /// Takes the next line of the command's output.
    pub(crate) fn read(&mut self, output: &str) {
        self.cause.read(output);

        let Some((name, result)) = output.strip_prefix("test ").and_then(|rest| rest.split_once(" ... ")) else {
            return;
        };
        if !result.starts_with("ignored") {
            self.unmatched.retain(|filter| !name.contains(filter));
        }
        if result.starts_with("FAILED") {
            self.failed.push(name.trim_end().to_owned());
        }
    }

    pub(crate) fn check(&self) -> Result<(), String> {
        match self.unmatched.first() {
            None => Ok(()),
            Some(&"") => Err("no test ran".to_owned()),
            Some(filter) => Err(format!("the filter `{filter}` matches no test")),
        }
    }

    pub(crate) fn has_failures(&self) -> bool {
        !self.failed.is_empty()
    }

    /// The names of the first tests that have failed, and the first panic, to put before an error.
    pub(crate) fn failures(&self) -> String {
        let cause = if let Cause::Found(text) = &self.cause { Some(text) } else { None };
        self.failed.iter().take(3).chain(cause).map(|text| format!("{text}; ")).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::Filters;

    const OUTPUT: &str = "running 3 tests\ntest a::one ... ok\ntest tcp/two   ... ok\ntest slow ... ignored, needs root\n\
                          test result: ok. 2 passed; 0 failed; 1 ignored";

    fn check(line: &str, output: &str) -> Result<(), String> {
        let mut filters = Filters::of(line);
        output.lines().for_each(|line| filters.read(line));
        filters.check()
    }

    #[test]
    fn each_filter_must_match_a_test_that_ran() {
        assert_eq!(check("A=b cargo test --lib -- --skip=c a:: tcp/", OUTPUT), Ok(()));
        assert_eq!(check("cargo test -- a:: b::", OUTPUT), Err("the filter `b::` matches no test".into()));
        assert_eq!(check("cargo test -- slow", OUTPUT), Err("the filter `slow` matches no test".into()));
    }

    #[test]
    fn a_failure_is_named_with_its_own_panic() {
        let output = "thread 'x' panicked at a.rs:1:1:\nexpected\ntest two ... FAILED\nfailures:\n---- two ----\n\
                      thread 'two' panicked at b.rs:2:2:\nwrong\nthread 'y' panicked at c.rs:3:3:\nlater";
        let mut filters = Filters::of("cargo test");
        output.lines().for_each(|line| filters.read(line));
        assert_eq!(filters.failures(), "two; b.rs:2:2: wrong; ");
    }

    #[test]
    fn a_run_without_filters_must_run_a_test() {
        assert_eq!(check("cargo test --lib", OUTPUT), Ok(()));
        assert_eq!(check("cargo test --lib", "running 0 tests\ntest result: ok."), Err("no test ran".into()));
        assert_eq!(check("cargo test --lib --no-run", ""), Ok(()));
        assert_eq!(check("cargo clippy -- -D warnings", ""), Ok(()));
    }
}

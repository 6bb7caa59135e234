//! Notices a `cargo test` that runs no test, or has a filter that matches none. Cargo calls both a success.

/// What one command line must run, and what it has run so far.
#[derive(Debug)]
pub(crate) struct Filters<'a> {
    /// The filters that have not matched a test yet. The empty filter matches any test.
    unmatched: Vec<&'a str>,
    failed: Vec<String>,
}

impl<'a> Filters<'a> {
    /// Reads the filters behind ` -- `. Options must have their value in the same word, as in `--skip=name`.
    pub(crate) fn of(line: &'a str) -> Self {
        let runs_tests =
            ["cargo test ", "miri test "].iter().any(|words| line.contains(words)) && !line.contains("--no-run");
        let arguments = line.split_once(" -- ").map_or("", |(_, arguments)| arguments);
        let filters = arguments.split_whitespace().filter(|word| !word.starts_with('-'));
        Self { unmatched: if runs_tests { filters.chain([""]).collect() } else { Vec::new() }, failed: Vec::new() }
    }

    /// Takes the next line of the command's output.
    pub(crate) fn read(&mut self, output: &str) {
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

    /// The names of the first tests that have failed, to put before an error.
    pub(crate) fn failures(&self) -> String {
        self.failed.iter().take(3).map(|name| format!("{name}; ")).collect()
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
    fn a_run_without_filters_must_run_a_test() {
        assert_eq!(check("cargo test --lib", OUTPUT), Ok(()));
        assert_eq!(check("cargo test --lib", "running 0 tests\ntest result: ok."), Err("no test ran".into()));
        assert_eq!(check("cargo test --lib --no-run", ""), Ok(()));
        assert_eq!(check("cargo clippy -- -D warnings", ""), Ok(()));
    }
}

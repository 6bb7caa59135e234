//! What a step consists of.

use crate::need::Need;

/// In a command, this stands for the number that `--seed` gives, or else for a new one in each run.
pub(crate) const SEED: &str = "{seed}";

/// One step. Its commands are lines of `sh`, and the first that fails ends it.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Step {
    /// Its name on the command line.
    pub(crate) name: &'static str,
    /// What it checks.
    pub(crate) about: &'static str,
    /// It cannot run without these.
    pub(crate) needs: &'static [Need],
    /// Its long form also needs these.
    pub(crate) long_needs: &'static [Need],
    /// Commands that may run in the background, next to the tests of other steps. They must have no timeouts, and must not
    /// build in `target/debug`, whose lock the tests need.
    pub(crate) builds: &'static [&'static str],
    /// The commands that follow the builds.
    pub(crate) lines: &'static [&'static str],
    /// How `lines` change in the long form, which runs with `--all` and by name.
    pub(crate) long: Long,
    /// Commands that follow in the long form.
    pub(crate) long_adds: &'static [&'static str],
}

/// How the long form of a step differs from the short one.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Long {
    Same,
    /// Only the long form has this variable.
    Sets(&'static str),
    /// Only the short form has this variable.
    Unsets(&'static str),
    /// It runs other commands.
    Runs(&'static [&'static str]),
}

/// Makes tests use their full counts and sizes.
pub(super) const FULL_COUNTS: Long = Long::Sets("UCRPC_LONG");

/// The defaults of a row.
pub(super) const STEP: Step = Step {
    name: "",
    about: "",
    needs: &[],
    long_needs: &[],
    builds: &[],
    lines: &[],
    long: Long::Same,
    long_adds: &[],
};

impl Step {
    /// What the long or the short form needs.
    pub(crate) fn needs(&self, is_long: bool) -> impl Iterator<Item = &'static Need> {
        self.needs.iter().chain(if is_long { self.long_needs } else { &[] })
    }

    /// The commands that follow the builds, in the long or in the short form.
    pub(crate) fn commands(&self, is_long: bool) -> Vec<String> {
        let (lines, prefix) = match (self.long, is_long) {
            (Long::Sets(variable), true) | (Long::Unsets(variable), false) => {
                (self.lines, format!("export {variable}=1; "))
            }
            (Long::Runs(lines), true) => (lines, String::new()),
            _ => (self.lines, String::new()),
        };

        let added = if is_long { self.long_adds } else { &[] };
        lines.iter().map(|line| format!("{prefix}{line}")).chain(added.iter().map(ToString::to_string)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::{Long, STEP, Step};

    #[test]
    fn each_form_has_its_own_variable_and_commands() {
        let forms = |long| {
            [false, true].map(|is_long| Step { lines: &["a"], long, long_adds: &["c"], ..STEP }.commands(is_long))
        };
        assert_eq!(forms(Long::Same), [vec!["a"], vec!["a", "c"]]);
        assert_eq!(forms(Long::Sets("V")), [vec!["a"], vec!["export V=1; a", "c"]]);
        assert_eq!(forms(Long::Unsets("V")), [vec!["export V=1; a"], vec!["a", "c"]]);
        assert_eq!(forms(Long::Runs(&["b"])), [vec!["a"], vec!["b", "c"]]);
    }
}

/// Steps that belong together. On the command line, its name stands for all of them.
#[derive(Debug)]
pub(crate) struct Group {
    pub(crate) name: &'static str,
    /// What its steps check.
    pub(crate) about: &'static str,
    pub(crate) steps: &'static [Step],
}

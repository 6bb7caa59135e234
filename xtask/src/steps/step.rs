//! What a step consists of.

use crate::need::Need;

/// One step. Its commands are lines of `sh`, and the first that fails ends it.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Step {
    /// Its name on the command line.
    pub(crate) name: &'static str,
    /// What it checks.
    pub(crate) about: &'static str,
    /// It cannot run without these.
    pub(crate) needs: &'static [Need],
    /// Commands that may run in the background, next to the tests of other steps. They must have no timeouts, and must not
    /// build in `target/debug`, whose lock the tests need.
    pub(crate) builds: &'static [&'static str],
    /// The commands that follow the builds.
    pub(crate) lines: &'static [&'static str],
    /// What runs instead of `lines` with `--all` and by name, if that differs.
    pub(crate) long: &'static [&'static str],
}

/// The defaults of a row.
pub(super) const STEP: Step = Step { name: "", about: "", needs: &[], builds: &[], lines: &[], long: &[] };

//! The rotating slot: each run of `--ci` adds the short form of one step that otherwise runs only with `--all`.

use super::{Step, long};
use crate::{shell::command, workspace::root};

/// The steps that take turns. Add one when `cargo xtask test --ci NAME` has passed three times. It should take
/// at most five minutes on two idle cores. `optimized` takes about ten, because no other step builds with `--release`.
#[rustfmt::skip]
pub(crate) const MEMBERS: &[&str] = &[
    "docs",
    "features",
    "gvisor",
    "hostile",
    "optimized",
    "soak",
    "stress",
    "tunnel",
    "ucx-matrix",
];

/// Names any step of `--all` for the slot, or `none`.
pub(crate) const VARIABLE: &str = "UCRPC_SLOT";

/// The step of this run. The hash of the commit's files chooses it, so all get their turn, and a failure can be repeated.
pub(crate) fn step() -> Result<Option<&'static Step>, String> {
    match std::env::var(VARIABLE).unwrap_or_default().as_str() {
        "none" => Ok(None),
        "" => {
            let hash = tree_hash().ok_or_else(|| format!("git finds no commit here: set {VARIABLE}"))?;
            named(MEMBERS[hash % MEMBERS.len()]).map(Some)
        }
        name => named(name).map(Some),
    }
}

fn named(name: &str) -> Result<&'static Step, String> {
    let step = long::STEPS.iter().find(|step| step.name == name);
    step.ok_or_else(|| format!("the slot cannot run `{name}`: set {VARIABLE} to a step that --all adds, or to `none`"))
}

fn tree_hash() -> Option<usize> {
    let output = command("git").args(["rev-parse", "HEAD^{tree}"]).current_dir(root()).output().ok()?;
    usize::from_str_radix(String::from_utf8(output.stdout).ok()?.get(..7)?, 16).ok()
}

#[cfg(test)]
mod tests {
    use super::{MEMBERS, named};

    #[test]
    fn the_members_are_steps_that_ci_does_not_run_anyway() {
        for name in MEMBERS {
            assert_eq!(named(name).map(|step| step.name), Ok(*name));
        }
        assert!(named("suites").is_err());
    }
}

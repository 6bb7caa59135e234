//! The steps of `cargo xtask test`, in tiers. To add a check, add a row to one of the tables.
//!
//! Tests are chosen with `--workspace --test NAME`, and not with `-p`: for another set of packages, cargo chooses other
//! features of their dependencies, and builds most of the tree once more.

mod ci;
mod default;
mod lints;
mod long;
pub(crate) mod release;
mod step;

pub(crate) use self::step::{Group, SEED, Step};

/// When the steps of a table run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Tier {
    Default,
    /// The part of CI that `--quick` runs, too.
    Lints,
    Ci,
    All,
    ByName,
}

impl Tier {
    pub(crate) const fn title(self) -> &'static str {
        match self {
            Self::Default => "The default steps, which need no root and no servers",
            Self::Lints => "With --quick, --ci and --all",
            Self::Ci => "With --ci and --all",
            Self::All => "With --all",
            Self::ByName => "Only by name",
        }
    }
}

/// All steps, in the order in which they run.
pub(crate) const TIERS: &[(Tier, &[Group])] = &[
    (Tier::Default, &[Group { name: "core", about: "the libraries, on every transport", steps: default::STEPS }]),
    (Tier::Lints, &[Group { name: "lints", about: "the form of the sources", steps: lints::STEPS }]),
    (Tier::Ci, ci::GROUPS),
    (Tier::All, &[Group { name: "long", about: "what takes too long for each commit", steps: long::STEPS }]),
    (Tier::ByName, &[Group { name: "plain", about: "what cargo runs without xtask", steps: long::BY_NAME }]),
];

pub(crate) fn groups() -> impl Iterator<Item = &'static Group> {
    TIERS.iter().flat_map(|(_, groups)| *groups)
}

pub(crate) fn all() -> impl Iterator<Item = &'static Step> {
    groups().flat_map(|group| group.steps)
}

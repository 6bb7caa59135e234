//! What the checks look at: this machine, UCX's answers, and the RDMA devices.

use crate::doctor::{
    ask::{Answer, Ucx},
    devices::Device,
    machine::Machine,
    probe::{Facts, Library},
};

/// The input of all checks.
pub(crate) struct Evidence<'a> {
    pub(crate) machine: &'a Machine,
    pub(crate) ucx: &'a Ucx,
    pub(crate) devices: &'a [Device],
    /// The value of `--peer`.
    pub(crate) peer: Option<&'a str>,
}

impl Evidence<'_> {
    pub(super) fn answer(&self) -> &Answer {
        &self.ucx.answer
    }

    pub(super) fn facts(&self) -> Option<&Facts> {
        self.ucx.answer.facts.as_ref()
    }

    pub(super) fn library(&self) -> Option<&Library> {
        self.facts()?.library.as_ref()
    }

    /// The first of these variables that is set, and its value.
    pub(super) fn env_of<'a>(&'a self, names: &[&'a str]) -> Option<(&'a str, &'a str)> {
        names.iter().find_map(|name| Some((*name, self.machine.env(name)?)))
    }
}

/// Returns true if UCX takes this value for "no".
pub(super) fn is_no(value: &str) -> bool {
    ["n", "no", "off", "0"].contains(&value.to_ascii_lowercase().as_str())
}

/// Returns true if UCX takes this value for "yes".
pub(super) fn is_yes(value: &str) -> bool {
    ["y", "yes", "on", "1"].contains(&value.to_ascii_lowercase().as_str())
}

//! The programs with ucrpc. All settings are the defaults, except for those that a workload names.

pub(super) mod client;
mod common;
pub(super) mod readme;
pub(super) mod server;

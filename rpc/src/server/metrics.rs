//! What a server counts and measures. `ucrpc-http` exports it.
//!
//! `stats` has the counters, `latency` the `histogram`s and error counts of each method, and `activity` the recent rates. A `monitor` is
//! the handle through which other protocols and the status pages read them.

pub(super) mod activity;
pub(super) mod histogram;
pub(crate) mod latency;
pub(super) mod monitor;
pub(super) mod stats;

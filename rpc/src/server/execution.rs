//! Where and when an admitted call's handler runs.
//!
//! `handlers` has the table of choices. By default, a handler runs on its connection's dispatcher, where the handlers of other protocols
//! take `turns`. On a concurrent server, `slowness` moves a method to the pool of `workers`, and `pooled` is such a call. `dispatchers` and
//! `hosts` provide the event loops. The `stopwatch` times handlers, the `watchdog` names one that holds its thread, and `panics` keeps a
//! handler's panic within its call.

pub(super) mod dispatchers;
pub(super) mod exit;
pub(super) mod handlers;
pub(super) mod hosts;
pub(super) mod local;
pub(super) mod notices;
pub(super) mod panics;
pub(super) mod pooled;
pub(super) mod slowness;
pub(super) mod stopwatch;
pub(super) mod turn_queue;
pub(super) mod turns;
pub(super) mod watchdog;
pub(super) mod workers;

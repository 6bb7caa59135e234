//! A call in progress. It makes attempts, one after the other or side by side, until one is answered or the deadline
//! passes.
//!
//! Every call has a [`CallState`], which sends an attempt and takes its answer. Only a call that waits for a connection, is
//! retried or hedged, or opens a stream also allocates the state in `extended`, which `schedule` acts on.

mod attempt;
mod extended;
mod schedule;
mod starts;
mod state;
mod waiting;

pub(super) use self::extended::Opens;
pub(super) use self::starts::Starts;
pub(super) use self::state::CallState;
pub(super) use self::waiting::UnsentCall;

//! Decides what waits for a peer that has gone silent, and for how long.
//!
//! At the keepalive's deadline, a short outage looks like a lost host, and the [peer](crate::connection::peer) counts as *cut off*. That lasts until it is heard,
//! its host answers, the patience ends, or [`rules`] give it up.
//!
//! A connection's *patience* is zero unless both ends have agreed on more, and then the connection ends at once. Whoever gives a host
//! up resets the socket, because the kernel would otherwise deliver old requests after those of the next connection.

mod answers;
mod rules;
#[cfg(test)]
mod tests;
pub mod transfer;

use std::time::Duration;

pub use self::answers::{Acknowledgements, Answers, QUIET_DEADLINE};
pub use self::rules::{ClientRules, Load, Role, ServerRules, Terms, Traffic, Trouble, Verdict};

/// The feature of a side whose byte streams wait through an outage of UCX.
pub const FEATURE: u64 = 8192;

/// How long streams wait by default. TCP's backoff repeats a lost packet after about 13 s and 26 s.
pub const PATIENCE: Duration = Duration::from_secs(30);

/// The most that a client may ask for. Linux gives unacknowledged data up after a quarter of an hour.
pub const MAX_PATIENCE: Duration = Duration::from_secs(600);

/// The time between two looks at a peer that owes an answer.
pub(crate) const STEP: Duration = Duration::from_millis(200);

/// What is silent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Cause {
    Host,
    /// Only the path of UCX. The peer answers over TCP.
    Path,
    /// Nobody has asked the kernel, because a paused peer may not stay either.
    Unknown,
}

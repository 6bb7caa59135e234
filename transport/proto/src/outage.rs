//! Decides what waits for a peer that has gone silent, and for how long.
//!
//! At the keepalive's deadline, a short outage looks like a lost host. A [`Connection`](crate::connection::Connection) has these states:
//!
//! | the peer is | from | until |
//! |---|---|---|
//! | asked | a PING or a probe of TCP | it is heard, or the deadline passes |
//! | paused | the deadline, if its host answers (`pause.rs`) | it is heard, its host goes silent, or `pause_timeout` passes |
//! | cut off | the deadline, if its host or the path of UCX is silent | it is heard, its host answers, the patience ends, or [`rules`] give it up |
//!
//! A connection's *patience* is zero unless both ends have agreed on more, and then the last state ends at once. Whoever gives a host
//! up resets the socket, because the kernel would otherwise deliver old requests after those of the next connection.

mod answers;
mod rules;
#[cfg(test)]
mod tests;
pub mod transfer;

use std::time::{Duration, Instant};

pub use self::answers::{Acknowledgements, Answers, QUIET_DEADLINE};
pub use self::rules::{ClientRules, Load, Role, ServerRules, Terms, Verdict};
use crate::{Error, Result};

/// The feature of a side whose byte streams wait through an outage of UCX.
pub const FEATURE: u64 = 8192;

/// How long streams wait by default. TCP's backoff repeats a lost packet after about 13 s and 26 s.
pub const PATIENCE: Duration = Duration::from_secs(30);

/// The most that a client may ask for. Linux gives unacknowledged data up after a quarter of an hour.
pub const MAX_PATIENCE: Duration = Duration::from_secs(600);

/// The time between two looks at a peer that owes an answer.
const STEP: Duration = Duration::from_millis(200);

/// If a look is later than this, our own thread was not running, and knows nothing about the rest of that time.
const LATEST_STEP: Duration = Duration::from_secs(2);

/// What is silent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Cause {
    Host,
    /// Only the path of UCX. The peer answers over TCP.
    Path,
    /// Nobody has asked the kernel, because a paused peer may not stay either.
    Unknown,
}

/// The state of a peer that is cut off.
#[derive(Debug)]
pub struct Outage {
    pub cause: Cause,
    /// What the connection ends with, whenever that happens.
    pub error: Error,
    /// When the deadline passed.
    pub since: Instant,
    looked: Instant,
    waited: Duration,
}

impl Outage {
    /// The peer has been silent for the keepalive's `deadline`, which counts against the patience.
    pub(crate) fn new(cause: Cause, error: Error, deadline: Duration, now: Instant) -> Self {
        Self { cause, error, since: now, looked: now, waited: deadline }
    }

    pub(crate) fn next_look(&self) -> Instant {
        self.looked + STEP
    }

    /// # Errors
    /// The patience has ended.
    pub(crate) fn endure(&mut self, patience: Duration, now: Instant) -> Result<()> {
        self.waited = self.waited.saturating_add(now.saturating_duration_since(self.looked).min(LATEST_STEP));
        self.looked = now;
        if self.waited < patience { Ok(()) } else { Err(self.error.clone()) }
    }
}

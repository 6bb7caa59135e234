//! Tells a paused or busy peer from a lost one, after it has left a PING unanswered.
//!
//! | the peer's kernel | its process, on the control socket of UCX | verdict |
//! |---|---|---|
//! | is silent | | the host is lost |
//! | answers | answers | the path of the data is cut |
//! | answers | is silent, or there is no such socket | the process is paused or busy |
//!
//! The first two begin an [outage](crate::outage) at the keepalive's deadline. One answer on the control socket does not prove a cut,
//! because the peer may stop right after it. So only the time between answers counts, and the peer must keep answering
//! until the deadline is used up.

use std::time::{Duration, Instant};

use crate::{Error, ErrorKind, outage::Cause};

/// What a look at a silent peer has found.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Sign {
    /// Its host does not answer, or there is no way to ask.
    Unreachable,
    /// Its process runs, so it would answer the PING if the path worked.
    Runs,
    /// Only its kernel answers, or its RDMA card has acknowledged the PING.
    Paused,
}

/// The state of one silence. It begins with the PING.
#[derive(Debug)]
pub struct Inquiry {
    /// The time between two looks.
    step: Duration,
    /// How long a peer that is not paused has to answer the PING.
    grace: Duration,
    pause_timeout: Duration,
    last_heard: Instant,
    looked: Instant,
    /// How long this side has waited, and for how much of that the peer has run.
    waited: Duration,
    ran: Duration,
    /// For how long in a row its host has been silent, and it has held our memory.
    unreachable: Duration,
    holding: Duration,
}

impl Inquiry {
    pub fn new(
        (step, grace): (Duration, Duration),
        pause_timeout: Duration,
        last_heard: Instant,
        now: Instant,
    ) -> Self {
        let (step, [waited, ran, unreachable, holding]) = (step.max(Duration::from_millis(1)), [Duration::ZERO; 4]);
        Self { step, grace, pause_timeout, last_heard, looked: now, waited, ran, unreachable, holding }
    }

    /// A kernel that has acknowledged something within this time answers.
    pub fn step(&self) -> Duration {
        self.step
    }

    /// When to call [`Self::look`].
    pub(crate) fn next_look(&self) -> Instant {
        let left = self.grace.saturating_sub(self.ran + self.unreachable);
        self.looked + if left.is_zero() { self.step } else { left.clamp(self.step / 4, self.step) }
    }

    /// Returns true if the peer has been silent beyond the keepalive's deadline.
    pub(crate) fn is_overdue(&self) -> bool {
        self.waited >= self.grace
    }

    /// Returns true if the last look has found the host unreachable.
    pub(crate) fn is_host_silent(&self) -> bool {
        !self.unreachable.is_zero()
    }

    /// Takes the result of a look. `holds_memory` says whether frames wait in our memory for the peer.
    ///
    /// # Errors
    /// The peer is cut off by this cause. Without one, it has paused for too long.
    pub fn look(&mut self, now: Instant, sign: Sign, holds_memory: bool) -> Result<(), (Option<Cause>, Error)> {
        // If the look is much too late, this thread was not running, and knows nothing about that time.
        let time = now.saturating_duration_since(self.looked).min(2 * self.step);
        let in_a_row = |so_far: Duration, goes_on: bool| if goes_on { so_far + time } else { Duration::ZERO };
        self.looked = now;
        self.waited += time;
        self.ran += if sign == Sign::Runs { time } else { Duration::ZERO };
        self.unreachable = in_a_row(self.unreachable, sign == Sign::Unreachable);
        self.holding = in_a_row(self.holding, holds_memory);
        let is_used_up = self.ran + self.unreachable >= self.grace;
        let (cause, why) = match sign {
            Sign::Unreachable if is_used_up => (Some(Cause::Host), "its host does not answer"),
            Sign::Runs if is_used_up => (Some(Cause::Path), "its process runs, but nothing arrives over ucx"),
            _ if self.is_overdue() && self.holding >= self.pause_timeout => {
                (None, "it is paused or busy, and has not taken its frames within `ConnectionConfig::pause_timeout`")
            }
            _ => return Ok(()),
        };
        let silence = now.saturating_duration_since(self.last_heard).as_millis();
        Err((cause, Error::new(ErrorKind::TimedOut, format!("no sign of life from the peer for {silence} ms: {why}"))))
    }
}

#[cfg(test)]
mod tests {
    use super::{Sign::*, *};
    use crate::{Keepalive, liveness::Liveness};

    const HOUR: u64 = 3_600_000;

    /// Looks for an hour, each time `late` milliseconds too late. `peer` gets the milliseconds since it was last heard.
    /// Returns when it is given up.
    fn given_up(late: u64, peer: impl Fn(u64) -> (Sign, bool)) -> Option<u64> {
        let (start, keepalive) = (Instant::now(), Keepalive::default());
        let mut inquiry = Liveness::new(keepalive, start).inquire(Duration::from_secs(600), start + keepalive.interval);
        loop {
            let now = inquiry.next_look() + Duration::from_millis(late);
            let at = (now - start).as_millis() as u64;
            let (sign, holds_memory) = peer(at);
            if inquiry.look(now, sign, holds_memory).is_err() {
                return Some(at);
            } else if at > HOUR {
                return None;
            }
        }
    }

    #[test]
    fn a_lost_host_and_a_cut_path_are_noticed_at_the_deadline() {
        assert_eq!(given_up(0, |_| (Unreachable, false)), Some(2300));
        assert_eq!(given_up(0, |_| (Runs, false)), Some(2300));
        assert_eq!(given_up(0, |at| (if at < 1000 { Runs } else { Unreachable }, false)), Some(2300));
        assert!(given_up(150, |_| (Runs, false)).is_some_and(|at| at < 3000), "on a busy machine");
    }

    #[test]
    fn a_paused_peer_stays_unless_it_holds_memory_for_too_long() {
        assert_eq!(given_up(0, |_| (Paused, false)), None);
        assert_eq!(given_up(0, |_| (Paused, true)), Some(600_600));
        assert_eq!(given_up(0, |at| (Paused, at > 900_000)), Some(1_500_000));
    }

    #[test]
    fn lost_probes_during_a_long_pause_do_not_add_up() {
        assert_eq!(given_up(0, |at| (if at % 10_000 < 1000 { Unreachable } else { Paused }, false)), None);
    }

    #[test]
    fn a_fault_during_a_pause_is_noticed() {
        assert_eq!(given_up(0, |at| (if at > 60_000 { Unreachable } else { Paused }, false)), Some(61_700));
        assert_eq!(given_up(0, |at| (if at > 60_000 { Runs } else { Paused }, false)), Some(61_700));
    }

    #[test]
    fn a_pause_of_this_side_counts_as_one_late_look() {
        let (start, second) = (Instant::now(), Duration::from_secs(1));
        let mut inquiry = Liveness::new(Keepalive::default(), start).inquire(5 * second, start);
        assert!(inquiry.look(start + 60 * second, Runs, true).is_ok() && !inquiry.is_overdue());
    }
}

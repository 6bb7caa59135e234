//! Judges a peer without heartbeat by what its kernel acknowledges.
//!
//! Our own kernel is a poor judge. It repeats data for a quarter of an hour, and sends at most one probe in a second, so that two
//! lost packets would end a quiet connection.

use std::time::{Duration, Instant};

use super::STEP;
use crate::{Error, ErrorKind, Keepalive, Result};

/// After how much silence a quiet peer counts as lost. The kernel sends its first probe after a second.
pub const QUIET_DEADLINE: Duration = Duration::from_secs(3);

/// How long probes are repeated at least, even if the first one was late.
const LEAST_PROBING: Duration = Duration::from_millis(1200);

/// What the kernel says about a TCP peer. The default says nothing.
#[derive(Debug, Clone, Copy, Default)]
pub struct Acknowledgements {
    /// How long ago the peer has acknowledged anything, if it owes an answer. On a busy connection, it nearly always does.
    pub owed: Option<Duration>,
    /// No data is under way, and a probe is unanswered.
    pub is_probed: bool,
    /// How long ago anything has arrived.
    pub silence: Duration,
}

/// What the kernel has said so far.
#[derive(Debug, Default)]
pub struct Answers {
    /// When to ask next. `None` if nobody needs to know.
    pub asks_at: Option<Instant>,
    /// Since when the peer has owed an answer, to anything and to a probe.
    unanswered: Option<Instant>,
    probed: Option<Instant>,
}

impl Answers {
    /// For a connection that opens now.
    pub fn new(keepalive: Option<Keepalive>, now: Instant) -> Self {
        let interval = keepalive.map(|keepalive| keepalive.interval).filter(|interval| !interval.is_zero());
        Self { asks_at: interval.and_then(|interval| now.checked_add(interval)), ..Self::default() }
    }

    /// Forgets what the kernel has said, because nobody has asked it for a while.
    pub fn forget(&mut self) {
        self.unanswered = None;
        self.probed = None;
    }

    pub fn is_due(&self, now: Instant) -> bool {
        self.asks_at.is_some_and(|at| now >= at)
    }

    /// Takes the kernel's report. Returns true if it should repeat its probe now.
    ///
    /// # Errors
    /// The peer has not answered for too long.
    pub fn judge(&mut self, acks: Acknowledgements, keepalive: Keepalive, now: Instant) -> Result<bool> {
        self.unanswered = acks.owed.and(self.unanswered.or(Some(now)));
        self.probed = self.probed.or(Some(now)).filter(|_| acks.is_probed);
        let step = QUIET_DEADLINE.checked_sub(acks.silence).map_or(STEP, |left| left.clamp(STEP / 4, STEP));
        self.asks_at = now.checked_add(if acks.is_probed { step } else { keepalive.interval });

        let owed = self.unanswered.zip(acks.owed).map(|(since, owed)| now.saturating_duration_since(since).min(owed));
        let has_probed = self.probed.is_some_and(|since| now >= since + LEAST_PROBING);
        let silence = match owed {
            Some(owed) if owed >= keepalive.deadline => owed,
            _ if has_probed && acks.silence >= QUIET_DEADLINE => acks.silence,
            _ => return Ok(acks.is_probed),
        };
        let text = format!("the peer has acknowledged nothing for {} ms", silence.as_millis());
        Err(Error::new(ErrorKind::TimedOut, text))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Looks for a minute. Returns the milliseconds after which the peer is given up.
    fn given_up(kernel: impl Fn(u64) -> Acknowledgements) -> Option<u64> {
        let (start, keepalive) = (Instant::now(), Keepalive::default());
        let mut answers = Answers::new(Some(keepalive), start);
        loop {
            let now = answers.asks_at.expect("a keepalive");
            let at = Some((now - start).as_millis() as u64).filter(|at| *at < 60_000)?;
            if answers.judge(kernel(at), keepalive, now).is_err() {
                return Some(at);
            }
        }
    }

    #[test]
    fn a_peer_is_lost_that_owes_an_answer_and_says_nothing() {
        let owed = |ms: Option<u64>| Acknowledgements { owed: ms.map(Duration::from_millis), ..Default::default() };
        assert_eq!(given_up(|_| owed(None)), None, "idle");
        assert_eq!(given_up(|_| owed(Some(3))), None, "busy");
        assert_eq!(given_up(|at| owed(Some(60_000 + at))), Some(3000), "lost after a pause");
        assert_eq!(given_up(|at| owed((at % 1200 == 0).then_some(60_000))), None, "slow");
    }

    #[test]
    fn a_quiet_peer_is_lost_that_misses_many_probes() {
        let quiet = |ms| Acknowledgements { owed: None, is_probed: ms >= 1000, silence: Duration::from_millis(ms) };
        assert_eq!(given_up(quiet), Some(3000));
        assert_eq!(given_up(|at| quiet(at % 2900)), None, "the last probe is answered");
        assert_eq!(given_up(|at| quiet(if at < 1000 { 9000 + at } else { 0 })), None, "the first probe after a rest");
    }

    /// A time that has passed would wake the dispatcher again and again.
    #[test]
    fn nobody_asks_without_keepalive() {
        for keepalive in [None, Some(Keepalive::default().interval(Duration::ZERO))] {
            assert_eq!(Answers::new(keepalive, Instant::now()).asks_at, None);
        }
    }
}

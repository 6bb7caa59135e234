//! Decides when an unanswered step of a proof counts against its path.
//!
//! A busy or paused server is as silent as a broken path. So the client waits in rounds, each of which ends with a Ping on the socket
//! and the server's Pong. The time in which a Ping is unanswered does not count.

use std::time::{Duration, Instant};

/// UCX needs several round trips to connect two endpoints, and each waits for a turn of both dispatchers. So many rounds show that
/// they have had those turns.
const ROUNDS: u32 = 8;

/// A longer timeout could overflow the clock.
const LONGEST: Duration = Duration::from_secs(1 << 30);

/// How long one proof may take, and how long the whole handshake.
#[derive(Debug, Clone, Copy)]
pub struct Timeouts {
    pub prove: Duration,
    pub connect: Duration,
}

impl Timeouts {
    pub const DEFAULT: Self = Self { prove: Duration::from_secs(2), connect: Duration::from_secs(5) };
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Verdict {
    Wait,
    /// Send a Ping.
    Ask,
    /// The path does not work.
    Lost,
    /// The endpoint has failed, perhaps only because a side has not run.
    Excused,
}

#[derive(Debug, Clone, Copy)]
pub struct Silence {
    timeout: Duration,
    /// The length of a round.
    round: Duration,
    rounds_over: u32,
    /// When the wait of the current round ends.
    due: Instant,
    is_asking: bool,
    /// A Pong has been late by more than the timeout, or this step has begun late.
    has_paused: bool,
    /// The round in which the endpoint has failed.
    failed_in: Option<u32>,
}

impl Silence {
    pub fn new(timeouts: Timeouts, now: Instant) -> Self {
        let timeout = timeouts.prove.min(LONGEST);
        let round = (timeout.min(timeouts.connect / 2) / ROUNDS).max(Duration::from_millis(1));
        Self { timeout, round, rounds_over: 0, due: now + round, is_asking: false, has_paused: false, failed_in: None }
    }

    /// Like [`Self::new`], for a step of an attempt that `began` earlier. The server makes its endpoint first, so a client that has
    /// paused since then may find it given up.
    pub fn in_attempt(began: Instant, timeouts: Timeouts, now: Instant) -> Self {
        let has_paused = now.saturating_duration_since(began) > timeouts.connect.max(timeouts.prove);
        Self { has_paused, ..Self::new(timeouts, now) }
    }

    pub fn next_deadline(&self) -> Option<Instant> {
        (!self.is_asking).then_some(self.due)
    }

    /// Call this at the deadline, and after each other event.
    pub fn poll(&mut self, now: Instant) -> Verdict {
        match self.failed_in {
            Some(_) if self.has_paused => Verdict::Excused,
            // A server that has ended fails its endpoints too, and may have sent one Pong before.
            Some(failed_in) if self.rounds_over >= failed_in + 2 => Verdict::Lost,
            None if self.round * self.rounds_over >= self.timeout => Verdict::Lost,
            _ if self.is_asking => Verdict::Wait,
            None if now < self.due => Verdict::Wait,
            _ => {
                self.is_asking = true;
                Verdict::Ask
            }
        }
    }

    pub fn on_pong(&mut self, now: Instant) {
        if !self.is_asking {
            return;
        }
        self.has_paused |= now > self.due + self.timeout;
        self.rounds_over += 1;
        self.is_asking = false;
        self.due = now + self.round;
    }

    /// One side's UCX has given the endpoint up.
    pub fn on_failure(&mut self) {
        self.failed_in.get_or_insert(self.rounds_over);
    }

    pub fn has_failed(&self) -> bool {
        self.failed_in.is_some()
    }

    /// Returns true if the silence so far may count against the path, in a handshake that cannot wait for the verdict.
    pub fn is_evidence(&self) -> bool {
        self.rounds_over >= ROUNDS
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The verdict and its time in milliseconds, if the server answers no Ping before `resumes`.
    fn judge(resumes: u64, fails: Option<u64>) -> (Verdict, u64) {
        let start = Instant::now();
        let mut silence = Silence::new(Timeouts::DEFAULT, start);

        for millis in 0.. {
            let now = start + Duration::from_millis(millis);
            if millis >= resumes {
                silence.on_pong(now);
            }
            if fails == Some(millis) {
                silence.on_failure();
            }
            match silence.poll(now) {
                Verdict::Wait | Verdict::Ask => {}
                verdict => return (verdict, millis),
            }
        }
        unreachable!()
    }

    #[test]
    fn only_the_time_in_which_the_server_answers_counts() {
        assert_eq!(judge(0, None), (Verdict::Lost, 2008));
        assert_eq!(judge(60_000, None), (Verdict::Lost, 61_757));
    }

    #[test]
    fn a_failed_endpoint_counts_if_the_server_has_run_and_still_runs() {
        assert_eq!(judge(0, Some(100)), (Verdict::Lost, 102));
        assert_eq!(judge(60_000, Some(30_000)), (Verdict::Excused, 60_000));
        assert_eq!(judge(60_000, Some(60_100)), (Verdict::Excused, 60_100));
    }

    #[test]
    fn a_pause_before_the_step_excuses_a_failed_endpoint() {
        let began = Instant::now();
        for (seconds, verdict) in [(4, Verdict::Ask), (30, Verdict::Excused)] {
            let now = began + Duration::from_secs(seconds);
            let mut silence = Silence::in_attempt(began, Timeouts::DEFAULT, now);
            assert_eq!(silence.poll(now), Verdict::Wait);

            silence.on_failure();
            assert_eq!(silence.poll(now), verdict);
        }
    }
}

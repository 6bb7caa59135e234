//! Tells a *stuck* transfer over RDMA from a slow one.
//!
//! During a transfer, PINGs take the control socket, and say nothing about the path. A message over RDMA may wait for seconds behind
//! reads, or at a receiver that others keep busy. So the client sends a [`Report`] with its PING, and the server answers with its own. If
//! either card owes an acknowledgement, both send a heartbeat over RDMA. The transfer is stuck if nothing arrives in either
//! direction, and the load cannot explain that for both.
//!
//! This ends no connection, because a card reports no progress within a read, and may still succeed. [`ClientRules`](super::ClientRules)
//! lets a channel leave only if that fails nothing, so a wrong guess costs a repeated call and a new connection.
//!
//! UCX cannot cancel what it has posted, so a client that only closed its end could see an old request run after newer ones. It therefore
//! sends [`LEAVE`] on the control socket, and goes on only after [`LEFT`]. The end of that socket is no answer, because a proxy may have ended it.

#[cfg(test)]
mod tests;

use std::time::{Duration, Instant};

use crate::Keepalive;

/// A transfer that reports only its end gets the time that it would take at this rate, in bytes per second.
pub const SLOWEST: u64 = 4 << 20;

/// A client asks no more often, and a server ignores questions at more than twice that rate.
const PERIOD: Duration = Duration::from_millis(500);

/// The first heartbeats get so many further reports, and at least this time, to arrive.
const CONFIRMATIONS: u8 = 2;
const LEAST_GRACE: Duration = Duration::from_secs(1);

/// A report is the low four bits of the id of a Ping or a Pong.
const QUESTION: u64 = 0xffff_ffff_ffff_fe00;
const ANSWER: u64 = QUESTION + 16;

/// The id of the Ping with which a client asks the server to start no more requests of this connection.
pub const LEAVE: u64 = QUESTION + 32;

/// The id of the Pong with which the server confirms that.
pub const LEFT: u64 = LEAVE + 1;

/// What one side has seen since its last report.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Report(u8);

impl Report {
    /// Something of the peer has arrived, or a flood may have hidden that.
    const MOVED: u8 = 1;
    /// The peer's card has owed an acknowledgement all the time.
    const UNACKNOWLEDGED: u8 = 2;
    /// A long transfer may only be slow.
    const LONG: u8 = 4;
    /// The worker has received from others.
    const SHARED: u8 = 8;

    pub fn of_question(id: u64) -> Option<Self> {
        (id & !15 == QUESTION).then_some(Self(id as u8 & 15))
    }

    pub fn of_answer(id: u64) -> Option<Self> {
        (id & !15 == ANSWER).then_some(Self(id as u8 & 15))
    }

    pub fn to_question(self) -> u64 {
        QUESTION | u64::from(self.0)
    }

    pub fn to_answer(self) -> u64 {
        ANSWER | u64::from(self.0)
    }

    /// Returns true if both sides send a heartbeat now. A quiet connection sends none, so that its card has nothing to give up.
    pub fn is_suspect_with(self, other: Self) -> bool {
        (self.0 | other.0) & (Self::MOVED | Self::UNACKNOWLEDGED) == Self::UNACKNOWLEDGED
    }

    /// Each of these may hold up one direction.
    fn hindrances(self) -> u32 {
        (self.0 & (Self::LONG | Self::SHARED)).count_ones()
    }
}

/// Counters that only grow.
#[derive(Debug, Clone, Copy, Default)]
pub struct Activity {
    /// The reads of this connection that have ended.
    pub reads: u64,
    /// The messages and bodies that the worker has received, and how often it has had no work.
    pub arrivals: u64,
    pub empty_polls: u64,
}

/// The state of a connection and its worker.
#[derive(Debug, Clone, Copy, Default)]
pub struct Sample {
    pub activity: Activity,
    pub is_acknowledged: bool,
    /// The bytes of the longest transfer in this side's send queue.
    pub longest: u64,
}

/// A time in which nothing of the peer has arrived.
#[derive(Debug)]
struct Lull {
    since: Instant,
    last: Sample,
    /// The client's question, until it is answered.
    question: Option<Report>,
    /// When the first heartbeats left, and how many reports have followed.
    suspicion: Option<(Instant, u8)>,
}

/// What a client concludes from an answer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Finding {
    Sound,
    /// Send a heartbeat.
    Suspect,
    Stuck,
}

/// One side of a connection.
#[derive(Debug, Default)]
pub struct Watch {
    reported: Option<Instant>,
    lull: Option<Box<Lull>>,
}

impl Watch {
    /// A message has arrived over RDMA. Returns true if it is the first since a report.
    #[inline]
    pub fn on_heard(&mut self) -> bool {
        self.lull.take().is_some()
    }

    /// The client's report, if one is due.
    pub fn ask(&mut self, now: Instant, sample: impl FnOnce() -> Sample) -> Option<Report> {
        let report = self.report(PERIOD, now, sample)?;
        self.lull.as_mut()?.question = Some(report);
        Some(report)
    }

    /// The server's report, unless the client asks too often.
    pub fn answer(&mut self, now: Instant, sample: impl FnOnce() -> Sample) -> Option<Report> {
        self.report(PERIOD / 2, now, sample)
    }

    fn report(&mut self, period: Duration, now: Instant, sample: impl FnOnce() -> Sample) -> Option<Report> {
        if self.reported.is_some_and(|at| now < at + period) {
            return None;
        }
        self.reported = Some(now);

        let sample = sample();
        let Activity { reads, arrivals, empty_polls } = sample.activity;
        self.lull.take_if(|lull| lull.last.activity.reads != reads || lull.last.activity.empty_polls == empty_polls);
        let Some(lull) = &mut self.lull else {
            self.lull = Some(Box::new(Lull { since: now, last: sample, question: None, suspicion: None }));
            return Some(Report(Report::MOVED));
        };

        let last = std::mem::replace(&mut lull.last, sample);
        if sample.is_acknowledged {
            lull.since = now;
        }
        let flags = [
            (Report::UNACKNOWLEDGED, !last.is_acknowledged && !sample.is_acknowledged),
            (Report::LONG, now.saturating_duration_since(lull.since).as_secs() < sample.longest / SLOWEST),
            (Report::SHARED, last.activity.arrivals != arrivals),
        ];
        Some(Report(flags.into_iter().filter_map(|(flag, is_set)| is_set.then_some(flag)).sum()))
    }

    pub fn on_answer(&mut self, theirs: Report, keepalive: Keepalive, now: Instant) -> Finding {
        let Some(lull) = &mut self.lull else { return Finding::Sound };
        let Some(ours) = lull.question.take().filter(|ours| ours.is_suspect_with(theirs)) else {
            lull.suspicion = None;
            return Finding::Sound;
        };

        let (since, reports) = lull.suspicion.map_or((now, 0), |(since, reports)| (since, reports.saturating_add(1)));
        lull.suspicion = Some((since, reports));

        // The suspicion has begun with the second PING.
        let grace = keepalive.deadline.saturating_sub(keepalive.interval.saturating_mul(2)).max(LEAST_GRACE);
        let is_overdue = reports >= CONFIRMATIONS && now.saturating_duration_since(since) >= grace;
        if is_overdue && ours.hindrances() + theirs.hindrances() < 2 { Finding::Stuck } else { Finding::Suspect }
    }
}

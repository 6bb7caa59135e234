//! What callers and handlers have seen, and whether the guarantees allow that. It knows nothing of how ucrpc keeps them.

use std::ops::Range;
use std::time::Duration;

use ucrpc::{Code, Status};

use crate::clock;
use crate::settings::Settings;
use crate::world::GRACE;

pub(crate) const FOR_EVER: Duration = Duration::MAX;

/// The default of `max_attempts`.
const ATTEMPTS: usize = 4;

/// By how much an event may miss its time.
pub(crate) const SLACK: Duration = Duration::from_millis(10);

/// What the script has done to a connection or a server.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Harm {
    /// A connection has ended, perhaps with messages under way.
    Break,
    /// The server or a socket is silent, so calls may time out.
    Silence,
    /// The server sends its clients away, and cancels what outlasts its grace period.
    Stop,
    /// The channel has new credentials.
    Token,
}

/// A call, a typed stream, or the opening of a byte stream.
#[derive(Debug, Default)]
pub(crate) struct Call {
    pub(crate) during: Range<Duration>,
    /// Its place in the order of starts, and the time of its start. A typed stream has none before its first poll, which may follow
    /// the start of calls with higher numbers.
    pub(crate) start: Option<(usize, Duration)>,
    /// The index of the channel's token at its start.
    pub(crate) token: usize,
    /// The server no longer accepted that token at its end.
    pub(crate) has_expired: bool,
    pub(crate) is_stream: bool,
    pub(crate) is_repeatable: bool,
    /// Its timeout may be too short even for a healthy server.
    pub(crate) is_hasty: bool,
    /// How often the server's interceptor has refused it.
    pub(crate) refusals: usize,
    /// `None` if its caller has dropped it.
    pub(crate) end: Option<Result<(), Status>>,
    /// The byte stream before it, and how many of its messages must be ready when the handler starts.
    pub(crate) follows: Option<(usize, usize)>,
}

/// One start of a handler.
#[derive(Debug)]
pub(crate) struct Run {
    pub(crate) call: usize,
    /// The messages of each byte stream that were ready by then.
    pub(crate) ready: Vec<usize>,
}

/// A byte stream.
#[derive(Debug, Default)]
pub(crate) struct Log {
    pub(crate) during: Range<Duration>,
    pub(crate) sent: usize,
    pub(crate) is_closed: bool,
    /// What the writer has learned from `finish`.
    pub(crate) finish: Option<Result<(), Status>>,
    pub(crate) received: usize,
    /// How the server's reader has seen it end.
    pub(crate) end: Option<Result<(), Status>>,
}

#[derive(Default)]
pub(crate) struct History {
    pub(crate) calls: Vec<Call>,
    pub(crate) runs: Vec<Run>,
    pub(crate) logs: Vec<Log>,
    /// Each with the time in which it may have an effect.
    pub(crate) harms: Vec<(Harm, Range<Duration>)>,
}

impl History {
    pub(crate) fn note(&mut self, harm: Harm, lasts: Duration) {
        self.harms.push((harm, clock::now()..clock::now().saturating_add(lasts)));
    }

    pub(crate) fn has(&self, wanted: Harm, during: &Range<Duration>) -> bool {
        self.count(wanted, during) > 0
    }

    fn count(&self, wanted: Harm, during: &Range<Duration>) -> usize {
        let overlaps = |time: &Range<Duration>| time.start <= during.end && during.start <= time.end;
        self.harms.iter().filter(|(harm, time)| *harm == wanted && overlaps(time)).count()
    }

    /// Returns true if the grace period of a stop has ended in this time. A call may begin just after the stop, and cross its GoAway.
    fn outlasts_grace(&self, during: &Range<Duration>) -> bool {
        let mut stops = self.harms.iter().filter(|(harm, _)| *harm == Harm::Stop);
        stops.any(|(_, time)| (during.start..=during.end).contains(&(time.start + GRACE)))
    }

    fn may_break(&self, during: &Range<Duration>) -> bool {
        self.has(Harm::Break, during) || self.has(Harm::Silence, during)
    }

    /// Returns true if one of the exceptions to the order applies to a request that was under way in this time.
    fn may_be_passed(&self, during: &Range<Duration>, settings: &Settings) -> bool {
        let has_left_silent_server = settings.outage_timeout.is_none() && self.has(Harm::Silence, during);
        settings.is_concurrent
            || (has_left_silent_server && (settings.has_handshake || self.has_token_and_timeout(during)))
    }

    /// Returns true if the channel has got a new token in this time, and a call has timed out before its end.
    fn has_token_and_timeout(&self, during: &Range<Duration>) -> bool {
        let is_late = |call: &Call| matches!(&call.end, Some(Err(status)) if status.code() == Code::ERPCTIMEDOUT);
        self.has(Harm::Token, during) && self.calls.iter().any(|call| is_late(call) && call.during.end <= during.end)
    }

    pub(crate) fn check(&self, settings: &Settings) {
        for (number, call) in self.calls.iter().enumerate() {
            let runs = self.runs.iter().filter(|run| run.call == number).count();
            println!("call {number}, {runs} runs: {call:?}");
            self.check_call(number, call, runs, settings);
        }
        for log in &self.logs {
            println!("{log:?}");
            let is_whole = log.received == log.sent && matches!(log.end, Some(Ok(())));
            assert!(is_whole || !matches!(log.end, Some(Ok(()))), "guarantee 1: a stream has ended early: {log:?}");
            let until_end = log.during.start..FOR_EVER;
            let is_excused = self.may_break(&until_end) || self.has(Harm::Stop, &until_end);
            assert!(is_whole || !log.is_closed || is_excused, "guarantee 4: a closed stream is short: {log:?}");
            match log.finish {
                Some(Ok(())) => assert!(is_whole, "guarantee 1: a short stream was confirmed: {log:?}"),
                Some(Err(_)) => assert!(is_excused, "guarantee 4: nothing has caused an error: {log:?}"),
                None => {}
            }
        }
        self.check_order(settings);
    }

    fn check_call(&self, number: usize, call: &Call, runs: usize, settings: &Settings) {
        let require = |holds: bool, rule: &str| assert!(holds, "guarantee {rule}: call {number}, {call:?}");
        let may_break = self.may_break(&call.during);
        let is_stopped = self.has(Harm::Stop, &call.during);
        let may_repeat = call.is_repeatable && settings.has_retries && (may_break || is_stopped);
        require(runs <= if may_repeat { ATTEMPTS } else { 1 }, "2: a handler has run too often");

        let status = match &call.end {
            None => return,
            Some(Ok(())) => return require(runs > 0, "1: a success without a handler"),
            Some(Err(status)) => status,
        };
        require(runs == 0 || !status.did_not_run(), "2: an error denies that the handler has run");
        let has_cause = match status.code() {
            Code::ERPCTIMEDOUT | Code::ELIMIT if call.is_hasty => true,
            // A break fails its calls at once.
            Code::ERPCTIMEDOUT => return require(self.has(Harm::Silence, &call.during), "4: a call was forgotten"),
            Code::ELIMIT if settings.max_concurrency.is_some() => runs == 0,
            // A call keeps its token while it waits, and only a running one gets it renewed.
            Code::ERPCAUTH => call.has_expired && (runs == 0 || may_repeat),
            // The handler of an upload may outlast the grace period.
            Code::ELOGOFF if call.is_stream && self.outlasts_grace(&call.during) => true,
            // A refusal is repeated, unless the policy forbids that, or a later call may have run.
            Code::ELOGOFF if call.refusals > 0 => {
                let mut later = self.calls.iter().filter_map(|it| it.start.filter(|_| it.start > call.start));
                let has_later = later.any(|(_, time)| time <= call.during.end);
                let keeps_order = has_later && !call.is_repeatable && !settings.is_concurrent;
                let is_worn_out = call.refusals >= ATTEMPTS || settings.max_concurrency.is_some();
                runs == 0 && (!settings.has_retries || keeps_order || is_worn_out)
            }
            _ => false,
        };
        require(has_cause || may_break, "4: nothing has caused an error");
    }

    fn check_order(&self, settings: &Settings) {
        let keeps_order = |run: &&Run| {
            let call = &self.calls[run.call];
            matches!(call.end, Some(Ok(()))) && !call.is_repeatable && !call.is_stream
        };
        let mut latest = 0;
        for Run { call: number, ready } in self.runs.iter().filter(keeps_order) {
            let call = &self.calls[*number];
            let is_in_order = latest <= *number || self.may_be_passed(&call.during, settings);
            assert!(is_in_order, "guarantee 3: call {latest} has passed call {number}, {call:?}");
            latest = latest.max(*number);

            let Some((log, count)) = call.follows else { continue };
            let since = self.logs[log].during.start..call.during.end;
            let is_excused =
                self.may_be_passed(&since, settings) || self.may_break(&since) || self.has(Harm::Stop, &since);
            assert!(ready[log] >= count || is_excused, "guarantee 3: call {number} has passed messages, {call:?}");
        }
    }
}

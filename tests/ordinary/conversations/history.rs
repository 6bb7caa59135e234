//! What has become of a script, and the model that judges it.
//!
//! The model has the rules of `docs/guarantees.md`, under their numbers. It knows no side connections, flows, moves or reads, so it cannot
//! excuse anything with them. All puts count as writes to one key: if they start in order, and none starts after its own success, no
//! acknowledged write is undone.

use ucrpc::{CallStats, Status};

use super::model::is_lost;
use super::plan::{Act, Retry};
use super::round::Harm;
use super::scene::{PlannedPair, has_sides};

#[derive(Debug, Clone, Default)]
pub struct History {
    /// In the order in which the task has started them.
    pub calls: Vec<CallRecord>,
    /// The number of the call for each handler that has started, in that order.
    pub starts: Vec<usize>,
    pub log: LogRecord,
}

#[derive(Debug, Clone)]
pub struct CallRecord {
    pub act: Act,
    pub is_repeatable: bool,
    /// How many messages the task had sent before it started the call.
    pub written: usize,
    /// For each run of its handler, how many messages the reader could take at its start.
    pub runs: Vec<usize>,
    pub has_run_after_success: bool,
    pub has_wrong_bytes: bool,
    /// `None` if it was cancelled.
    pub end: Option<Result<CallStats, Status>>,
}

/// The script's stream of bytes.
#[derive(Debug, Clone, Default)]
pub struct LogRecord {
    /// The lengths of the messages that the task has begun to send.
    pub sent: Vec<usize>,
    /// Why opening or sending has failed.
    pub failure: Option<Status>,
    pub received: usize,
    pub has_wrong_bytes: bool,
    /// What the reader has seen at last.
    pub end: Option<Result<(), Status>>,
}

impl CallRecord {
    pub fn success(&self) -> Option<&CallStats> {
        self.end.as_ref()?.as_ref().ok()
    }

    pub fn has_succeeded_at_once(&self) -> bool {
        self.success().is_some_and(|stats| stats.retries == 0)
    }

    fn allowed_runs(&self, retry: Retry) -> usize {
        let may_repeat = match retry {
            Retry::Never | Retry::OneAttempt | Retry::When(false) => false,
            Retry::NotStarted => self.is_repeatable,
            Retry::Retryable | Retry::When(true) => true,
        };
        if may_repeat { retry.policy().max_attempts as usize } else { 1 }
    }
}

impl History {
    /// `has_stopped` says that the server has stopped gracefully, and `has_dialled` that the channel has opened another connection.
    pub fn check(&self, scene: &PlannedPair, harm: Harm, has_stopped: bool, has_dialled: bool) {
        let may_fail = harm >= Harm::Interrupted;
        for (number, call) in self.calls.iter().enumerate() {
            let require = |holds: bool, rule: &str| assert!(holds, "guarantee {rule}: call {number}, {call:?}");
            let runs = call.runs.len();
            require(!call.has_wrong_bytes, "1, a call has arrived with wrong bytes");
            require(call.success().is_none() || runs > 0, "1, a call has succeeded without its handler");

            let hedges = usize::from(scene.settings.hedge.is_some() && call.is_repeatable);
            require(runs <= call.allowed_runs(scene.settings.retry) + hedges, "2, a handler has run too often");
            require(runs <= 1 + hedges || may_fail, "2, a handler has run again although nothing has failed");
            if let Some(Err(status)) = &call.end {
                require(runs == 0 || !status.did_not_run(), "2, an error denies that the handler has run");
                require(
                    (may_fail && is_lost(status)) || (has_stopped && runs == 0),
                    "4 or 5, nothing has caused an error",
                );
            }
        }

        self.check_log(may_fail, has_stopped);
        if !has_sides(scene.over) && scene.settings.connections() == 1 {
            self.check_order(harm, may_fail && has_dialled);
        }
    }

    fn check_log(&self, may_fail: bool, has_stopped: bool) {
        let log = &self.log;
        let require = |holds: bool, rule: &str| assert!(holds, "guarantee {rule}: {log:?}");
        require(!log.has_wrong_bytes, "1 or 3, a message is not the one that was sent in its place");
        if log.failure.is_none() && matches!(log.end, Some(Ok(()))) {
            require(log.received == log.sent.len(), "1, a stream has ended well without all its messages");
        }

        let is_refused = has_stopped && log.sent.is_empty();
        for status in log.failure.iter().chain(log.end.iter().filter_map(|end| end.as_ref().err())) {
            require((may_fail && is_lost(status)) || is_refused, "4 or 5, nothing has caused a stream's error");
        }
    }

    /// Guarantee 3, which holds for ordered servers and channels with one connection.
    fn check_order(&self, harm: Harm, has_reconnected: bool) {
        // A call that has failed or was retried may have been on a connection that has ended.
        let keeps_order = |number: &usize| harm == Harm::None || self.calls[*number].has_succeeded_at_once();
        let starts: Vec<_> = self.starts.iter().copied().filter(keeps_order).collect();
        if let Some(pair) = starts.windows(2).find(|pair| pair[0] > pair[1] && !has_reconnected) {
            let [later, earlier] = [pair[0], pair[1]];
            panic!(
                "guarantee 3, call {later} has overtaken call {earlier}: {:?}, {:?}",
                self.calls[later], self.calls[earlier]
            );
        }
        if harm == Harm::Broken {
            return;
        }

        let has_whole_log = matches!(self.log.end, Some(Ok(())));
        for (number, call) in self.calls.iter().enumerate() {
            let require = |holds: bool, rule: &str| assert!(holds, "guarantee 3, {rule}: call {number}, {call:?}");
            require(!call.has_run_after_success, "the first copy of a call has started after its repeat");
            if has_whole_log && keeps_order(&number) {
                require(call.runs.iter().all(|ready| *ready >= call.written), "a commit has passed its messages");
            }
        }
    }
}

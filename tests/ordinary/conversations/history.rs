//! What has become of a script, and the model that judges it.
//!
//! The model has the rules of `docs/guarantees.md`, under their numbers. It knows no side connections, flows, moves or reads, so it cannot
//! excuse anything with them. All puts count as writes to one key: if they start in order, and none starts after its own success, no
//! acknowledged write is undone.

use ucrpc::{CallStats, Code, Status};

use super::model::{is_lost, is_refusal};
use super::plan::{Act, Limit, Retry, Settings};
use super::round::Harm;
use super::scene::{PlannedPair, has_sides};
use super::way::Way;

#[derive(Debug, Clone, Default)]
pub struct History {
    /// In the order in which the task has started them.
    pub calls: Vec<CallRecord>,
    /// Each handler that has started, in that order, with the number of its call.
    pub starts: Vec<(usize, Run)>,
    pub log: LogRecord,
    /// The worst that the faults so far may do. No fault excuses what has happened before it.
    pub harm: Harm,
    /// The server has begun to stop gracefully.
    pub has_stopped: bool,
    /// No request had begun to arrive by then.
    pub had_no_client: bool,
}

/// The start of a handler.
#[derive(Debug, Clone, Copy)]
pub struct Run {
    /// How many messages the reader could take.
    pub ready: usize,
    /// [`History::harm`] at that time.
    pub harm: Harm,
}

#[derive(Debug, Clone)]
pub struct CallRecord {
    pub act: Act,
    pub way: Way,
    /// The argument of `Call::repeatable`, if the call is marked.
    pub repeatable: Option<bool>,
    /// How many messages the task had sent before it started the call.
    pub written: usize,
    /// How many bytes the rivals had moved by then.
    pub rivals_moved: usize,
    pub runs: Vec<Run>,
    pub has_run_after_success: bool,
    pub has_wrong_bytes: bool,
    /// The attachment is not in the buffer that the call has named for it.
    pub is_misplaced: bool,
    /// A handler has not got its attachment on demand.
    pub has_lost_attachment: bool,
    pub is_cancelled: bool,
    /// `None` if it was dropped first.
    pub end: Option<Result<CallStats, Status>>,
    /// [`History::harm`] at its end.
    pub harm: Harm,
}

/// The script's stream of bytes.
#[derive(Debug, Clone, Default)]
pub struct LogRecord {
    /// The lengths of the messages that the task has begun to send.
    pub sent: Vec<usize>,
    /// How often the handler has run that accepts it.
    pub opens: usize,
    /// Why opening or sending has failed.
    pub failure: Option<Status>,
    pub received: usize,
    pub has_wrong_bytes: bool,
    /// What the reader has seen at last.
    pub end: Option<Result<(), Status>>,
}

impl CallRecord {
    pub fn new(act: Act, way: Way, repeatable: Option<bool>, written: usize, rivals_moved: usize) -> Self {
        Self {
            act,
            way,
            repeatable,
            written,
            rivals_moved,
            runs: Vec::new(),
            has_run_after_success: false,
            has_wrong_bytes: false,
            is_misplaced: false,
            has_lost_attachment: false,
            is_cancelled: false,
            end: None,
            harm: Harm::None,
        }
    }

    pub fn success(&self) -> Option<&CallStats> {
        self.end.as_ref()?.as_ref().ok()
    }

    pub fn has_succeeded_at_once(&self) -> bool {
        self.success().is_some_and(|stats| stats.retries == 0)
    }

    fn allowed_runs(&self, retry: Retry) -> usize {
        let may_repeat = match retry {
            Retry::Never | Retry::OneAttempt | Retry::When(false) => false,
            Retry::NotStarted => self.repeatable == Some(true),
            Retry::Retryable | Retry::When(true) => self.repeatable != Some(false),
        };
        if may_repeat { retry.policy().max_attempts as usize } else { 1 }
    }

    /// Returns true if the policy may repeat the call although no connection has broken.
    fn has_retried_failure(&self, retry: Retry) -> bool {
        match retry {
            // A server sheds calls that would miss their deadlines.
            Retry::NotStarted | Retry::Retryable | Retry::When(true) if self.way.timeout.is_some() => true,
            Retry::Retryable => self.way.failure == Some(Code::EAGAIN),
            Retry::When(true) => self.way.failure.is_some() || self.has_lost_attachment,
            _ => false,
        }
    }
}

impl History {
    pub fn note_fault(&mut self, harm: Harm) {
        self.harm = self.harm.max(harm);
    }

    /// `has_dialled` says that the channel has opened another connection.
    pub fn check(&self, scene: &PlannedPair, has_dialled: bool) {
        for (number, call) in self.calls.iter().enumerate() {
            self.check_call(number, call, scene.settings);
        }
        self.check_log();
        if !has_sides(scene.over) && scene.settings.connections() == 1 {
            self.check_order(scene.settings.retry);
            self.check_commits(has_dialled);
        }
    }

    fn check_call(&self, number: usize, call: &CallRecord, settings: Settings) {
        let require = |holds: bool, rule: &str| assert!(holds, "guarantee {rule}: call {number}, {call:?}");
        let runs = call.runs.len();
        require(!call.has_wrong_bytes, "1, a call has arrived with wrong bytes");
        if call.success().is_some() {
            require(runs > 0 && call.way.failure.is_none(), "1, a call has succeeded without its handler");
            require(!call.is_misplaced, "1, a call has succeeded, and its buffer is stale");
        }

        let hedges = usize::from(settings.hedge.is_some() && call.repeatable == Some(true));
        require(runs <= call.allowed_runs(settings.retry) + hedges, "2, a handler has run too often");
        if let Some(again) = call.runs.get(1 + hedges) {
            let has_cause = again.harm >= Harm::Interrupted || call.has_retried_failure(settings.retry);
            require(has_cause, "2, a handler has run again although nothing has failed");
        }

        let Some(Err(status)) = &call.end else { return };
        require(runs == 0 || !status.did_not_run(), "2, an error denies that the handler has run");
        let is_answer = runs > 0 && call.way.failure == Some(status.code());
        let is_limited = settings.limit.is_some() && status.code() == Code::ELIMIT && status.did_not_run();
        // A server drops the responses of a client that has left too many unread.
        let is_dropped = matches!(settings.limit, Some(Limit::Bytes(_))) && status.code() == Code::ELIMIT && runs > 0;
        let is_late = call.way.timeout.is_some() && [Code::ERPCTIMEDOUT, Code::ELIMIT].contains(&status.code());
        let is_refused = self.has_stopped && runs == 0 && is_refusal(status, self.had_no_client);
        // A stopping server still answers a call with its handler's error, and is gone when the retry comes.
        let has_retried = runs > 0 && call.way.failure.is_some() && call.has_retried_failure(settings.retry);
        let is_retry_refused = self.has_stopped && has_retried && is_lost(status);
        let may_be_lost = call.harm >= Harm::Interrupted;
        let is_kept = runs > 1 && status.message().contains("has kept the buffer");
        require(
            is_answer
                || is_kept
                || is_limited
                || is_dropped
                || is_late
                || is_refused
                || is_retry_refused
                || (may_be_lost && is_lost(status)),
            "4 or 5, nothing has caused an error",
        );
    }

    fn check_log(&self) {
        let log = &self.log;
        let require = |holds: bool, rule: &str| assert!(holds, "guarantee {rule}: {log:?}");
        require(!log.has_wrong_bytes, "1 or 3, a message is not the one that was sent in its place");
        if log.failure.is_none() && matches!(log.end, Some(Ok(()))) {
            require(log.received == log.sent.len(), "1, a stream has ended well without all its messages");
        }
        require(log.opens <= 1, "2, a stream has opened twice");

        for status in log.failure.iter().chain(log.end.iter().filter_map(|end| end.as_ref().err())) {
            let is_refused = self.has_stopped && log.opens == 0 && is_refusal(status, self.had_no_client);
            let may_be_lost = self.harm >= Harm::Interrupted && is_lost(status);
            require(is_refused || may_be_lost, "4 or 5, nothing has caused a stream's error");
        }
    }

    /// Guarantee 3 for calls, which holds for ordered servers and channels with one connection.
    ///
    /// After a broken connection, only retries and the requests that were on that connection lose their order. A call that has
    /// succeeded without a retry is neither, and under a policy without retries, every success is such a call.
    fn check_order(&self, retry: Retry) {
        let has_retries = !matches!(retry, Retry::Never | Retry::OneAttempt | Retry::When(false));
        let keeps_order = |(number, run): &&(usize, Run)| {
            let call = &self.calls[*number];
            let is_direct = call.has_succeeded_at_once() || (!has_retries && call.success().is_some());
            is_direct || (run.harm == Harm::None && !call.has_retried_failure(retry))
        };

        let starts = Vec::from_iter(self.starts.iter().filter(keeps_order).map(|(number, _)| *number));
        if let Some(&[later, earlier]) = starts.windows(2).find(|pair| pair[0] > pair[1]) {
            panic!(
                "guarantee 3, call {later} has overtaken call {earlier}: {:?}, {:?}",
                self.calls[later], self.calls[earlier]
            );
        }
    }

    /// Guarantee 3 for the messages before a call, and for its repeats.
    fn check_commits(&self, has_dialled: bool) {
        let has_whole_log = matches!(self.log.end, Some(Ok(())));
        for (number, call) in self.calls.iter().enumerate() {
            let require = |holds: bool, rule: &str| assert!(holds, "guarantee 3, {rule}: call {number}, {call:?}");
            let may_be_reconnect = |harm| harm == Harm::Broken && has_dialled;
            let is_late = call.has_run_after_success && !may_be_reconnect(call.harm);
            require(!is_late, "the first copy of a call has started after its repeat");

            for run in call.runs.iter().filter(|run| !may_be_reconnect(run.harm)) {
                let keeps_order = run.harm == Harm::None || (has_whole_log && call.has_succeeded_at_once());
                require(run.ready >= call.written || !keeps_order, "a commit has passed its messages");
            }
        }
    }
}

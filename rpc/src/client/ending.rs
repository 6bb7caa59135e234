//! Reports how a call has ended, to the channel's interceptors and counters. A stream does so long after its response, and also tells
//! the balancer.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use super::balance::Outcome;
use super::interceptor::{ClientInterceptor, EndedClientCall, Interceptors, Seen, dropped_call, guarded};
use super::stats::Counters;
use super::stream_attempt::StreamAttempt;
use crate::Status;
use crate::call::MethodName;

/// Calls [`ClientInterceptor::end`] of `interceptors`, the last one first.
#[inline]
pub(super) fn show_end(
    interceptors: &[Arc<dyn ClientInterceptor>],
    method: &MethodName,
    result: Result<(), &Status>,
    latency: Duration,
) {
    let call = EndedClientCall { method, result, latency };
    for interceptor in interceptors.iter().rev() {
        // The call has its result already, and this may run in a destructor, where a second panic would end the process.
        let _ = guarded(|| interceptor.end(&call));
    }
}

/// Reports the end of one call, once. Dropping it before that reports that the caller has dropped the call.
///
/// It does not hold the channel, so that a stream keeps no other connection open than its own.
pub struct CallEnd {
    /// Those that have seen the call begin. Empty after the report.
    interceptors: Vec<Arc<dyn ClientInterceptor>>,
    method: MethodName,
    started: Instant,
    /// Set while a failure would have to be counted here.
    counters: Option<Arc<Counters>>,
    /// Set from the opening of a channel's stream until its server's records have its outcome.
    attempt: Option<StreamAttempt>,
}

debug!(CallEnd, |this| method: this.method);

impl CallEnd {
    /// Prepares the report for the interceptors that have `seen` a call of `method` begin.
    pub fn new(interceptors: &Interceptors, seen: &Seen, method: &MethodName, started: Instant) -> Self {
        Self {
            interceptors: interceptors.of(seen).to_vec(),
            method: method.clone(),
            started,
            counters: None,
            attempt: None,
        }
    }

    /// Counts a later failure in `counters`. The channel itself counts one that comes before the response.
    pub(super) fn count_in(&mut self, counters: Arc<Counters>) {
        self.counters = Some(counters);
    }

    /// Takes over the attempt that has opened the call's stream.
    pub(super) fn follow(&mut self, attempt: StreamAttempt) {
        self.attempt = Some(attempt);
    }

    /// The address of the stream's server, until the stream has been counted.
    pub(super) fn server(&self) -> Option<Arc<str>> {
        Some(self.attempt.as_ref()?.server.clone())
    }

    /// Says that the client streams, so that the server's latency is the time to the opening.
    pub(super) fn note_client_streams(&mut self) {
        self.attempt.iter_mut().for_each(StreamAttempt::report_latency);
    }

    /// Says that the reader has found no message.
    #[inline]
    pub(super) fn note_wait(&mut self) {
        self.attempt.iter_mut().for_each(StreamAttempt::note_wait);
    }

    /// Counts the stream as a failure of its server, whatever result is reported.
    pub(super) fn blame_server(&mut self) {
        self.end_attempt(|_| Outcome::Failed);
    }

    /// Counts the stream as given up by its caller, whatever result is reported.
    pub(super) fn blame_caller(&mut self) {
        self.end_attempt(StreamAttempt::given_up);
    }

    fn end_attempt(&mut self, judge: impl FnOnce(&StreamAttempt) -> Outcome) {
        if let Some(attempt) = self.attempt.take() {
            let outcome = judge(&attempt);
            attempt.end(outcome);
        }
    }

    /// Reports `result`, unless the end has been reported before.
    pub fn report(&mut self, result: Result<(), &Status>) {
        self.end_attempt(|attempt| attempt.outcome(result));
        if let Some(counters) = self.counters.take().filter(|_| result.is_err()) {
            counters.failed.fetch_add(1, Ordering::Relaxed);
        }
        if !self.interceptors.is_empty() {
            show_end(&std::mem::take(&mut self.interceptors), &self.method, result, self.started.elapsed());
        }
    }

    /// Reports the end if the reader of a stream gets `next`, and that is no message.
    #[inline]
    pub fn watch<T>(&mut self, next: &Option<Result<T, Status>>) {
        match next {
            Some(Ok(_)) => self.attempt.iter_mut().for_each(StreamAttempt::note_message),
            Some(Err(status)) => self.report(Err(status)),
            None => self.report(Ok(())),
        }
    }
}

impl Drop for CallEnd {
    fn drop(&mut self) {
        // A call that its caller drops has not failed.
        self.counters = None;
        self.blame_caller();
        self.report(Err(&dropped_call()));
    }
}

//! What a server records if it measures latency: how long calls wait and take, and how they fail.

mod table;

use std::collections::BTreeMap;
use std::time::Duration;

use ucrpc_transport::__private::Mutex;

pub(crate) use self::table::Latencies;
use super::histogram::{Histogram, Recorder};
use crate::{Code, Status};

/// From this many codes on, a method's further ones are told apart only if they have a name. A handler may pass on any number.
const CODES: usize = 32;

/// Calls by their error code. `None` stands for the codes without a name that came after 32 others.
///
/// An `EINTERNAL` that stands for another of gRPC's codes, such as `Aborted`, has the number 2,001,000 plus that code.
pub type ErrorCounts = BTreeMap<Option<Code>, u64>;

/// The key of an error in [`ErrorCounts`].
#[cold]
pub(crate) fn counted_code(status: &Status) -> Code {
    let other = status.kept_kind().filter(|kind| *kind != crate::GrpcCode::Internal);
    other.map_or(status.code(), |kind| grpc_key(kind as i32))
}

pub(crate) fn grpc_key(number: i32) -> Code {
    Code::from_wire(Code::EINTERNAL.to_wire() * 1000 + number)
}

/// A caller whose timeout expires cancels its call, or ends its stream. That often arrives before our own deadline, which is later
/// by the request's journey and by rounding. So within the last tenth of a call's time, it counts as a timeout.
pub(crate) fn timeout_slack(latency: Duration) -> Duration {
    (latency / 9).max(Duration::from_millis(2))
}

#[derive(Default)]
pub(crate) struct Errors(Mutex<ErrorCounts>);

impl Errors {
    #[cold]
    pub(in crate::server) fn record(&self, code: Code) {
        let mut counts = self.0.lock();
        let fits = counts.len() < CODES || code.name().is_some() || counts.contains_key(&Some(code));
        *counts.entry(fits.then_some(code)).or_default() += 1;
    }

    pub(in crate::server) fn snapshot(&self) -> ErrorCounts {
        self.0.lock().clone()
    }
}

/// Takes out the errors of an earlier snapshot.
pub(in crate::server) fn subtract(errors: &mut ErrorCounts, earlier: &ErrorCounts) {
    errors.retain(|code, count| {
        *count = count.saturating_sub(earlier.get(code).copied().unwrap_or_default());
        *count > 0
    });
}

#[derive(Default)]
pub(crate) struct Calls {
    pub(crate) service: &'static str,
    pub(crate) method: &'static str,
    /// Apart from the failed ones: a difference of two counters could decrease while calls end.
    succeeded: Recorder,
    failed: Recorder,
    errors: Errors,
    first_messages: Recorder,
}

impl Calls {
    pub(crate) fn named(service: &'static str, method: &'static str) -> Self {
        Self { service, method, ..Self::default() }
    }

    #[inline]
    pub(crate) fn record(&self, took: Duration, error: Option<Code>) {
        let Some(code) = error else { return self.succeeded.record(took) };
        self.failed.record(took);
        self.errors.record(code);
    }

    pub(crate) fn snapshot(&self) -> MethodLatency {
        // Errors first, so that they are never more than the calls.
        let (errors, mut durations) = (self.errors.snapshot(), self.succeeded.snapshot());
        let succeeded = durations.count();
        self.failed.add_to(&mut durations);
        let (failed, total) = (errors.values().sum(), durations.total());
        let (service, method) = (self.service, self.method);
        let first_messages = self.first_messages.snapshot();
        MethodLatency { service, method, succeeded, failed, errors, total, durations, first_messages }
    }
}

/// How many calls of a method have ended, and how long they took.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct MethodLatency {
    /// The full name of the service.
    pub service: &'static str,
    /// The bare name of the method.
    pub method: &'static str,
    /// Calls that ended without an error.
    pub succeeded: u64,
    /// Calls that ended with an error.
    pub failed: u64,
    /// The same by code. A call that its caller gives up in the last tenth of its timeout counts as `ERPCTIMEDOUT`.
    pub errors: ErrorCounts,
    /// How long all calls took together.
    pub total: Duration,
    /// How long each took, from the start of its handler to its result.
    pub durations: Histogram,
    /// For a method that returns a typed stream: how long each call took from the start of its handler to its first message. A
    /// stream counts here as soon as it has that message, so this includes streams that are still open.
    pub first_messages: Histogram,
}

impl MethodLatency {
    /// How many calls have ended.
    pub fn count(&self) -> u64 {
        self.durations.count()
    }

    /// As [`Histogram::buckets`].
    pub fn buckets(&self) -> impl Iterator<Item = (Duration, u64)> + '_ {
        self.durations.buckets()
    }

    /// As [`Histogram::quantile`].
    pub fn quantile(&self, part: f64) -> Duration {
        self.durations.quantile(part)
    }

    /// Takes out the calls of an earlier snapshot.
    pub(in crate::server) fn subtract(&mut self, earlier: &Self) {
        self.durations.subtract(&earlier.durations);
        self.first_messages.subtract(&earlier.first_messages);
        self.succeeded = self.succeeded.saturating_sub(earlier.succeeded);
        subtract(&mut self.errors, &earlier.errors);
        (self.failed, self.total) = (self.errors.values().sum(), self.durations.total());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_caller_cannot_make_any_number_of_labels() {
        let errors = Errors::default();
        (10_000..11_000)
            .chain([10_000])
            .map(Code::from_wire)
            .chain([Code::ELIMIT])
            .for_each(|code| errors.record(code));
        let counts = errors.snapshot();
        assert_eq!((counts.len(), counts[&None]), (CODES + 2, 1000 - CODES as u64));
        assert_eq!((counts[&Some(Code::from_wire(10_000))], counts[&Some(Code::ELIMIT)]), (2, 1));
    }
}

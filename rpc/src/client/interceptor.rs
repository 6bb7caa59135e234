//! The interceptors of a channel. Each sees a call begin and end exactly once.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::time::Duration;

use super::call::RawCall;
use crate::call::{CallStats, MethodName, RawResponse};
use crate::{Code, Status};

/// Runs around each call of a channel: for credentials, metadata, metrics.
///
/// For each call, [`request`](Self::request), [`response`](Self::response) and [`end`](Self::end) run exactly once, unless
/// another interceptor has refused the call before. A panic in `request` or `response` fails the call with
/// [`EINTERNAL`](crate::Code::EINTERNAL), which the other interceptors see like any error.
///
/// An interceptor runs on the caller's thread, so it must not block, and its methods are not `async`. Work that waits, such as
/// fetching a token, belongs in a tower layer or before the call.
pub trait ClientInterceptor: Send + Sync + 'static {
    /// Runs before the call starts, in the order in which the interceptors were added. An error ends the call.
    ///
    /// # Errors
    ///
    /// The call ends with this error.
    fn request(&self, call: &mut RawCall) -> Result<(), Status> {
        let _ = call;
        Ok(())
    }

    /// Runs once after the call and all its retries, in reverse order. If the caller drops the call, the result is
    /// [`ECANCELED`](crate::Code::ECANCELED).
    ///
    /// For a call with a stream, this is the response that opens the stream. [`end`](Self::end) sees how the stream ends.
    fn response(&self, result: &mut Result<RawResponse, Status>) {
        let _ = result;
    }

    /// Runs at the end of the call, after every interceptor's [`response`](Self::response), in reverse order. A panic is logged.
    ///
    /// The result is the one that the channel's caller gets, so it includes a response that cannot be decoded. If that caller is a
    /// `Group`, a `Parallel` or a tower layer, the response has not been decoded yet.
    ///
    /// A call with a stream ends when its caller gets the end of the replies, an error, or the response to an upload, or
    /// when it drops the stream. A [`ByteStream`](crate::streaming::ByteStream) ends when its reader gets the end, or when both
    /// halves are dropped.
    fn end(&self, call: &EndedClientCall<'_>) {
        let _ = call;
    }
}

/// What a [`ClientInterceptor`] learns at the end of a call.
#[derive(Debug, Clone, Copy)]
#[non_exhaustive]
pub struct EndedClientCall<'a> {
    /// The method that was called.
    pub method: &'a MethodName,
    /// How the call or its stream has ended. If the caller has dropped it before that, the code is
    /// [`ECANCELED`](crate::Code::ECANCELED).
    pub result: Result<(), &'a Status>,
    /// The time from the start of the call to its end, including retries and the whole stream.
    pub latency: Duration,
}

/// The result of a call that its caller has dropped.
pub(super) fn dropped_call() -> Status {
    Status::cancelled("the caller dropped the call")
}

/// The interceptors of a channel, in the order in which they were added. The channel for gRPC has them too.
#[derive(Default)]
pub struct Interceptors(Vec<Arc<dyn ClientInterceptor>>);

/// How many interceptors have seen a call begin, and not yet its response.
#[derive(Debug, Default, Clone)]
pub struct Seen(usize);

impl Seen {
    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        self.0 == 0
    }
}

debug!(Interceptors, |this| len: this.0.len());

impl Interceptors {
    /// Adds an interceptor after the others.
    pub fn push(&mut self, interceptor: impl ClientInterceptor) {
        self.0.push(Arc::new(interceptor));
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Those that have `seen` a call begin.
    #[inline]
    pub(super) fn of(&self, seen: &Seen) -> &[Arc<dyn ClientInterceptor>] {
        &self.0[..seen.0]
    }

    /// Shows a new call to the interceptors, until one refuses it.
    #[inline]
    pub fn begin(&self, call: &mut RawCall) -> (Seen, Result<(), Status>) {
        for (index, interceptor) in self.0.iter().enumerate() {
            if let Err(status) = guarded(|| interceptor.request(call)).flatten() {
                return (Seen(index + 1), Err(status));
            }
        }
        (Seen(self.0.len()), Ok(()))
    }

    /// Shows the response of the call. The interceptors may change its result.
    #[inline]
    pub fn end(&self, seen: &mut Seen, result: &mut Result<RawResponse, Status>) {
        for interceptor in self.0[..std::mem::take(&mut seen.0)].iter().rev() {
            if let Err(status) = guarded(|| interceptor.response(result)) {
                *result = Err(status);
            }
        }
    }

    /// Tells the interceptors that the caller has dropped the call, unless they have seen its response.
    #[inline]
    pub fn dropped(&self, seen: &mut Seen, stats: impl FnOnce() -> CallStats) {
        if !seen.is_empty() {
            self.cancel(seen, stats());
        }
    }

    #[cold]
    fn cancel(&self, seen: &mut Seen, stats: CallStats) {
        self.end(seen, &mut Err(dropped_call().with_stats(stats)));
    }
}

/// Runs a method of an interceptor, and turns its panic into an error. The panic hook has reported the text.
#[inline]
pub(super) fn guarded<T>(method: impl FnOnce() -> T) -> Result<T, Status> {
    catch_unwind(AssertUnwindSafe(method)).map_err(|_| {
        log!(error, "an interceptor of a channel panicked");
        Status::new(Code::EINTERNAL, "an interceptor of the channel panicked during this call")
    })
}

//! The interceptors of a channel. Each sees a call begin and end exactly once.

use std::panic::{AssertUnwindSafe, catch_unwind};

use super::call::RawCall;
use crate::Status;
use crate::call::{CallStats, RawResponse};

/// Runs around each call of a channel: for credentials, metadata, metrics.
///
/// For each call, [`request`](Self::request) and [`response`](Self::response) run exactly once, unless another
/// interceptor has refused the call before.
///
/// An interceptor runs on the caller's thread, so it must not block.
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
    fn response(&self, result: &mut Result<RawResponse, Status>) {
        let _ = result;
    }
}

/// The interceptors of a channel, in the order in which they were added. The channel for gRPC has them too.
#[derive(Default)]
pub struct Interceptors(Vec<Box<dyn ClientInterceptor>>);

/// How many interceptors have seen a call begin, and not yet its end.
#[derive(Debug, Default)]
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
        self.0.push(Box::new(interceptor));
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Shows a new call to the interceptors, until one refuses it.
    #[inline]
    pub fn begin(&self, call: &mut RawCall) -> (Seen, Result<(), Status>) {
        for (index, interceptor) in self.0.iter().enumerate() {
            if let Err(status) = interceptor.request(call) {
                return (Seen(index + 1), Err(status));
            }
        }
        (Seen(self.0.len()), Ok(()))
    }

    /// Shows the end of the call. The interceptors may change its result.
    #[inline]
    pub fn end(&self, seen: &mut Seen, result: &mut Result<RawResponse, Status>) {
        self.0[..std::mem::take(&mut seen.0)].iter().rev().for_each(|interceptor| interceptor.response(result));
    }

    /// Tells the interceptors that the caller has dropped the call, unless they have seen its end.
    #[inline]
    pub fn dropped(&self, seen: &mut Seen, stats: impl FnOnce() -> CallStats) {
        if !seen.is_empty() {
            self.cancel(seen, stats());
        }
    }

    #[cold]
    fn cancel(&self, seen: &mut Seen, stats: CallStats) {
        let mut result = Err(Status::cancelled("the caller dropped the call").with_stats(stats));
        // If this thread is panicking already, a second panic would end the process.
        if catch_unwind(AssertUnwindSafe(|| self.end(seen, &mut result))).is_err() {
            log!(error, "an interceptor panicked after its call was dropped");
        }
    }
}

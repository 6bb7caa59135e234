//! Runs handlers and other code of the application, and survives their panics.

use std::any::Any;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::Duration;

use super::called::Called;
use super::handlers::Site;
use super::shared::ServerInner;
use super::stats::count;
use super::stopwatch::Stopwatch;
use super::watchdog;
use crate::service::ReplyFuture;
use crate::{Code, Status};

/// Runs the application's code for a call. A panic becomes an error.
#[inline(always)]
pub(crate) fn guard<R>(server: &ServerInner, step: impl FnOnce() -> R) -> Result<R, Status> {
    catch_unwind(AssertUnwindSafe(step)).map_err(|panic| panicked(server, None, &*panic))
}

/// The same for a poll of a handler, whose method the log names. Also returns the [time](Stopwatch::stop) of the poll.
#[inline(always)]
pub(super) fn guard_handler(
    server: &ServerInner,
    called: Called,
    site: Site,
    poll: impl FnOnce(),
) -> (Result<(), Status>, Duration) {
    // On the application's own pool, handlers may block for as long as they like.
    let is_watched = site != Site::Pool || server.handlers.workers().is_some();
    let stopwatch = Stopwatch::start(server);
    let result = watchdog::watch(is_watched.then_some(called), || catch_unwind(AssertUnwindSafe(poll)));
    let result = result.map_err(|panic| panicked(server, Some(called), &*panic));
    (result, stopwatch.stop(server, called, site))
}

/// Drops a handler. A panic in its destructors must not harm other calls.
#[inline]
pub(crate) fn discard(server: &ServerInner, future: ReplyFuture) {
    let _ = guard(server, move || ucrpc_transport::queue::spare::recycle(future));
}

#[cold]
fn panicked(server: &ServerInner, handler: Option<Called>, panic: &(dyn Any + Send)) -> Status {
    count(&server.counters.panicked);
    let text = panic.downcast_ref::<&str>().copied().or_else(|| panic.downcast_ref::<String>().map(String::as_str));
    let text = text.unwrap_or("no text");
    match handler {
        Some(method) => log!(error, %method, text, "a handler panicked"),
        None => log!(error, text, "a service, an interceptor or the authenticator panicked"),
    }
    // The text stays in our log, because it may contain secrets.
    Status::new(Code::EINTERNAL, "the server panicked during this call")
}

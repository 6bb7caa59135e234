//! Runs handlers and other code of the application, and survives their panics.

use std::any::Any;
use std::panic::{AssertUnwindSafe, catch_unwind};

use super::watchdog;
use crate::server::method_id::MethodRef;
use crate::server::metrics::stats::count;
use crate::server::shared::ServerInner;
use crate::service::ReplyFuture;
use crate::{Code, Status};

/// Runs the application's code for a call. A panic becomes an error.
#[inline(always)]
pub(crate) fn guard<R>(server: &ServerInner, step: impl FnOnce() -> R) -> Result<R, Status> {
    catch_unwind(AssertUnwindSafe(step)).map_err(|panic| panicked(server, None, &*panic))
}

/// The same for a poll of a handler, whose method the log names: after a panic, and if it `is_watched`, also while it is stuck.
#[inline(always)]
pub(in crate::server) fn guard_handler(
    server: &ServerInner,
    called: &MethodRef,
    is_watched: bool,
    poll: impl FnOnce(),
) -> Result<(), Status> {
    watchdog::watch(is_watched.then_some(called), || catch_unwind(AssertUnwindSafe(poll)))
        .map_err(|panic| panicked(server, Some(*called), &*panic))
}

/// Drops a handler that has not ended. A panic in its destructors must not harm other calls.
#[cold]
pub(crate) fn discard(server: &ServerInner, future: ReplyFuture) {
    let _ = guard(server, move || ucrpc_transport::__private::free_list::recycle(future));
}

#[cold]
fn panicked(server: &ServerInner, handler: Option<MethodRef>, panic: &(dyn Any + Send)) -> Status {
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

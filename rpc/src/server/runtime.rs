//! Runs handlers and other code of the application, on the dispatcher or on tokio, and survives their panics.

use std::any::Any;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::task::{Context, Poll};

use tokio::runtime::{EnterGuard, Handle};

use super::notices::Called;
use super::overload::Executor;
use super::{ServerInner, count, watchdog};
use crate::call::{Inherited, Reply};
use crate::service::ReplyFuture;
use crate::{Code, Status};

/// Where handlers run, and the tokio runtime that they may use.
#[derive(Debug, Default)]
pub(crate) struct Handlers {
    runtime: Option<Handle>,
    /// The load of the runtime's threads, if handlers run there and not on the connection's dispatcher.
    executor: Option<Arc<Executor>>,
}

impl Handlers {
    /// Handlers that run on the threads of `runtime`.
    pub(super) fn on(runtime: Handle) -> Self {
        let executor = Some(Executor::new(runtime.metrics().num_workers()));
        Self { runtime: Some(runtime), executor }
    }

    /// Returns true if handlers run on the runtime's own threads.
    #[inline]
    pub(super) fn is_on_tokio(&self) -> bool {
        self.executor.is_some()
    }

    /// Lets handlers use the runtime that this thread is in.
    pub(super) fn use_current(&mut self) {
        self.runtime = self.runtime.take().or_else(|| Handle::try_current().ok());
    }

    /// Enters the runtime. Sessions do this once for each turn, so a call does not pay for it.
    #[inline]
    pub(crate) fn enter(&self) -> Option<EnterGuard<'_>> {
        self.runtime.as_ref().map(Handle::enter)
    }

    /// What polls the handlers of the calls that this thread admits.
    pub(super) fn executor(&self) -> Arc<Executor> {
        self.executor.clone().unwrap_or_else(Executor::of_this_thread)
    }

    /// The future that the dispatcher polls for a handler.
    #[inline]
    pub(super) fn place(
        &self,
        future: ReplyFuture,
        server: &Arc<ServerInner>,
        called: Called,
        inherited: Inherited,
    ) -> ReplyFuture {
        match &self.runtime {
            Some(runtime) if self.is_on_tokio() => {
                super::on_tokio::spawn(runtime, future, server.clone(), called, inherited)
            }
            _ => future,
        }
    }
}

/// Runs the application's code for a call. A panic becomes an error.
#[inline(always)]
pub(crate) fn guard<R>(server: &ServerInner, step: impl FnOnce() -> R) -> Result<R, Status> {
    catch_unwind(AssertUnwindSafe(step)).map_err(|panic| panicked(server, None, &*panic))
}

/// The same for a handler, whose method the log names.
#[inline(always)]
pub(super) fn guard_handler<R>(server: &ServerInner, called: Called, step: impl FnOnce() -> R) -> Result<R, Status> {
    watchdog::watch(called, || catch_unwind(AssertUnwindSafe(step)))
        .map_err(|panic| panicked(server, Some(called), &*panic))
}

/// Polls a handler.
pub(super) fn poll(
    server: &ServerInner,
    called: Called,
    future: &mut ReplyFuture,
    inherited: Inherited,
    cx: &mut Context<'_>,
) -> Poll<Result<Reply, Status>> {
    match guard_handler(server, called, || inherited.enter(|| future.as_mut().poll(cx))) {
        Ok(polled) => polled.map(Ok),
        Err(status) => Poll::Ready(Err(status)),
    }
}

/// Drops a handler. A panic in its destructors must not harm other calls.
#[inline(always)]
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

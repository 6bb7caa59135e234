//! Handlers on a tokio runtime.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Instant;

use tokio::runtime::Handle;
use tokio::task::JoinHandle;

use super::called::Called;
use super::hold::Hold;
use super::overload::{Booking, Executor};
use super::shared::ServerInner;
use crate::call::{CallContext, Inherited, Reply};
use crate::service::ReplyFuture;
use crate::{Code, Status};

/// Starts a handler on the runtime, and returns a future of its result. Dropping the future aborts the handler.
pub(super) fn spawn(
    runtime: &Handle,
    handler: ReplyFuture,
    server: Arc<ServerInner>,
    called: Called,
    inherited: Inherited,
    read: Instant,
) -> ReplyFuture {
    let executor = server.handlers.executor();
    let booking = executor.clone().book(called.key(), read, inherited.deadline.instant());
    Box::pin(Remote(runtime.spawn(Task { handler, inherited, booking, executor, server })))
}

struct Task {
    handler: ReplyFuture,
    inherited: Inherited,
    booking: Option<Booking>,
    executor: Arc<Executor>,
    /// A shutdown waits for all references to the server, and so for the handler. An aborted task is dropped some time later.
    server: Arc<ServerInner>,
}

impl Future for Task {
    type Output = Reply;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Reply> {
        let Self { handler, inherited, booking, executor, server } = &mut *self;
        if booking.as_ref().is_some_and(Booking::is_too_late) {
            return Poll::Ready(Reply { result: Err(server.too_late()), context: CallContext::default() });
        }
        let hold = Hold::begin();
        let polled = inherited.enter(|| handler.as_mut().poll(cx));
        let time = hold.elapsed();
        if !time.is_zero() {
            executor.add_work(time);
        }
        if let Some(booking) = booking {
            booking.polled(time, polled.is_ready());
        }
        polled
    }
}

struct Remote(JoinHandle<Reply>);

impl Future for Remote {
    type Output = Reply;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Reply> {
        Pin::new(&mut self.0).poll(cx).map(|result| {
            result.unwrap_or_else(|error| {
                let status = match error.try_into_panic() {
                    Ok(panic) => std::panic::resume_unwind(panic),
                    Err(_) => Status::new(Code::ELOGOFF, "the server's tokio runtime was shut down"),
                };
                Reply { result: Err(status), context: CallContext::default() }
            })
        })
    }
}

impl Drop for Remote {
    fn drop(&mut self) {
        self.0.abort();
    }
}

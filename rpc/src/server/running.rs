//! A call whose handler has to wait, and the slot that polls, expires and cancels it for every protocol.

use std::error::Error;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Instant;

use ucrpc_transport::Dispatcher;

use super::called::Called;
use super::hold::Hold;
use super::limits::Taken;
use super::observe::Observed;
use super::overload::Booking;
use super::runtime;
use super::shared::ServerInner;
use super::stats::count;
use super::unread::{Pause, Unread};
use crate::alarm::Alarm;
use crate::call::shutdown::ServerPhase;
use crate::call::{Deadline, Inherited, Reply};
use crate::service::ReplyFuture;
use crate::{Code, Status};

/// How a call ends. An error means that there is no reply: the handler has panicked, or the server has dropped it.
pub(super) type CallResult = Result<Reply, Status>;

/// What has to happen at the end of a call.
pub(super) struct Ending {
    pub(super) called: Called,
    pub(super) observed: Option<Box<Observed>>,
    /// `None` unless latencies are measured, or interceptors see the call.
    pub(super) begun: Option<Instant>,
}

impl Ending {
    /// Runs the interceptors on the result of a call. `handler_ran` says whether its handler had started.
    #[inline]
    pub(super) fn finish(&self, server: &ServerInner, result: &mut CallResult, handler_ran: bool) {
        if let (Ok(reply), Some(observed)) = (&mut *result, &self.observed) {
            observed.reply(server, reply);
        }
        match result {
            Ok(Reply { result: Err(status), .. }) | Err(status) => {
                status.set_after_handler(handler_ran);
                self.report(server, Err(status), true);
            }
            Ok(_) if self.begun.is_none() => {}
            // Other protocols count a success with its `Delivery`.
            Ok(reply) => self.report(server, Ok(()), !reply.context.has_heading()),
        }
    }

    /// Tells the log, the metrics and the interceptors how the call has ended.
    fn report(&self, server: &ServerInner, result: Result<(), &Status>, is_counted: bool) {
        if let Some((status, cause)) = result.err().and_then(|status| Some((status, status.source()?))) {
            // The caller does not get the cause.
            if let Some(left_out) = server.failed_handlers.due(self.called) {
                log!(warn, method = %self.called, %status, cause, left_out, "a handler failed");
            }
        }
        let Some(latency) = self.begun.map(|begun| begun.elapsed()) else { return };
        if let Some(latencies) = server.latencies.as_ref().filter(|_| is_counted) {
            latencies.record(self.called, latency, result.err().map(super::latency::counted_code));
        }
        if let Some(observed) = &self.observed {
            observed.end(server, result, latency);
        }
    }
}

/// Polls a handler, and leaves its reply in `ended`, which must be empty. A reply is large, and returning it through all callers
/// would move it many times.
#[inline]
pub(super) fn poll_into(handler: &mut ReplyFuture, ended: &mut Option<CallResult>, cx: &mut Context<'_>) {
    if let Poll::Ready(reply) = handler.as_mut().poll(cx) {
        // An assignment would move the reply once more, around a call of the destructor.
        std::mem::forget(ended.replace(Ok(reply)));
    }
}

/// A call whose handler did not end at its first poll. It must go into a [`CallSlot`], which frees its place.
#[must_use]
pub(super) struct Running {
    pub(super) server: Arc<ServerInner>,
    /// `None` after the end.
    pub(super) handler: Option<ReplyFuture>,
    pub(super) inherited: Inherited,
    pub(super) taken: Taken,
    pub(super) booking: Option<Booking>,
    pub(super) ending: Ending,
}

impl Running {
    #[inline]
    fn poll(&mut self, ended: &mut Option<CallResult>, cx: &mut Context<'_>) {
        let Self { server, handler: Some(handler), inherited, booking, ending, .. } = self else { return };
        if booking.as_ref().is_some_and(Booking::is_too_late) {
            *ended = Some(Err(server.too_late()));
            return;
        }
        let hold = Hold::begin();
        let poll = || inherited.enter(|| poll_into(handler, ended, cx));
        if let Err(status) = runtime::guard_handler(server, ending.called, poll) {
            *ended = Some(Err(status));
        }
        let time = hold.end(server, ending.called);
        if let Some(booking) = booking {
            booking.polled(time, ended.is_some());
        }
    }

    /// Drops the handler and frees the call's place, before anybody learns of its end.
    #[inline(always)]
    fn free(&mut self) {
        if let Some(handler) = self.handler.take() {
            runtime::discard(&self.server, handler);
            self.server.admission.leave(&self.taken);
        }
    }
}

/// Why a call ends whose caller has cancelled it.
pub(super) fn given_up() -> Status {
    Status::cancelled("the caller gave up")
}

/// Why a call ends when the server's grace period is over.
pub(super) fn shut_down() -> Status {
    Status::new(Code::ELOGOFF, "the server stopped before the call ended").after_handler(true)
}

/// Holds one call at a time until it ends, expires or is cancelled. Dropping the slot cancels its call.
///
/// A slot can be used again. Its timer stays armed between calls, so most calls then neither set nor cancel one.
#[derive(Default)]
pub(super) struct CallSlot {
    call: Option<Running>,
    pause: Pause,
    alarm: Alarm,
}

impl CallSlot {
    /// Takes a call. The slot must be empty.
    #[inline]
    pub(super) fn put(&mut self, call: Running) {
        self.call = Some(call);
    }

    /// Ready unless the client has so many responses to read that its handlers are paused.
    #[inline]
    pub(super) fn poll_capacity(&mut self, unread: &Arc<Unread>, cx: &mut Context<'_>) -> Poll<()> {
        self.pause.poll(unread, cx)
    }

    /// Polls the handler, if there is one. If the call ends, `ended` gets its result, and the slot is empty.
    #[inline]
    pub(super) fn poll_handler(&mut self, ended: &mut Option<CallResult>, cx: &mut Context<'_>) {
        let Some(call) = &mut self.call else { return };
        call.poll(ended, cx);
        if let Some(result) = ended {
            call.free();
            call.ending.finish(&call.server, result, true);
            self.call = None;
        }
    }

    /// Ready at the deadline of the call, which interceptors may have changed. In an empty slot, `otherwise` applies.
    #[inline]
    pub(super) fn poll_deadline(&mut self, otherwise: Deadline, on: &Dispatcher, cx: &mut Context<'_>) -> Poll<()> {
        let deadline = self.call.as_ref().map_or(otherwise, |call| call.inherited.deadline);
        self.alarm.poll(on, deadline.instant(), cx)
    }

    /// Ends a call whose deadline has passed, whether or not its handler has started. Returns the answer to its caller.
    pub(super) fn expire(&mut self, server: &ServerInner) -> Status {
        count(&server.counters.expired);
        let status = Status::deadline_exceeded("the deadline passed before the handler ended");
        let status = status.after_handler(self.call.is_some());
        self.abort(&status);
        status
    }

    /// Drops the handler, if there is one.
    pub(super) fn cancel(&mut self, why: &Status) {
        if let Some(call) = &self.call {
            count(&call.server.counters.cancelled);
            self.abort(why);
        }
    }

    fn abort(&mut self, status: &Status) {
        // A paused call that is not polled any more would keep the wake-up of the next one.
        self.pause = Pause::default();
        let Some(mut call) = self.call.take() else { return };
        // Dropping a handler may need the runtime. For example, some pools return connections in a new task.
        let server = call.server.clone();
        let _runtime = server.handlers.enter();
        call.free();
        call.ending.report(&server, Err(status), true);
        drop(call);
    }
}

impl Drop for CallSlot {
    fn drop(&mut self) {
        let Some(call) = &self.call else { return };
        let is_stopped = call.server.life.phase() == ServerPhase::Stopped;
        self.cancel(&if is_stopped { shut_down() } else { given_up() });
    }
}

//! A handler that has started or is about to, with all that its polls need. It is polled in the same way on every thread.

use std::task::{Context, Poll};
use std::time::Instant;

use ucrpc_transport::__private::free_list::recycle;

use super::admission::limits::Taken;
use super::admission::overload::{Booking, OVERLOADED};
use super::ending::CallResult;
use super::execution::handlers::Site;
use super::execution::panics;
use super::execution::stopwatch::Stopwatch;
use super::method_id::MethodRef;
use super::metrics::stats::count;
use super::shared::ServerInner;
use crate::call::Inherited;
use crate::moves::fill;
use crate::service::ReplyFuture;
use crate::shard::LocalArc;
use crate::{Code, Status};

/// Polls a handler. If it ends, it is dropped, and leaves its reply in `ended`, which must be empty. A reply is large, and returning
/// it through all callers would move it many times.
#[inline(always)]
pub(super) fn poll_into(handler: &mut Option<ReplyFuture>, ended: &mut Option<CallResult>, cx: &mut Context<'_>) {
    let Some(future) = handler else { return };
    if let Poll::Ready(reply) = future.as_mut().poll(cx) {
        fill(ended, Ok(reply));
        if let Some(future) = handler.take() {
            recycle(future);
        }
    }
}

/// Dropping this drops the handler, and frees the call's place.
pub(super) struct Running {
    pub(super) server: LocalArc<ServerInner>,
    pub(super) called: MethodRef,
    pub(super) site: Site,
    /// `None` after the end.
    pub(super) handler: Option<ReplyFuture>,
    pub(super) inherited: Inherited,
    pub(super) taken: Option<Taken>,
    pub(super) booking: Option<Booking>,
}

impl Running {
    /// Polls the handler. If the call ends, `ended` gets its result, and its place is free.
    #[inline(always)]
    pub(super) fn poll(&mut self, ended: &mut Option<CallResult>, cx: &mut Context<'_>) {
        let Self { server, called, site, handler: handler @ Some(_), inherited, booking, .. } = self else { return };
        if booking.as_ref().is_some_and(Booking::is_too_late) {
            *ended = Some(Err(server.too_late()));
            return self.free();
        }
        let poll = || inherited.around(|| poll_into(handler, ended, cx));
        // On the application's own pool, handlers may block for as long as they like.
        let is_watched = *site != Site::Pool || server.handlers.workers().is_some();
        let stopwatch = Stopwatch::start(server);
        if let Err(status) = panics::guard_handler(server, called, is_watched, poll) {
            // A panic in the destructor leaves the reply as it is.
            ended.get_or_insert(Err(status));
        }
        let time = stopwatch.stop(server, *called, *site);
        if let Some(booking) = booking {
            booking.polled(time, ended.is_some());
        }
        if ended.is_some() { self.free() } else { self.note_awaiting() }
    }

    pub(super) fn is_too_late(&self) -> bool {
        self.booking.as_ref().is_some_and(Booking::is_too_late)
    }

    /// Ends a call that has waited too long for its first poll. Returns the answer, which lets its caller go elsewhere.
    #[cold]
    pub(super) fn shed(&mut self) -> Status {
        self.free();
        count(&self.server.counters.limited);
        Status::new(Code::ELIMIT, format!("{OVERLOADED}: the call has waited for a worker for most of its timeout"))
    }

    /// Call this after a poll that has not ended the call.
    #[inline]
    pub(super) fn note_awaiting(&mut self) {
        if let Some(taken) = self.taken.as_mut().filter(|_| self.server.handlers.is_concurrent()) {
            self.server.admission.note_awaiting(taken);
        }
    }

    /// Moves the call to the accounts of the pool. Its timeout there counts from `since`.
    pub(super) fn move_to_pool(&mut self, since: Instant) {
        let executor = self.server.handlers.executor(Site::Pool, self.called);
        self.site = Site::Pool;
        if !self.booking.as_ref().is_some_and(|booking| booking.is_with(&executor)) {
            self.booking = executor.book(self.called.key(), since, self.inherited.deadline.instant());
        }
    }

    /// Drops the handler and frees the call's place, before anybody learns of its end.
    #[inline(always)]
    fn free(&mut self) {
        if let Some(handler) = self.handler.take() {
            panics::discard(&self.server, handler);
        }
        if let Some(taken) = self.taken.take() {
            self.server.admission.leave(&taken);
        }
    }

    #[cold]
    fn abort(&mut self) {
        // Dropping a handler may need the runtime. For example, some pools return connections in a new task.
        let server = self.server.clone();
        let _runtime = server.handlers.enter();
        self.free();
    }
}

impl Drop for Running {
    #[inline]
    fn drop(&mut self) {
        if self.handler.is_some() || self.taken.is_some() {
            self.abort();
        }
    }
}

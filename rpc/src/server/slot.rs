//! Drives a call that did not end at once: starts it, polls it, moves it to the pool, expires it and cancels it. Every protocol and
//! every kind of server uses this.

use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Instant;

use ucrpc_transport::Dispatcher;

use super::admission::unread::{Pause, Unread};
use super::dispatch::Call;
use super::ending::{self, CallResult, shut_down};
use super::execution::pooled::{Leaves, Pooled, Progress};
use super::metrics::stats::count;
use super::shared::ServerInner;
use crate::Status;
use crate::alarm::Alarm;
use crate::call::Deadline;
use crate::call::interrupt::given_up;
use crate::call::shutdown::ServerPhase;

/// Holds one call at a time until it ends, expires or is cancelled. Dropping the slot cancels its call.
///
/// A slot can be used again. Its timer stays armed between calls, so most calls then neither set nor cancel one.
#[derive(Default)]
pub(super) struct CallSlot {
    call: Option<Call>,
    pause: Pause,
    alarm: Alarm,
    /// If this is set, the pool wakes it instead of the slot's task when it is done with the call.
    pub(super) result_waker: Option<Waker>,
}

impl CallSlot {
    /// Takes a call. The slot must be empty.
    #[inline]
    pub(super) fn put(&mut self, call: Call) {
        self.call = Some(call);
    }

    /// Returns true if the call has not started.
    pub(super) fn is_queued(&self) -> bool {
        matches!(self.call, Some(Call::Queued(_)))
    }

    /// Returns true if a worker is done with the call, so that [`Self::advance`] runs no handler.
    pub(super) fn has_result(&self) -> bool {
        matches!(&self.call, Some(Call::Pooled(call)) if call.is_finished())
    }

    /// Takes the call as far as it can go, unless the client has too much `unread`. If the call ends, `ended` gets its result, and
    /// the slot is empty.
    #[inline]
    pub(super) fn advance(
        &mut self,
        unread: Option<&Arc<Unread>>,
        ended: &mut Option<CallResult>,
        cx: &mut Context<'_>,
    ) {
        if unread.is_some_and(|unread| self.pause.poll(unread, cx).is_pending()) {
            return self.advance_paused(ended, cx);
        }
        match &mut self.call {
            Some(Call::InPlace(call, ending)) if !call.server.handlers.is_pooled(call.called) => {
                call.poll(ended, cx);
                if let Some(result) = ended {
                    ending.finish(&call.server, result, true);
                    ending::compress(&call.server, call.called, call.site, result);
                    self.call = None;
                }
            }
            _ => self.advance_elsewhere(unread, ended, cx),
        }
    }

    /// Takes the steps that run no handler.
    #[cold]
    fn advance_paused(&mut self, ended: &mut Option<CallResult>, cx: &mut Context<'_>) {
        match &mut self.call {
            Some(Call::Queued(call)) => call.prepare(cx),
            Some(Call::Pooled(call)) => {
                if let Poll::Ready(result) = call.poll_interrupted(cx) {
                    *ended = Some(result);
                    self.pause = Pause::default();
                    self.call = None;
                }
            }
            Some(Call::InPlace(..)) | None => {}
        }
    }

    /// Does the same for a call whose next poll is not simply in place.
    #[inline(never)]
    fn advance_elsewhere(
        &mut self,
        unread: Option<&Arc<Unread>>,
        ended: &mut Option<CallResult>,
        cx: &mut Context<'_>,
    ) {
        self.call = match self.call.take() {
            Some(Call::Queued(call)) => call.start(unread, ended, cx),
            Some(Call::InPlace(call, ending)) => {
                let progress = Progress { ending: Some(ending), has_started: true };
                Some(Call::Pooled(Pooled::spawn(call, progress, unread, Instant::now())))
            }
            other => other,
        };
        if let Some(Call::Pooled(call)) = &mut self.call {
            let waker = self.result_waker.as_ref().unwrap_or(cx.waker());
            match call.poll(&mut Context::from_waker(waker)) {
                Poll::Pending => {}
                Poll::Ready(Leaves::Ended(result)) => {
                    *ended = Some(result);
                    self.call = None;
                }
                Poll::Ready(Leaves::Running(call, ending)) => {
                    self.call = Some(Call::InPlace(call, ending));
                    // This may be the worker's thread.
                    cx.waker().wake_by_ref();
                }
            }
        }
    }

    /// Call this when the call has to wait. If its deadline has passed, it ends, and this returns the answer to its caller.
    #[inline]
    pub(super) fn poll_expired(&mut self, server: &ServerInner, on: &Dispatcher, cx: &mut Context<'_>) -> Poll<Status> {
        if let Some(Call::Queued(call)) = &mut self.call {
            call.book();
        }
        self.poll_deadline(Deadline::NEVER, on, cx).map(|()| self.expire(server))
    }

    /// Ready at the deadline of the call, which interceptors may have changed. In an empty slot, `otherwise` applies.
    #[inline]
    pub(super) fn poll_deadline(&mut self, otherwise: Deadline, on: &Dispatcher, cx: &mut Context<'_>) -> Poll<()> {
        let deadline = self.call.as_ref().map_or(otherwise, Call::deadline);
        self.alarm.poll(on, deadline.instant(), cx)
    }

    /// Returns true if the timer wakes the slot's task by this time.
    pub(super) fn wakes_by(&self, at: Instant) -> bool {
        self.alarm.is_due_by(at)
    }

    #[cold]
    fn expire(&mut self, server: &ServerInner) -> Status {
        let (is_queued, status) = (self.is_queued(), server.expired());
        let has_started = self.abort(&status.clone().after_handler(true));
        if is_queued { server.refusal(status) } else { status.after_handler(has_started) }
    }

    /// Drops the call, if there is one. Returns true if its handler had started.
    pub(super) fn cancel(&mut self, why: &Status) -> bool {
        if let Some(call) = self.call.as_ref().filter(|_| !self.is_queued()) {
            count(&call.server().counters.cancelled);
        }
        self.abort(why)
    }

    fn abort(&mut self, status: &Status) -> bool {
        // A paused call that is not polled any more would keep the wake-up of the next one.
        self.pause = Pause::default();
        let Some(call) = self.call.take() else { return false };
        let server = call.server().clone();
        let _runtime = server.handlers.enter();
        let Progress { ending, has_started } = match call {
            Call::Queued(_) => Progress { ending: None, has_started: false },
            Call::InPlace(running, ending) => {
                drop(running);
                Progress { ending: Some(ending), has_started: true }
            }
            Call::Pooled(pooled) => {
                let progress = pooled.take();
                drop(pooled);
                progress
            }
        };
        if let Some(ending) = ending {
            ending.fail(&server, status, None);
        }
        has_started
    }
}

impl Drop for CallSlot {
    fn drop(&mut self) {
        let Some(call) = &self.call else { return };
        let is_stopped = call.server().life.phase() == ServerPhase::Stopped;
        self.cancel(&if is_stopped { shut_down() } else { given_up() });
    }
}

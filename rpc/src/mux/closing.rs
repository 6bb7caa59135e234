//! How a stream of bytes is closed without losing the messages that are under way.
//!
//! Its Close says how many messages its sender has received, and the peer answers with its own. Until then the stream stays in the table,
//! and so keeps its connection open. Two Closes that cross answer each other.
//!
//! A peer whose settings name no kind gives no answer that we can rely on. For example, brpc sends none if it has not finished opening the
//! stream. Its connection stays open for as long as it takes the bytes that wait.

use std::future::poll_fn;
use std::sync::atomic::Ordering::{AcqRel, Acquire, Relaxed};
use std::sync::{Arc, MutexGuard};
use std::task::{Context, Poll, Waker};
use std::time::{Duration, Instant};

use ucrpc_transport::__private::{AtExit, Mutex, wait_at_exit, window::unsent};

use super::core::{StreamCore, Streams, wake};
use super::state::{Delivery, StreamEnd, StreamState};
use crate::alarm::until;
use crate::wire::{StreamFrameKind, StreamFrameMeta};
use crate::{Code, Status};

/// How long a peer that does not answer may take nothing before the exit closes its connection. That takes as long again.
const STALL_AT_EXIT: Duration = Duration::from_secs(5);

/// How often a connection that is about to close asks its socket what is left.
const DRAIN_INTERVAL: Duration = Duration::from_millis(50);

impl StreamState {
    /// Returns true if the stream has ended regularly, and its writer therefore relies on the arrival of its messages.
    pub(super) fn is_confirmed(&self) -> bool {
        self.wire.peer_has_kind() && matches!(self.end, Some(StreamEnd::Closed | StreamEnd::Said(_)))
    }

    /// Adds the number of messages that have arrived to a Close.
    fn with_receipt(&self, close: StreamFrameMeta) -> StreamFrameMeta {
        let arrived = self.grants.taken() + self.received.len() as u64;
        StreamFrameMeta { consumed_size: i64::try_from(arrived).ok(), ..close }
    }

    /// What the peer's Close says about this side's messages.
    fn check_receipt(&self, close: &StreamFrameMeta) -> Result<(), Status> {
        let written = self.grants.written();
        match close.consumed_size.and_then(|arrived| u64::try_from(arrived).ok()) {
            Some(arrived) if arrived == written => Ok(()),
            Some(arrived) => Err(Status::new(
                Code::ECLOSE,
                format!("the peer closed the stream after {arrived} of {written} messages"),
            )),
            None => Err(unconfirmed()),
        }
    }
}

#[cold]
fn unconfirmed() -> Status {
    Status::failed_precondition(
        "the stream is closed, but its peer does not confirm messages, which needs ucrpc 0.3: use `close` instead of `finish`",
    )
}

impl StreamCore {
    /// Closes a stream of bytes. Its connection and the process's exit then wait until the peer has received its messages.
    pub(crate) fn close_and_linger(self: &Arc<Self>) {
        let mut state = self.lock();
        let Some(close) = state.wire.close() else { return };
        let (table, drain) = (Arc::downgrade(&self.table), Mutex::new(Drain::default()));
        let is_answered = state.wire.peer_has_kind();
        let without_table = if is_answered { AtExit::Nothing } else { AtExit::Close };
        wait_at_exit(&self.table.sender, move || {
            table.upgrade().map_or(without_table, |table| table.at_exit(&mut drain.lock()))
        });

        if !is_answered {
            self.table.has_unconfirmed.store(true, Relaxed);
            self.tell(&mut state, &close);
            return self.end(state, StreamEnd::Closed);
        }
        state.delivery = Delivery::Awaited;
        self.table.unanswered.fetch_add(1, AcqRel);
        let close = state.with_receipt(close);
        self.tell(&mut state, &close);
        state.on_end(StreamEnd::Closed);
        wake(state);
    }

    /// The peer has closed the stream first. A Close with a receipt gets one back.
    #[inline(never)]
    pub(super) fn on_close(self: &Arc<Self>, mut state: MutexGuard<'_, StreamState>, close: &StreamFrameMeta) {
        if let Some(receipt) = close.consumed_size.filter(|_| state.wire.config().is_relayed) {
            state.delivery = Delivery::Relayed(receipt);
            state.finish_receiving(StreamEnd::Closed);
            return wake(state);
        }
        if let Some(answer) = state.wire.close_frame().filter(|_| close.consumed_size.is_some()) {
            state.delivery = Delivery::Known(state.check_receipt(close));
            let answer = state.with_receipt(answer);
            self.tell(&mut state, &answer);
        }
        self.end(state, StreamEnd::Closed);
    }

    /// Handles a frame that arrives while this side waits for the answer to its Close.
    #[inline(never)]
    pub(super) fn on_frame_after_close(&self, state: MutexGuard<'_, StreamState>, meta: &StreamFrameMeta) {
        let result = match meta.kind {
            StreamFrameKind::Close => state.check_receipt(meta),
            StreamFrameKind::Rst => Err(self.reset_by_peer(&state)),
            StreamFrameKind::End if !state.serves => Err(Status::new(Code::ECLOSE, "the server has ended the stream")),
            _ => return,
        };
        self.on_answer(state, result);
    }

    /// Ends the wait for the answer.
    pub(super) fn on_answer(&self, mut state: MutexGuard<'_, StreamState>, result: Result<(), Status>) {
        state.delivery = Delivery::Known(result);
        wake(state);
        self.table.unanswered.fetch_sub(1, AcqRel);
        self.table.remove(self.id, false);
    }

    /// Ready when it is known whether the peer has received all messages of a stream that has ended.
    pub(crate) fn poll_delivery(&self, cx: &Context<'_>) -> Poll<Result<(), Status>> {
        let mut state = self.lock();
        match (&state.delivery, &state.end) {
            (Delivery::Known(result), _) => Poll::Ready(result.clone()),
            (Delivery::Unknown, Some(StreamEnd::Broken(status))) => Poll::Ready(Err(status.clone())),
            (Delivery::Unknown | Delivery::Relayed(_), _) => Poll::Ready(Err(unconfirmed())),
            (Delivery::Awaited, _) => {
                state.writer = Some(cx.waker().clone());
                Poll::Pending
            }
        }
    }
}

/// The bytes that a connection had left to send when it last made progress, and when that was.
#[derive(Default)]
struct Drain(Option<(u64, Instant)>);

impl Streams {
    /// The bytes that the main connection and its side connections have accepted and not sent.
    fn bytes_left(&self) -> u64 {
        unsent(&self.sender) + self.sides.as_ref().map_or(0, |sides| sides.unsent())
    }

    /// Returns true if the frames of ended streams have left, or if the peer has taken nothing for the time `stall`.
    fn is_drained(&self, drain: &mut Drain, stall: Duration) -> bool {
        let is_flushed = self.is_flushed();
        if is_flushed && !self.has_unconfirmed.load(Relaxed) {
            return true;
        }

        // Until the streams have handed over their last frame, they refill the queue. Later growth comes from other traffic.
        let left = self.bytes_left();
        drain.0.take_if(|(before, _)| if is_flushed { left < *before } else { left != *before });
        let (_, since) = drain.0.get_or_insert_with(|| (left, Instant::now()));
        (is_flushed && left == 0) || since.elapsed() >= stall
    }

    /// Waits until the connection may close, but gives up a peer that takes nothing for the time `stall`. The connection's task must poll this.
    pub(crate) async fn drain(&self, stall: Duration) {
        let mut drain = Drain::default();
        loop {
            let due = Instant::now() + DRAIN_INTERVAL;
            let drained = poll_fn(|_| if self.is_drained(&mut drain, stall) { Poll::Ready(()) } else { Poll::Pending });
            // The timers of a dispatcher that stops do not wait any more.
            if until(&self.dispatcher, Some(due), drained).await.is_some() || Instant::now() < due {
                return;
            }
        }
    }

    fn at_exit(&self, drain: &mut Drain) -> AtExit {
        if self.unanswered.load(Acquire) == 0 {
            if !self.has_unconfirmed.load(Relaxed) {
                return AtExit::Nothing;
            }
            let cx = &mut Context::from_waker(self.task.get().unwrap_or(Waker::noop()));
            if self.is_drained(drain, STALL_AT_EXIT) && self.is_flushed() && self.poll_sides_closed(cx).is_ready() {
                return AtExit::Close;
            }
        }
        AtExit::Wait { unsent: self.bytes_left() }
    }
}

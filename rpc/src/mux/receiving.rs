//! Waiting for the next message of a stream. On a client, the reader borrows the dispatcher's loop meanwhile, as a caller does.

use std::cell::Cell;
use std::sync::Arc;
use std::task::{Context, Poll};

use ucrpc_transport::__private::Waiting;
use ucrpc_transport::__private::poll_loop_for_stream;

use super::core::StreamCore;
use super::received::Taken;
use super::state::{SendState, StreamEnd, StreamState};
use crate::wire::Segments;

/// What a reader finds.
pub(crate) enum Next {
    Data(Taken),
    End(StreamEnd),
}

impl StreamCore {
    /// Takes the next message or pack, or says how the messages have ended. `waiting` belongs to the reader, and the empty
    /// `attachment` gets that of the message.
    #[inline]
    pub(crate) fn poll_next(
        self: &Arc<Self>,
        waiting: &mut Waiting,
        attachment: &mut Segments,
        cx: &Context<'_>,
    ) -> Poll<Next> {
        let mut state = self.lock();
        if state.received.len() == 0 {
            state.windows.on_wait();
            self.give_pass(&mut state);
        }
        if state.received.len() == 0 && !state.serves && state.poll_end(cx).is_pending() {
            let has_asked = std::mem::take(&mut state.has_asked);
            drop(state);
            if !self.run_loop(waiting, has_asked, cx, |state| state.received.len() == 0) {
                return Poll::Pending;
            }
            state = self.lock();
            if state.received.len() == 0 {
                // The writer may have asked while the loop ran.
                self.give_pass(&mut state);
            }
        }
        let next = self.poll_arrived(&mut state, attachment, cx);
        drop(state);
        if next.is_ready() {
            *waiting = Waiting::default();
        }
        next
    }

    /// Both steps are under one lock, or a message could come in between and wake nobody.
    #[inline]
    fn poll_arrived(
        self: &Arc<Self>,
        state: &mut StreamState,
        attachment: &mut Segments,
        cx: &Context<'_>,
    ) -> Poll<Next> {
        match self.take_next(state, attachment) {
            Some(taken) => Poll::Ready(Next::Data(taken)),
            None => state.poll_end(cx).map(Next::End),
        }
    }

    /// Ready when the server has ended an upload. After its last request, the caller waits for that as for any response.
    pub(crate) fn poll_response(&self, waiting: &mut Waiting, cx: &Context<'_>) -> Poll<StreamEnd> {
        let is_due = {
            let mut state = self.lock();
            state.poll_end(cx).is_pending() && state.send() == SendState::Finished
        };
        if is_due {
            self.run_loop(waiting, true, cx, |_| true);
        }
        self.lock().poll_end(cx)
    }

    /// Runs the loop if it is this reader's turn, for as long as the stream is open and the reader `waits`. Returns true if it has, which
    /// removes the reader's waker.
    fn run_loop(
        &self,
        waiting: &mut Waiting,
        has_asked: bool,
        cx: &Context<'_>,
        waits: impl Fn(&StreamState) -> bool,
    ) -> bool {
        let has_run = Cell::new(false);
        let is_pending = || {
            has_run.set(true);
            let mut state = self.lock();
            state.reader = None;
            waits(&state) && state.end.is_none()
        };
        poll_loop_for_stream(&self.table.sender, waiting, has_asked, cx, &is_pending);
        has_run.get()
    }
}

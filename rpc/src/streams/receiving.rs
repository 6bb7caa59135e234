//! Waiting for the next message of a stream. On a client, the reader borrows the dispatcher's loop meanwhile, as a caller does.

use std::cell::Cell;
use std::sync::Arc;
use std::task::{Context, Poll};

use ucrpc_transport::__private::Waiting;
use ucrpc_transport::__private::poll_loop_for_stream;

use super::core::StreamCore;
use super::state::{StreamEnd, StreamState};
use crate::wire::Segments;

/// What a reader finds.
pub(crate) enum Next {
    Message(Segments),
    End(StreamEnd),
}

impl StreamCore {
    /// Takes the next message, or says how the messages have ended. `waiting` belongs to the reader, and the empty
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
        }
        if state.received.len() == 0 && !state.serves && state.poll_end(cx).is_pending() {
            let has_asked = std::mem::take(&mut state.has_asked);
            drop(state);
            if !self.run_loop(waiting, has_asked, cx) {
                return Poll::Pending;
            }
            state = self.lock();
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
        match self.take_message(state, attachment) {
            Some(message) => Poll::Ready(Next::Message(message)),
            None => state.poll_end(cx).map(Next::End),
        }
    }

    /// Runs the loop if it is this reader's turn. Returns true if it has, which removes the reader's waker.
    fn run_loop(&self, waiting: &mut Waiting, has_asked: bool, cx: &Context<'_>) -> bool {
        let has_run = Cell::new(false);
        let is_pending = || {
            has_run.set(true);
            let mut state = self.lock();
            state.reader = None;
            state.received.len() == 0 && state.end.is_none()
        };
        poll_loop_for_stream(&self.table.sender, waiting, has_asked, cx, &is_pending);
        has_run.get()
    }
}

//! A client's frames on their way to h2.
//!
//! Whoever runs the loop polls a client's h2, and has the connection's frames only for that long. h2 owns its input, so they pass through here.

use std::{collections::VecDeque, task::Poll};

use ucrpc_transport::{
    __private::{Frames, Mutex},
    Error, Frame,
};

use super::limits::{RATION, cost};

#[derive(Default)]
pub(crate) struct Arrivals(Mutex<State>);

#[derive(Default)]
struct State {
    frames: VecDeque<Frame>,
    /// The error that follows the frames.
    end: Option<Error>,
}

impl Arrivals {
    /// Takes about a [`RATION`] of `frames`, unless h2 has yet to read the last one. The others stay within the transport's limits.
    pub(crate) fn refill(&self, frames: &mut Frames) {
        let mut state = self.0.lock();
        let mut taken = if state.frames.is_empty() { 0 } else { RATION };
        while taken < RATION
            && let Some(frame) = frames.pop()
        {
            taken += cost(&frame.head, frame.body.len() as usize);
            state.frames.push_back(frame);
        }
        state.end = frames.end().cloned();
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.lock().frames.is_empty()
    }

    /// Takes the next frame. It registers no waker, because h2 is polled after each [`Self::refill`].
    pub(super) fn poll_next(&self) -> Poll<Result<Frame, Error>> {
        let mut state = self.0.lock();
        state.frames.pop_front().map(Ok).or_else(|| state.end.clone().map(Err)).map_or(Poll::Pending, Poll::Ready)
    }
}

//! Sends frames on side connections, from any thread.

use std::task::{Context, Poll};
use std::time::Instant;

use ucrpc_transport::__private::side_traffic;
use ucrpc_transport::{Frame, SendError};

use super::{Phase, Role, Sides, State};
use crate::side::control::Control;
use crate::side::pacing::Verdict;
use crate::side::path::Route;

/// Where the next frame of a route goes.
enum Next {
    Main,
    /// The side connection at this index.
    Side(usize),
    /// Nowhere, until the peer has confirmed the frames before it.
    Wait,
}

impl State {
    /// The open side connection with the fewest queued bytes. Among equals, it is the one that has had the fewest frames.
    fn least_loaded(&self) -> Option<usize> {
        let open = self.sides.iter().enumerate().filter(|(_, side)| side.is_open());
        open.min_by_key(|(_, side)| (side.connection.queued().1, side.sent())).map(|(at, _)| at)
    }

    fn awaits(&self, fence: u64) -> bool {
        self.passed < fence && self.phase != Phase::Ended
    }

    /// The number for a fence on this side connection, or on the main one. An answer also stands for all lower numbers, so there is
    /// none while a fence is under way on another connection.
    fn next_fence(&mut self, side: Option<u64>) -> Option<u64> {
        if self.awaits(self.fences) && self.fenced_side != side {
            return None;
        }
        self.fenced_side = side;
        Some(self.fences + 1)
    }

    /// Advances a route as far as the peer's confirmations allow.
    fn next(&self, route: &mut Route) -> Next {
        match *route {
            Route::Unordered => self.least_loaded().map_or(Next::Main, Next::Side),
            Route::Main { .. } => Next::Main,
            Route::Moving { fence, .. } | Route::Returning { fence } if self.awaits(fence) => Next::Wait,
            Route::Returning { .. } => {
                *route = Route::MAIN;
                Next::Main
            }
            Route::Moving { side, .. } | Route::Side(side) => {
                let at = self.sides.iter().position(|own| own.number == side && !own.is_delivered());
                *route = at.map_or(Route::MAIN, |_| Route::Side(side));
                at.map_or(Next::Main, |at| if self.sides[at].is_open() { Next::Side(at) } else { Next::Wait })
            }
        }
    }
}

impl Sides {
    /// Notes a large frame that this side is about to send, and returns true if it should go to [`Self::send_unordered`]. That is so even
    /// while no side connection is open, because one may open while the frame waits. `is_alone` says that no other call of the
    /// connection is under way.
    pub(crate) fn takes(&self, frame: &Frame, is_alone: bool) -> bool {
        let mut locked = self.state.lock();
        let state = locked.get_or_insert_with(State::new);
        // Only an offer tells a client that its server does not rely on the order of calls.
        let may_reorder = matches!(self.role, Role::Server(_)) || state.offers > 0;
        let now = Instant::now();
        let wants_side = self.wants_side(state, frame.len(), is_alone, now);

        let takes = wants_side && may_reorder && !self.fits_at_once(state, frame, now);
        if !takes {
            state.traffic.expect_frame();
            self.note_on_main(state, self.paced_len(frame), now);
        }
        takes
    }

    fn wants_side(&self, state: &mut State, len: u64, is_alone: bool, now: Instant) -> bool {
        self.note_large_at(state, len, now);
        let is_alone = is_alone && self.main.queued().0 == 0;
        state.traffic.wants_side(len, is_alone, self.main.stats().frames_sent, now)
    }

    /// As [`Self::takes`], for a stream on the main connection. If it moves, this sends a fence behind its frames.
    pub(in crate::side) fn move_stream(&self, len: u64) -> Option<Route> {
        let mut locked = self.state.lock();
        let state = locked.get_or_insert_with(State::new);
        let chosen = self.wants_side(state, len, true, Instant::now()).then(|| state.least_loaded()).flatten();
        // That is the fence, or else the stream's frame.
        state.traffic.expect_frame();
        let side = state.sides[chosen?].number;
        let fence = state.next_fence(None)?;
        self.main.try_send(Control::Fence(fence).to_frame()).ok()?;

        state.fences = fence;
        log!(trace, side, fence, "a stream moves to a side connection");
        Some(Route::Moving { side, fence })
    }

    /// Sends a fence behind the frames of a stream on this side connection. `None` if it has to stay there for now.
    pub(in crate::side) fn return_stream(&self, side: u64) -> Option<Route> {
        let mut locked = self.state.lock();
        let state = locked.as_mut()?;
        let fence = state.next_fence(Some(side))?;
        state.side(side).filter(|side| side.is_open())?.send(Control::Fence(fence).to_frame()).ok()?;

        state.fences = fence;
        log!(trace, side, fence, "a stream returns to the main connection");
        Some(Route::Returning { fence })
    }

    /// Sends the large frame of a call on any side connection, or else on the main one.
    pub(crate) fn send_unordered(&self, frame: Frame) -> Result<(), SendError> {
        self.send(&mut Route::Unordered, frame)
    }

    pub(in crate::side) fn send(&self, route: &mut Route, mut frame: Frame) -> Result<(), SendError> {
        let mut locked = self.state.lock();
        let state = locked.get_or_insert_with(State::new);
        let is_unordered = *route == Route::Unordered;
        let verdict = if is_unordered { self.pace(state, &frame) } else { Verdict::Side };
        loop {
            let next = match verdict {
                Verdict::Main => Next::Main,
                Verdict::Wait => Next::Wait,
                Verdict::Side => state.next(route),
            };
            let (at, len) = match next {
                Next::Side(at) => (at, frame.len()),
                Next::Wait => return Err(SendError::Full(frame)),
                Next::Main => break,
            };
            frame = match state.sides[at].send(frame) {
                Err(SendError::Closed(frame, _)) => frame,
                Err(error) => return Err(error),
                Ok(()) => {
                    state.idleness.note(len, Instant::now());
                    side_traffic(&self.main).sent(len);
                    return Ok(());
                }
            };
            state.sides[at].stop(&mut state.unsent);
            self.wake_task();
        }
        // Large frames must not take all capacity from the messages that would open a side connection for them.
        if !self.send_controls(state) {
            return Err(SendError::Full(frame));
        }
        let paced_len = self.paced_len(&frame).filter(|_| is_unordered);
        self.main.send_deferred(frame)?;
        state.traffic.expect_frame();
        self.note_on_main(state, paced_len, Instant::now());
        Ok(())
    }

    /// Sends a small frame on every connection, so that one copy arrives after all frames that were sent before. Returns false if one of
    /// them is full, or is closing and has frames under way.
    pub(crate) fn send_on_each(&self, frame: impl Fn() -> Frame) -> bool {
        let mut locked = self.state.lock();
        let state = locked.get_or_insert_with(State::new);
        for side in state.sides.iter_mut().filter(|side| side.may_have_frames()) {
            if !side.is_open() {
                return false;
            }
            match side.send(frame()) {
                Ok(()) => {}
                Err(SendError::Full(_)) => return false,
                Err(_) => {
                    side.stop(&mut state.unsent);
                    self.wake_task();
                    return false;
                }
            }
        }
        drop(locked);

        !matches!(self.main.try_send(frame()), Err(SendError::Full(_)))
    }

    /// Ready when it is worth calling [`Self::send_on_each`] again.
    pub(crate) fn poll_capacity_of_each(&self, cx: &mut Context<'_>) -> Poll<()> {
        let mut locked = self.state.lock();
        let state = locked.get_or_insert_with(State::new);
        let mut used = state.sides.iter_mut().filter(|side| side.may_have_frames());
        if used.any(|side| !side.is_open() || side.connection.poll_ready(cx).is_pending()) {
            state.waiters.add(cx.waker());
            return Poll::Pending;
        }
        self.main.poll_ready(cx).map(drop)
    }

    /// Ready when it is worth calling [`Self::send_unordered`] again.
    pub(crate) fn poll_capacity(&self, cx: &mut Context<'_>) -> Poll<()> {
        self.poll_ready(Route::Unordered, cx)
    }

    pub(in crate::side) fn poll_ready(&self, mut route: Route, cx: &mut Context<'_>) -> Poll<()> {
        let mut locked = self.state.lock();
        let state = locked.get_or_insert_with(State::new);
        if let Some(window) = (route == Route::Unordered).then(|| self.poll_window(state, cx)).flatten() {
            return window;
        }
        let capacity = match state.next(&mut route) {
            Next::Main => self.main.poll_ready(cx).map(drop),
            Next::Side(at) => state.sides[at].connection.poll_ready(cx).map(drop),
            Next::Wait => Poll::Pending,
        };
        if capacity.is_pending() {
            state.waiters.add(cx.waker());
        }
        capacity
    }
}

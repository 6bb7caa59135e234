//! The requests of a connection that wait for their turn: when they were read, and which of them to refuse.
//!
//! A server refuses nothing while every call gets its turn before its deadline. So a burst that fits its timeouts loses nothing.
//! A call whose deadline has passed is refused, and proves that the dispatcher is overloaded. Serving the calls behind it in
//! order would answer each of them just too late. So from then on, a call that has waited for half of its time is refused if
//! more work waits behind it than fits into its timeout. The server stays busy with younger calls, and the caller still has
//! the time to try another server. This ends by itself when no call has been refused for the length of a timeout.

use std::cell::Cell;
use std::collections::VecDeque;
use std::time::{Duration, Instant};

use ucrpc_transport::{Dispatcher, Frame, Frames, Purpose};

use crate::Status;
use crate::server::{Method, busy_since};

/// How much a busy session takes out of the receive window, bytes: as much again as the default window. All sessions of a
/// dispatcher together take at most a quarter of its receive quota.
const AHEAD: u64 = 16 << 20;

/// It does so when requests wait for longer than this. A session that keeps up stays on its fast path.
const BEHIND: Duration = Duration::from_millis(20);

/// What a frame costs there in addition to its bytes.
const FRAME_COST: u64 = 256;

thread_local! {
    /// Until when this thread's dispatcher counts as overloaded.
    static OVERLOADED_UNTIL: Cell<Option<Instant>> = const { Cell::new(None) };
    /// The cost of the frames that the sessions of this thread have read ahead.
    static ALL_AHEAD: Cell<u64> = const { Cell::new(0) };
}

/// A turn that left frames waiting.
struct Turn {
    began: Instant,
    /// How many frames of the connection had been read by then.
    read: u64,
    /// How many had been served at its end.
    served: u64,
}

#[derive(Default)]
pub(super) struct Arrivals {
    /// The receive window and [`AHEAD`] limit the frames that wait, and so the entries.
    turns: VecDeque<Turn>,
    /// Frames that come before those in the receive window.
    ahead: VecDeque<Frame>,
    ahead_cost: u64,
    /// Calls refused because of overload.
    refused: Cell<u64>,
}

impl Drop for Arrivals {
    fn drop(&mut self) {
        self.set_cost(0);
    }
}

impl Arrivals {
    /// Call this when frames may be left for a later turn.
    pub(super) fn note(&mut self, frames: &Frames, now: Instant) {
        let read = frames.taken() + frames.left() as u64;
        if read > self.handled(frames).max(self.turns.back().map_or(0, |turn| turn.read)) {
            self.turns.push_back(Turn { began: now, read, served: self.served(frames) });
        }
    }

    /// Makes room in the receive window, because nobody can tell how long a request has waited behind a full one.
    pub(super) fn read_ahead(&mut self, frames: &mut Frames, on: &Dispatcher, now: Instant) {
        let is_behind = self.turns.front().is_some_and(|turn| now.saturating_duration_since(turn.began) > BEHIND);
        while is_behind && self.ahead_cost < AHEAD && ALL_AHEAD.get() < on.pool().quota(Purpose::Receive) / 4 {
            let Some(frame) = frames.pop() else { break };
            self.set_cost(self.ahead_cost + frame.len() + FRAME_COST);
            self.ahead.push_back(frame);
        }
    }

    fn set_cost(&mut self, cost: u64) {
        ALL_AHEAD.set(ALL_AHEAD.get() + cost - std::mem::replace(&mut self.ahead_cost, cost));
    }

    #[inline(always)]
    pub(super) fn has_read_ahead(&self) -> bool {
        !self.ahead.is_empty()
    }

    /// Takes the next frame, and says when it was read.
    pub(super) fn pop(&mut self, frames: &mut Frames, now: Instant) -> Option<(Frame, Instant)> {
        let frame = self.ahead.pop_front().inspect(|frame| self.set_cost(self.ahead_cost - frame.len() - FRAME_COST));
        if frame.is_some() && self.ahead.is_empty() {
            self.ahead = VecDeque::new();
        }
        Some((frame.or_else(|| frames.pop())?, self.of_last(frames, now)))
    }

    /// When the frame was read that was taken last. Its deadline counts from then, also if it has waited for many turns.
    #[inline]
    pub(super) fn of_last(&mut self, frames: &Frames, now: Instant) -> Instant {
        while let Some(turn) = self.turns.front() {
            if self.handled(frames) <= turn.read {
                return turn.began;
            }
            self.turns.pop_front();
        }
        now
    }

    fn handled(&self, frames: &Frames) -> u64 {
        frames.taken() - self.ahead.len() as u64
    }

    fn served(&self, frames: &Frames) -> u64 {
        self.handled(frames) - self.refused.get()
    }

    /// Refuses the call that was taken last if it has waited behind other handlers for too long.
    #[inline(always)]
    pub(super) fn in_time(
        &self,
        frames: &Frames,
        method: Method<'_>,
        read: Instant,
        timeout_ms: Option<i32>,
    ) -> Result<(), Status> {
        match (busy_since(read), timeout_ms) {
            (Some(waited), Some(ms @ 1..)) if waited.as_micros() > ms as u128 * 500 => {
                self.judge(frames, method, read, Duration::from_millis(ms as u64))
            }
            _ => Ok(()),
        }
    }

    /// Decides about a call that has waited for more than half of its timeout.
    #[cold]
    fn judge(&self, frames: &Frames, method: Method<'_>, read: Instant, timeout: Duration) -> Result<(), Status> {
        let (now, deadline) = (Instant::now(), read + timeout);
        let (waited, overloaded_until) = (now - read, OVERLOADED_UNTIL.get());
        // A call with a short timeout proves nothing about those that have more time.
        let is_overloaded = overloaded_until.is_some_and(|until| deadline <= until);
        // The connection's own pace includes the turns of all others.
        let served = self.turns.front().map_or(1, |turn| self.served(frames).saturating_sub(turn.served).max(1));
        // The last request also needs a turn to be read, and one to be answered.
        let needed = (self.ahead.len() + frames.left() + 3) as u128;
        let has_too_much = waited.as_micros() * needed > timeout.as_micros() * u128::from(served);
        if now >= deadline || (is_overloaded && has_too_much) {
            OVERLOADED_UNTIL.set(overloaded_until.max(Some(now + timeout)));
            self.refused.set(self.refused.get() + 1);
            return Err(method.overloaded(waited, timeout));
        }
        Ok(())
    }
}

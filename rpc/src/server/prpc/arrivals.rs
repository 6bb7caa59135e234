//! The requests of a connection that wait for their turn: when they were read, and how much work waits behind each.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};

use ucrpc_transport::{__private::Frames, Dispatcher, Frame, Purpose};

use crate::server::dispatch::{Admitted, Method};
use crate::server::shared::ServerInner;
use crate::shard::LocalArc;
use crate::{Deadline, Status};

/// How much a busy session takes out of the receive window, bytes: as much again as the default window. All sessions of the
/// process together take at most a quarter of their dispatcher's receive quota.
const AHEAD: u64 = 16 << 20;

/// It does so when requests wait for longer than this. A session that keeps up stays on its fast path.
const BEHIND: Duration = Duration::from_millis(20);

/// What a frame costs there in addition to its bytes.
const FRAME_COST: u64 = 256;

/// The cost of the frames that all sessions have read ahead. Each session's part is rounded up to whole [`COST_STEP`]s.
static ALL_AHEAD: AtomicU64 = AtomicU64::new(0);

/// About 40 small frames, so that few of them write to the counter that all dispatchers share.
const COST_STEP: u64 = 16 << 10;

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
    /// Calls that were not admitted. They took almost no time.
    refused: u64,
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

    /// Returns true if requests have waited for longer than [`BEHIND`].
    pub(super) fn is_behind(&self, now: Instant) -> bool {
        self.turns.front().is_some_and(|turn| now.saturating_duration_since(turn.began) > BEHIND)
    }

    /// Makes room in the receive window, because nobody can tell how long a request has waited behind a full one.
    pub(super) fn read_ahead(&mut self, frames: &mut Frames, on: &Dispatcher) {
        while self.ahead_cost < AHEAD && ALL_AHEAD.load(Relaxed) < on.pool().quota(Purpose::Receive) / 4 {
            let Some(frame) = frames.pop() else { break };
            self.set_cost(self.ahead_cost + frame.len() + FRAME_COST);
            self.ahead.push_back(frame);
        }
    }

    fn set_cost(&mut self, cost: u64) {
        let change = cost.next_multiple_of(COST_STEP).wrapping_sub(self.ahead_cost.next_multiple_of(COST_STEP));
        self.ahead_cost = cost;
        if change != 0 {
            ALL_AHEAD.fetch_add(change, Relaxed);
        }
    }

    #[inline]
    pub(super) fn has_read_ahead(&self) -> bool {
        !self.ahead.is_empty()
    }

    /// Takes the next frame, and says when it was read.
    #[inline]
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
        // The refused ones include those of side connections.
        self.handled(frames).saturating_sub(self.refused)
    }

    /// Asks the server to admit the call that was taken last.
    #[inline(always)]
    pub(super) fn admit<'a>(
        &mut self,
        frames: &Frames,
        (server, method): (&'a LocalArc<ServerInner>, &'a Method),
        (read, deadline): (Instant, Deadline),
        bytes: usize,
    ) -> Result<Admitted<'a>, Status> {
        match server.admit(method, read, deadline, bytes, |waited| self.behind(frames, waited)) {
            Ok(call) => Ok(call),
            Err(status) => {
                self.refused += 1;
                Err(status)
            }
        }
    }

    /// How long the frames that wait will take, if the one that was taken last has `waited` for those before it.
    fn behind(&self, frames: &Frames, waited: Duration) -> Duration {
        // The connection's own pace includes the turns of all others.
        let served = self.turns.front().map_or(1, |turn| self.served(frames).saturating_sub(turn.served).max(1));
        // The last request also needs a turn to be read, and one to be answered.
        let needed = self.ahead.len() + frames.left() + 3;
        waited.mul_f64(needed as f64 / served as f64)
    }
}

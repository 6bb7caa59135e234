//! How busy a dispatcher is, and how long frames wait for it.
//!
//! The thread's CPU time says neither: a dispatcher that spins has nothing to do, and one whose task blocks has no time.

use std::{
    sync::{
        OnceLock,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::{Duration, Instant},
};

use crate::{stats::Counter, turn::with_budget};

/// A loop that has work polls its sockets after this many nanoseconds. That bounds the error of [`crate::arrived_after`].
const POLL_AFTER: u64 = 100_000;

/// Marks [`Meter::clock`] while the dispatcher sleeps.
const ASLEEP: u64 = 1 << 63;

/// Empty unless the load is measured.
pub(crate) type Load = OnceLock<Box<Meter>>;

/// Times are nanoseconds since `start`. Only the dispatcher's thread writes the counters, and it does so in every turn. One thread
/// makes the meters of a server's dispatchers in a row, so without the alignment they would share a cache line.
#[repr(align(128))]
pub(crate) struct Meter {
    start: Instant,
    /// When the last turn or sleep ended.
    turn: Counter,
    /// When the sockets were last polled.
    polled: Counter,
    /// The time that stands still: the idle time while the dispatcher is awake, and the busy time with [`ASLEEP`]. So one load
    /// tells a reader both, also while a task blocks the dispatcher.
    clock: Counter,
    /// The highest busy time that a reader has got. A turn counts as busy until it turns out to be idle.
    reported: AtomicU64,
}

impl Meter {
    pub(crate) fn new(start: Instant) -> Self {
        let (turn, polled, clock, reported) = Default::default();
        Self { start, turn, polled, clock, reported }
    }

    fn nanos(&self, at: Instant) -> u64 {
        at.saturating_duration_since(self.start).as_nanos() as u64
    }

    /// Ends a turn. The sockets were last polled at `polled`. Returns true if the next turn should poll them.
    pub(crate) fn end_turn(&self, worked: bool, polled: Instant, now: Instant) -> bool {
        if self.clock.get() & ASLEEP != 0 {
            // Somebody dropped the future that ran the dispatcher inside tokio.
            self.wake_up(now);
        }
        let (began, before, polled, now) = (self.turn.get(), self.polled.get(), self.nanos(polled), self.nanos(now));
        if !worked {
            self.clock.add(now.saturating_sub(began));
        }
        // A turn without a poll reads only what every turn reads.
        let looked = if polled == before { began } else { before };
        with_budget(|budget| budget.looked_for_frames(self.start + Duration::from_nanos(looked)));
        self.turn.set(now);
        self.polled.set(polled);
        now.saturating_sub(polled) > POLL_AFTER
    }

    pub(crate) fn fall_asleep(&self) {
        self.clock.set(self.busy_at(self.turn.get()) | ASLEEP);
    }

    pub(crate) fn wake_up(&self, at: Instant) {
        let now = self.nanos(at);
        self.clock.set(now.saturating_sub(self.busy_at(self.turn.get())));
        self.turn.set(now);
        self.polled.set(now);
        with_budget(|budget| budget.looked_for_frames(at));
    }

    fn busy_at(&self, now: u64) -> u64 {
        let clock = self.clock.get();
        if clock & ASLEEP == 0 { now.saturating_sub(clock) } else { clock & !ASLEEP }
    }

    /// How long the dispatcher has been busy. It never decreases.
    pub(crate) fn busy(&self, now: Instant) -> Duration {
        let busy = self.busy_at(self.nanos(now));
        Duration::from_nanos(self.reported.fetch_max(busy, Relaxed).max(busy))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::turn::arrived_after;

    #[test]
    fn work_and_blocking_are_busy_and_spinning_and_sleeping_are_not() {
        let start = Instant::now();
        let (meter, at) = (Meter::new(start), |ms| start + Duration::from_millis(ms));
        let busy = |ms| meter.busy(at(ms)).as_millis();
        meter.end_turn(true, at(0), at(10));
        meter.end_turn(false, at(10), at(30));
        assert_eq!(busy(30), 10);
        meter.fall_asleep();
        assert_eq!(busy(99), 10);
        meter.wake_up(at(100));
        assert_eq!(busy(150), 60, "a turn that has not ended");
        meter.end_turn(false, at(100), at(150));
        assert_eq!((busy(150), busy(210)), (60, 70), "prometheus takes a decrease for a restart");
    }

    #[test]
    fn a_frame_arrives_after_the_look_before_the_one_that_finds_it() {
        let start = Instant::now();
        let (meter, at) = (Meter::new(start), |us| start + Duration::from_micros(us));
        meter.wake_up(at(100));
        assert_eq!(arrived_after(), Some(at(100)));
        assert!(!meter.end_turn(true, at(100), at(110)));
        assert!(meter.end_turn(true, at(100), at(20_000)), "a long turn without a poll");
        assert_eq!(arrived_after(), Some(at(110)));
        assert!(!meter.end_turn(true, at(20_001), at(20_005)));
        assert_eq!(arrived_after(), Some(at(100)), "the poll finds what came during the long turn");
        meter.end_turn(true, at(20_001), at(20_010));
        assert_eq!(arrived_after(), Some(at(20_005)));
    }
}

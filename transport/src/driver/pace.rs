//! Limits a turn by time: the application's tasks and protocols run until the kernel's coarse clock has ticked, which it does
//! every 1 to 10 ms. Then the dispatcher serves its sockets, timers and UCX before it goes on with them.
//!
//! The clock is read after each step only while steps are slow. While they are quick, the distance grows to [`STRIDE`].
//!
//! Serving many busy sockets can itself take longer than a tick. Each turn would then have a single step, and the dispatcher would
//! spend its time reading what it never gets to handle. So work that was left over gets a multiple of the time that it has waited.

use std::{cell::Cell, time::Duration};

use rustix::time::{ClockId, clock_gettime};

/// The most steps between two readings of the clock.
const STRIDE: u32 = 16;

/// More time than this between two readings is more than one tick.
const LONG: Duration = Duration::from_millis(10);

/// That multiple, and the most that protocols or tasks get in one turn. Both together stay well below the keepalive's deadline.
const SHARE: u32 = 8;
const LONGEST_SHARE: Duration = Duration::from_millis(500);

/// By how much the steps have exceeded the time of a turn.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Overrun {
    Tick,
    /// Much may have arrived meanwhile.
    Long,
}

thread_local! {
    /// Steps until the next reading. It is never 0.
    static LEFT: Cell<u32> = const { Cell::new(1) };
    /// The last reading, and the distance to the next one.
    static LAST: Cell<(Duration, u32)> = const { Cell::new((Duration::ZERO, 1)) };
    /// When the last turn ended, if it has left work over.
    static INTERRUPTED: Cell<Option<Duration>> = const { Cell::new(None) };
    /// The turn does not end before this time.
    static SHARE_ENDS: Cell<Duration> = const { Cell::new(Duration::ZERO) };
}

fn now() -> Duration {
    Duration::try_from(clock_gettime(ClockId::MonotonicCoarse)).unwrap_or_default()
}

/// Notes that the turn has ended while protocols or tasks have work.
#[cold]
pub(crate) fn interrupt() {
    INTERRUPTED.set(Some(now()));
}

/// Begins the steps of a turn. Returns the time that they were granted, if the last turn has left work over.
#[inline]
pub(crate) fn resume() -> Option<Duration> {
    INTERRUPTED.get().map(grant_after)
}

#[cold]
fn grant_after(interrupted: Duration) -> Duration {
    INTERRUPTED.set(None);
    let share = LONGEST_SHARE.min(now().saturating_sub(interrupted) * SHARE);
    grant(share);
    share
}

/// Lets the next steps take at least this long.
#[cold]
pub(crate) fn grant(share: Duration) {
    SHARE_ENDS.set(now() + share);
}

/// Counts a poll of a task or a read of a protocol. Returns whether the turn must end.
#[inline]
pub(crate) fn step() -> Option<Overrun> {
    let left = LEFT.get() - 1;
    LEFT.set(left);
    if left == 0 { read_clock() } else { None }
}

#[cold]
fn read_clock() -> Option<Overrun> {
    let (now, (before, stride)) = (now(), LAST.get());
    if now < SHARE_ENDS.get() {
        LEFT.set(stride);
        return None;
    }
    let (overrun, stride) = match now.saturating_sub(before) {
        Duration::ZERO => (None, STRIDE.min(2 * stride)),
        time if time <= LONG => (Some(Overrun::Tick), stride.div_ceil(2)),
        _ => (Some(Overrun::Long), 1),
    };
    LAST.set((now, stride));
    LEFT.set(stride);
    overrun
}

/// A value that changes whenever a turn on this thread has run out of time.
pub(crate) fn epoch() -> Duration {
    LAST.get().0
}

/// Lets this thread's dispatcher read the clock after the current step. For code that knows that it has taken long.
#[doc(hidden)]
pub fn took_long() {
    LEFT.set(1);
}

#[cfg(test)]
mod tests {
    use std::{thread::sleep, time::Instant};

    use super::*;

    #[test]
    fn work_that_was_left_over_gets_its_share_however_long_the_sockets_take() {
        interrupt();
        sleep(Duration::from_millis(40));
        let start = Instant::now();
        assert!(resume().is_some());
        while step().is_none() {
            sleep(Duration::from_millis(1));
        }
        assert!(start.elapsed() >= Duration::from_millis(200));
        sleep(Duration::from_millis(40));
        took_long();
        assert_eq!((resume(), step()), (None, Some(Overrun::Long)), "nothing was left over");
    }
}

//! Limits a turn by time: the application's tasks and protocols run until the kernel's coarse clock has ticked, which it does
//! every 1 to 10 ms. Then the dispatcher serves its sockets, timers and UCX before it goes on with them.
//!
//! The clock is read after each step only while steps are slow. While they are quick, the distance grows to [`STRIDE`].

use std::{cell::Cell, time::Duration};

use rustix::time::{ClockId, clock_gettime};

/// The most steps between two readings of the clock.
const STRIDE: u32 = 16;

/// More time than this between two readings is more than one tick.
const LONG: Duration = Duration::from_millis(10);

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
}

/// Counts a poll of a task or a read of a protocol. Returns whether the turn must end.
#[inline(always)]
pub(crate) fn step() -> Option<Overrun> {
    let left = LEFT.get() - 1;
    LEFT.set(left);
    if left == 0 { read_clock() } else { None }
}

#[cold]
fn read_clock() -> Option<Overrun> {
    let now = Duration::try_from(clock_gettime(ClockId::MonotonicCoarse)).unwrap_or_default();
    let (before, stride) = LAST.get();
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

//! What a thread that admits calls knows without a lock or a clock. On a server that keeps up, it spares calls all other checks.

use std::cell::Cell;
use std::time::{Duration, Instant};

thread_local! {
    /// When the last handler ended whose time was reported.
    static BUSY_AT: Cell<Option<Instant>> = const { Cell::new(None) };
    /// Until when this thread may be admitting calls for an overloaded executor.
    static OVERLOADED_UNTIL: Cell<Option<Instant>> = const { Cell::new(None) };
    /// The later of these two, so that the fast path reads only one value.
    static CHECK_UNTIL: Cell<Option<Instant>> = const { Cell::new(None) };
}

/// Returns false if a call that was read at this time is certainly not refused.
#[inline]
pub(crate) fn needs_check(read: Instant) -> bool {
    CHECK_UNTIL.get().is_some_and(|until| until > read)
}

/// A second check of that kind, which also looks at the timeout. Most calls that were read before a slow poll end here.
#[inline]
pub(crate) fn may_be_late(read: Instant, timeout: Duration) -> bool {
    has_queued(read, timeout) || OVERLOADED_UNTIL.get() > Some(read)
}

/// How long handlers have kept this thread since `then`, at least. It reads no clock, and may lack a tick.
#[inline]
pub(crate) fn busy_since(then: Instant) -> Option<Duration> {
    BUSY_AT.get().filter(|at| *at > then).map(|at| at - then)
}

/// Returns true if handlers have occupied this thread for half of a call's time.
#[inline]
pub(super) fn has_queued(read: Instant, timeout: Duration) -> bool {
    busy_since(read).is_some_and(|busy| busy > timeout.saturating_sub(busy))
}

/// Notes a poll that has kept this thread's dispatcher until now.
pub(crate) fn note_slow_poll() {
    let now = Some(Instant::now());
    BUSY_AT.set(now);
    CHECK_UNTIL.set(CHECK_UNTIL.get().max(now));
}

/// The present, as far as this thread knows without reading the clock. If handlers have delayed a call, it lacks at most a tick.
#[inline]
pub(super) fn latest(read: Instant) -> Instant {
    BUSY_AT.get().map_or(read, |busy| busy.max(read))
}

/// Makes this thread check all new calls until then.
pub(super) fn check_until(until: Option<Instant>) {
    OVERLOADED_UNTIL.set(OVERLOADED_UNTIL.get().max(until));
    CHECK_UNTIL.set(CHECK_UNTIL.get().max(until));
}

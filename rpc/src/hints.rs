//! What streams and blocking functions tell the server that times a handler on this thread.

use std::cell::Cell;

use rustix::time::{ClockId, Timespec, clock_gettime};

thread_local! {
    static MESSAGES: Cell<u32> = const { Cell::new(0) };
    /// A time and no flag, because code outside of handlers may block too.
    static BLOCKED_AT: Cell<Option<Timespec>> = const { Cell::new(None) };
}

#[inline]
pub(crate) fn note_message() {
    MESSAGES.set(MESSAGES.get().wrapping_add(1));
}

/// How many messages streams have yielded since the last call.
#[inline]
pub(crate) fn take_messages() -> u32 {
    MESSAGES.replace(0)
}

/// Notes that this thread is about to block until a call or a stream makes progress.
pub(crate) fn note_blocking() {
    BLOCKED_AT.set(Some(clock_gettime(ClockId::Monotonic)));
}

/// `began` is a reading of the exact monotonic clock.
pub(crate) fn has_blocked_since(began: Timespec) -> bool {
    BLOCKED_AT.get().is_some_and(|at| at >= began)
}

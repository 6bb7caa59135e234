//! The clock of overload control. The pool's simulation sets it for its thread.

#[cfg(test)]
use std::cell::Cell;
use std::time::Instant;

#[cfg(test)]
thread_local!(pub(crate) static SIMULATED: Cell<Option<Instant>> = const { Cell::new(None) });

#[inline]
pub(super) fn now() -> Instant {
    #[cfg(test)]
    if let Some(now) = SIMULATED.get() {
        return now;
    }
    Instant::now()
}

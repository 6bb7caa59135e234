//! Catches panics in the application's code, counts them and logs them.

use std::{
    any::Any,
    panic::{AssertUnwindSafe, catch_unwind},
};

use crate::stats::DispatcherCounters;

/// Runs code of the application. Returns `None` if it panicked; the panic is then counted and logged.
#[inline]
pub(crate) fn guard<R>(counters: &DispatcherCounters, whose: &'static str, step: impl FnOnce() -> R) -> Option<R> {
    catch_unwind(AssertUnwindSafe(step)).map_err(|panic| note(counters, whose, &*panic)).ok()
}

#[cold]
pub(crate) fn note(counters: &DispatcherCounters, whose: &'static str, panic: &(dyn Any + Send)) {
    counters.panics.add_shared(1);
    log!(error, text = text(panic), "{whose} panicked");
}

/// The message of a panic.
pub(crate) fn text(panic: &(dyn Any + Send)) -> &str {
    let text = panic.downcast_ref::<&str>().copied();
    text.or_else(|| panic.downcast_ref::<String>().map(String::as_str)).unwrap_or("no text")
}

//! Locks that survive a panic. No thread waits for the GIL while it holds one.

use std::sync::{Mutex, MutexGuard, PoisonError};

/// A panic becomes the exception of one call, and must not fail all later ones.
pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

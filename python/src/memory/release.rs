//! Drops references to Python's objects on any thread, also while another one forks.

use std::{
    cell::Cell,
    sync::{
        RwLockReadGuard,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
};

use pyo3::prelude::*;
use ucrpc::transport::__private::delay_forks;

use crate::logging::request_release;

/// The bytes that an idle process may keep. A wake-up for each array would take the GIL from handlers too often.
const MAX_DEFERRED: usize = 16 << 20;

/// The bytes of all arrays that were released. It wraps around.
static RELEASED: AtomicUsize = AtomicUsize::new(0);

thread_local!(static DELAY: Cell<Option<RwLockReadGuard<'static, ()>>> = const { Cell::new(None) });

/// Without the GIL, PyO3 adds the reference to a list under a lock that a child needs too, so forks wait meanwhile.
///
/// With the GIL, the object may be destroyed at once. Its destructor must call [`allow_forks`] before it runs Python's code.
pub(super) fn release<T>(object: Py<T>) {
    let _ = DELAY.try_with(|delay| delay.set(Some(delay_forks())));
    drop(object);
    allow_forks();
}

/// Ends the delay of [`release`], if this thread is in there.
pub(super) fn allow_forks() {
    let _ = DELAY.try_with(Cell::take);
}

/// Counts the bytes behind released references, and has PyO3's list emptied at each multiple of [`MAX_DEFERRED`].
pub(super) fn count_released(bytes: usize) {
    if RELEASED.fetch_add(bytes, Relaxed) % MAX_DEFERRED + bytes >= MAX_DEFERRED {
        request_release();
    }
}

/// PyO3 empties its list whenever a thread takes the GIL back.
#[pyfunction]
pub(crate) fn release_deferred(py: Python<'_>) {
    py.detach(|| ());
}

//! Drops references to Python's objects on any thread, also while another one forks.

use std::{cell::Cell, sync::RwLockReadGuard};

use pyo3::prelude::*;
use ucrpc::transport::__private::delay_forks;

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

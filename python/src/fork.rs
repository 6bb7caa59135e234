//! Keeps a forked child from finding one of PyO3's locks taken by a thread that it does not have.

use pyo3::prelude::*;
use ucrpc::transport::__private::delay_forks;

use crate::{call::Given, channel, reactor::Woken, server};

/// Fills the cells that PyO3 would fill on first use. It releases the GIL while it holds such a cell's lock, so another thread can
/// fork just then. The package calls this when it is imported.
///
/// Extracting the arguments fills the cells with the names of their attributes. `_fork.py` must reach every `intern!` and `PyOnceLock` too.
#[pyfunction]
#[pyo3(signature = (call, _channel, _server, /))]
pub(crate) fn prepare_for_forks(
    py: Python<'_>,
    call: &Bound<'_, PyAny>,
    _channel: channel::Settings,
    _server: server::Settings,
) -> PyResult<()> {
    py.get_type::<Woken>();
    // This installs ucrpc's fork handlers, which would miss a fork that has already begun.
    drop(delay_forks());
    Given::read(Some(call)).map(drop)
}

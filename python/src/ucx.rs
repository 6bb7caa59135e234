//! The choice of UCX, which is loaded at the first connection that needs it.

use std::path::PathBuf;

use pyo3::prelude::*;

/// Names the folder of a UCX to take if the system has none with verbs.
#[pyfunction]
#[pyo3(signature = (folder, /))]
pub(crate) fn fall_back_to_ucx(folder: PathBuf) {
    ucx_sys::fall_back_to(folder);
}

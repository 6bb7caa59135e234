//! Recognises NumPy's arrays, and makes them of other values.

use pyo3::{intern, prelude::*, sync::PyOnceLock};

use crate::callback;

pub(crate) static NDARRAY: PyOnceLock<Py<PyAny>> = PyOnceLock::new();
static TO_ARRAY: PyOnceLock<Py<PyAny>> = PyOnceLock::new();
static STARTED_DEVICES: PyOnceLock<Py<PyAny>> = PyOnceLock::new();
static MODULES: PyOnceLock<Py<PyAny>> = PyOnceLock::new();

/// Calls the function of this name in `_arrays/_ndarrays.py`.
pub(crate) fn to_array<'py>(value: &Bound<'py, PyAny>, is_target: bool) -> PyResult<Bound<'py, PyAny>> {
    callback::call(TO_ARRAY.import(value.py(), "ucrpc._arrays._ndarrays", "to_array")?, (value, is_target))
}

/// Knows whether the arrays of one message may be pinned for a device's copies. A program can pin any memory, so that depends only on
/// whether it has started a device.
#[derive(Default)]
pub(crate) struct Pinning(Option<bool>);

impl Pinning {
    pub(crate) fn is_possible(&mut self, py: Python<'_>) -> PyResult<bool> {
        if let Some(known) = self.0 {
            return Ok(known);
        }
        let started_devices = STARTED_DEVICES.import(py, "ucrpc._arrays._device", "started_devices")?;
        // This spares programs without torch a call of Python's code.
        let has_torch = MODULES.import(py, "sys", "modules")?.contains(intern!(py, "torch"))?;
        Ok(*self.0.insert(has_torch && callback::call(started_devices, ())?.is_truthy()?))
    }
}

//! Recognises NumPy's arrays, and makes them of other values.

use pyo3::{intern, prelude::*, sync::PyOnceLock, types::PyBytes};

use super::buffer::Buffer;
use crate::callback;

pub(crate) static NDARRAY: PyOnceLock<Py<PyAny>> = PyOnceLock::new();
static TO_ARRAY: PyOnceLock<Py<PyAny>> = PyOnceLock::new();

/// Calls the function of this name in `_arrays/_ndarrays.py`.
pub(crate) fn to_array<'py>(value: &Bound<'py, PyAny>, is_target: bool) -> PyResult<Bound<'py, PyAny>> {
    callback::call(TO_ARRAY.import(value.py(), "ucrpc._arrays._ndarrays", "to_array")?, (value, is_target))
}

/// Returns true if an array of NumPy shows the memory of another library, which may have pinned it for a device's copies.
pub(crate) fn is_foreign(array: &Bound<'_, PyAny>) -> PyResult<bool> {
    let py = array.py();
    let (ndarray, mut owner) = (NDARRAY.import(py, "numpy", "ndarray")?, array.clone());
    while owner.get_type().is_subclass(ndarray.cast()?)? {
        owner = owner.getattr(intern!(py, "base"))?;
    }
    Ok(!(owner.is_none() || owner.is_exact_instance_of::<Buffer>() || owner.is_exact_instance_of::<PyBytes>()))
}

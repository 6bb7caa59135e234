//! Reads the fields of the usual dataclass without running code of Python. `_codec/_records.py` reads those of all others.

use pyo3::{
    intern,
    prelude::*,
    types::{PyDict, PyTuple},
};

use crate::callback;

/// Knows one class, whose instances keep their fields in their `__dict__`.
#[pyclass(frozen, module = "ucrpc._native")]
pub(crate) struct Fields {
    names: Vec<Py<PyAny>>,
    absent: Py<PyAny>,
    otherwise: Py<PyAny>,
}

#[pymethods]
impl Fields {
    /// `otherwise` reads an instance that has other attributes than exactly `names`, or one whose value is `absent`.
    #[new]
    fn new(names: &Bound<'_, PyTuple>, absent: Py<PyAny>, otherwise: Py<PyAny>) -> Self {
        Self { names: names.iter().map(Bound::unbind).collect(), absent, otherwise }
    }

    /// A dictionary with the fields. Do not change it.
    #[pyo3(signature = (value, /))]
    pub(super) fn __call__<'py>(&self, value: &Bound<'py, PyAny>) -> PyResult<Bound<'py, PyAny>> {
        let state = value.getattr(intern!(value.py(), "__dict__"))?.cast_into::<PyDict>()?;
        // Python interns the names of attributes, so equal ones are nearly always one object.
        let is_regular = state.len() == self.names.len()
            && state.iter().zip(&self.names).all(|((key, member), name)| key.is(name) && !member.is(&self.absent));
        if is_regular { Ok(state.into_any()) } else { callback::call(self.otherwise.bind(value.py()), (value,)) }
    }
}

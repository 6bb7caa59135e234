//! Describes arrays for the wire, and packs small ones. `_layout.py` reads descriptions.

use pyo3::{
    exceptions::{PyBufferError, PyTypeError, PyValueError},
    intern,
    prelude::*,
    sync::PyOnceLock,
    types::{PyDict, PyString, PyTuple},
};
use ucrpc::Bytes;

use crate::{
    callback,
    json::encode::{close, write_integer, write_string},
    memory::export::with_bytes,
};

/// The metadata that has the description.
pub(crate) const KEY: &str = "ucrpc-arrays";

/// Up to so many bytes, a copy is cheaper than a loan. Their description also fits into metadata.
const SMALL: usize = (32 << 10) - KEY.len();

static NAME_OF: PyOnceLock<Py<PyAny>> = PyOnceLock::new();

fn description(arrays: &Bound<'_, PyDict>) -> PyResult<Vec<u8>> {
    let py = arrays.py();
    let name_of = NAME_OF.import(py, "ucrpc._dtypes", "name_of")?;
    let mut text = Vec::with_capacity(64);

    text.push(b'[');
    for (name, array) in arrays {
        text.push(b'[');
        write_string(&mut text, name.cast::<PyString>()?)?;
        text.push(b',');
        write_string(&mut text, callback::call(name_of, (array.getattr(intern!(py, "dtype"))?,))?.cast::<PyString>()?)?;

        text.extend_from_slice(b",[");
        for size in array.getattr(intern!(py, "shape"))?.cast::<PyTuple>()? {
            write_integer(&mut text, &size)?;
            text.push(b',');
        }
        close(&mut text, b']');
        text.extend_from_slice(b"],");
    }
    close(&mut text, b']');
    Ok(text)
}

/// The JSON with the names, dtypes and shapes of NumPy's arrays.
#[pyfunction]
pub(crate) fn describe(arrays: &Bound<'_, PyDict>) -> PyResult<String> {
    Ok(String::from_utf8(description(arrays)?)?)
}

/// A copy of small arrays, for a request or a response.
#[pyclass(frozen, module = "ucrpc._native")]
pub(crate) struct Packed {
    pub(crate) description: Bytes,
    pub(crate) attachment: Bytes,
}

/// Returns false if the array is too large or not contiguous.
fn append(attachment: &mut Vec<u8>, array: &Bound<'_, PyAny>) -> PyResult<bool> {
    let py = array.py();
    let appended = with_bytes(array, |bytes| {
        let fits = attachment.len() + bytes.len() <= SMALL;
        if fits {
            attachment.extend_from_slice(bytes);
        }
        fits
    });

    match appended {
        // NumPy raises the first for an array that is not contiguous, and the buffer protocol specifies the second.
        Err(error) if error.is_instance_of::<PyValueError>(py) || error.is_instance_of::<PyBufferError>(py) => {
            Ok(false)
        }
        other => other,
    }
}

/// Returns `None` unless the arrays are small, can travel, and lie in memory as they do on the wire.
#[pyfunction]
pub(crate) fn pack(arrays: &Bound<'_, PyDict>) -> PyResult<Option<Packed>> {
    let py = arrays.py();
    let mut attachment = Vec::new();
    for (_, array) in arrays {
        let is_native = array.getattr(intern!(py, "dtype"))?.getattr(intern!(py, "isnative"))?.is_truthy()?;
        if !is_native || cfg!(target_endian = "big") || !append(&mut attachment, &array)? {
            return Ok(None);
        }
    }

    match description(arrays) {
        Ok(text) if text.len() > SMALL => Ok(None),
        Ok(text) => Ok(Some(Packed { description: text.into(), attachment: attachment.into() })),
        // A dtype cannot travel. `_arrays.to_arrays` raises that again, with the array's name.
        Err(error) if error.is_instance_of::<PyTypeError>(py) => Ok(None),
        Err(error) => Err(error),
    }
}

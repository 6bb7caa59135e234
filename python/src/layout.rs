//! Describes arrays for the wire, packs small ones, and unpacks them.

pub(crate) mod forms;

use std::io::Read;

use memchr::memmem;
use pyo3::{
    exceptions::{PyBufferError, PyTypeError, PyValueError},
    intern,
    prelude::*,
    sync::PyOnceLock,
    types::{PyBytes, PyDict, PyList, PyString, PyTuple},
};
use ucrpc::{Bytes, raw::__private::check_arrow_stream};

use self::forms::Forms;
use crate::{
    callback,
    errors::invalid,
    json::scalars::{close, write_ascii_string, write_integer},
    memory::{buffer::Buffer, device::DeviceArray, export::with_bytes, spans::wire_name},
};

/// The metadata that has the description.
pub(crate) const KEY: &str = "ucrpc-arrays";

/// The dtype of Arrow's data, as it stands in a description.
const ARROW: &str = "\"arrow\"";

/// Up to so many bytes, a copy is cheaper than a loan. Their description also fits into metadata.
const SMALL: usize = (32 << 10) - KEY.len();

static PARSE: PyOnceLock<Py<PyAny>> = PyOnceLock::new();

fn description(arrays: &Bound<'_, PyDict>) -> PyResult<Vec<u8>> {
    let py = arrays.py();
    let mut text = Vec::with_capacity(64);

    text.push(b'[');
    for (name, array) in arrays {
        text.push(b'[');
        write_ascii_string(&mut text, name.cast::<PyString>()?)?;
        text.push(b',');
        write_ascii_string(&mut text, wire_name(&array.getattr(intern!(py, "dtype"))?)?.cast::<PyString>()?)?;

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

/// Returns false if the array is too large, not contiguous, or on a device.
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
        Err(_) if array.is_instance_of::<DeviceArray>() => Ok(false),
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

/// A whole message of a stream: the JSON, the description and the arrays. Returns `None` if [`pack`] does, or if Arrow's data is among
/// the arrays, because that travels as an attachment.
#[pyfunction]
pub(crate) fn pack_item(message: &[u8], arrays: &Bound<'_, PyDict>) -> PyResult<Option<Buffer>> {
    let packed = pack(arrays)?.filter(|packed| memmem::find(&packed.description, ARROW.as_bytes()).is_none());
    Ok(packed.map(|it| Buffer::immutable([message, b"\n", &it.description, b"\n", &it.attachment].concat().into())))
}

/// Copies the arrays of an attachment. Returns `None` unless the last entry of the metadata is their whole description, and has none
/// of Arrow's data, which is never copied.
#[pyfunction]
pub(crate) fn unpack<'py>(
    metadata: &Bound<'py, PyList>,
    attachment: Option<&Buffer>,
) -> PyResult<Option<Bound<'py, PyDict>>> {
    let Some((entry, attachment)) = metadata.iter().next_back().zip(attachment.and_then(Buffer::bytes)) else {
        return Ok(None);
    };
    let (key, text): (Bound<'py, PyBytes>, Bound<'py, PyBytes>) = entry.extract()?;
    let Ok(text) = str::from_utf8(text.as_bytes()) else { return Ok(None) };
    if key.as_bytes() != KEY.as_bytes() || !text.starts_with('[') || text.len() > SMALL || text.contains(ARROW) {
        return Ok(None);
    }

    let parse = PARSE.import(metadata.py(), "ucrpc._arrays._layout", "_parse")?;
    let forms = callback::call(parse, (text,))?.cast_into::<Forms>()?;
    if forms.get().size != attachment.len() as u128 {
        return Ok(None);
    }

    let mut rest = &attachment[..];
    forms.get().filled(metadata.py(), |target| Ok(rest.read_exact(target)?)).map(Some)
}

/// Raises `ValueError` with the reason unless pyarrow may read these bytes. Returns the message of their schema if that has at most
/// `max_schema` bytes, and one message follows it.
#[pyfunction]
pub(crate) fn check_arrow<'py>(stream: &Bound<'py, PyAny>, max_schema: usize) -> PyResult<Option<Bound<'py, PyBytes>>> {
    with_bytes(stream, |bytes| {
        let schema = check_arrow_stream(bytes).map_err(invalid)?.filter(|schema| schema.len() <= max_schema);
        Ok(schema.map(|schema| PyBytes::new(stream.py(), schema)))
    })?
}

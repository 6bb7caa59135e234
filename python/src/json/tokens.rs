//! The items of a stream that is annotated with `str` or `int`, such as a model's tokens. They need no conversion and no check, and
//! the general encoder and decoder would take most of their time. Whatever these functions decline takes the general way.

use pyo3::{
    IntoPyObjectExt, PyTypeInfo,
    prelude::*,
    types::{PyBytes, PyInt, PyString},
};

use super::{
    packed::LONG_TEXT,
    scalars::{exactly, write_integer, write_string},
};
use crate::{lock::lock, unread::Unread};

/// Bytes that hold the JSON of almost any token, so that its buffer need not grow.
const USUAL_TOKEN: usize = 32;

/// The message for an item whose type is exactly `kind`, unless that is a long string.
#[pyfunction]
pub(crate) fn encode_token<'py>(
    item: &Bound<'py, PyAny>,
    kind: &Bound<'py, PyAny>,
) -> PyResult<Option<Bound<'py, PyBytes>>> {
    if !item.get_type().is(kind) {
        return Ok(None);
    }
    let mut text = Vec::with_capacity(USUAL_TOKEN);
    match exactly::<PyString>(item) {
        Some(string) if string.to_str().is_ok_and(|it| it.len() < LONG_TEXT) => write_string(&mut text, string)?,
        None if item.is_exact_instance_of::<PyInt>() => write_integer(&mut text, item)?,
        _ => return Ok(None),
    }
    Ok(Some(PyBytes::new(item.py(), &text)))
}

/// The value of a message that is exactly one short string or integer of this `kind`. White space around a value may be a note.
#[pyfunction]
pub(crate) fn decode_token(item: &Unread, kind: &Bound<'_, PyAny>) -> PyResult<Option<Py<PyAny>>> {
    let py = kind.py();
    let pieces = lock(&item.0);
    let Some(text) = pieces.only_piece().filter(|text| text.len() < LONG_TEXT) else { return Ok(None) };
    match &**text {
        // Only a string without escapes can be borrowed.
        [b'"', inner @ .., b'"'] if kind.is(PyString::type_object(py)) && !inner.contains(&b'\\') => {
            serde_json::from_slice::<&str>(text).ok().map(|it| it.into_py_any(py)).transpose()
        }
        [b'"', .., b'"'] if kind.is(PyString::type_object(py)) => {
            serde_json::from_slice::<String>(text).ok().map(|it| it.into_py_any(py)).transpose()
        }
        [b'0'..=b'9'] | [b'-' | b'0'..=b'9', .., b'0'..=b'9'] if kind.is(PyInt::type_object(py)) => {
            serde_json::from_slice::<i64>(text).ok().map(|it| it.into_py_any(py)).transpose()
        }
        _ => Ok(None),
    }
}

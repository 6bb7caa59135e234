//! The text of strings, numbers and constants in JSON.

use std::{fmt::NumBuffer, io};

use pyo3::{
    prelude::*,
    sync::PyOnceLock,
    types::{PyBool, PyFloat, PyInt, PyString},
};

use super::format::text_start;

/// A float holds every integer that has fewer digits.
const LONG_INTEGER: usize = 16;

static ESCAPE: PyOnceLock<Py<PyAny>> = PyOnceLock::new();

fn write_quoted(text: &mut Vec<u8>, plain: &str) {
    text.push(b'"');
    text.extend_from_slice(plain.as_bytes());
    text.push(b'"');
}

/// Returns true if a string needs no escapes. The loop has no early exit, so that the compiler can use vectors.
fn is_plain(string: &str) -> bool {
    string.bytes().fold(true, |all, byte| all & (byte >= b' ') & (byte != b'"') & (byte != b'\\'))
}

/// Writes a string in UTF-8.
pub(super) fn write_string(text: &mut Vec<u8>, string: &Bound<'_, PyString>) -> PyResult<()> {
    match string.to_str() {
        Ok(plain) if is_plain(plain) => write_quoted(text, plain),
        Ok(other) => serde_json::to_writer(text, other).map_err(io::Error::from)?,
        // Only an escape can stand for a lone surrogate.
        Err(_) => write_ascii_string(text, string)?,
    }
    Ok(())
}

/// Writes a string with escapes for all characters beyond ASCII.
pub(crate) fn write_ascii_string(text: &mut Vec<u8>, string: &Bound<'_, PyString>) -> PyResult<()> {
    match string.to_str() {
        Ok(plain) if plain.is_ascii() && is_plain(plain) => write_quoted(text, plain),
        _ => {
            let escaped = ESCAPE.import(string.py(), "json.encoder", "encode_basestring_ascii")?.call1((string,))?;
            text.extend_from_slice(escaped.extract::<&str>()?.as_bytes());
        }
    }
    Ok(())
}

pub(crate) fn write_integer(text: &mut Vec<u8>, number: &Bound<'_, PyAny>) -> PyResult<()> {
    match number.extract::<i64>() {
        Ok(number) => text.extend_from_slice(number.format_into(&mut NumBuffer::new()).as_bytes()),
        Err(_) => text.extend_from_slice(number.str()?.to_str()?.as_bytes()),
    }
    Ok(())
}

fn write_float(text: &mut Vec<u8>, number: f64) {
    match number {
        f64::INFINITY => text.extend_from_slice(b"Infinity"),
        f64::NEG_INFINITY => text.extend_from_slice(b"-Infinity"),
        // This form is `NaN`, or has a point or an exponent, so that it comes back as a float.
        _ => text.extend_from_slice(zmij::Buffer::new().format(number).as_bytes()),
    }
}

/// Returns false for anything but an exact number, boolean or `None`.
pub(super) fn write_number_or_constant(text: &mut Vec<u8>, value: &Bound<'_, PyAny>) -> PyResult<bool> {
    if value.is_exact_instance_of::<PyInt>() {
        write_integer(text, value)?;
    } else if let Some(number) = exactly::<PyFloat>(value) {
        write_float(text, number.value());
    } else if let Some(flag) = exactly::<PyBool>(value) {
        text.extend_from_slice(if flag.is_true() { b"true" } else { b"false" });
    } else if value.is_none() {
        text.extend_from_slice(b"null");
    } else {
        return Ok(false);
    }
    Ok(true)
}

/// Returns false if a float can hold every integer in a message. Digits in a string may make it return true.
#[pyfunction]
pub(crate) fn has_long_integer(message: &[u8]) -> bool {
    let text = &message[text_start(message)..];
    // Each run of enough digits covers one of the positions that this looks at.
    (LONG_INTEGER - 1..text.len()).step_by(LONG_INTEGER).any(|at| {
        let before = text[..=at].iter().rev().take(LONG_INTEGER + 1).take_while(|byte| byte.is_ascii_digit()).count();
        let start = at + 1 - before;
        let is_long = || text.get(start..start + LONG_INTEGER).is_some_and(|run| run.iter().all(u8::is_ascii_digit));
        (1..=LONG_INTEGER).contains(&before) && !text[..start].ends_with(b".") && is_long()
    })
}

/// Casts to an exact type. A `cast_exact` that fails makes an error, which takes two calls into CPython.
pub(super) fn exactly<'a, 'py, T: pyo3::PyTypeInfo>(value: &'a Bound<'py, PyAny>) -> Option<&'a Bound<'py, T>> {
    value.is_exact_instance_of::<T>().then(|| value.cast_exact().ok()).flatten()
}

/// Ends a list or an object, each of whose members is followed by a comma.
pub(crate) fn close(text: &mut Vec<u8>, bracket: u8) {
    text.pop_if(|last| *last == b',');
    text.push(bracket);
}

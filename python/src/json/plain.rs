//! Copies and compares *plain* values: JSON's scalars, `bytes`, and lists and dictionaries of those, all of exactly these types.
//!
//! No code of the program runs for such a value. `_codec/_arrival.py` treats all others, and those that are nested more deeply.

use pyo3::{
    prelude::*,
    types::{PyBool, PyBytes, PyDict, PyFloat, PyInt, PyList, PyString, PyTuple},
};

use super::scalars::exactly;

/// The callers ask again at each level of a value that is not plain, so this also bounds how often they visit a part.
const MAX_DEPTH: u8 = 4;

fn is_scalar(value: &Bound<'_, PyAny>) -> bool {
    value.is_exact_instance_of::<PyString>()
        || value.is_exact_instance_of::<PyInt>()
        || value.is_exact_instance_of::<PyFloat>()
        || value.is_exact_instance_of::<PyBool>()
        || value.is_exact_instance_of::<PyBytes>()
        || value.is_none()
}

/// Returns true if `value` is plain, and all its keys are strings.
#[pyfunction]
pub(crate) fn is_plain(value: &Bound<'_, PyAny>) -> bool {
    is_plain_within(value, MAX_DEPTH)
}

fn is_plain_within(value: &Bound<'_, PyAny>, depth: u8) -> bool {
    if let Some(list) = exactly::<PyList>(value) {
        depth > 0 && list.iter().all(|item| is_plain_within(&item, depth - 1))
    } else if let Some(dict) = exactly::<PyDict>(value) {
        depth > 0
            && dict.iter().all(|(key, it)| key.is_exact_instance_of::<PyString>() && is_plain_within(&it, depth - 1))
    } else {
        is_scalar(value)
    }
}

/// Copies all lists and dictionaries in a value for which [`is_plain`] holds.
#[pyfunction]
pub(crate) fn copy_plain<'py>(value: Bound<'py, PyAny>) -> PyResult<Bound<'py, PyAny>> {
    if let Some(list) = exactly::<PyList>(&value) {
        let items = list.iter().map(copy_plain).collect::<PyResult<Vec<_>>>()?;
        Ok(PyList::new(value.py(), items)?.into_any())
    } else if let Some(dict) = exactly::<PyDict>(&value) {
        let copy = dict.copy()?;
        for (key, member) in dict.iter().filter(|(_, member)| !is_scalar(member)) {
            copy.set_item(key, copy_plain(member)?)?;
        }
        Ok(copy.into_any())
    } else {
        Ok(value)
    }
}

/// Returns true if both are one object, or plain and equal.
fn are_same(one: &Bound<'_, PyAny>, other: &Bound<'_, PyAny>, depth: u8) -> bool {
    if one.is(other) {
        true
    } else if let Some((one, other)) = exactly::<PyList>(one).zip(exactly::<PyList>(other)) {
        depth > 0 && one.len() == other.len() && one.iter().zip(other).all(|(a, b)| are_same(&a, &b, depth - 1))
    } else if let Some((one, other)) = exactly::<PyDict>(one).zip(exactly::<PyDict>(other)) {
        let mut pairs = one.iter().zip(other);
        depth > 0
            && one.len() == other.len()
            && pairs.all(|(a, b)| are_same(&a.0, &b.0, 0) && are_same(&a.1, &b.1, depth - 1))
    } else {
        is_scalar(one) && is_scalar(other) && one.eq(other).unwrap_or(false)
    }
}

/// Returns true if each of `forms` is a dictionary with exactly `keys`, whose members equal the next of `fields`.
#[pyfunction]
pub(crate) fn are_forms_of(fields: &Bound<'_, PyList>, forms: &Bound<'_, PyList>, keys: &Bound<'_, PyTuple>) -> bool {
    let mut fields = fields.iter();
    let are_equal = forms.iter().all(|form| {
        exactly::<PyDict>(&form).filter(|form| form.len() == keys.len()).is_some_and(|form| {
            form.iter().zip(keys).all(|((key, member), expected)| {
                are_same(&key, &expected, 0) && fields.next().is_some_and(|field| are_same(&field, &member, MAX_DEPTH))
            })
        })
    });
    are_equal && fields.next().is_none()
}

//! The base class of `OnDevice` in `_arrays/_device.py`. It has no buffer, so no code here can touch a device's memory.

use pyo3::prelude::*;

use super::footprint::{Dimension, Elements};

#[pyclass(frozen, subclass, module = "ucrpc._native")]
pub(crate) struct DeviceArray;

#[pymethods]
impl DeviceArray {
    #[new]
    fn new(_tensor: &Bound<'_, PyAny>) -> Self {
        Self
    }
}

/// Where the elements of a [`DeviceArray`] lie. If two address spaces have the same numbers, their calls merely take turns.
pub(super) fn elements_of(array: &Bound<'_, PyAny>) -> PyResult<Elements> {
    let shape: Vec<isize> = array.getattr("shape")?.extract()?;
    let strides: Vec<isize> = array.getattr("strides")?.extract()?;
    Ok(Elements {
        first: array.getattr("address")?.extract::<usize>()?.cast_signed(),
        item_size: array.getattr("itemsize")?.extract()?,
        dimensions: shape.into_iter().zip(strides).map(|(count, stride)| Dimension { count, stride }).collect(),
    })
}

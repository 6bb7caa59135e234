//! The base class of `OnDevice` in `_arrays/_device.py`. It has no buffer, so no code here can touch a device's memory.

use pyo3::prelude::*;

use super::footprint::{Block, Dimension};

#[pyclass(frozen, subclass, module = "ucrpc._native")]
pub(crate) struct DeviceArray;

#[pymethods]
impl DeviceArray {
    #[new]
    fn new(_tensor: &Bound<'_, PyAny>) -> Self {
        Self
    }
}

/// Where its elements lie. `None` if it has none. If two address spaces have the same numbers, their calls merely take turns.
pub(super) fn block_of(array: &Bound<'_, DeviceArray>) -> PyResult<Option<Block>> {
    let shape: Vec<isize> = array.getattr("shape")?.extract()?;
    if shape.contains(&0) {
        return Ok(None);
    }

    let address: usize = array.getattr("address")?.extract()?;
    let strides: Vec<isize> = array.getattr("strides")?.extract()?;
    let dimensions = shape.into_iter().zip(strides).map(|(count, stride)| Dimension { count, stride }).collect();
    Ok(Some(Block::new(address.cast_signed(), array.getattr("itemsize")?.extract()?, dimensions)))
}

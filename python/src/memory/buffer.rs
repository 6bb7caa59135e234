//! Memory of ucrpc that Python's arrays refer to.

use std::{ffi::c_int, ptr::NonNull};

use pyo3::{exceptions::PyMemoryError, ffi, prelude::*};
use ucrpc::{Bytes, MemoryRegion, RegionBuf, SharedBuf};

use super::export::{Export, join};
use crate::errors::{invalid, setup_failed};

/// Arrow's columns need 8 bytes, and its decimals 16.
const ALIGNMENT: usize = 16;

/// Bytes with the buffer protocol. They are writable if they belong to a region, and otherwise never change.
#[pyclass(frozen, module = "ucrpc._native")]
pub(crate) struct Buffer {
    memory: NonNull<[u8]>,
    owner: Owner,
}

#[expect(dead_code, reason = "a region's range only keeps the memory alive")]
enum Owner {
    Immutable(Bytes),
    Region(RegionBuf),
}

// SAFETY: both owners are `Send` and `Sync`, and Rust never follows the pointer.
unsafe impl Send for Buffer {}
// SAFETY: as for `Send`.
unsafe impl Sync for Buffer {}

impl Buffer {
    pub(crate) fn immutable(bytes: Bytes) -> Self {
        Self { memory: NonNull::from(&*bytes), owner: Owner::Immutable(bytes) }
    }

    pub(crate) fn bytes(&self) -> Option<Bytes> {
        match &self.owner {
            Owner::Immutable(bytes) => Some(bytes.clone()),
            Owner::Region(_) => None,
        }
    }

    pub(crate) fn of_attachment(attachment: Bytes) -> Option<Self> {
        (!attachment.is_empty()).then(|| Self::immutable(attachment))
    }
}

#[pymethods]
impl Buffer {
    #[getter]
    fn is_immutable(&self) -> bool {
        matches!(self.owner, Owner::Immutable(_))
    }

    /// Returns immutable memory with the same bytes at a multiple of 16. That costs a copy unless this buffer is such memory.
    fn aligned(this: Bound<'_, Self>) -> PyResult<Bound<'_, Self>> {
        if this.get().is_immutable() && this.get().memory.addr().get().is_multiple_of(ALIGNMENT) {
            return Ok(this);
        }
        Bound::new(this.py(), copy_of(this.py(), vec![this.clone().into_any()])?)
    }

    fn __len__(&self) -> usize {
        self.memory.len()
    }

    /// # Safety
    ///
    /// `view` must be valid for writing.
    unsafe fn __getbuffer__(this: Bound<'_, Self>, view: *mut ffi::Py_buffer, flags: c_int) -> PyResult<()> {
        let memory = this.get().memory;
        let read_only = c_int::from(this.get().is_immutable());
        // SAFETY: the view gets a reference to `this`, whose owner keeps the memory in place.
        let result = unsafe {
            ffi::PyBuffer_FillInfo(
                view,
                this.as_ptr(),
                memory.as_ptr().cast(),
                memory.len().cast_signed(),
                read_only,
                flags,
            )
        };
        if result == 0 { Ok(()) } else { Err(PyErr::fetch(this.py())) }
    }
}

/// Joins buffers in immutable memory, which the transport's pool provides if they are large.
#[pyfunction]
pub(crate) fn copy_of(py: Python<'_>, pieces: Vec<Bound<'_, PyAny>>) -> PyResult<Buffer> {
    join(py, &pieces).map(Buffer::immutable)
}

/// Copies each piece to its offset in `size` bytes of sealed shared memory.
#[pyfunction]
pub(crate) fn freeze(py: Python<'_>, size: usize, pieces: Vec<(usize, Bound<'_, PyAny>)>) -> PyResult<Buffer> {
    let pieces = pieces.iter().map(|(offset, piece)| Ok((*offset, Export::readable(piece)?)));
    let pieces = pieces.collect::<PyResult<Vec<_>>>()?;
    py.detach(move || {
        let mut shared = SharedBuf::new(size).map_err(setup_failed)?;
        for (offset, piece) in &pieces {
            let place = shared.get_mut(*offset..).and_then(|rest| rest.get_mut(..piece.as_ref().len()));
            place.ok_or_else(|| invalid("a piece does not fit into the buffer"))?.copy_from_slice(piece.as_ref());
        }
        shared.freeze().map(Buffer::immutable).map_err(setup_failed)
    })
}

#[pyclass(frozen, module = "ucrpc._native")]
pub(crate) struct Region(MemoryRegion);

#[pymethods]
impl Region {
    #[new]
    fn new(size: usize) -> PyResult<Self> {
        MemoryRegion::new(size).map(Self).map_err(|error| PyMemoryError::new_err(error.to_string()))
    }

    fn alloc(&self, size: usize) -> PyResult<Buffer> {
        let mut range = self.0.try_alloc(size).map_err(|_| {
            let total = self.0.size();
            PyMemoryError::new_err(format!(
                "the region of {total} bytes has no room for {size}: drop some of its arrays, or make a larger one"
            ))
        })?;
        Ok(Buffer { memory: NonNull::from(&mut *range), owner: Owner::Region(range) })
    }
}

//! The memory of Python's objects, through the buffer protocol.

use std::{ffi::c_int, ptr::NonNull};

use pyo3::{ffi, prelude::*};
use ucrpc::{Bytes, RecvBuf, transport::__private::gather::Memory};

use super::{
    footprint::{Dimension, Elements},
    release::{allow_forks, count_released, release},
};

/// Bytes of a copied piece. Several fit into a stream's window and a core's cache, and the pool reuses their buffers.
pub(crate) const PIECE: usize = 512 << 10;

/// A shorter copy keeps the GIL, because getting that back from a computing thread takes 5 ms.
const LONG_COPY: usize = 256 << 10;

/// An export of a buffer. As a Python object, it ends on a thread with the GIL, whichever thread drops it.
#[pyclass(frozen)]
pub(super) struct View(Box<ffi::Py_buffer>);

// SAFETY: the struct is only read until it is released, which happens with the GIL.
unsafe impl Send for View {}
// SAFETY: as for `Send`.
unsafe impl Sync for View {}

impl View {
    fn new(object: &Bound<'_, PyAny>, flags: c_int) -> PyResult<Self> {
        let mut raw = Box::new(ffi::Py_buffer::new());
        // SAFETY: both pointers are valid, and the box keeps the struct in one place, as exporters may expect.
        if unsafe { ffi::PyObject_GetBuffer(object.as_ptr(), &raw mut *raw, flags) } != 0 {
            return Err(PyErr::fetch(object.py()));
        }
        Ok(Self(raw))
    }

    /// Takes an array of any layout.
    pub(super) fn strided(object: &Bound<'_, PyAny>) -> PyResult<Self> {
        Self::new(object, ffi::PyBUF_STRIDES)
    }

    /// Where the elements of a [`Self::strided`] view lie.
    pub(super) fn elements(&self) -> Elements {
        let raw = &*self.0;
        assert!(raw.ndim == 0 || !(raw.shape.is_null() || raw.strides.is_null()), "the view is strided");
        let dimension = |index| {
            // SAFETY: a shape and strides that are not null have a number for each dimension.
            unsafe { Dimension { count: *raw.shape.add(index), stride: *raw.strides.add(index) } }
        };
        let dimensions = (0..raw.ndim.cast_unsigned() as usize).map(dimension).collect();
        Elements { first: raw.buf.addr().cast_signed(), item_size: raw.itemsize, dimensions }
    }

    pub(super) fn is_writable(&self) -> bool {
        self.0.readonly == 0
    }

    /// The bytes of a contiguous view.
    pub(super) fn memory(&self) -> NonNull<[u8]> {
        let start = NonNull::new(self.0.buf.cast()).unwrap_or(NonNull::dangling());
        NonNull::slice_from_raw_parts(start, self.0.len.cast_unsigned())
    }
}

impl Drop for View {
    fn drop(&mut self) {
        allow_forks();
        // SAFETY: `PyObject_GetBuffer` has filled it. Its owner is a Python object or a function that has the GIL.
        unsafe { ffi::PyBuffer_Release(&raw mut *self.0) }
    }
}

/// Lends the contiguous memory of an object to `read`. That is cheaper than an [`Export`], which any thread may drop.
pub(crate) fn with_bytes<T>(object: &Bound<'_, PyAny>, read: impl FnOnce(&[u8]) -> T) -> PyResult<T> {
    let view = View::new(object, ffi::PyBUF_SIMPLE)?;
    // SAFETY: the view keeps these bytes alive until `read` has returned.
    Ok(read(unsafe { view.memory().as_ref() }))
}

/// Like [`with_bytes`], for a new object that nobody else uses yet.
pub(crate) fn with_bytes_mut<T>(object: &Bound<'_, PyAny>, write: impl FnOnce(&mut [u8]) -> T) -> PyResult<T> {
    let view = View::new(object, ffi::PyBUF_WRITABLE)?;
    // SAFETY: the view was taken for writing, and keeps these bytes alive until `write` has returned. Nobody else uses them.
    Ok(write(unsafe { view.memory().as_mut() }))
}

/// Contiguous memory, which Python can neither free nor move while this value lives.
///
/// Nothing can keep Python from using the memory meanwhile. As with `socket.send` and `socket.recv_into`, the program must not.
pub(crate) struct Export {
    start: NonNull<u8>,
    len: usize,
    views: Vec<Py<View>>,
}

// SAFETY: the views keep the memory in place, whichever thread uses it.
unsafe impl Send for Export {}

impl Export {
    fn new(object: &Bound<'_, PyAny>, flags: c_int) -> PyResult<Self> {
        let view = View::new(object, flags)?;
        let memory = view.memory();
        Ok(Self { start: memory.cast(), len: memory.len(), views: vec![Py::new(object.py(), view)?] })
    }

    pub(crate) fn readable(object: &Bound<'_, PyAny>) -> PyResult<Self> {
        Self::new(object, ffi::PyBUF_SIMPLE)
    }

    pub(super) fn memory(&self) -> NonNull<[u8]> {
        NonNull::slice_from_raw_parts(self.start, self.len)
    }
}

impl Drop for Export {
    fn drop(&mut self) {
        self.views.drain(..).for_each(release);
        count_released(self.len);
    }
}

impl AsRef<[u8]> for Export {
    fn as_ref(&self) -> &[u8] {
        // SAFETY: the views keep these bytes alive.
        unsafe { std::slice::from_raw_parts(self.start.as_ptr(), self.len) }
    }
}

/// Its owner must not use two at once that overlap.
pub(crate) struct Writable(pub(super) Export);

impl Writable {
    pub(crate) fn new(object: &Bound<'_, PyAny>) -> PyResult<Self> {
        Export::new(object, ffi::PyBUF_WRITABLE).map(Self)
    }
}

impl AsMut<[u8]> for Writable {
    fn as_mut(&mut self) -> &mut [u8] {
        // SAFETY: the view keeps these bytes alive, and was taken for writing. No other one that is in use overlaps it.
        unsafe { std::slice::from_raw_parts_mut(self.0.start.as_ptr(), self.0.len) }
    }
}

/// The pieces of an attachment, without copies. Neighbours become one piece, which a peer may then read in place.
pub(crate) fn pieces(objects: &[Bound<'_, PyAny>]) -> PyResult<Vec<Bytes>> {
    let mut exports: Vec<Export> = Vec::with_capacity(objects.len());
    for object in objects {
        let mut next = Export::readable(object)?;
        match exports.last_mut() {
            _ if next.len == 0 => {}
            Some(last) if last.as_ref().as_ptr_range().end == next.as_ref().as_ptr() => {
                last.len += std::mem::take(&mut next.len);
                last.views.append(&mut next.views);
            }
            _ => exports.push(next),
        }
    }
    Ok(exports.into_iter().map(Bytes::from_owner).collect())
}

/// Buffers to receive into. Returns `None` if they overlap each other or one of the pieces that are `sent`, as tied weights do.
pub(crate) fn targets(objects: &[Bound<'_, PyAny>], sent: &[Bytes]) -> PyResult<Option<Vec<RecvBuf>>> {
    let exports = objects.iter().map(|object| Export::new(object, ffi::PyBUF_WRITABLE));
    let mut exports = exports.collect::<PyResult<Vec<_>>>()?;
    exports.retain(|export| export.len > 0);
    let slices = exports.iter().map(Export::as_ref).chain(sent.iter().map(Bytes::as_ref));
    let mut ranges: Vec<_> = slices.map(<[u8]>::as_ptr_range).collect();
    ranges.sort_unstable_by_key(|range| range.start);
    let are_apart = ranges.windows(2).all(|pair| pair[0].end <= pair[1].start);
    Ok(are_apart.then(|| exports.into_iter().map(Writable).map(RecvBuf::from_owner).collect()))
}

/// Runs a copy of `len` bytes.
pub(crate) fn copying<T: Send>(py: Python<'_>, len: usize, copy: impl FnOnce() -> T + Send) -> T {
    if len < LONG_COPY { copy() } else { py.detach(copy) }
}

/// Copies the bytes of objects into one buffer.
pub(crate) fn join(py: Python<'_>, objects: &[Bound<'_, PyAny>]) -> PyResult<Bytes> {
    let views = objects.iter().map(|object| View::new(object, ffi::PyBUF_SIMPLE)).collect::<PyResult<Vec<_>>>()?;
    let len = views.iter().map(|view| view.memory().len()).sum();

    Ok(copying(py, len, || {
        let mut joined = Memory::new(len);
        let mut done = 0;
        for view in &views {
            // SAFETY: the views keep these bytes alive until this function returns.
            let source = unsafe { view.memory().as_ref() };
            joined[done..][..source.len()].copy_from_slice(source);
            done += source.len();
        }
        joined.freeze(0)
    }))
}

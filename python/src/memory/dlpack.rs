//! The capsules of DLPack. NumPy reads and makes them too, but not for bfloat16 and the 8-bit floats.
//!
//! Nothing here consumes a capsule, so the tensor lives for as long as its capsule does.

use std::ffi::c_void;

use pyo3::{exceptions::PyBufferError, ffi, prelude::*};

/// The major version whose structs these are.
const MAJOR: u32 = 1;

/// `DLPACK_FLAG_BITMASK_READ_ONLY` and `DLPACK_FLAG_BITMASK_IS_COPIED`. Writing to a copy would not reach the tensor.
const NOT_WRITABLE: u64 = 0b11;

/// `DLTensor`, which is also the beginning of the `DLManagedTensor` that has no version.
#[repr(C)]
struct Tensor {
    data: *mut c_void,
    device: [i32; 2],
    dimensions: i32,
    code: u8,
    bits: u8,
    lanes: u16,
    shape: *const i64,
    strides: *const i64,
    byte_offset: u64,
}

/// `DLManagedTensorVersioned`.
#[repr(C)]
struct Versioned {
    major: u32,
    minor: u32,
    manager: *mut c_void,
    deleter: *mut c_void,
    flags: u64,
    tensor: Tensor,
}

/// The tensor of a capsule, and whether it is writable.
fn open(capsule: &Bound<'_, PyAny>) -> PyResult<(*mut Tensor, bool)> {
    let pointer = |name: &std::ffi::CStr| {
        // SAFETY: any object may be asked, and the pointer is taken only from a capsule of this name.
        unsafe {
            let is_valid = ffi::PyCapsule_IsValid(capsule.as_ptr(), name.as_ptr()) != 0;
            is_valid.then(|| ffi::PyCapsule_GetPointer(capsule.as_ptr(), name.as_ptr()))
        }
    };
    if let Some(tensor) = pointer(c"dltensor") {
        return Ok((tensor.cast(), true));
    }
    let versioned = pointer(c"dltensor_versioned").map(<*mut c_void>::cast::<Versioned>);
    // SAFETY: the name promises this struct. Every version begins with its number, and the rest is read only for ours.
    unsafe {
        match versioned {
            Some(it) if (*it).major == MAJOR => Ok((&raw mut (*it).tensor, (*it).flags & NOT_WRITABLE == 0)),
            _ => Err(PyBufferError::new_err("__dlpack__ has not returned a capsule of DLPack 0 or 1")),
        }
    }
}

/// The address, the type (code, bits and lanes), the shape, the strides in elements, and whether the memory is writable.
type Description = (usize, (u8, u8, u16), Vec<i64>, Option<Vec<i64>>, bool);

#[pyfunction]
pub(crate) fn describe_tensor(capsule: &Bound<'_, PyAny>) -> PyResult<Description> {
    let (tensor, is_writable) = open(capsule)?;
    // SAFETY: the capsule keeps the tensor alive.
    let tensor = unsafe { &*tensor };
    let dimensions = usize::try_from(tensor.dimensions).unwrap_or(0);
    let list = |numbers: *const i64| {
        // SAFETY: DLPack's shape and strides have one number for each dimension, unless they are null.
        (!numbers.is_null()).then(|| unsafe { std::slice::from_raw_parts(numbers, dimensions) }.to_vec())
    };
    let address = tensor.data.expose_provenance() + tensor.byte_offset as usize;
    let kind = (tensor.code, tensor.bits, tensor.lanes);
    Ok((address, kind, list(tensor.shape).unwrap_or_default(), list(tensor.strides), is_writable))
}

/// Gives the elements of a new capsule another type of the same size.
#[pyfunction]
pub(crate) fn relabel_tensor(capsule: &Bound<'_, PyAny>, code: u8) -> PyResult<()> {
    let (tensor, _) = open(capsule)?;
    // SAFETY: the capsule keeps the tensor alive, and nobody has consumed it.
    unsafe { (*tensor).code = code };
    Ok(())
}

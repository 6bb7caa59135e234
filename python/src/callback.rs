//! Calls from Rust into code that is written in Python.
//!
//! Such code may release the GIL. Before 3.14, CPython ends a daemon thread with `pthread_exit` if it asks for the GIL while the
//! interpreter shuts down. That unwinds our frames, whose destructors would free objects without the GIL. So the thread is parked
//! in the innermost frame, as CPython 3.14 and `Python::detach` park it.

use std::{hint::black_box, mem, thread};

use pyo3::{BoundObject, ffi, prelude::*, types::PyTuple};

type CallObject = unsafe extern "C-unwind" fn(*mut ffi::PyObject, *mut ffi::PyObject) -> *mut ffi::PyObject;

struct ParkOnUnwind;

impl Drop for ParkOnUnwind {
    fn drop(&mut self) {
        loop {
            thread::park();
        }
    }
}

/// Returns `function(*arguments)`.
pub(crate) fn call<'py>(
    function: &Bound<'py, PyAny>,
    arguments: impl IntoPyObject<'py, Target = PyTuple>,
) -> PyResult<Bound<'py, PyAny>> {
    let py = function.py();
    let arguments = arguments.into_pyobject(py).map_err(Into::<PyErr>::into)?.into_bound();

    // PyO3 declares that the function never unwinds. An optimizer that recognized it would remove the guard.
    let address = black_box(ffi::PyObject_CallObject as *const ());
    // SAFETY: The signature is the function's own, and "C-unwind" has the calling convention of "C".
    let call_object = unsafe { mem::transmute::<*const (), CallObject>(address) };

    let guard = ParkOnUnwind;
    // SAFETY: This thread has the GIL, both objects are alive, and the second is a tuple.
    let result = unsafe { call_object(function.as_ptr(), arguments.as_ptr()) };
    mem::forget(guard);

    // SAFETY: The result is a new reference, or null with an exception set.
    unsafe { Bound::from_owned_ptr_or_err(py, result) }
}

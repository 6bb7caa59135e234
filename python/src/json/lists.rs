//! Loops over long lists of scalars, such as tokens.
//!
//! In the stable ABI, PyO3's iterator makes four calls into CPython for each item. These loops borrow the items, which takes one.
//! They hold the list's lock meanwhile, because `PYTHON_GIL=0` overrides the module's request for the GIL. In a build of Python that
//! always has the GIL, that lock costs nothing.

use std::fmt::NumBuffer;

use pyo3::{
    ffi,
    prelude::*,
    sync::critical_section::with_critical_section,
    types::{PyFloat, PyInt, PyList, PyType},
};

/// The items at the start of a list that have exactly this type.
///
/// # Safety
///
/// While the iterator or one of its items is in use, the thread must stay attached and in the list's critical section, and must run no
/// code of Python.
unsafe fn leading(list: &Bound<'_, PyList>, kind: &Bound<'_, PyType>) -> impl Iterator<Item = *mut ffi::PyObject> {
    (0..list.len()).map_while(move |index| {
        // SAFETY: by contract the list does not change, so it has this item and keeps it alive.
        unsafe {
            let item = ffi::PyList_GetItem(list.as_ptr(), index.cast_signed());
            (ffi::Py_TYPE(item) == kind.as_type_ptr()).then_some(item)
        }
    })
}

/// Returns true if `value` is `depth` levels of lists, whose innermost items all have exactly the type `kind`.
#[pyfunction]
pub(crate) fn is_list_of(value: &Bound<'_, PyAny>, kind: &Bound<'_, PyType>, depth: u8) -> bool {
    let Ok(list) = value.cast_exact::<PyList>() else { return false };
    if depth > 1 {
        return list.iter().all(|item| is_list_of(&item, kind, depth - 1));
    }
    // SAFETY: counting runs no code of Python, and ends within the critical section.
    with_critical_section(list, || unsafe { leading(list, kind) }.count() == list.len())
}

/// Writes the integers of 64 bits at the start of a list, with commas between them. Returns their number.
pub(super) fn write_integers(text: &mut Vec<u8>, list: &Bound<'_, PyList>) -> usize {
    let kind = list.py().get_type::<PyInt>();
    with_critical_section(list, || {
        let mut written = 0;

        // SAFETY: reading an exact `int` runs no code of Python, and the loop ends within the critical section.
        for item in unsafe { leading(list, &kind) } {
            let mut overflow = 0;
            // SAFETY: the item is a live `int`, for which this raises nothing.
            let number = unsafe { ffi::PyLong_AsLongLongAndOverflow(item, &raw mut overflow) };
            if overflow != 0 {
                break;
            }

            if written > 0 {
                text.push(b',');
            }
            write_digits(text, number);
            written += 1;
        }
        written
    })
}

/// Appends the bytes of each float of a list. Returns false if it has stopped at an item of another type.
pub(super) fn pack_floats(data: &mut Vec<u8>, list: &Bound<'_, PyList>) -> bool {
    pack(data, list, &list.py().get_type::<PyFloat>(), |item| {
        // SAFETY: `pack` passes a live `float`, for which this raises nothing and runs no code of Python.
        Some(unsafe { ffi::PyFloat_AsDouble(item) }.to_le_bytes())
    })
}

/// Appends the bytes of each integer of a list. Returns false if it has stopped at an item that is no integer of 32 bits.
pub(super) fn pack_integers(data: &mut Vec<u8>, list: &Bound<'_, PyList>) -> bool {
    pack(data, list, &list.py().get_type::<PyInt>(), |item| {
        let mut overflow = 0;
        // SAFETY: `pack` passes a live `int`, for which this raises nothing and runs no code of Python.
        let number = unsafe { ffi::PyLong_AsLongLongAndOverflow(item, &raw mut overflow) };
        i32::try_from(number).ok().filter(|_| overflow == 0).map(i32::to_le_bytes)
    })
}

/// `bytes_of` gets the items that have exactly the type `kind`, and must run no code of Python.
fn pack<const N: usize>(
    data: &mut Vec<u8>,
    list: &Bound<'_, PyList>,
    kind: &Bound<'_, PyType>,
    bytes_of: impl Fn(*mut ffi::PyObject) -> Option<[u8; N]>,
) -> bool {
    with_critical_section(list, || {
        let end = data.len() + N * list.len();
        data.reserve(N * list.len());
        // SAFETY: both callers pass a function that only reads a number, and the loop ends within the critical section.
        for bytes in unsafe { leading(list, kind) }.map_while(bytes_of) {
            data.extend_from_slice(&bytes);
        }
        data.len() == end
    })
}

fn write_digits(text: &mut Vec<u8>, number: i64) {
    if !(1..100_000_000).contains(&number) {
        return text.extend_from_slice(number.format_into(&mut NumBuffer::new()).as_bytes());
    }

    // Eight digits fit into a word, and storing that needs no call of `memcpy`.
    let mut rest = number as u32;
    let mut digits = 0_u64;
    let mut end = text.len();
    while rest > 0 {
        digits = (digits << 8) | u64::from(b'0' + (rest % 10) as u8);
        rest /= 10;
        end += 1;
    }
    text.extend_from_slice(&digits.to_le_bytes());
    text.truncate(end);
}

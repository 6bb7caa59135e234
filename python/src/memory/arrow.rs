//! Reads a batch that pyarrow has exported through Arrow's C data interface.
//!
//! That interface does not give the sizes of buffers. They follow from an array's type and length, as for all its consumers.

use std::{
    ffi::{CStr, c_char, c_void},
    slice,
};

use pyo3::{exceptions::PyTypeError, ffi, prelude::*};

use crate::arrow::{
    column::{Column, Dictionary, Layout, VIEW},
    numbers::number_at,
};

/// `ARROW_FLAG_DICTIONARY_ORDERED`.
const ORDERED: i64 = 1;

/// `ARROW_FLAG_NULLABLE`.
const NULLABLE: i64 = 2;

/// `ArrowSchema`, without the members at its end that only its producer uses.
#[repr(C)]
struct Schema {
    format: *const c_char,
    name: *const c_char,
    metadata: *const c_char,
    flags: i64,
    child_count: i64,
    children: *const *const Self,
    dictionary: *const Self,
}

/// `ArrowArray`, without the members at its end that only its producer uses.
#[repr(C)]
struct Array {
    len: i64,
    null_count: i64,
    offset: i64,
    buffer_count: i64,
    child_count: i64,
    buffers: *const *const u8,
    children: *const *const Self,
    dictionary: *const Self,
}

/// The capsules of a batch. They keep its memory alive, and nobody else has them.
pub(crate) struct Exported<'py> {
    schema: Bound<'py, PyAny>,
    array: Bound<'py, PyAny>,
}

impl<'py> Exported<'py> {
    /// The methods' names are not interned, because `_fork.py` could not fill their cells without pyarrow.
    pub(crate) fn new(batch: &Bound<'py, PyAny>) -> PyResult<Self> {
        // The buffers of a batch from a damaged file can be shorter than its lengths and last offsets say. This check reads no rows.
        batch.call_method0("validate")?;
        let (schema, array) = batch.call_method0("__arrow_c_array__")?.extract()?;
        Ok(Self { schema, array })
    }

    /// The batch as a struct, whose children are its columns.
    pub(crate) fn root(&self) -> PyResult<Column<'_>> {
        let (schema, array) = (content(&self.schema, c"arrow_schema")?, content(&self.array, c"arrow_array")?);
        // SAFETY: the capsules' names promise these structs, which stay valid for as long as `self` holds the capsules.
        // `new` has validated the sizes of their buffers.
        unsafe { column(&*schema.cast(), &*array.cast(), &mut 0) }
    }
}

fn content(capsule: &Bound<'_, PyAny>, name: &CStr) -> PyResult<*mut c_void> {
    // SAFETY: any object may be asked. The result is null unless it is a capsule of this name.
    let pointer = unsafe { ffi::PyCapsule_GetPointer(capsule.as_ptr(), name.as_ptr()) };
    if pointer.is_null() { Err(PyErr::fetch(capsule.py())) } else { Ok(pointer) }
}

/// # Safety
///
/// `start` must be null, or point to `len` items that live for `'a`.
unsafe fn items<'a, T>(start: *const T, len: usize) -> &'a [T] {
    // SAFETY: the caller has promised this.
    if start.is_null() { &[] } else { unsafe { slice::from_raw_parts(start, len) } }
}

/// `dictionaries` counts those before this column. The IPC format numbers them in that order, and each before those inside it.
///
/// # Safety
///
/// Both structs must follow the C data interface, and describe one array.
unsafe fn column<'a>(schema: &'a Schema, array: &'a Array, dictionaries: &mut usize) -> PyResult<Column<'a>> {
    // SAFETY: the format is a C string, and these lists have the lengths that stand beside them.
    let (format, pointers, fields, children) = unsafe {
        (
            CStr::from_ptr(schema.format).to_string_lossy(),
            items(array.buffers, array.buffer_count.try_into()?),
            items(schema.children, schema.child_count.try_into()?),
            items(array.children, array.child_count.try_into()?),
        )
    };
    let format = &*format;
    let layout =
        Layout::of(format).ok_or_else(|| PyTypeError::new_err(format!("Arrow's type {format:?} is not supported")))?;
    let (offset, len): (usize, usize) = (array.offset.try_into()?, array.len.try_into()?);
    let end = offset + len;

    // SAFETY: each use below passes the size that the interface defines for that buffer of this layout.
    let buffer = |at: usize, size: usize| unsafe { items(pointers[at], if len == 0 { 0 } else { size }) };
    let buffers = match layout {
        Layout::Null | Layout::Struct | Layout::FixedList(_) | Layout::RunEnds => Vec::new(),
        Layout::Bits => vec![buffer(1, end.div_ceil(8))],
        Layout::Fixed(width) => vec![buffer(1, end * width)],
        Layout::List(width) => vec![buffer(1, (end + 1) * width)],
        Layout::ListView(width) => vec![buffer(1, end * width), buffer(2, end * width)],
        // A union has no bitmap, but pyarrow 25 and older keep a place for one if it is the storage of an extension type.
        Layout::Sparse(_) => vec![buffer(pointers.len() - 1, end)],
        Layout::Dense(_) => vec![buffer(pointers.len() - 2, end), buffer(pointers.len() - 1, end * size_of::<i32>())],
        Layout::Text(width) => {
            let offsets = buffer(1, (end + 1) * width);
            vec![offsets, buffer(2, number_at(offsets, width, end).unwrap_or(0))]
        }
        Layout::Views => {
            // The buffers with text follow the bitmap and the views, and the last one has their sizes.
            let last = pointers.len() - 1;
            let sizes = buffer(last, (last - 2) * size_of::<i64>());
            let text = (2..last).map(|at| buffer(at, number_at(sizes, size_of::<i64>(), at - 2).unwrap_or(0)));
            [buffer(1, end * VIEW)].into_iter().chain(text).collect()
        }
    };
    let has_nulls = layout.has_bitmap() && array.null_count != 0 && len > 0 && !pointers[0].is_null();

    let is_ordered = schema.flags & ORDERED != 0;
    // SAFETY: a dictionary's pointers are null or valid, and those of the children are valid. Each pair describes one array.
    let (dictionary, children) = unsafe {
        let dictionary = schema.dictionary.as_ref().zip(array.dictionary.as_ref()).map(|(schema, array)| {
            let id = *dictionaries;
            *dictionaries += 1;
            let has_signed_indices = matches!(format, "c" | "s" | "i" | "l");
            let values = column(schema, array, dictionaries);
            values.map(|values| Box::new(Dictionary { id, has_signed_indices, is_ordered, values }))
        });
        let children = fields.iter().zip(children).map(|(field, child)| column(&**field, &**child, dictionaries));
        (dictionary.transpose()?, children.collect::<PyResult<_>>()?)
    };
    let validity = has_nulls.then(|| buffer(0, end.div_ceil(8)));
    let is_nullable = schema.flags & NULLABLE != 0;
    Ok(Column { layout, is_nullable, offset, len, validity, buffers, children, dictionary })
}

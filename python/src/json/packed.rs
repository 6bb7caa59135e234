//! Values that travel in binary form before the JSON of their message, because their text would take several times as long.

use std::{hint::black_box, io::Write, ops::Range};

use pyo3::{
    IntoPyObjectExt,
    prelude::*,
    types::{PyBytes, PyFloat, PyInt, PyList, PyString},
};

use super::{
    format::{BYTES, HEADER, START, text_start},
    lists,
    scalars::exactly,
};
use crate::errors::invalid;

/// A list with fewer items is not packed, because the reference would cost much of what that saves.
const LONG_LIST: usize = 64;

/// Strings are packed from this many bytes on, and `bytes` below it. Longer `bytes` are arrays, which `into` can receive.
pub(super) const LONG_TEXT: usize = 4096;

/// The packed values of a message that is being written.
#[derive(Default)]
pub(super) struct Packer<'py> {
    data: Vec<u8>,
    /// The long strings, each with the offset in `data` at which it belongs. They are copied only once, into the message.
    strings: Vec<(usize, Bound<'py, PyString>)>,
    /// The number of bytes in `data` and `strings`.
    len: usize,
    is_used: bool,
}

impl<'py> Packer<'py> {
    /// Packs a value and writes its reference to `text`. Returns false, and changes nothing, if the value has no packed form.
    pub(super) fn pack(&mut self, value: &Bound<'py, PyAny>, text: &mut Vec<u8>) -> PyResult<bool> {
        let offset = self.data.len();
        let (kind, len) = if let Some(string) = exactly::<PyString>(value) {
            let Some(long) = string.to_str().ok().filter(|it| it.len() >= LONG_TEXT) else { return Ok(false) };
            self.strings.push((offset, string.clone()));
            ("str", long.len())
        } else if let Some(kind) = append(&mut self.data, value) {
            (kind, self.data.len() - offset)
        } else {
            self.data.truncate(offset);
            return Ok(false);
        };

        write!(text, "{{\"{BYTES}\":[\"{kind}\",{},{}]}}", self.len, self.len + len)?;
        self.len += len;
        self.is_used = true;
        Ok(true)
    }

    /// The whole message, or `None` if nothing was packed.
    pub(super) fn finish(&self, py: Python<'py>, text: &[u8]) -> PyResult<Option<Bound<'py, PyBytes>>> {
        if !self.is_used {
            return Ok(None);
        }

        keep_freed_memory(self.len);
        let len = (self.len as u64).to_le_bytes();
        let mut parts = vec![&[START][..], &len];
        let mut done = 0;
        for (offset, string) in &self.strings {
            parts.extend([&self.data[done..*offset], string.to_str()?.as_bytes()]);
            done = *offset;
        }
        parts.extend([&self.data[done..], text]);
        join(py, &parts).map(Some)
    }
}

/// Keeps glibc from returning the copies of a message of `len` bytes to the kernel after each call, whose page faults took half of a
/// server's time. glibc keeps twice as much free memory as the largest block that was freed, for blocks below 32 MiB.
fn keep_freed_memory(len: usize) {
    if (128 << 10..4 << 20).contains(&len) {
        drop(black_box(Vec::<u8>::with_capacity(4 * len)));
    }
}

/// Appends a long list or short `bytes`, and returns the name of that form. Without one, it may have appended a part of the value.
fn append(data: &mut Vec<u8>, value: &Bound<'_, PyAny>) -> Option<&'static str> {
    let Some(list) = exactly::<PyList>(value) else {
        data.extend_from_slice(short_bytes(value)?);
        return Some("bytes");
    };

    let first = (list.len() >= LONG_LIST).then(|| list.get_item(0).ok())??;
    if first.is_exact_instance_of::<PyFloat>() {
        lists::pack_floats(data, list).then_some("list[float]")
    } else if first.is_exact_instance_of::<PyInt>() {
        lists::pack_integers(data, list).then_some("list[int]")
    } else if first.is_exact_instance_of::<PyString>() {
        list.iter().try_for_each(|item| append_item(data, utf8(&item)?)).and(Some("list[str]"))
    } else {
        list.iter().try_for_each(|item| append_item(data, short_bytes(&item)?)).and(Some("list[bytes]"))
    }
}

pub(super) fn join<'py>(py: Python<'py>, parts: &[&[u8]]) -> PyResult<Bound<'py, PyBytes>> {
    PyBytes::new_with(py, parts.iter().map(|part| part.len()).sum(), |mut message| {
        Ok(parts.iter().try_for_each(|part| message.write_all(part))?)
    })
}

/// `None` for other types, and for a string with a lone surrogate.
fn utf8<'a>(value: &'a Bound<'_, PyAny>) -> Option<&'a [u8]> {
    exactly::<PyString>(value)?.to_str().ok().map(str::as_bytes)
}

fn short_bytes<'a>(value: &'a Bound<'_, PyAny>) -> Option<&'a [u8]> {
    Some(exactly::<PyBytes>(value)?.as_bytes()).filter(|bytes| bytes.len() < LONG_TEXT)
}

fn append_item(data: &mut Vec<u8>, item: &[u8]) -> Option<()> {
    data.extend_from_slice(&u32::try_from(item.len()).ok()?.to_le_bytes());
    data.extend_from_slice(item);
    Some(())
}

/// The packed values of a message that has arrived.
pub(super) struct Unpacker<'a> {
    data: &'a [u8],
    /// All references together may cover as many bytes as there are, so that a short message cannot fill the memory.
    budget: usize,
}

impl<'a> Unpacker<'a> {
    pub(super) fn new(message: &'a [u8]) -> Self {
        let data = message.get(HEADER..text_start(message)).unwrap_or_default();
        Self { data, budget: data.len() }
    }

    /// Makes the value that a reference stands for. Raises `ValueError` for a mistake of the peer.
    pub(super) fn unpack<'py>(&mut self, reference: &Bound<'py, PyList>) -> PyResult<Bound<'py, PyAny>> {
        let py = reference.py();
        let parts: Option<(Bound<'py, PyString>, usize, usize)> = reference.to_tuple().extract().ok();
        let (kind, start, end) = parts.ok_or_else(|| invalid("a reference to a packed value is malformed"))?;
        let data = self.take(start..end).ok_or_else(|| invalid("it refers to more packed bytes than it has"))?;

        let string = |data| PyString::from_bytes(py, data).map(Bound::into_any);
        let bytes = |data| Ok(PyBytes::new(py, data).into_any());
        match kind.to_str()? {
            "str" => string(data),
            "bytes" => bytes(data),
            "list[str]" => items(data, string)?.into_bound_py_any(py),
            "list[bytes]" => items(data, bytes)?.into_bound_py_any(py),
            "list[float]" => Ok(PyList::new(py, numbers(data)?.map(f64::from_le_bytes))?.into_any()),
            "list[int]" => Ok(PyList::new(py, numbers(data)?.map(i32::from_le_bytes))?.into_any()),
            _ => Err(invalid("a packed value has an unknown form: upgrade ucrpc")),
        }
    }

    fn take(&mut self, range: Range<usize>) -> Option<&'a [u8]> {
        let data = self.data.get(range)?;
        self.budget = self.budget.checked_sub(data.len())?;
        Some(data)
    }
}

fn cut_list() -> PyErr {
    invalid("a packed list ends within an item")
}

fn numbers<const N: usize>(data: &[u8]) -> PyResult<impl ExactSizeIterator<Item = [u8; N]>> {
    let (whole, []) = data.as_chunks() else { return Err(cut_list()) };
    Ok(whole.iter().copied())
}

fn items<'a, T>(mut data: &'a [u8], make: impl Fn(&'a [u8]) -> PyResult<T>) -> PyResult<Vec<T>> {
    let mut items = Vec::new();
    while !data.is_empty() {
        let (len, rest) = data.split_first_chunk().ok_or_else(cut_list)?;
        let item;
        (item, data) = rest.split_at_checked(u32::from_le_bytes(*len) as usize).ok_or_else(cut_list)?;
        items.push(make(item)?);
    }
    Ok(items)
}

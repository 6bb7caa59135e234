//! Finds the keys that a tab follows in JSON which has been parsed already. Parsers skip that tab as white space.

use std::collections::HashMap;

use memchr::{memchr2, memmem};
use pyo3::{
    prelude::*,
    types::{PyBytes, PyDict, PyList, PyString},
};

use super::{format::text_start, scalars::exactly};
use crate::callback;

/// The end of a marked key. No string of JSON has a bare tab, so this occurs only there.
const MARK: &[u8] = b"\"\t:";

/// A list or an object whose end the scan has not reached.
#[derive(Default)]
struct Open<'a> {
    /// The number of commas so far.
    index: usize,
    /// The last key, with its quotes.
    key: &'a [u8],
}

struct Scan<'a, 'py> {
    open: Vec<Open<'a>>,
    /// The parsed values of the outer entries of `open`. They are looked up only when a mark needs them.
    values: Vec<Option<Bound<'py, PyAny>>>,
    keys: HashMap<&'a [u8], Bound<'py, PyAny>>,
    parse: Bound<'py, PyAny>,
    found: Bound<'py, PyDict>,
}

impl<'a, 'py> Scan<'a, 'py> {
    fn key(&mut self, quoted: &'a [u8]) -> PyResult<Bound<'py, PyAny>> {
        if let Some(key) = self.keys.get(quoted) {
            return Ok(key.clone());
        }
        let py = self.parse.py();
        let key = match quoted {
            [b'"', plain @ .., b'"'] if !plain.contains(&b'\\') => PyString::from_bytes(py, plain)?.into_any(),
            _ => callback::call(&self.parse, (PyBytes::new(py, quoted),))?,
        };
        self.keys.insert(quoted, key.clone());
        Ok(key)
    }

    /// The member of `container` that the scan is in. It is missing if the caller has kept only a part of the value.
    fn member(&mut self, container: &Bound<'py, PyAny>, depth: usize) -> PyResult<Option<Bound<'py, PyAny>>> {
        let Open { index, key } = self.open[depth];
        match exactly::<PyDict>(container) {
            Some(members) if !key.is_empty() => members.get_item(self.key(key)?),
            _ => Ok(exactly::<PyList>(container).and_then(|items| items.get_item(index).ok())),
        }
    }

    /// Notes that `quoted` is a marked key of the innermost open object.
    fn note(&mut self, quoted: &'a [u8]) -> PyResult<()> {
        while let depth = self.values.len() - 1
            && depth + 1 < self.open.len()
        {
            let member = self.values[depth].clone().map(|container| self.member(&container, depth)).transpose()?;
            self.values.push(member.flatten());
        }

        let innermost = self.values.last().and_then(|value| exactly::<PyDict>(value.as_ref()?));
        let Some(address) = innermost.map(|members| members.as_ptr().addr()) else { return Ok(()) };
        let name = self.key(quoted)?;
        match self.found.get_item(address)? {
            Some(names) => names.cast::<PyList>()?.append(name),
            None => self.found.set_item(address, [name]),
        }
    }

    fn run(&mut self, text: &'a [u8]) -> PyResult<()> {
        let mut at = 0;
        while let Some(byte) = text.get(at) {
            match (byte, self.open.last_mut()) {
                (b'"', Some(open)) => {
                    let end = closing_quote(text, at + 1);
                    // Any string may pass for the last key, because a container follows only its own key.
                    open.key = text.get(at..=end).unwrap_or_default();
                    if text[end..].starts_with(MARK) {
                        self.note(&text[at..=end])?;
                    }
                    at = end;
                }
                (b'"', None) => break,
                (b',', Some(open)) => open.index += 1,
                (b'[' | b'{', _) => self.open.push(Open::default()),
                (b']' | b'}', _) => {
                    self.open.pop();
                    self.values.truncate(self.open.len().max(1));
                }
                _ => {}
            }
            at += 1;
        }
        Ok(())
    }
}

/// The position of the quote that ends the string whose content begins at `at`, or else the length of `text`.
fn closing_quote(text: &[u8], mut at: usize) -> usize {
    while let Some(found) = text.get(at..).and_then(|rest| memchr2(b'"', b'\\', rest)) {
        if text[at + found] == b'"' {
            return at + found;
        }
        at += found + 2;
    }
    text.len()
}

/// The marked keys of a message, by the addresses of their dictionaries in `plain`, which is the message's value.
///
/// `parse` reads the keys that have escapes.
#[pyfunction]
pub(crate) fn find_marks<'py>(
    message: &[u8],
    plain: Bound<'py, PyAny>,
    parse: Bound<'py, PyAny>,
) -> PyResult<Bound<'py, PyDict>> {
    let text = &message[text_start(message)..];
    let found = PyDict::new(plain.py());
    let mut scan = Scan { open: Vec::new(), values: vec![Some(plain)], keys: HashMap::new(), parse, found };
    if memmem::find(text, MARK).is_some() {
        scan.run(text)?;
    }
    Ok(scan.found)
}

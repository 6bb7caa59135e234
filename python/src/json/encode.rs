//! Writes a value as JSON, and collects its arrays in the same pass.
//!
//! Python's encoder takes longer than a small call, and msgspec's writes `null` for infinities.

use std::{
    collections::{BTreeMap, HashSet},
    fmt::NumBuffer,
    io::Write,
    iter::Skip,
};

use pyo3::{
    prelude::*,
    sync::PyOnceLock,
    types::{
        PyBool, PyByteArray, PyBytes, PyDict, PyFloat, PyInt, PyList, PySet, PyString, PyTuple,
        iter::{BoundListIterator, BoundTupleIterator},
    },
};

use super::{
    lists,
    references::{ARRAY, BYTES},
};
use crate::{callback, errors::invalid, memory::device::DeviceArray};

/// The encoder looks for a cycle at this depth, and whenever the depth has doubled.
const FIRST_CHECK: usize = 64;

/// How often `simplify` may replace one value.
const MAX_REPLACEMENTS: usize = 8;

static NDARRAY: PyOnceLock<Py<PyAny>> = PyOnceLock::new();
static TO_ARRAY: PyOnceLock<Py<PyAny>> = PyOnceLock::new();
static ESCAPE: PyOnceLock<Py<PyAny>> = PyOnceLock::new();

pub(crate) fn write_string(text: &mut Vec<u8>, string: &Bound<'_, PyString>) -> PyResult<()> {
    let is_plain = |byte: u8| matches!(byte, b' '..=b'~') && byte != b'"' && byte != b'\\';
    if let Ok(plain) = string.to_str()
        && plain.bytes().all(is_plain)
    {
        text.push(b'"');
        text.extend_from_slice(plain.as_bytes());
        text.push(b'"');
        return Ok(());
    }

    let escaped = ESCAPE.import(string.py(), "json.encoder", "encode_basestring_ascii")?.call1((string,))?;
    text.extend_from_slice(escaped.extract::<&str>()?.as_bytes());
    Ok(())
}

pub(crate) fn write_integer(text: &mut Vec<u8>, number: &Bound<'_, PyAny>) -> PyResult<()> {
    match number.extract::<i64>() {
        Ok(number) => text.extend_from_slice(number.format_into(&mut NumBuffer::new()).as_bytes()),
        Err(_) => text.extend_from_slice(number.str()?.to_str()?.as_bytes()),
    }
    Ok(())
}

/// The exception for a value that would arrive as another.
fn refusal(py: Python<'_>, reason: &str) -> PyResult<PyErr> {
    Ok(PyErr::from_type(py.import("ucrpc._layout")?.getattr("Malformed")?.cast_into()?, reason.to_owned()))
}

/// Ends a list or an object, each of whose members is followed by a comma.
pub(crate) fn close(text: &mut Vec<u8>, bracket: u8) {
    text.pop_if(|last| *last == b',');
    text.push(bracket);
}

/// Returns false for anything but an exact string, number, boolean or `None`.
fn write_scalar(text: &mut Vec<u8>, value: &Bound<'_, PyAny>) -> PyResult<bool> {
    if value.is_exact_instance_of::<PyInt>() {
        write_integer(text, value)?;
    } else if let Ok(string) = value.cast_exact::<PyString>() {
        write_string(text, string)?;
    } else if let Ok(number) = value.cast_exact::<PyFloat>() {
        match number.value() {
            f64::INFINITY => text.extend_from_slice(b"Infinity"),
            f64::NEG_INFINITY => text.extend_from_slice(b"-Infinity"),
            // This form has a point or an exponent, so that it comes back as a float.
            number => write!(text, "{number:?}")?,
        }
    } else if let Ok(flag) = value.cast_exact::<PyBool>() {
        write!(text, "{}", flag.is_true())?;
    } else if value.is_none() {
        text.extend_from_slice(b"null");
    } else {
        return Ok(false);
    }
    Ok(true)
}

/// What is left of a container.
enum Rest<'py> {
    /// The number of entries in `Encoder::members` that belong to outer dictionaries.
    Dict(usize),
    List(Skip<BoundListIterator<'py>>),
    Tuple(BoundTupleIterator<'py>),
}

struct Encoder<'py> {
    /// The containers that are being written, each with the program's object that it stands for. Recursion would limit their depth.
    open: Vec<(Rest<'py>, Bound<'py, PyAny>)>,
    /// The unwritten members of all open dictionaries, with the next one last. Other threads may change a dictionary meanwhile.
    members: Vec<(Bound<'py, PyAny>, Bound<'py, PyAny>)>,
    check_at: usize,
    text: Vec<u8>,
    arrays: Bound<'py, PyDict>,
    /// The message, if that is a dictionary.
    top: Option<Bound<'py, PyDict>>,
    /// The keys of `top` by the addresses of their values. It is filled for the first array.
    names: BTreeMap<usize, Bound<'py, PyString>>,
    simplify: Bound<'py, PyAny>,
    key_text: Bound<'py, PyAny>,
}

impl<'py> Encoder<'py> {
    fn write(&mut self, value: &Bound<'py, PyAny>) -> PyResult<()> {
        self.begin(value, value, 0)?;

        while let Some((rest, _)) = self.open.last_mut() {
            let (next, bracket) = match rest {
                Rest::Dict(outer) if self.members.len() == *outer => (None, b'}'),
                Rest::Dict(_) => (self.members.pop().map(|(key, member)| (Some(key), member)), b'}'),
                Rest::List(items) => (items.next().map(|item| (None, item)), b']'),
                Rest::Tuple(items) => (items.next().map(|item| (None, item)), b']'),
            };
            let Some((key, member)) = next else {
                self.text.push(bracket);
                self.open.pop();
                continue;
            };

            if !matches!(self.text.last(), Some(b'[' | b'{')) {
                self.text.push(b',');
            }
            if let Some(key) = key {
                self.write_key(key.cast()?)?;
            }
            self.begin(&member, &member, 0)?;
        }
        Ok(())
    }

    /// Writes a value, or the start of a container. `origin` is the program's own object, which was `replaced` so often to get it.
    fn begin(&mut self, value: &Bound<'py, PyAny>, origin: &Bound<'py, PyAny>, replaced: usize) -> PyResult<()> {
        if write_scalar(&mut self.text, value)? {
            return Ok(());
        }

        let py = value.py();
        if let Ok(members) = value.cast_exact::<PyDict>() {
            let outer = self.members.len();
            self.take_members(members)?;
            self.text.push(b'{');
            self.enter(Rest::Dict(outer), origin)
        } else if let Ok(list) = value.cast_exact::<PyList>() {
            self.text.push(b'[');
            let written = lists::write_integers(&mut self.text, list);
            self.enter(Rest::List(list.iter().skip(written)), origin)
        } else if let Ok(tuple) = value.cast_exact::<PyTuple>() {
            self.text.push(b'[');
            self.enter(Rest::Tuple(tuple.iter()), origin)
        } else if value.is_exact_instance(NDARRAY.import(py, "numpy", "ndarray")?)
            || value.is_instance_of::<DeviceArray>()
        {
            self.refer(ARRAY, value, origin)
        } else if value.is_exact_instance_of::<PyBytes>() || value.is_exact_instance_of::<PyByteArray>() {
            let array = callback::call(TO_ARRAY.import(py, "ucrpc._arrays", "to_array")?, (value,))?;
            self.refer(BYTES, &array, origin)
        } else if replaced < MAX_REPLACEMENTS {
            self.begin(&callback::call(&self.simplify, (value,))?, origin, replaced + 1)
        } else {
            Err(invalid(format!("{} has no form in JSON", origin.get_type().name()?)))
        }
    }

    fn enter(&mut self, rest: Rest<'py>, origin: &Bound<'py, PyAny>) -> PyResult<()> {
        self.open.push((rest, origin.clone()));

        if self.open.len() == self.check_at {
            self.check_at *= 2;
            let distinct: HashSet<_> = self.open.iter().map(|(_, origin)| origin.as_ptr()).collect();
            if distinct.len() < self.open.len() {
                return Err(invalid("a value contains itself"));
            }
        }
        Ok(())
    }

    /// Adds the members of a dictionary to `members`, with strings as their keys.
    fn take_members(&mut self, dict: &Bound<'py, PyDict>) -> PyResult<()> {
        if self.text.is_empty() {
            self.top = Some(dict.copy()?);
        }
        let outer = self.members.len();
        self.members.extend(dict);
        let members = &mut self.members[outer..];
        members.reverse();
        if members.iter().all(|(key, _)| key.is_exact_instance_of::<PyString>()) {
            return Ok(());
        }

        let texts = PySet::empty(dict.py())?;
        for (key, _) in members.iter_mut() {
            if key.is_exact_instance_of::<PyInt>() {
                *key = key.str()?.into_any();
            } else if !key.is_exact_instance_of::<PyString>() {
                *key = callback::call(&self.key_text, (&*key,))?;
            }
            texts.add(&*key)?;
        }
        if texts.len() < members.len() {
            return Err(refusal(dict.py(), "two keys of a dictionary would become one: send keys of one type")?);
        }
        Ok(())
    }

    fn write_key(&mut self, key: &Bound<'py, PyString>) -> PyResult<()> {
        if self.text.ends_with(b"{") && matches!(key.to_str(), Ok(ARRAY | BYTES)) {
            return Err(invalid(format!("the keys {ARRAY} and {BYTES} are reserved")));
        }
        write_string(&mut self.text, key)?;
        self.text.push(b':');
        Ok(())
    }

    fn refer(&mut self, kind: &str, array: &Bound<'py, PyAny>, origin: &Bound<'py, PyAny>) -> PyResult<()> {
        let name = self.name(origin)?;
        write!(self.text, "{{\"{kind}\":")?;
        write_string(&mut self.text, &name)?;
        self.text.push(b'}');
        self.arrays.set_item(name, array)
    }

    fn name(&mut self, origin: &Bound<'py, PyAny>) -> PyResult<Bound<'py, PyString>> {
        let py = origin.py();
        if self.text.is_empty() {
            return Ok(pyo3::intern!(py, "result").clone());
        }

        if self.arrays.is_empty() {
            for (key, member) in self.top.iter().flatten() {
                if let Ok(key) = key.cast_into::<PyString>() {
                    self.names.insert(member.as_ptr().addr(), key);
                }
            }
        }
        if let Some(key) = self.names.get(&origin.as_ptr().addr()) {
            return Ok(key.clone());
        }

        let mut name = format!("${}", self.arrays.len());
        while let Some(top) = &self.top
            && top.contains(&name)?
        {
            name.push('$');
        }
        Ok(PyString::new(py, &name))
    }
}

/// The JSON, and the arrays that it refers to. An array in a top-level dictionary has its key as its name.
///
/// `simplify` replaces each value that is not exactly of one of JSON's types, `bytes` or an array of NumPy. `key_text` does that for
/// keys other than strings and integers.
#[pyfunction]
pub(crate) fn encode<'py>(
    value: &Bound<'py, PyAny>,
    simplify: Bound<'py, PyAny>,
    key_text: Bound<'py, PyAny>,
) -> PyResult<(Bound<'py, PyBytes>, Bound<'py, PyDict>)> {
    let py = value.py();
    let text = Vec::with_capacity(256);
    let mut encoder = Encoder {
        open: Vec::new(),
        members: Vec::new(),
        check_at: FIRST_CHECK,
        text,
        arrays: PyDict::new(py),
        top: None,
        names: BTreeMap::new(),
        simplify,
        key_text,
    };
    encoder.write(value)?;
    Ok((PyBytes::new(py, &encoder.text), encoder.arrays))
}

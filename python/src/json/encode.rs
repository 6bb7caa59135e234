//! Writes a value as JSON, and collects its arrays in the same pass.
//!
//! Python's encoder takes longer than a small call, and msgspec's writes `null` for infinities.

use std::{
    collections::{BTreeMap, HashSet, btree_map::Entry},
    io::Write,
    iter::Skip,
};

use pyo3::{
    prelude::*,
    types::{
        PyByteArray, PyBytes, PyDict, PyInt, PyList, PySet, PyString, PyTuple, PyType,
        iter::{BoundListIterator, BoundTupleIterator},
    },
};

use super::{
    fields::Fields,
    format::{ARRAY, BYTES},
    lists,
    packed::{Packer, join},
    scalars::{exactly, write_number_or_constant, write_string},
    unset::UnsetField,
};
use crate::{
    callback,
    errors::invalid,
    memory::{
        device::DeviceArray,
        ndarray::{NDARRAY, Pinning, to_array},
    },
};

/// This white space begins a request without packed values whose caller reads them in the result.
const READS_PACKED: &[u8] = b"\r\t";

/// The encoder looks for a cycle at this depth, and whenever the depth has doubled.
const FIRST_CHECK: usize = 64;

/// How often one value may be replaced by a simpler one.
const MAX_REPLACEMENTS: usize = 8;

/// The exception for a value that would arrive as another.
fn refusal(py: Python<'_>, reason: &str) -> PyResult<PyErr> {
    Ok(PyErr::from_type(py.import("ucrpc._arrays._layout")?.getattr("Malformed")?.cast_into()?, reason.to_owned()))
}

fn unset_value<'py>(member: &Bound<'py, PyAny>) -> Option<Bound<'py, PyAny>> {
    exactly::<UnsetField>(member).map(|field| field.get().0.bind(member.py()).clone())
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
    /// `None` if the reader knows only JSON.
    packer: Option<Packer<'py>>,
    is_request: bool,
    has_other_keys: bool,
    arrays: Bound<'py, PyDict>,
    pinning: Pinning,
    /// The message, if that is a dictionary.
    top: Option<Bound<'py, PyDict>>,
    /// The keys of `top` by the addresses of their values. It is filled for the first array.
    names: BTreeMap<usize, Bound<'py, PyString>>,
    simplifier: Bound<'py, PyAny>,
    /// The results of `simplifier` by the addresses of their classes, which these entries keep alive.
    simplifiers: BTreeMap<usize, (Bound<'py, PyType>, Bound<'py, PyAny>)>,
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
            let Some((key, mut member)) = next else {
                self.text.push(bracket);
                self.open.pop();
                continue;
            };

            if !matches!(self.text.last(), Some(b'[' | b'{')) {
                self.text.push(b',');
            }
            if let Some(key) = key {
                self.write_key(key.cast()?)?;
                if let Some(value) = unset_value(&member) {
                    self.text.push(b'\t');
                    member = value;
                }
                self.text.push(b':');
            }
            self.begin(&member, &member, 0)?;
        }
        Ok(())
    }

    /// Writes a value, or the start of a container. `origin` is the program's own object, which was `replaced` so often to get it.
    fn begin(&mut self, value: &Bound<'py, PyAny>, origin: &Bound<'py, PyAny>, replaced: usize) -> PyResult<()> {
        if write_number_or_constant(&mut self.text, value)? || self.pack(value)? {
            return Ok(());
        }

        let py = value.py();
        if let Some(string) = exactly(value) {
            write_string(&mut self.text, string)
        } else if let Some(members) = exactly(value) {
            let outer = self.members.len();
            self.take_members(members)?;
            self.text.push(b'{');
            self.enter(Rest::Dict(outer), origin)
        } else if let Some(list) = exactly::<PyList>(value) {
            self.text.push(b'[');
            let written = lists::write_integers(&mut self.text, list);
            self.enter(Rest::List(list.iter().skip(written)), origin)
        } else if let Some(tuple) = exactly::<PyTuple>(value) {
            self.text.push(b'[');
            self.enter(Rest::Tuple(tuple.iter()), origin)
        } else if value.is_exact_instance(NDARRAY.import(py, "numpy", "ndarray")?) {
            // An array that has replaced another value comes from `to_array`.
            let array = if replaced == 0 && self.pinning.is_possible(py)? { &to_array(value, false)? } else { value };
            self.refer(ARRAY, array, origin)
        } else if value.is_instance_of::<DeviceArray>() {
            self.refer(ARRAY, value, origin)
        } else if value.is_exact_instance_of::<PyBytes>() || value.is_exact_instance_of::<PyByteArray>() {
            self.refer(BYTES, &to_array(value, false)?, origin)
        } else if replaced < MAX_REPLACEMENTS {
            let simpler = self.simplify(value)?;
            self.begin(&simpler, origin, replaced + 1)
        } else {
            Err(invalid(format!("{} has no form in JSON", origin.get_type().name()?)))
        }
    }

    /// Notes the class of a value, and returns the function that replaces its instances.
    fn simplifier_of(&mut self, value: &Bound<'py, PyAny>) -> PyResult<&Bound<'py, PyAny>> {
        let (_, function) = match self.simplifiers.entry(value.get_type_ptr().addr()) {
            Entry::Occupied(known) => known.into_mut(),
            Entry::Vacant(new) => {
                new.insert((value.get_type(), callback::call(&self.simplifier, (value.get_type(),))?))
            }
        };
        Ok(function)
    }

    fn simplify(&mut self, value: &Bound<'py, PyAny>) -> PyResult<Bound<'py, PyAny>> {
        let function = self.simplifier_of(value)?;
        match exactly::<Fields>(function) {
            Some(fields) => fields.get().__call__(value),
            None => callback::call(function, (value,)),
        }
    }

    /// Returns true if it has written a reference to the value's packed form.
    fn pack(&mut self, value: &Bound<'py, PyAny>) -> PyResult<bool> {
        // An argument that is `bytes` stays an array, because the server's `into` may name it.
        let is_named = self.is_request && self.open.len() == 1 && value.is_exact_instance_of::<PyBytes>();
        match &mut self.packer {
            Some(packer) if !is_named => packer.pack(value, &mut self.text),
            _ => Ok(false),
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

        self.has_other_keys = true;
        let texts = PySet::empty(dict.py())?;
        for at in outer..self.members.len() {
            let mut key = self.members[at].0.clone();
            if key.is_exact_instance_of::<PyInt>() {
                key = key.str()?.into_any();
            } else if !key.is_exact_instance_of::<PyString>() {
                self.simplifier_of(&key)?;
                key = callback::call(&self.key_text, (key,))?;
            }
            texts.add(&key)?;
            self.members[at].0 = key;
        }
        if texts.len() < self.members.len() - outer {
            return Err(refusal(dict.py(), "two keys of a dictionary would become one: send keys of one type")?);
        }
        Ok(())
    }

    fn write_key(&mut self, key: &Bound<'py, PyString>) -> PyResult<()> {
        if self.text.ends_with(b"{") && matches!(key.to_str(), Ok(ARRAY | BYTES)) {
            return Err(invalid(format!("the keys {ARRAY} and {BYTES} are reserved")));
        }
        write_string(&mut self.text, key)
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
                    self.names.insert(unset_value(&member).unwrap_or(member).as_ptr().addr(), key);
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

/// The message, the arrays that it refers to, whether any key was no exact string, and the classes that `simplifier` has got.
type Encoded<'py> = (Bound<'py, PyBytes>, Bound<'py, PyDict>, bool, Bound<'py, PyTuple>);

/// Encodes a value. An array in a top-level dictionary has its key as its name.
///
/// `simplifier` gets each class that is not exactly one of JSON's types, `bytes` or NumPy's array, and returns a function that replaces
/// its instances. `key_text` replaces keys other than strings and integers.
///
/// `packs` allows packed values, and in a request it also asks for them in the result.
#[pyfunction]
#[pyo3(signature = (value, simplifier, key_text, packs = false, is_request = false))]
pub(crate) fn encode<'py>(
    value: &Bound<'py, PyAny>,
    simplifier: Bound<'py, PyAny>,
    key_text: Bound<'py, PyAny>,
    packs: bool,
    is_request: bool,
) -> PyResult<Encoded<'py>> {
    let py = value.py();
    let text = Vec::with_capacity(256);
    let mut encoder = Encoder {
        open: Vec::new(),
        members: Vec::new(),
        check_at: FIRST_CHECK,
        text,
        packer: packs.then(Packer::default),
        is_request,
        has_other_keys: false,
        arrays: PyDict::new(py),
        top: None,
        names: BTreeMap::new(),
        pinning: Pinning::default(),
        simplifier,
        simplifiers: BTreeMap::new(),
        key_text,
    };
    encoder.write(value)?;

    let Encoder { text, packer, arrays, has_other_keys, simplifiers, .. } = encoder;
    let message = match packer.map(|packer| packer.finish(py, &text)).transpose()?.flatten() {
        Some(message) => message,
        None if packs && is_request => join(py, &[READS_PACKED, &text])?,
        None => PyBytes::new(py, &text),
    };
    let classes = if simplifiers.is_empty() {
        PyTuple::empty(py)
    } else {
        PyTuple::new(py, simplifiers.values().map(|(class, _)| class))?
    };
    Ok((message, arrays, has_other_keys, classes))
}

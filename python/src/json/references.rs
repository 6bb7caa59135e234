//! Replaces the references in parsed JSON with their arrays and packed values.

use std::collections::HashSet;

use pyo3::{
    intern,
    prelude::*,
    types::{PyDict, PyList, PyString},
};

use super::{
    format::{ARRAY, BYTES},
    packed::Unpacker,
    scalars::exactly,
};
use crate::errors::invalid;

struct Resolver<'a, 'py> {
    packed: Unpacker<'a>,
    /// `None` if the references to arrays stay.
    arrays: Option<Bound<'py, PyDict>>,
    /// The `bytes` of arrays by their names, because a peer may refer to one any number of times.
    copies: Bound<'py, PyDict>,
    /// The addresses of the arrays that were referred to.
    used: HashSet<usize>,
    repeated: f64,
    max_repeated: f64,
    /// Containers that are still to be searched. A peer chooses their depth, so there is no recursion.
    pending: Vec<Bound<'py, PyAny>>,
}

impl<'py> Resolver<'_, 'py> {
    /// Returns the replacement if `value` is a reference.
    fn visit(&mut self, value: &Bound<'py, PyAny>) -> PyResult<Option<Bound<'py, PyAny>>> {
        if let Some(members) = exactly::<PyDict>(value)
            && members.len() == 1
        {
            if let Some(name) = members.get_item(intern!(value.py(), ARRAY))? {
                return self.arrays.is_some().then(|| self.array(&name)).transpose();
            }
            if let Some(name) = members.get_item(intern!(value.py(), BYTES))? {
                return match exactly(&name) {
                    Some(reference) => self.packed.unpack(reference).map(Some),
                    None => self.arrays.is_some().then(|| self.bytes(&name)).transpose(),
                };
            }
        }

        if value.is_exact_instance_of::<PyDict>() || value.is_exact_instance_of::<PyList>() {
            self.pending.push(value.clone());
        }
        Ok(None)
    }

    fn array(&mut self, name: &Bound<'py, PyAny>) -> PyResult<Bound<'py, PyAny>> {
        let arrays = self.arrays.as_ref().filter(|_| name.is_exact_instance_of::<PyString>());
        let found = arrays.map(|arrays| arrays.get_item(name)).transpose()?.flatten();
        let array = found.ok_or_else(|| invalid("it refers to an array that was not sent"))?;

        let most = self.max_repeated;
        if most.is_finite() && !self.used.insert(array.as_ptr().addr()) {
            self.repeated += array.getattr("nbytes")?.extract::<f64>()?;
            if self.repeated > most {
                return Err(invalid(format!("it repeats more than {most} bytes of its arrays: pass copies of them")));
            }
        }
        Ok(array)
    }

    fn bytes(&mut self, name: &Bound<'py, PyAny>) -> PyResult<Bound<'py, PyAny>> {
        let array = self.array(name)?;
        if let Some(copy) = self.copies.get_item(name)? {
            return Ok(copy);
        }

        let to_bytes = array.getattr_opt(intern!(name.py(), "tobytes"))?;
        let copy = to_bytes.ok_or_else(|| invalid("it has bytes where into has a tensor on a device"))?.call0()?;
        self.copies.set_item(name, &copy)?;
        Ok(copy)
    }

    fn search(&mut self, container: &Bound<'py, PyAny>) -> PyResult<()> {
        if let Some(list) = exactly::<PyList>(container) {
            for (index, item) in list.iter().enumerate() {
                if let Some(replacement) = self.visit(&item)? {
                    list.set_item(index, replacement)?;
                }
            }
            return Ok(());
        }

        for (key, member) in container.cast_exact::<PyDict>()? {
            if let Some(replacement) = self.visit(&member)? {
                container.set_item(key, replacement)?;
            }
        }
        Ok(())
    }
}

/// Changes `value` in place, and returns it or its own replacement. Raises `ValueError` for a mistake of the peer.
///
/// `message` has the packed values. Without `arrays`, only the references to those are replaced.
#[pyfunction]
pub(crate) fn resolve<'py>(
    value: Bound<'py, PyAny>,
    message: &[u8],
    arrays: Option<Bound<'py, PyDict>>,
    max_repeated: f64,
) -> PyResult<Bound<'py, PyAny>> {
    let copies = PyDict::new(value.py());
    let mut resolver = Resolver {
        packed: Unpacker::new(message),
        arrays,
        copies,
        used: HashSet::new(),
        repeated: 0.0,
        max_repeated,
        pending: Vec::new(),
    };

    let replacement = resolver.visit(&value)?;
    while let Some(container) = resolver.pending.pop() {
        resolver.search(&container)?;
    }
    Ok(replacement.unwrap_or(value))
}

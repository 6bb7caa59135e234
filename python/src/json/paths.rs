//! Finds the references to arrays in parsed JSON. A peer chooses its depth, so there is no recursion.

use std::{borrow::Cow, io::Write};

use pyo3::{
    intern,
    prelude::*,
    types::{PyDict, PyList, PySet, PyString},
};

use super::{
    format::{ARRAY, BYTES},
    scalars::exactly,
};

/// The names of the arrays to which an object refers itself.
fn names_of<'py>(object: &Bound<'py, PyDict>) -> PyResult<impl Iterator<Item = Bound<'py, PyAny>> + use<'py>> {
    let names = [object.get_item(intern!(object.py(), ARRAY))?, object.get_item(intern!(object.py(), BYTES))?];
    Ok(names.into_iter().flatten().filter(|name| name.is_exact_instance_of::<PyString>()))
}

fn is_container(value: &Bound<'_, PyAny>) -> bool {
    value.is_exact_instance_of::<PyDict>() || value.is_exact_instance_of::<PyList>()
}

/// The names of the arrays that a value refers to.
#[pyfunction]
pub(crate) fn names_in<'py>(parsed: Bound<'py, PyAny>) -> PyResult<Bound<'py, PySet>> {
    let names = PySet::empty(parsed.py())?;
    let mut pending = vec![parsed];
    while let Some(value) = pending.pop() {
        if let Some(list) = exactly::<PyList>(&value) {
            pending.extend(list.iter().filter(is_container));
        } else if let Some(object) = exactly::<PyDict>(&value) {
            names_of(object)?.try_for_each(|name| names.add(name))?;
            pending.extend(object.iter().map(|(_, member)| member).filter(is_container));
        }
    }
    Ok(names)
}

/// A string in UTF-8, which also takes lone surrogates here.
fn encoded<'a>(string: &'a Bound<'_, PyString>) -> PyResult<Cow<'a, [u8]>> {
    match string.to_str() {
        Ok(text) => Ok(text.as_bytes().into()),
        Err(_) => Ok(string.call_method1("encode", ("utf-8", "surrogatepass"))?.extract::<Vec<u8>>()?.into()),
    }
}

/// A path that is searched, with what has been found there.
struct Wanted<'a, 'py> {
    text: Cow<'a, [u8]>,
    path: &'a Bound<'py, PyString>,
    name: Option<Bound<'py, PyAny>>,
    has_several: bool,
}

struct Search<'a, 'py> {
    /// In the order of their texts.
    wanted: Vec<Wanted<'a, 'py>>,
    /// Containers that are still to be searched, each with the prefix of its members' paths.
    pending: Vec<(Vec<u8>, Bound<'py, PyAny>)>,
}

impl<'py> Search<'_, 'py> {
    /// Notes the references of a container, if its path is wanted. Returns the index of the first text that is not before `path`.
    fn note(&mut self, path: &[u8], container: &Bound<'py, PyAny>) -> PyResult<usize> {
        let index = self.wanted.partition_point(|it| *it.text < *path);
        if let Some(wanted) = self.wanted.get_mut(index).filter(|it| *it.text == *path)
            && let Some(object) = exactly::<PyDict>(container)
        {
            for name in names_of(object)? {
                wanted.has_several |= wanted.name.as_ref().map_or(Ok(false), |other| other.ne(&name))?;
                wanted.name = Some(name);
            }
        }
        Ok(index)
    }

    /// Follows only the wanted paths, because all paths of a message could take far more memory than the message itself.
    fn visit(&mut self, path: &mut Vec<u8>, container: Bound<'py, PyAny>) -> PyResult<()> {
        let index = self.note(path, &container)?;
        let later = &self.wanted[index..];
        let later = &later[usize::from(later.first().is_some_and(|it| *it.text == **path))..];
        if !later.first().is_some_and(|it| it.text.starts_with(path)) {
            return Ok(());
        }

        path.push(b'.');
        if later.get(later.partition_point(|it| *it.text < **path)).is_some_and(|it| it.text.starts_with(path)) {
            self.pending.push((path.clone(), container));
        }
        Ok(())
    }

    fn search(&mut self, mut path: Vec<u8>, container: &Bound<'py, PyAny>) -> PyResult<()> {
        let prefix = path.len();
        if let Some(list) = exactly::<PyList>(container) {
            for (index, item) in list.iter().enumerate().filter(|(_, item)| is_container(item)) {
                path.truncate(prefix);
                write!(path, "{index}")?;
                self.visit(&mut path, item)?;
            }
        } else if let Some(object) = exactly::<PyDict>(container) {
            for (key, member) in object.iter().filter(|(_, member)| is_container(member)) {
                path.truncate(prefix);
                path.extend_from_slice(&encoded(key.cast()?)?);
                self.visit(&mut path, member)?;
            }
        }
        Ok(())
    }
}

/// The names of the arrays at paths such as "layers.0.keys". A path with no array or with several is left out.
#[pyfunction]
pub(crate) fn names_at<'py>(
    parsed: Bound<'py, PyAny>,
    paths: Vec<Bound<'py, PyString>>,
) -> PyResult<Bound<'py, PyDict>> {
    let names = PyDict::new(parsed.py());
    let wanted = paths.iter().map(|path| Ok(Wanted { text: encoded(path)?, path, name: None, has_several: false }));
    let mut search = Search { wanted: wanted.collect::<PyResult<_>>()?, pending: Vec::new() };
    search.wanted.sort_by(|a, b| a.text.cmp(&b.text));

    search.note(b"", &parsed)?;
    search.search(Vec::new(), &parsed)?;
    while let Some((prefix, container)) = search.pending.pop() {
        search.search(prefix, &container)?;
    }

    for wanted in search.wanted {
        if let Some(name) = wanted.name.filter(|_| !wanted.has_several) {
            names.set_item(wanted.path, name)?;
        }
    }
    Ok(names)
}

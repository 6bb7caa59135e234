//! The arrays that a peer has described.

use pyo3::{
    prelude::*,
    types::{PyDict, PyInt, PyList, PyString, PyTuple},
};

use crate::{
    callback,
    errors::invalid,
    memory::{
        export::{copying, with_bytes_mut},
        spans::Spans,
    },
};

/// The limit of NumPy 1.
const MAX_DIMENSIONS: usize = 32;

/// An error quotes at most this many characters of a peer's text.
const MAX_QUOTED: usize = 80;

/// The elements of some arrays.
struct Kind {
    /// The name of their dtype on the wire.
    name: Py<PyString>,
    class: Py<PyAny>,
    dtype: Py<PyAny>,
    item_size: i64,
}

/// One array of a description.
struct Form {
    name: Py<PyString>,
    /// An index in `Forms::kinds`.
    kind: usize,
    shape: Py<PyTuple>,
    /// The numbers in `shape`.
    sizes: Box<[i64]>,
    len: u64,
}

/// The name, the dtype and the shape in an entry of a description.
type Entry<'py> = (Bound<'py, PyString>, Bound<'py, PyString>, Bound<'py, PyList>);

fn split_entry<'py>(entry: &Bound<'py, PyAny>) -> Option<Entry<'py>> {
    let entry = entry.cast::<PyList>().ok().filter(|entry| entry.len() == 3)?;
    let member = |index| entry.get_item(index).ok();
    Some((member(0)?.cast_into().ok()?, member(1)?.cast_into().ok()?, member(2)?.cast_into().ok()?))
}

/// The numbers in a list, if that is a shape.
fn sizes_in(shape: &Bound<'_, PyList>) -> Option<Box<[i64]>> {
    let size = |size: Bound<'_, PyAny>| size.cast_exact::<PyInt>().ok()?.extract().ok().filter(|size: &i64| *size >= 0);
    (shape.len() <= MAX_DIMENSIONS).then(|| shape.iter().map(size).collect())?
}

fn quoted(text: &Bound<'_, PyString>) -> PyResult<String> {
    Ok(text.repr()?.to_str()?.chars().take(MAX_QUOTED).collect())
}

/// A description. It refers to no array, so it may be cached by its text.
#[pyclass(frozen, module = "ucrpc._native")]
pub(crate) struct Forms {
    kinds: Vec<Kind>,
    list: Vec<Form>,
    /// The index of each name, in the order of the description. Python must not change it.
    #[pyo3(get)]
    positions: Py<PyDict>,
    /// The bytes of all arrays.
    #[pyo3(get)]
    pub(super) size: u128,
}

impl Forms {
    /// Returns an index in `kinds`, or `None` if the dtype is unknown.
    fn kind(&mut self, name: &Bound<'_, PyString>, kind_of: &Bound<'_, PyAny>) -> PyResult<Option<usize>> {
        for (index, kind) in self.kinds.iter().enumerate() {
            if name.as_any().eq(&kind.name)? {
                return Ok(Some(index));
            }
        }
        let Some((class, dtype, item_size)) = callback::call(kind_of, (name,))?.extract()? else { return Ok(None) };
        self.kinds.push(Kind { name: name.clone().unbind(), class, dtype, item_size });
        Ok(Some(self.kinds.len() - 1))
    }

    fn find(&self, name: &Bound<'_, PyAny>) -> PyResult<Option<&Form>> {
        let position = self.positions.bind(name.py()).get_item(name)?.map(|position| position.extract()).transpose()?;
        Ok(position.and_then(|position: usize| self.list.get(position)))
    }

    fn new_array<'py>(&self, py: Python<'py>, form: &Form) -> PyResult<Bound<'py, PyAny>> {
        let kind = &self.kinds[form.kind];
        callback::call(kind.class.bind(py), (&form.shape, &kind.dtype))
    }

    /// Makes each array, and has it filled.
    pub(crate) fn filled<'py>(
        &self,
        py: Python<'py>,
        mut fill: impl FnMut(&mut [u8]) -> PyResult<()> + Send,
    ) -> PyResult<Bound<'py, PyDict>> {
        let arrays = PyDict::new(py);
        for form in &self.list {
            let array = self.new_array(py, form)?;
            with_bytes_mut(&array, |target| copying(py, target.len(), || fill(target)))??;
            arrays.set_item(&form.name, array)?;
        }
        Ok(arrays)
    }
}

#[pymethods]
impl Forms {
    /// Takes the parsed JSON of a description, and raises `ValueError` if that is wrong. `kind_of` gets the name of a dtype, and returns
    /// the class of its arrays, the dtype and its size, or `None`.
    #[new]
    fn new(entries: &Bound<'_, PyList>, kind_of: &Bound<'_, PyAny>) -> PyResult<Self> {
        let positions = PyDict::new(entries.py());
        let mut forms = Self { kinds: Vec::new(), list: Vec::new(), positions: positions.clone().unbind(), size: 0 };

        for (index, entry) in entries.iter().enumerate() {
            let wrong = || invalid(format!("entry {index} of the arrays is not a new name with a dtype and a shape"));
            let (name, dtype, shape) = split_entry(&entry).ok_or_else(wrong)?;
            positions.set_item(&name, index)?;
            let sizes = sizes_in(&shape).filter(|_| positions.len() > index).ok_or_else(wrong)?;

            let Some(kind) = forms.kind(&dtype, kind_of)? else {
                return Err(invalid(format!("the array {} has the unknown dtype {}", quoted(&name)?, quoted(&dtype)?)));
            };
            // NumPy also refuses an empty array whose other dimensions overflow.
            let mut factors = sizes.iter().copied().filter(|size| *size > 0);
            let Some(len) = factors.try_fold(forms.kinds[kind].item_size, i64::checked_mul) else {
                return Err(invalid(format!("the array {} has an impossible shape", quoted(&name)?)));
            };

            let len = if sizes.contains(&0) { 0 } else { len.cast_unsigned() };
            forms.size += u128::from(len);
            forms.list.push(Form { name: name.unbind(), kind, shape: shape.to_tuple().unbind(), sizes, len });
        }
        Ok(forms)
    }

    /// The name of an array's dtype and its shape, or `None` if no array has this name.
    fn outline(&self, name: &Bound<'_, PyAny>) -> PyResult<Option<(&Py<PyString>, &Py<PyTuple>)>> {
        Ok(self.find(name)?.map(|form| (&self.kinds[form.kind].name, &form.shape)))
    }

    /// The index of the first target that lacks the dtype or the shape of the array with its name in `names`.
    fn misfit(&self, targets: &Spans, names: &Bound<'_, PyList>) -> PyResult<Option<usize>> {
        let py = names.py();
        for (index, target) in targets.list.iter().enumerate() {
            let Some(form) = self.find(&names.get_item(index)?)? else { return Ok(Some(index)) };
            if !(target.shape == form.sizes && target.dtype.bind(py).eq(&self.kinds[form.kind].name)?) {
                return Ok(Some(index));
            }
        }
        Ok(None)
    }

    /// The arrays in a buffer that has their bytes, without copies.
    fn views<'py>(&self, buffer: &Bound<'py, PyAny>) -> PyResult<Bound<'py, PyDict>> {
        let (arrays, mut offset) = (PyDict::new(buffer.py()), 0);
        for form in &self.list {
            let kind = &self.kinds[form.kind];
            let view = callback::call(kind.class.bind(buffer.py()), (&form.shape, &kind.dtype, buffer, offset))?;
            arrays.set_item(&form.name, view)?;
            offset += form.len;
        }
        Ok(arrays)
    }

    /// The memory for the arrays from the position `start` to `stop`: what `targets` has under their names, or else new arrays.
    fn memory<'py>(&self, start: usize, stop: usize, targets: &Bound<'py, PyDict>) -> PyResult<Bound<'py, PyDict>> {
        let arrays = PyDict::new(targets.py());
        for form in self.list.iter().take(stop).skip(start) {
            let array = targets.get_item(&form.name)?.map_or_else(|| self.new_array(targets.py(), form), Ok)?;
            arrays.set_item(&form.name, array)?;
        }
        Ok(arrays)
    }
}

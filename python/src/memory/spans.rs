//! The arrays of a payload, each with its address, its length, and where that memory is.
//!
//! One pass over the arrays makes the list. Claims, ties, the match with a description and the transfer then read only the list. It
//! belongs to one call and holds its arrays, so it never describes memory that is gone.

use pyo3::{
    exceptions::PyTypeError,
    intern,
    prelude::*,
    sync::PyOnceLock,
    types::{PyDict, PyString},
};

use super::{
    device::{self, DeviceArray},
    export::View,
    footprint::{self, Block},
    ndarray::{NDARRAY, Pinning, to_array},
    release::allow_forks,
};
use crate::{callback, errors::invalid};

static NAME_OF: PyOnceLock<Py<PyAny>> = PyOnceLock::new();
static HAS_PINNED: PyOnceLock<Py<PyAny>> = PyOnceLock::new();

/// The name of a dtype on the wire. Raises `TypeError` if it cannot travel.
pub(crate) fn wire_name<'py>(dtype: &Bound<'py, PyAny>) -> PyResult<Bound<'py, PyAny>> {
    callback::call(NAME_OF.import(dtype.py(), "ucrpc._arrays._dtypes", "name_of")?, (dtype,))
}

/// Where the bytes of an array are.
pub(super) enum Place {
    /// In the host's memory, exactly as they are on the wire.
    Packed(View),
    /// In the host's memory, with gaps or in another order.
    Scattered,
    /// On a device, or in pinned memory that a device may still be filling.
    Device,
}

/// One array.
pub(crate) struct Span {
    pub(super) name: Py<PyAny>,
    pub(super) array: Py<PyAny>,
    /// The name of its dtype on the wire.
    pub(crate) dtype: Py<PyAny>,
    pub(crate) shape: Box<[i64]>,
    /// The bytes that it has on the wire.
    pub(super) len: usize,
    pub(super) place: Place,
    /// The addresses that it occupies. `None` if it has no elements.
    block: Option<Block>,
}

/// A dtype with what the wire makes of it.
struct Dtype<'py> {
    object: Bound<'py, PyAny>,
    name: Bound<'py, PyAny>,
    has_wire_order: bool,
}

#[derive(Default)]
struct Builder<'py> {
    spans: Vec<Span>,
    /// The dtype of the last array. The next one mostly has the same.
    last: Option<Dtype<'py>>,
    are_targets: bool,
    /// The program has just passed the arrays, so its queued copies may still be filling them.
    are_new: bool,
    pinning: Pinning,
    /// The targets that may be pinned.
    doubtful: Vec<Bound<'py, PyAny>>,
}

impl<'py> Builder<'py> {
    fn dtype_of(&mut self, array: &Bound<'py, PyAny>) -> PyResult<&Dtype<'py>> {
        let object = array.getattr(intern!(array.py(), "dtype"))?;
        let dtype = match self.last.take().filter(|last| last.object.is(&object)) {
            Some(last) => last,
            None => {
                let name = wire_name(&object)?;
                let is_native = object.getattr(intern!(array.py(), "isnative"))?.is_truthy()?;
                Dtype { object, name, has_wire_order: is_native && cfg!(target_endian = "little") }
            }
        };
        Ok(self.last.insert(dtype))
    }

    /// Adds an array of NumPy, or a [`DeviceArray`].
    fn add(&mut self, name: Bound<'py, PyAny>, array: Bound<'py, PyAny>) -> PyResult<()> {
        let dtype = self.dtype_of(&array)?;
        let (dtype, has_wire_order) = (dtype.name.clone().unbind(), dtype.has_wire_order);

        let (elements, place) = if array.is_instance_of::<DeviceArray>() {
            (device::elements_of(&array)?, Place::Device)
        } else {
            let view = View::strided(&array)?;
            if self.are_targets && !view.is_writable() {
                return Err(invalid(format!("into[{}] is read-only", name.repr()?)));
            }
            if self.are_targets && self.pinning.is_possible(array.py())? {
                self.doubtful.push(array.clone());
            }
            let elements = view.elements();
            let is_packed = has_wire_order && elements.are_contiguous();
            (elements, if is_packed { Place::Packed(view) } else { Place::Scattered })
        };
        if self.are_targets && elements.repeat() {
            let name = name.repr()?;
            return Err(invalid(format!("into[{name}] is broadcast or expanded, so its elements share their memory")));
        }

        let shape = elements.dimensions.iter().map(|it| it.count as i64).collect();
        let (name, array, len) = (name.unbind(), array.unbind(), elements.bytes());
        self.spans.push(Span { name, array, dtype, shape, len, place, block: elements.into_block() });
        Ok(())
    }

    /// Adds whatever a program may pass as an array. If that must be converted, the result takes its place in `arrays`.
    fn convert(
        &mut self,
        arrays: &Bound<'py, PyDict>,
        name: &Bound<'py, PyAny>,
        mut value: Bound<'py, PyAny>,
    ) -> PyResult<()> {
        let py = arrays.py();
        let is_array = value.is_exact_instance(NDARRAY.import(py, "numpy", "ndarray")?);
        if !is_array || (self.are_new && self.pinning.is_possible(py)?) {
            value = to_array(&value, self.are_targets)?;
            arrays.set_item(name, &value)?;
        }
        self.add(name.clone(), value)
    }

    fn finish(self, arrays: Bound<'py, PyDict>) -> PyResult<Spans> {
        let size = self.spans.iter().fold(0, |size: usize, span| size.saturating_add(span.len));
        let has_pinned = !self.doubtful.is_empty() && {
            let has_pinned = HAS_PINNED.import(arrays.py(), "ucrpc._arrays._device", "has_pinned")?;
            callback::call(has_pinned, (self.doubtful,))?.is_truthy()?
        };
        Ok(Spans { list: self.spans, arrays: arrays.unbind(), size, has_pinned })
    }
}

#[pyclass(frozen, module = "ucrpc._native")]
pub(crate) struct Spans {
    pub(crate) list: Vec<Span>,
    /// The arrays by their names, in the order of the list.
    #[pyo3(get)]
    arrays: Py<PyDict>,
    /// The bytes that all of them have on the wire.
    #[pyo3(get)]
    size: usize,
    /// These are targets, and one is in pinned memory, which a device's queued copies may still use.
    #[pyo3(get)]
    has_pinned: bool,
}

impl Spans {
    /// Takes the spans themselves, or a list of arrays that need no conversion. Those have their indices as their names.
    pub(crate) fn of<'py>(arrays: &Bound<'py, PyAny>) -> PyResult<Bound<'py, Self>> {
        if arrays.is_instance_of::<Self>() {
            return Ok(arrays.cast::<Self>()?.clone());
        }

        let py = arrays.py();
        let (mut builder, named) = (Builder::default(), PyDict::new(py));
        for (index, array) in arrays.extract::<Vec<Bound<'py, PyAny>>>()?.into_iter().enumerate() {
            named.set_item(index, &array)?;
            builder.add(index.into_pyobject(py)?.into_any(), array)?;
        }
        Bound::new(py, builder.finish(named)?)
    }

    /// The addresses of each array that has elements, with its index.
    pub(crate) fn blocks(&self) -> impl Iterator<Item = (usize, &Block)> {
        self.list.iter().enumerate().filter_map(|(index, span)| Some((index, span.block.as_ref()?)))
    }
}

#[pymethods]
impl Spans {
    /// Raises `TypeError` for a value that cannot travel. With `are_targets`, it raises `ValueError` for one that cannot be filled.
    /// With `are_new`, `to_array` also sees the arrays of NumPy if they may be pinned.
    #[new]
    #[pyo3(signature = (values, are_targets = false, are_new = false))]
    fn new(values: &Bound<'_, PyDict>, are_targets: bool, are_new: bool) -> PyResult<Self> {
        let py = values.py();
        // Other threads may change the program's dictionary during a conversion.
        let arrays = values.copy()?;
        let mut builder =
            Builder { spans: Vec::with_capacity(arrays.len()), are_targets, are_new, ..Builder::default() };

        for (name, value) in &arrays {
            if !name.is_instance_of::<PyString>() {
                return Err(PyTypeError::new_err(format!("the name of an array must be a str, not {}", name.repr()?)));
            }
            match builder.convert(&arrays, &name, value) {
                Err(error) if error.is_instance_of::<PyTypeError>(py) => {
                    return Err(PyTypeError::new_err(format!("array {}: {}", name.repr()?, error.value(py))));
                }
                other => other?,
            }
        }
        builder.finish(arrays)
    }

    fn __len__(&self) -> usize {
        self.list.len()
    }

    /// True if the memory of each array is its form on the wire.
    #[getter]
    fn are_packed(&self) -> bool {
        self.list.iter().all(|span| matches!(span.place, Place::Packed(_)))
    }

    /// The arrays that are instances of `OnDevice`.
    #[getter]
    fn on_devices(&self) -> Vec<&Py<PyAny>> {
        self.list.iter().filter(|span| matches!(span.place, Place::Device)).map(|span| &span.array).collect()
    }

    /// True if a device may still be using the memory of these targets.
    #[getter]
    fn are_shared_with_device(&self) -> bool {
        self.has_pinned || self.list.iter().any(|span| matches!(span.place, Place::Device))
    }

    /// Groups the names of arrays that may overlap. Slices that differ in an index of one array are in no group.
    fn overlapping(&self) -> Vec<Vec<&Py<PyAny>>> {
        let names = |group: Vec<usize>| group.into_iter().map(|index| &self.list[index].name).collect();
        footprint::groups(self.blocks()).into_iter().map(names).collect()
    }
}

impl Drop for Spans {
    fn drop(&mut self) {
        allow_forks();
    }
}

//! Walks the bytes that [`Spans`] have on the wire, a batch at a time.
//!
//! A packed array on the host is read and written here, without Python's code. Any other array becomes *parts*, which are the objects
//! of `_arrays/_cursor.py` that pack and unpack a bounded piece of it.

use std::{collections::VecDeque, ops::Range};

use pyo3::{prelude::*, types::PyDict};

use super::{
    export::{Export, Writable, copying, with_bytes, with_bytes_mut},
    runs::{Runs, WritableRuns},
    spans::{Place, Spans},
};
use crate::{callback, errors::invalid};

/// Who has some bytes.
enum Holder {
    /// The packed span with this index.
    Span(usize),
    HostPart(Py<PyAny>),
    DevicePart(Py<PyAny>),
}

/// A range of the bytes of a span or a part.
struct Fragment {
    holder: Holder,
    range: Range<usize>,
}

impl Fragment {
    /// Removes and returns the first `len` bytes.
    fn split_to(&mut self, py: Python<'_>, len: usize) -> Self {
        let holder = match &self.holder {
            Holder::Span(index) => Holder::Span(*index),
            Holder::HostPart(part) => Holder::HostPart(part.clone_ref(py)),
            Holder::DevicePart(part) => Holder::DevicePart(part.clone_ref(py)),
        };
        self.range.start += len;
        Self { holder, range: self.range.start - len..self.range.start }
    }

    fn of_part(part: Bound<'_, PyAny>) -> PyResult<Self> {
        let range = 0..part.getattr("size")?.extract()?;
        let holder = if part.getattr("device")?.is_none() { Holder::HostPart } else { Holder::DevicePart };
        Ok(Self { holder: holder(part.unbind()), range })
    }
}

/// Iterating gives a [`Batch`] of `batch` bytes at a time.
#[pyclass(module = "ucrpc._native")]
pub(crate) struct Cursor {
    spans: Py<Spans>,
    #[pyo3(get)]
    batch: usize,
    to_parts: Py<PyAny>,
    compared: Py<PyDict>,
    /// The index of the span that follows `rest`.
    next: usize,
    /// What is left of the current span.
    rest: VecDeque<Fragment>,
}

impl Cursor {
    /// Refills `rest` from the next span that has bytes, if there is one.
    fn advance(&mut self, py: Python<'_>) -> PyResult<()> {
        while self.rest.is_empty()
            && let Some(span) = self.spans.get().list.get(self.next)
        {
            let differs = self.compared.bind(py).get_item(&span.name)?;
            match span.place {
                _ if span.len == 0 => {}
                Place::Packed(_) if differs.is_none() => {
                    self.rest.push_back(Fragment { holder: Holder::Span(self.next), range: 0..span.len });
                }
                _ => {
                    let parts = callback::call(self.to_parts.bind(py), (&span.array, self.batch, differs))?;
                    let parts = parts.extract::<Vec<Bound<'_, PyAny>>>()?.into_iter();
                    self.rest = parts.map(Fragment::of_part).collect::<PyResult<_>>()?;
                }
            }
            self.next += 1;
        }
        Ok(())
    }
}

#[pymethods]
impl Cursor {
    /// `to_parts(array, batch, compared.get(name))` must return the parts of an array. It gets all arrays that are not packed on the
    /// host, and those whose names are in `compared`.
    #[new]
    fn new(arrays: &Bound<'_, PyAny>, batch: usize, to_parts: Py<PyAny>, compared: Py<PyDict>) -> PyResult<Self> {
        Ok(Self { spans: Spans::of(arrays)?.unbind(), batch, to_parts, compared, next: 0, rest: VecDeque::new() })
    }

    /// The next `size` bytes. They are fewer only at the end.
    fn take(&mut self, py: Python<'_>, size: usize) -> PyResult<Batch> {
        let mut batch = Batch { spans: self.spans.clone_ref(py), fragments: Vec::new(), len: 0 };
        while batch.len < size {
            self.advance(py)?;
            let Some(mut fragment) = self.rest.pop_front() else { break };
            if fragment.range.len() > size - batch.len {
                let front = fragment.split_to(py, size - batch.len);
                self.rest.push_front(std::mem::replace(&mut fragment, front));
            }
            let at = batch.len;
            batch.len += fragment.range.len();
            batch.fragments.push((at, fragment));
        }
        Ok(batch)
    }

    fn __iter__(this: PyRef<'_, Self>) -> PyRef<'_, Self> {
        this
    }

    fn __next__(&mut self, py: Python<'_>) -> PyResult<Option<Batch>> {
        Ok(Some(self.take(py, self.batch)?).filter(|batch| batch.len > 0))
    }
}

/// Consecutive bytes of a payload.
#[pyclass(frozen, module = "ucrpc._native")]
pub(crate) struct Batch {
    spans: Py<Spans>,
    /// Each has its offset in the batch.
    fragments: Vec<(usize, Fragment)>,
    len: usize,
}

impl Batch {
    /// Fails if some bytes are on a device, because only `_gpu/_copiers.py` can reach those.
    pub(crate) fn on_host(&self) -> PyResult<&Self> {
        if self.on_devices().is_empty() { Ok(self) } else { Err(invalid("a part of the batch is on a device")) }
    }

    /// The fragments on the host, for reading.
    pub(crate) fn sources(&self, py: Python<'_>) -> PyResult<Runs> {
        let mut runs = Runs::within(self.spans.clone_ref(py));
        for (at, Fragment { holder, range }) in &self.fragments {
            match holder {
                Holder::Span(index) => runs.add_span(*at, *index, range.clone()),
                Holder::HostPart(part) => runs.add(*at, Export::readable(&bytes_of(part.bind(py), "source", range)?)?),
                Holder::DevicePart(_) => {}
            }
        }
        Ok(runs)
    }

    /// The fragments on the host, for writing. [`Self::written`] must follow when they are filled.
    pub(crate) fn targets(&self, py: Python<'_>) -> PyResult<WritableRuns> {
        let mut runs = WritableRuns::within(self.spans.clone_ref(py));
        for (at, Fragment { holder, range }) in &self.fragments {
            match holder {
                Holder::Span(index) => runs.add_span(*at, *index, range.clone())?,
                Holder::HostPart(part) => runs.add(*at, Writable::new(&bytes_of(part.bind(py), "target", range)?)?),
                Holder::DevicePart(_) => {}
            }
        }
        Ok(runs)
    }

    fn check_room(&self, buffer: &[u8]) -> PyResult<()> {
        if buffer.len() < self.len { Err(invalid("the buffer is shorter than the batch")) } else { Ok(()) }
    }
}

fn bytes_of<'py>(part: &Bound<'py, PyAny>, method: &str, range: &Range<usize>) -> PyResult<Bound<'py, PyAny>> {
    callback::call(&part.getattr(method)?, (range.start, range.end))
}

#[pymethods]
impl Batch {
    fn __len__(&self) -> usize {
        self.len
    }

    /// Each fragment on a device: its part, its start and its end there, and its offset in the batch.
    #[getter]
    fn on_devices(&self) -> Vec<(&Py<PyAny>, usize, usize, usize)> {
        let fragments = self.fragments.iter().filter_map(|(at, Fragment { holder, range })| match holder {
            Holder::DevicePart(part) => Some((part, range.start, range.end, *at)),
            _ => None,
        });
        fragments.collect()
    }

    /// Copies the fragments on the host to their offsets in `buffer`, where nobody else uses those bytes meanwhile.
    fn read(&self, buffer: &Bound<'_, PyAny>) -> PyResult<()> {
        let sources = self.sources(buffer.py())?;
        with_bytes_mut(buffer, |bytes| {
            self.check_room(bytes)?;
            copying(buffer.py(), sources.len(), || {
                sources.iter().for_each(|(at, source)| bytes[at..][..source.len()].copy_from_slice(source));
            });
            Ok(())
        })?
    }

    /// Fills the fragments on the host from their offsets in `buffer`.
    fn write(&self, buffer: &Bound<'_, PyAny>) -> PyResult<()> {
        let mut targets = self.targets(buffer.py())?;
        with_bytes(buffer, |bytes| {
            self.check_room(bytes)?;
            copying(buffer.py(), targets.len(), || {
                for index in 0..targets.count() {
                    let (at, target) = targets.get_mut(index);
                    target.copy_from_slice(&bytes[at..][..target.len()]);
                }
            });
            PyResult::Ok(())
        })??;
        self.written(buffer.py())
    }

    /// Lets the parts on the host unpack or compare the bytes that they have got.
    fn written(&self, py: Python<'_>) -> PyResult<()> {
        for (_, Fragment { holder, range }) in &self.fragments {
            if let Holder::HostPart(part) = holder {
                callback::call(&part.bind(py).getattr("written")?, (range.end,))?;
            }
        }
        Ok(())
    }
}

//! Lists of contiguous memory that any thread may read or fill, and their copies for the transport.

use std::{ops::Range, ptr::NonNull, sync::Arc};

use pyo3::prelude::*;
use ucrpc::{Bytes, transport::__private::gather::Memory};

use super::{
    export::{Export, View, Writable},
    release::{count_released, release},
    spans::{Place, Spans},
};
use crate::errors::invalid;

/// Contiguous runs of bytes, which Python can neither free nor move while this value lives. As for an [`Export`], the program must not
/// use them meanwhile.
#[derive(Default)]
pub(crate) struct Runs {
    /// Each has its offset in a batch, and lies in a view of `spans` or in one of `exports`.
    list: Vec<(usize, NonNull<[u8]>)>,
    len: usize,
    spans: Option<Py<Spans>>,
    exports: Vec<Export>,
}

// SAFETY: `spans` and `exports` keep the memory in place, whichever thread uses it.
unsafe impl Send for Runs {}
// SAFETY: a shared reference only reads the memory.
unsafe impl Sync for Runs {}

impl Runs {
    /// The whole buffers of these objects, one after the other.
    pub(crate) fn of(objects: &[Bound<'_, PyAny>]) -> PyResult<Self> {
        let mut runs = Self::default();
        for object in objects {
            runs.add(runs.len, Export::readable(object)?);
        }
        Ok(runs)
    }

    /// An empty list that may get ranges of these spans.
    pub(super) fn within(spans: Py<Spans>) -> Self {
        Self { list: Vec::new(), len: 0, spans: Some(spans), exports: Vec::new() }
    }

    pub(super) fn add(&mut self, at: usize, export: Export) {
        self.push(at, export.memory());
        self.exports.push(export);
    }

    /// Adds a range of the packed span with this index.
    pub(super) fn add_span(&mut self, at: usize, index: usize, range: Range<usize>) {
        let whole = self.view(index).memory();
        assert!(range.start <= range.end && range.end <= whole.len(), "a fragment lies inside its span");
        // SAFETY: the range was just checked.
        let start = unsafe { whole.cast::<u8>().add(range.start) };
        self.push(at, NonNull::slice_from_raw_parts(start, range.len()));
    }

    fn view(&self, index: usize) -> &View {
        match self.spans.as_ref().map(|spans| &spans.get().list[index].place) {
            Some(Place::Packed(view)) => view,
            _ => unreachable!("only a packed span holds fragments"),
        }
    }

    fn push(&mut self, at: usize, memory: NonNull<[u8]>) {
        self.len += memory.len();
        self.list.push((at, memory));
    }

    /// The bytes in all runs.
    pub(crate) fn len(&self) -> usize {
        self.len
    }

    fn get(&self, index: usize) -> &[u8] {
        // SAFETY: `spans` or `exports` keeps these bytes alive.
        unsafe { self.list[index].1.as_ref() }
    }

    /// Each run with its offset.
    pub(super) fn iter(&self) -> impl Iterator<Item = (usize, &[u8])> {
        (0..self.list.len()).map(|index| (self.list[index].0, self.get(index)))
    }

    /// Cuts all bytes into lists of `len` bytes, without a copy. Only the last one may be shorter.
    pub(crate) fn into_pieces(self, len: usize) -> Vec<Vec<Bytes>> {
        let (runs, mut pieces, mut room) = (Arc::new(self), Vec::<Vec<Bytes>>::new(), 0);
        for index in 0..runs.list.len() {
            let mut rest = Bytes::from_owner(Run(runs.clone(), index));
            while !rest.is_empty() {
                if room == 0 {
                    pieces.push(Vec::new());
                    room = len;
                }
                let part = rest.split_to(room.min(rest.len()));
                room -= part.len();
                pieces.last_mut().expect("there is room").push(part);
            }
        }
        pieces
    }
}

/// The run with this index.
struct Run(Arc<Runs>, usize);

impl AsRef<[u8]> for Run {
    fn as_ref(&self) -> &[u8] {
        self.0.get(self.1)
    }
}

impl Drop for Runs {
    fn drop(&mut self) {
        if let Some(spans) = self.spans.take() {
            release(spans);
            count_released(self.len);
        }
    }
}

/// [`Runs`] that may be written. They may overlap, so only one of them can be borrowed at a time.
pub(crate) struct WritableRuns(Runs);

impl WritableRuns {
    pub(super) fn within(spans: Py<Spans>) -> Self {
        Self(Runs::within(spans))
    }

    pub(super) fn add(&mut self, at: usize, target: Writable) {
        self.0.add(at, target.0);
    }

    pub(super) fn add_span(&mut self, at: usize, index: usize, range: Range<usize>) -> PyResult<()> {
        if !self.0.view(index).is_writable() {
            return Err(invalid("a target is read-only"));
        }
        self.0.add_span(at, index, range);
        Ok(())
    }

    /// The bytes in all runs.
    pub(super) fn len(&self) -> usize {
        self.0.len
    }

    /// The number of runs.
    pub(crate) fn count(&self) -> usize {
        self.0.list.len()
    }

    /// A run with its offset.
    pub(crate) fn get_mut(&mut self, index: usize) -> (usize, &mut [u8]) {
        let (at, mut memory) = self.0.list[index];
        // SAFETY: the list keeps these bytes alive, their exporter allows writes, and no other run is borrowed.
        (at, unsafe { memory.as_mut() })
    }
}

/// Copies runs, one piece at a time. Nothing refers to their memory once this is dropped.
pub(crate) struct Copies {
    sources: Runs,
    /// The source of the next byte, and its place there.
    index: usize,
    at: usize,
    left: usize,
    piece: usize,
}

impl Copies {
    pub(crate) fn new(sources: Runs, piece: usize) -> Self {
        Self { left: sources.len, sources, index: 0, at: 0, piece }
    }

    pub(crate) fn bytes_left(&self) -> usize {
        self.left
    }
}

impl Iterator for Copies {
    type Item = Bytes;

    fn next(&mut self) -> Option<Bytes> {
        if self.left == 0 {
            return None;
        }

        let mut piece = Memory::new(self.left.min(self.piece));
        let mut done = 0;
        while done < piece.len() {
            let rest = &self.sources.get(self.index)[self.at..];
            let len = rest.len().min(piece.len() - done);
            piece[done..][..len].copy_from_slice(&rest[..len]);
            done += len;
            self.at += len;
            if len == rest.len() {
                self.index += 1;
                self.at = 0;
            }
        }
        self.left -= done;
        Some(piece.freeze(0))
    }
}

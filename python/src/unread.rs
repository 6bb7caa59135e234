//! Bytes that have arrived, and are copied from their buffers straight into arrays.

use std::{
    collections::VecDeque,
    sync::{Arc, Mutex},
};

use pyo3::{
    prelude::*,
    types::{PyBytes, PyDict},
};
use ucrpc::{Bytes, raw::wire::Segments};

use crate::{
    errors::invalid,
    item::Item,
    json::format,
    layout::forms::Forms,
    lock::lock,
    memory::{
        buffer::Buffer,
        export::{copying, with_bytes_mut},
    },
};

#[derive(Default)]
pub(crate) struct Pieces(VecDeque<Bytes>);

impl Pieces {
    pub(crate) fn len(&self) -> usize {
        self.0.iter().map(Bytes::len).sum()
    }

    pub(crate) fn extend(&mut self, more: Segments) {
        self.0.extend(more.into_vec());
    }

    pub(crate) fn only_piece(&self) -> Option<&Bytes> {
        self.0.front().filter(|_| self.0.len() == 1)
    }

    /// Takes the pieces that fit into `most` bytes, or else that much of the first one.
    pub(crate) fn split_to(&mut self, most: usize) -> Vec<Bytes> {
        if let Some(first) = self.0.front_mut().filter(|first| first.len() > most) {
            return vec![first.split_to(most)];
        }

        let mut len = 0;
        let fitting = self.0.iter().take_while(|piece| {
            len += piece.len();
            len <= most
        });
        let count = fitting.count();
        self.0.drain(..count).collect()
    }

    /// Moves as many bytes as there are and fit, and returns their number. Each piece is released at once.
    pub(crate) fn read(&mut self, target: &mut [u8]) -> usize {
        let mut done = 0;
        while done < target.len()
            && let Some(piece) = self.0.pop_front()
        {
            let len = piece.len().min(target.len() - done);
            target[done..][..len].copy_from_slice(&piece[..len]);
            done += len;
            if len < piece.len() {
                self.0.push_front(piece.slice(len..));
            }
        }
        done
    }

    /// The length up to and with the first newline from the offset `start` on, or that of everything.
    fn line_len(&self, start: usize) -> usize {
        let mut len = 0;
        for piece in &self.0 {
            let skipped = start.saturating_sub(len).min(piece.len());
            if let Some(at) = memchr::memchr(b'\n', &piece[skipped..]) {
                return len + skipped + at + 1;
            }
            len += piece.len();
        }
        len
    }

    /// The length of the first line, whose packed values may contain newlines.
    fn message_len(&self) -> usize {
        let mut header = [0; format::HEADER];
        header.iter_mut().zip(self.0.iter().flatten()).for_each(|(target, byte)| *target = *byte);
        self.line_len(format::text_offset(&header))
    }

    /// Copies the last bytes, which must exist.
    fn peek_tail(&self, target: &mut [u8]) {
        let mut left = target.len();
        for piece in self.0.iter().rev() {
            let len = piece.len().min(left);
            left -= len;
            target[left..][..len].copy_from_slice(&piece[piece.len() - len..]);
        }
    }
}

/// The attachment of a call, or a message of a stream followed by that message's attachment. It has one reader.
#[pyclass(frozen, module = "ucrpc._native")]
pub(crate) struct Unread(pub(crate) Arc<Mutex<Pieces>>, Mutex<Segments>);

impl Unread {
    pub(crate) fn of(pieces: impl Into<Segments>) -> Self {
        Self(Arc::new(Mutex::new(Pieces(pieces.into().into_vec().into()))), Mutex::default())
    }

    pub(crate) fn of_item(item: Item) -> Self {
        Self(Self::of(item.pieces).0, Mutex::new(item.attachment))
    }

    fn take<'py>(&self, py: Python<'py>, len: usize) -> PyResult<Bound<'py, PyBytes>> {
        PyBytes::new_with(py, len, |target| self.read_exactly(target))
    }

    fn read_exactly(&self, target: &mut [u8]) -> PyResult<()> {
        if lock(&self.0).read(target) < target.len() {
            return Err(invalid("the message ends before its arrays"));
        }
        Ok(())
    }
}

#[pymethods]
impl Unread {
    /// Takes an attachment, or copies `bytes`.
    #[new]
    fn new(source: &Bound<'_, PyAny>) -> PyResult<Self> {
        let attachment = source.cast::<Buffer>().ok().and_then(|buffer| buffer.get().bytes());
        match attachment {
            Some(bytes) => Ok(Self::of(bytes)),
            None => Ok(Self::of(Bytes::copy_from_slice(source.cast::<PyBytes>()?.as_bytes()))),
        }
    }

    fn __len__(&self) -> usize {
        lock(&self.0).len()
    }

    /// True if the message has an attachment that nobody has taken.
    #[getter]
    fn has_attachment(&self) -> bool {
        !lock(&self.1).is_empty()
    }

    fn take_attachment(&self) -> Option<Buffer> {
        Buffer::of_attachment(std::mem::take(&mut *lock(&self.1)).into_bytes())
    }

    fn read<'py>(&self, py: Python<'py>) -> PyResult<Bound<'py, PyBytes>> {
        self.take(py, self.__len__())
    }

    fn readline<'py>(&self, py: Python<'py>) -> PyResult<Bound<'py, PyBytes>> {
        let len = lock(&self.0).line_len(0);
        self.take(py, len)
    }

    /// Reads the packed values and the line of JSON with which the message of a method begins.
    fn read_message<'py>(&self, py: Python<'py>) -> PyResult<Bound<'py, PyBytes>> {
        let len = lock(&self.0).message_len();
        self.take(py, len)
    }

    /// Fills memory that nobody else uses meanwhile.
    fn read_into(&self, target: &Bound<'_, PyAny>) -> PyResult<()> {
        with_bytes_mut(target, |bytes| copying(target.py(), bytes.len(), || self.read_exactly(bytes)))?
    }

    /// Releases the buffers, even if a traceback keeps this object.
    fn clear(&self) {
        lock(&self.0).0.clear();
    }

    /// At most `len` bytes from the end, which stay unread.
    fn tail<'py>(&self, py: Python<'py>, len: usize) -> PyResult<Bound<'py, PyBytes>> {
        PyBytes::new_with(py, len.min(self.__len__()), |target| {
            lock(&self.0).peek_tail(target);
            Ok(())
        })
    }

    /// Makes and fills the arrays of a description.
    fn read_arrays<'py>(&self, py: Python<'py>, forms: &Forms) -> PyResult<Bound<'py, PyDict>> {
        forms.filled(py, |target| self.read_exactly(target))
    }
}

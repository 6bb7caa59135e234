//! A range of an open file, which ucrpc's file threads read and write.

use std::{
    fs::File,
    ops::Bound,
    os::fd::{AsRawFd, RawFd},
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
};

use futures_core::Stream;
use pyo3::prelude::*;
use ucrpc::{Bytes, FileRange, Status, Streaming};

use crate::{
    memory::{buffer::Buffer, descriptor::duplicate},
    op::Op,
};

/// The native form of `File` in `_file.py`. It has a descriptor of its own.
#[pyclass(frozen, from_py_object, module = "ucrpc._native")]
#[derive(Clone, Debug)]
pub(crate) struct OpenFile {
    file: Arc<File>,
    offset: u64,
    /// `None` reads to the file's end, and writes without a limit.
    length: Option<u64>,
    /// After a write has succeeded, the file ends where that has ended.
    truncates: bool,
}

impl OpenFile {
    pub(crate) fn range(&self) -> FileRange {
        let end = self.length.map_or(Bound::Unbounded, |length| Bound::Excluded(self.offset.saturating_add(length)));
        FileRange::new(self.file.clone(), (Bound::Included(self.offset), end))
    }

    /// Writes the blocks that `next` yields, and returns the number of their bytes.
    pub(crate) async fn write(
        &self,
        mut next: impl FnMut(&mut Context<'_>) -> Poll<Option<Result<Bytes, Status>>> + Send + Unpin + 'static,
    ) -> Result<u64, Status> {
        let length = self.length.unwrap_or(u64::MAX);
        let mut room = length;
        let blocks = PollFn(move |cx: &mut Context<'_>| {
            let fit = |block: Bytes| {
                let too_long =
                    || Status::out_of_range(format!("more than the File's length of {length} bytes has arrived"));
                room = room.checked_sub(block.len() as u64).ok_or_else(too_long)?;
                Ok(((), block))
            };
            next(cx).map(|block| block.map(|block| block.and_then(fit)))
        });

        let written = Streaming::new(blocks).attach().write_to(&self.file, self.offset).await?;
        if self.truncates {
            self.file.set_len(self.offset + written)?;
        }
        Ok(written)
    }
}

#[pymethods]
impl OpenFile {
    #[new]
    fn new(descriptor: RawFd, offset: u64, length: Option<u64>, truncates: bool) -> PyResult<Self> {
        Ok(Self { file: Arc::new(duplicate(descriptor)?.into()), offset, length, truncates })
    }

    fn fileno(&self) -> RawFd {
        self.file.as_raw_fd()
    }

    /// Reads the range as one block. The operation gives `None` if that is empty.
    fn read(&self) -> Op {
        let range = self.range();
        Op::new(async { range.read().await.map(Buffer::of_attachment) })
    }
}

struct PollFn<F>(F);

impl<T, F: FnMut(&mut Context<'_>) -> Poll<Option<T>> + Unpin> Stream for PollFn<F> {
    type Item = T;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<T>> {
        self.0(cx)
    }
}

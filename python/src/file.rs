//! A range of an open file, which ucrpc's file threads read and write.

use std::{
    fs::{self, File},
    ops::Bound,
    os::fd::{AsRawFd, RawFd},
    path::PathBuf,
    pin::Pin,
    process,
    sync::{Arc, Mutex},
    task::{Context, Poll},
};

use futures_core::Stream;
use pyo3::prelude::*;
use ucrpc::{Bytes, FileRange, Status, Streaming, raw::__private::on_file_thread};

use crate::{
    lock::lock,
    memory::{buffer::Buffer, descriptor::duplicate},
    op::Op,
};

/// The native form of `File` in `_core/_file.py`. It has a descriptor of its own.
#[pyclass(frozen, from_py_object, module = "ucrpc._native")]
#[derive(Clone, Debug)]
pub(crate) struct OpenFile {
    file: Arc<File>,
    offset: u64,
    /// `None` reads to the file's end, and writes without a limit.
    length: Option<u64>,
    /// Set until the write begins, if the file is a temporary one.
    replacement: Arc<Mutex<Option<Replacement>>>,
}

/// A temporary file that takes the place of another when it is complete. So readers never see a part of it, and a write that has failed
/// or was cancelled cannot reach the result of its retry. Dropping this removes the file.
#[derive(Debug)]
struct Replacement {
    temporary: PathBuf,
    target: PathBuf,
    process: u32,
}

impl Replacement {
    fn complete(self) -> Result<(), Status> {
        let failed = |error| Status::internal(format!("cannot replace the file: {error}"));
        fs::rename(&self.temporary, &self.target).map_err(failed)
    }
}

impl Drop for Replacement {
    fn drop(&mut self) {
        if self.process == process::id() {
            // After the rename, nothing has this name.
            _ = fs::remove_file(&self.temporary);
        }
    }
}

/// A file for one write. Unlike an `OpenFile`, no traceback can keep it.
pub(crate) struct Target {
    range: OpenFile,
    replacement: Option<Replacement>,
}

impl OpenFile {
    pub(crate) fn range(&self) -> FileRange {
        let end = self.length.map_or(Bound::Unbounded, |length| Bound::Excluded(self.offset.saturating_add(length)));
        FileRange::new(self.file.clone(), (Bound::Included(self.offset), end))
    }

    pub(crate) fn into_target(self) -> Target {
        let replacement = lock(&self.replacement).take();
        Target { range: self, replacement }
    }
}

impl Target {
    /// Writes the blocks that `next` yields, and returns the number of their bytes.
    pub(crate) async fn write(
        self,
        mut next: impl FnMut(&mut Context<'_>) -> Poll<Option<Result<Bytes, Status>>> + Send + Unpin + 'static,
    ) -> Result<u64, Status> {
        let Self { range, replacement } = self;
        let length = range.length.unwrap_or(u64::MAX);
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

        let written = Streaming::new(blocks).attach().write_to(&range.file, range.offset).await?;
        if let Some(replacement) = replacement {
            // Freeing a large file's blocks takes long.
            on_file_thread(move || replacement.complete()).await?;
        }
        Ok(written)
    }
}

#[pymethods]
impl OpenFile {
    /// `rename` has the path of the file itself, and the path that it gets after a successful write.
    #[new]
    fn new(descriptor: RawFd, offset: u64, length: Option<u64>, rename: Option<(PathBuf, PathBuf)>) -> PyResult<Self> {
        let replacement = rename.map(|(temporary, target)| Replacement { temporary, target, process: process::id() });
        let file = Arc::new(duplicate(descriptor)?.into());
        Ok(Self { file, offset, length, replacement: Arc::new(Mutex::new(replacement)) })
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

//! Opens the files that a `File` of `_core/_file.py` names, for the core's reads and writes.

use std::{
    fs::File,
    ops::Bound::{Excluded, Included, Unbounded},
    os::{
        fd::RawFd,
        unix::fs::{FileTypeExt, MetadataExt},
    },
    path::{Path, PathBuf},
    pin::Pin,
    sync::{Arc, Mutex},
    task::{Context, Poll},
};

use futures_core::Stream;
use pyo3::{IntoPyObjectExt, exceptions::PyOSError, prelude::*};
use ucrpc::{
    __generated::prost::Message,
    FileRange, FileTarget, Metadata, Peer, Status, Streaming,
    raw::{
        __private::files::{self as files, CallCheck, Refusal, SharedFile},
        wire::Segments,
    },
};

use crate::{
    errors::invalid,
    layout,
    lock::lock,
    memory::{
        buffer::Buffer,
        descriptor::{Borrowed, flags_of},
    },
    op::{Cancellation, Op},
};

/// A file that the program has opened.
#[pyclass(frozen, module = "ucrpc._native")]
pub(crate) struct Descriptor {
    file: SharedFile,
    /// The device and the inode, if the descriptor is still the program's own.
    borrowed: Option<(u64, u64)>,
}

fn identity(file: &File) -> Option<(u64, u64)> {
    file.metadata().ok().map(|it| (it.dev(), it.ino()))
}

#[pymethods]
impl Descriptor {
    /// Takes a duplicate, unless closing that would release a lock of this process.
    #[new]
    fn new(py: Python<'_>, descriptor: RawFd) -> PyResult<Self> {
        py.detach(|| {
            let file = SharedFile(Arc::new(Borrowed::new(descriptor)?));
            Ok(match files::duplicate_unlocked(&file)? {
                Some(file) => Self { file, borrowed: None },
                None => Self { borrowed: identity(&file), file },
            })
        })
    }
}

impl Descriptor {
    /// Returns the file and its flags.
    fn get(&self) -> PyResult<(SharedFile, libc::c_int)> {
        if self.borrowed.is_some() && self.borrowed != identity(&self.file) {
            return Err(invalid(
                "the file is closed: a File does not duplicate one that has a lock, so keep that open",
            ));
        }
        Ok((self.file.clone(), flags_of(&*self.file)?))
    }
}

#[derive(FromPyObject)]
enum Named {
    Open(Py<Descriptor>),
    Path(PathBuf),
}

/// An `OSError` as `open` would raise it.
fn refused(Refusal { error, reason }: Refusal, path: &Path) -> PyErr {
    let number = error.raw_os_error().unwrap_or(libc::EINVAL);
    let text = reason.unwrap_or_else(|| error.to_string().replace(&format!(" (os error {number})"), ""));
    PyOSError::new_err((number, text, path.as_os_str().to_owned()))
}

/// Lets an operation raise an exception that is no `RpcError`.
struct Raising<T>(PyResult<T>);

impl<'py, T: IntoPyObject<'py>> IntoPyObject<'py> for Raising<T> {
    type Target = PyAny;
    type Output = Bound<'py, PyAny>;
    type Error = PyErr;

    fn into_pyobject(self, py: Python<'py>) -> PyResult<Self::Output> {
        self.0?.into_bound_py_any(py)
    }
}

/// A range that is ready to be read.
#[pyclass(frozen, from_py_object, module = "ucrpc._native")]
#[derive(Clone, Debug)]
pub(crate) struct OpenFile(FileRange);

impl OpenFile {
    /// This may block.
    fn named(file: &Named, offset: u64, length: Option<u64>, allows_changes: bool) -> PyResult<Self> {
        let file = match file {
            Named::Open(descriptor) => match descriptor.get().get()? {
                (_, flags) if flags & libc::O_ACCMODE == libc::O_WRONLY => {
                    return Err(invalid(r#"the file is not open for reading: use the mode "rb" or "r+b""#));
                }
                (file, _) => file,
            },
            Named::Path(path) => SharedFile(Arc::new(files::open_now(path).map_err(|it| refused(it, path))?)),
        };
        Self::of(file, offset, length, allows_changes)
    }

    fn of(file: SharedFile, offset: u64, length: Option<u64>, allows_changes: bool) -> PyResult<Self> {
        let kind = file.metadata()?.file_type();
        if !(kind.is_file() || (length.is_some() && (kind.is_block_device() || kind.is_char_device()))) {
            return Err(invalid("only a regular file can be sent, or a device with a length"));
        }
        let end = length.map_or(Unbounded, |length| Excluded(offset.saturating_add(length)));
        let range = files::range_of(file, (Included(offset), end));
        Ok(Self(if allows_changes { range.allow_changes() } else { range }))
    }

    pub(crate) fn range(&self) -> FileRange {
        self.0.clone()
    }

    /// Reads the range as one block, which must fit into a response to `peer`. With `goes_on`, other tasks run before anyone awaits this.
    pub(crate) fn snapshot(&self, py: Python<'_>, peer: Option<&Peer>, goes_on: bool) -> Op {
        let reading = py.detach(|| files::snapshot(&self.0, peer, goes_on));
        Op::new(async { reading.await.map(Buffer::of_attachment) })
    }
}

#[pymethods]
impl OpenFile {
    #[new]
    fn new(py: Python<'_>, file: Named, offset: u64, length: Option<u64>, allows_changes: bool) -> PyResult<Self> {
        py.detach(|| Self::named(&file, offset, length, allows_changes))
    }

    /// As the constructor, but the operation waits for the disk, and not this thread.
    #[staticmethod]
    fn open(py: Python<'_>, path: PathBuf, offset: u64, length: Option<u64>, allows_changes: bool) -> Op {
        let of = |file| Self::of(SharedFile(Arc::new(file)), offset, length, allows_changes);
        if let Some(opened) = py.detach(|| files::open_cached(&path).map(of)) {
            return Op::new(std::future::ready(Ok(Raising(opened)))).light(true);
        }
        let open = move |path| Raising(Self::named(&Named::Path(path), offset, length, allows_changes));
        Op::new(files::run_near(path, open))
    }

    /// Reads the range as one block. The operation gives `None` if that is empty.
    fn read(&self, py: Python<'_>) -> Op {
        self.snapshot(py, None, false)
    }
}

/// A file that is ready for one write. The write takes it, so that no traceback can keep it open.
#[pyclass(frozen, module = "ucrpc._native")]
pub(crate) struct OpenTarget(Mutex<Option<Target>>);

pub(crate) struct Target {
    file: FileTarget,
    /// The most bytes to write.
    length: u64,
    /// What to call when the write has ended.
    pub(crate) afterwards: Option<Py<PyAny>>,
}

#[pymethods]
impl OpenTarget {
    #[new]
    fn new(
        py: Python<'_>,
        file: Named,
        offset: Option<u64>,
        length: Option<u64>,
        syncs: Option<bool>,
        afterwards: Option<Py<PyAny>>,
    ) -> PyResult<Self> {
        let target = py.detach(|| Target::open(&file, offset, length, syncs))?;
        Ok(Self(Mutex::new(Some(Target { afterwards, ..target }))))
    }

    /// As the constructor, but the operation waits for the disk, and not this thread.
    #[staticmethod]
    fn open(path: PathBuf, offset: Option<u64>, length: Option<u64>, syncs: Option<bool>) -> Op {
        let open = move |path| Target::open(&Named::Path(path), offset, length, syncs);
        Op::new(files::run_near(path, move |path| Raising(open(path).map(|it| Self(Mutex::new(Some(it)))))))
    }
}

impl OpenTarget {
    pub(crate) fn take(&self) -> PyResult<Target> {
        lock(&self.0).take().ok_or_else(|| invalid("the File has been written already"))
    }
}

impl Target {
    /// This may block.
    fn open(file: &Named, offset: Option<u64>, length: Option<u64>, syncs: Option<bool>) -> PyResult<Self> {
        let mut file = match (file, offset, length) {
            (Named::Path(path), None, None) => files::replace_now(path).map_err(|it| refused(it, path)),
            (Named::Path(path), ..) => files::open_range_now(path, offset.unwrap_or(0)).map_err(|it| refused(it, path)),
            (Named::Open(descriptor), ..) => match descriptor.get().get()? {
                (_, flags) if flags & libc::O_ACCMODE == libc::O_RDONLY => {
                    Err(invalid(r#"the file is not open for writing: use the mode "wb" or "r+b""#))
                }
                (_, flags) if flags & libc::O_APPEND != 0 && offset.is_some() => Err(invalid(
                    r#"a file that appends would ignore the offset: leave that out, or use the mode "r+b""#,
                )),
                (file, _) => Ok(files::target_of_duplicate(file, offset)),
            },
        }?;
        if let Some(syncs) = syncs {
            file = file.sync(syncs);
        }
        Ok(Self { file, length: length.unwrap_or(u64::MAX), afterwards: None })
    }

    /// Writes the attachments of the messages that `next` yields, and returns the number of their bytes. After the `cancellation`, or the end of the `call` whose
    /// requests these are, it only waits for the system call that has begun.
    pub(crate) async fn write<M: Message + 'static>(
        self,
        cancellation: Cancellation,
        call: Option<CallCheck>,
        mut next: impl FnMut(&mut Context<'_>) -> Poll<Option<Result<(M, Segments), Status>>> + Send + Unpin + 'static,
    ) -> Result<u64, Status> {
        let Self { file, length, .. } = self;
        let signal = cancellation.clone();
        let mut room = length;
        let blocks = PollFn(move |cx: &mut Context<'_>| {
            signal.check()?;
            let fit = |(message, block): (M, Segments)| {
                let too_long =
                    || Status::out_of_range(format!("more than the File's length of {length} bytes has arrived"));
                room = room.checked_sub(block.len() as u64).ok_or_else(too_long)?;
                Ok((message, block))
            };
            next(cx).map(|block| block.map(|block| block.and_then(fit)))
        });

        let file = files::checked_by(file, Arc::new(move || cancellation.check()));
        Streaming::new(blocks).attach().save_to(call.into_iter().fold(file, files::checked_by)).await
    }
}

/// Fails unless the sender has meant a response's attachment as the data of a file.
pub(crate) fn check_attached(metadata: &Metadata, attachment: &[u8]) -> Result<(), Status> {
    if metadata.get(layout::KEY).is_some() {
        return Err(files::typed_values());
    }
    if attachment.is_empty() && metadata.get(files::FILE_KEY) != Some("empty") {
        return Err(Status::failed_precondition(
            "the response has no attachment for the File of `into`: let the handler attach the data, or write the result \
             yourself. Only a server of ucrpc 0.3 or later can attach an empty file",
        ));
    }
    Ok(())
}

struct PollFn<F>(F);

impl<T, F: FnMut(&mut Context<'_>) -> Poll<Option<T>> + Unpin> Stream for PollFn<F> {
    type Item = T;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<T>> {
        self.0(cx)
    }
}

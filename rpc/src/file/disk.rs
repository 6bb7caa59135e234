//! The system calls for ranges of files, and their errors. All of them may block, unless they say otherwise.

use std::borrow::Borrow;
use std::fs::{File, Metadata};
use std::io::{self, ErrorKind, Write};
use std::ops::{Deref, Range};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use rustix::fs::{Mode, OFlags, fcntl_getfl, fcntl_setfl};
use rustix::io::Errno;
use ucrpc_transport::__private::gather::Memory;
use ucrpc_transport::__private::os::{self, DiskKind};

use crate::{Code, Status};

/// An open file. Its owner decides whether dropping the last clone closes it.
#[derive(Clone)]
pub struct SharedFile(pub Arc<dyn Borrow<File> + Send + Sync>);

impl Deref for SharedFile {
    type Target = File;

    fn deref(&self) -> &File {
        (*self.0).borrow()
    }
}

impl std::fmt::Debug for SharedFile {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        File::fmt(self, f)
    }
}

/// The errors of an open file name no path, so the peer may see them.
pub(super) fn failed(action: &str, error: io::Error) -> Status {
    let is_full = matches!(error.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded | ErrorKind::FileTooLarge);
    let code = if is_full { Code::EDQUOT } else { Code::EINTERNAL };
    Status::new(code, format!("cannot {action} the file: {error}")).with_source(error)
}

/// As [`failed`], for a read or write of `file`.
fn transfer_failed(action: &str, file: &File, error: io::Error) -> Status {
    if error.kind() == ErrorKind::InvalidInput && os::is_direct(file) {
        let text =
            format!("cannot {action} the file, because O_DIRECT needs aligned blocks: open it without that flag");
        return Status::invalid_argument(text).with_source(error);
    }
    failed(action, error)
}

/// Opens a path without waiting for the other end of a named pipe.
pub(super) fn open(path: &Path, flags: OFlags) -> Result<File, Errno> {
    let open =
        |more| rustix::fs::open(path, flags | OFlags::CLOEXEC | OFlags::NOCTTY | more, Mode::from_raw_mode(0o666));
    let file = match open(OFlags::NONBLOCK) {
        // Another process has a lease, and has now been asked to give it up.
        Err(Errno::WOULDBLOCK) => rustix::io::retry_on_intr(|| open(OFlags::empty())),
        opened => opened,
    }?;
    fcntl_setfl(&file, OFlags::empty())?;
    Ok(file.into())
}

/// What tells one version of a file from the next. The time of the last change of its status would also count a rename over its path.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Version {
    size: u64,
    modified: (i64, i64),
    inode: u64,
}

impl Version {
    fn of(metadata: &Metadata) -> Self {
        Self { size: metadata.len(), modified: (metadata.mtime(), metadata.mtime_nsec()), inode: metadata.ino() }
    }

    fn now(file: &File) -> Result<Self, Status> {
        Ok(Self::of(&file.metadata().map_err(|error| failed("read", error))?))
    }
}

/// Bytes that a file had when the reading began.
#[derive(Debug, Clone)]
pub(crate) struct Span {
    pub(crate) bytes: Range<u64>,
    /// `None` for a device, and for a file without a size.
    version: Option<Version>,
    /// A read fails unless the file still has that version.
    is_compared: bool,
}

impl Span {
    /// Returns the bytes from `start` to `end`, or to the file's end, if the file has all of them.
    pub(super) fn find(file: &File, start: u64, end: Option<u64>, is_compared: bool) -> Result<Self, Status> {
        if let Some(end) = end.filter(|end| *end < start) {
            return Err(Status::invalid_argument(format!("the range {start}..{end} ends before it starts")));
        }
        let metadata = file.metadata().map_err(|error| failed("read", error))?;
        // A device, a pipe and a file below /proc report a size of 0, which would pass for an empty file.
        let hides_data = || {
            file.read_at(&mut [0], 0).is_ok_and(|read| read > 0) && file.metadata().is_ok_and(|again| again.len() == 0)
        };
        if !metadata.is_file() || (metadata.len() == 0 && hides_data()) {
            let no_size =
                || Status::invalid_argument("this is not a regular file with a size, so its range needs an end");
            return Ok(Self { bytes: start..end.ok_or_else(no_size)?, version: None, is_compared });
        }
        let (size, last) = (metadata.len(), end.unwrap_or(start));
        if last > size {
            return Err(Status::out_of_range(format!("the range reaches to byte {last}, and the file has {size}")));
        }
        Ok(Self { bytes: start..end.unwrap_or(size), version: Some(Version::of(&metadata)), is_compared })
    }

    pub(crate) fn len(&self) -> u64 {
        self.bytes.end - self.bytes.start
    }

    /// Removes and returns the first `len` bytes.
    pub(crate) fn split_to(&mut self, len: u64) -> Self {
        let start = self.bytes.start;
        self.bytes.start += len;
        Self { bytes: start..start + len, ..self.clone() }
    }

    pub(super) fn read(&self, file: &File) -> Result<Bytes, Status> {
        let mut memory = Memory::new(self.len() as usize);
        match file.read_exact_at(&mut memory, self.bytes.start) {
            Ok(()) => self.accept(file, memory),
            Err(error) if error.kind() != ErrorKind::UnexpectedEof => Err(transfer_failed("read", file, error)),
            Err(_) if self.version == Some(Version::now(file)?) => Err(Status::invalid_argument(
                "the file has fewer bytes than its size says, as those below /sys do: read it yourself, and send the bytes",
            )),
            Err(_) => Err(shrunk(self.bytes.end)),
        }
    }

    /// Returns `None` instead of waiting for a disk of this `kind`. With `must_try`, it risks the wait if a local disk cannot tell.
    pub(super) fn read_cached(&self, file: &File, kind: DiskKind, must_try: bool) -> Option<Result<Bytes, Status>> {
        match self.version.map(|_| kind)? {
            DiskKind::Other => None,
            DiskKind::Memory => Some(self.read(file)),
            DiskKind::Local => {
                let mut memory = Memory::new(self.len() as usize);
                match os::read_cached(file, &mut memory, self.bytes.start) {
                    Some(is_read) => is_read.then(|| self.accept(file, memory)),
                    None => must_try.then(|| self.read(file)),
                }
            }
        }
    }

    /// A write sets the file's time before it changes a byte, so a block that passes this has no byte of a later write.
    fn accept(&self, file: &File, memory: Memory) -> Result<Bytes, Status> {
        if let Some(first) = self.version.filter(|_| self.is_compared) {
            let now = Version::now(file)?;
            if now.size < first.size {
                return Err(shrunk(first.size));
            }
            if now != first {
                return Err(Status::aborted(
                    "the file has changed while it was read: try again, and replace files by a rename. \
                     If it may change, as a log does, its sender must set `allow_changes`",
                ));
            }
        }
        Ok(Bytes::from_owner(Block(memory)))
    }
}

fn shrunk(end: u64) -> Status {
    Status::data_loss(format!("the file has shrunk while it was read, and now ends before byte {end}"))
}

struct Block(Memory);

impl AsRef<[u8]> for Block {
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
}

/// Fails if writes from `offset` on would land elsewhere. Linux ignores the offset of a write to a file that is open for appending.
pub(super) fn check_offset(file: &File, offset: u64) -> Result<(), Status> {
    if i64::try_from(offset).is_err() {
        return Err(Status::out_of_range(format!("no file reaches to byte {offset}")));
    }
    let flags = fcntl_getfl(file).map_err(|error| failed("write", error.into()))?;
    let size = file.metadata().map_err(|error| failed("write", error))?.len();
    if flags.contains(OFlags::APPEND) && size != offset {
        let text =
            format!("the file is open for appending, so data for byte {offset} would land at its end, byte {size}");
        return Err(Status::invalid_argument(text));
    }
    Ok(())
}

/// Writes at `offset`, or else at the file's position.
pub(super) fn write(mut file: &File, piece: &[u8], offset: Option<u64>) -> Result<(), Status> {
    match offset {
        Some(offset) => file.write_all_at(piece, offset),
        None => file.write_all(piece),
    }
    .map_err(|error| transfer_failed("write", file, error))
}

/// Syncs a file or a folder. A pipe, a terminal and the folders of some file systems have nothing to sync, and say so with an error.
pub(super) fn sync(file: &File) -> Result<(), Status> {
    match file.sync_all() {
        Err(error) if !matches!(error.kind(), ErrorKind::InvalidInput | ErrorKind::Unsupported) => {
            Err(failed("sync", error))
        }
        _ => Ok(()),
    }
}

/// Closes a duplicate of the file, because NFS and FUSE may report a failed write only then.
pub(super) fn check_close(file: &File) -> Result<(), Status> {
    file.try_clone().and_then(os::close).map_err(|error| failed("close", error))
}

//! The system calls for ranges of files, and their errors. All of them may block, unless they say otherwise.

use std::borrow::Borrow;
use std::fs::File;
use std::io::{self, ErrorKind, Write};
use std::ops::Deref;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::Arc;

use rustix::fs::{Mode, OFlags, fcntl_getfl, fcntl_setfl};
use rustix::io::Errno;
use ucrpc_transport::__private::os;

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
pub(super) fn transfer_failed(action: &str, file: &File, error: io::Error) -> Status {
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

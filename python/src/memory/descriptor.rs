//! The descriptors of Python's sockets and files.

use std::{
    borrow::Borrow,
    fs::File,
    io,
    mem::ManuallyDrop,
    os::fd::{AsRawFd, FromRawFd, OwnedFd, RawFd},
};

/// Returns a new descriptor for the same socket or file. Python's object keeps its own.
pub(crate) fn duplicate(descriptor: RawFd) -> io::Result<OwnedFd> {
    // SAFETY: this call takes any number, and touches no memory.
    let copy = unsafe { libc::fcntl(descriptor, libc::F_DUPFD_CLOEXEC, 0) };
    if copy < 0 {
        return Err(io::Error::last_os_error());
    }
    // SAFETY: the descriptor is new, so nobody else owns it.
    Ok(unsafe { OwnedFd::from_raw_fd(copy) })
}

/// A file that stays Python's. Dropping this does not close it.
pub(crate) struct Borrowed(ManuallyDrop<File>);

impl Borrowed {
    pub(crate) fn new(descriptor: RawFd) -> io::Result<Self> {
        flags_of(&descriptor)?;
        // SAFETY: the descriptor is open, and is never closed here. As with `os.write`, the program keeps it open while it is in use.
        Ok(Self(ManuallyDrop::new(unsafe { File::from_raw_fd(descriptor) })))
    }
}

impl Borrow<File> for Borrowed {
    fn borrow(&self) -> &File {
        &self.0
    }
}

/// The flags with which a file was opened.
pub(crate) fn flags_of(file: &impl AsRawFd) -> io::Result<libc::c_int> {
    // SAFETY: this call takes any number, and touches no memory.
    let flags = unsafe { libc::fcntl(file.as_raw_fd(), libc::F_GETFL) };
    if flags < 0 { Err(io::Error::last_os_error()) } else { Ok(flags) }
}

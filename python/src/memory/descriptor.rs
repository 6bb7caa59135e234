//! The descriptors of Python's sockets and files.

use std::{
    io,
    os::fd::{FromRawFd, OwnedFd, RawFd},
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

//! Pipes that wake a poller, and how kqueue behaves.

use std::{
    io,
    os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd, RawFd},
};

use rustix::io::{Errno, FdFlags, Result, fcntl_setfd, ioctl_fionbio};

/// In a child, the number of a kqueue is free, and soon belongs to another file.
pub(crate) const INHERITS_POLLERS: bool = false;
/// A kqueue wakes others only when it gets its first event.
pub(crate) const REPEATS_NESTED_EDGES: bool = false;

pub struct Bell {
    read: OwnedFd,
    write: OwnedFd,
}

impl Bell {
    pub fn new() -> io::Result<Self> {
        let (read, write) = pipe(1)?;
        Ok(Self { read, write })
    }

    pub fn ring(&self) -> io::Result<()> {
        loop {
            match rustix::io::write(&self.write, &[0]) {
                // A full pipe gives no edge. Emptying it takes back the edges of others, and ours replaces them.
                Err(Errno::AGAIN) => self.clear(),
                Err(Errno::INTR) => {}
                written => return Ok(written.map(drop)?),
            }
        }
    }

    pub fn clear(&self) {
        let mut rings = [0; 4096];
        while rustix::io::read(&self.read, &mut rings) == Ok(rings.len()) {}
    }
}

impl AsFd for Bell {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.read.as_fd()
    }
}

impl AsRawFd for Bell {
    fn as_raw_fd(&self) -> RawFd {
        self.as_fd().as_raw_fd()
    }
}

pub(crate) fn shared_bell() -> Result<OwnedFd> {
    Err(Errno::NOSYS)
}

pub(crate) fn pipe(_len: usize) -> Result<(OwnedFd, OwnedFd)> {
    let (read, write) = rustix::pipe::pipe()?;
    for end in [&read, &write] {
        fcntl_setfd(end, FdFlags::CLOEXEC)?;
        ioctl_fionbio(end, true)?;
    }
    Ok((read, write))
}

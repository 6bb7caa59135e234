//! Descriptors that wake a poller, and how pollers behave.

use std::{
    io,
    os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd, RawFd},
};

use rustix::{
    event::{EventfdFlags, eventfd},
    io::Result,
    pipe::PipeFlags,
};

/// True if a forked child inherits its parent's pollers.
pub(crate) const INHERITS_POLLERS: bool = true;
/// True if a nested poller wakes its parent for each new event, even while earlier events are pending.
pub(crate) const REPEATS_NESTED_EDGES: bool = true;

/// A descriptor that any thread can make readable. Each ring is an edge, even if nobody clears it.
pub struct Bell(OwnedFd);

impl Bell {
    /// Makes one that has not rung.
    pub fn new() -> io::Result<Self> {
        Ok(Self(shared_bell()?))
    }

    /// Makes it readable.
    #[inline]
    pub fn ring(&self) -> io::Result<()> {
        Ok(rustix::io::write(&self.0, &1_u64.to_ne_bytes()).map(drop)?)
    }

    /// Forgets the rings so far.
    pub fn clear(&self) {
        let _ = rustix::io::read(&self.0, &mut [0; 8]);
    }
}

impl AsFd for Bell {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.0.as_fd()
    }
}

impl AsRawFd for Bell {
    fn as_raw_fd(&self) -> RawFd {
        self.as_fd().as_raw_fd()
    }
}

/// A bell that another process can ring through a duplicate.
pub(crate) fn shared_bell() -> Result<OwnedFd> {
    eventfd(0, EventfdFlags::CLOEXEC | EventfdFlags::NONBLOCK)
}

/// The reading and the writing end of a non-blocking pipe, which holds at least `len` bytes.
pub(crate) fn pipe(len: usize) -> Result<(OwnedFd, OwnedFd)> {
    let (read, write) = rustix::pipe::pipe_with(PipeFlags::CLOEXEC | PipeFlags::NONBLOCK)?;
    // Unprivileged users can't resize a pipe if they are over their limit.
    let _ = rustix::pipe::fcntl_setpipe_size(&write, len);
    Ok((read, write))
}

//! Private mappings. POSIX has no seals, without which a peer could take shared pages away.

use std::{
    ffi::c_void,
    io,
    os::fd::{OwnedFd, RawFd},
    ptr::NonNull,
};

use rustix::{
    io::{Errno, Result},
    mm::{MapFlags, ProtFlags},
};

use crate::os::types::{Advice, Seals};

pub(crate) const NO_SHARED_MEMORY: Option<&str> = Some("ucrpc shares memory only on Linux");

/// `MADV_DONTNEED` frees nothing, so a new mapping replaces the pages.
pub(crate) unsafe fn advise(start: *mut c_void, len: usize, advice: Advice) -> Result<()> {
    let Advice::Discard = advice else { return Err(Errno::NOSYS) };
    let (access, flags) = (ProtFlags::READ | ProtFlags::WRITE, MapFlags::PRIVATE | MapFlags::FIXED);
    // SAFETY: by contract, nobody needs the bytes.
    unsafe { rustix::mm::mmap_anonymous(start, len, access, flags) }.map(drop)
}

pub(crate) fn trim_heap() {}

// Only shared memory and UCX use the following.

pub(crate) fn memory_file(_name: &str) -> Result<OwnedFd> {
    Err(Errno::NOSYS)
}

pub(crate) fn add_seals(_: &OwnedFd, _: Seals) -> Result<()> {
    Err(Errno::NOSYS)
}

pub(crate) fn seals(_: &OwnedFd) -> Result<Seals> {
    Err(Errno::NOSYS)
}

pub(crate) unsafe fn move_over(_: NonNull<u8>, _: NonNull<u8>, _len: usize) -> io::Result<()> {
    Err(Errno::NOSYS.into())
}

pub(crate) unsafe fn map_at(_: NonNull<u8>, _len: usize, _flags: i32, _: RawFd) {}

pub(crate) fn is_writable(_: &[u8]) -> bool {
    false
}

//! Moves and duplicates mappings.
//!
//! These are plain system calls. UCX replaces libc's `mremap` with a function that takes locks, and that has no argument for the
//! new address in older versions.

use std::{
    io,
    ptr::{self, NonNull},
};

/// Makes another mapping of the same pages.
///
/// # Safety
/// `len` bytes from `base` on are one mapping. The call fails unless it is a shared one.
pub(crate) unsafe fn duplicate(base: NonNull<u8>, len: usize) -> io::Result<NonNull<u8>> {
    // SAFETY: with an old length of zero, the mapping stays, and the kernel chooses an address that is free.
    unsafe { mremap(base, 0, len, libc::MREMAP_MAYMOVE, ptr::null_mut()) }
}

/// Atomically replaces the mapping at `place` with the one at `base`, so no other thread finds that address unmapped.
///
/// # Safety
/// `len` bytes from `base` on are one mapping, which nobody uses. Whoever uses `len` bytes from `place` on can cope with the change.
pub(crate) unsafe fn move_over(base: NonNull<u8>, place: NonNull<u8>, len: usize) -> io::Result<()> {
    // SAFETY: by contract.
    unsafe { mremap(base, len, len, libc::MREMAP_MAYMOVE | libc::MREMAP_FIXED, place.as_ptr()) }.map(drop)
}

/// # Safety
/// As mremap(2) says.
unsafe fn mremap(base: NonNull<u8>, old: usize, new: usize, flags: i32, place: *mut u8) -> io::Result<NonNull<u8>> {
    // SAFETY: by contract.
    let address = unsafe { libc::syscall(libc::SYS_mremap, base.as_ptr(), old, new, flags as libc::c_ulong, place) };
    let moved = NonNull::new(ptr::with_exposed_provenance_mut(address as usize));
    moved.filter(|_| address != -1).ok_or_else(io::Error::last_os_error)
}

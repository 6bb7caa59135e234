//! Moves mappings.
//!
//! This is a plain system call. UCX replaces libc's `mremap` with a function that takes locks, and that has no argument for the
//! new address in older versions.

use std::{io, ptr::NonNull};

/// Atomically replaces the mapping at `place` with the one at `base`, so no other thread finds that address unmapped.
///
/// # Safety
/// `len` bytes from `base` on are one mapping, which nobody uses. Whoever uses `len` bytes from `place` on can cope with the change.
pub(crate) unsafe fn move_over(base: NonNull<u8>, place: NonNull<u8>, len: usize) -> io::Result<()> {
    let flags = (libc::MREMAP_MAYMOVE | libc::MREMAP_FIXED) as libc::c_ulong;
    // SAFETY: by contract.
    let address = unsafe { libc::syscall(libc::SYS_mremap, base.as_ptr(), len, len, flags, place.as_ptr()) };
    if address == -1 { Err(io::Error::last_os_error()) } else { Ok(()) }
}

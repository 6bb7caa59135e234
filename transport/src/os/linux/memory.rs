//! Sealed files in memory, and the calls on mappings that POSIX lacks.

use std::{
    ffi::c_void,
    io,
    os::fd::{OwnedFd, RawFd},
    ptr::NonNull,
};

use rustix::{
    fs::{MemfdFlags, SealFlags},
    io::{Errno, Result},
};

use crate::os::types::{Advice, Seals};

/// Why no connection can share memory.
pub(crate) const NO_SHARED_MEMORY: Option<&str> = None;

/// An empty file in memory, which can be sealed.
pub(crate) fn memory_file(name: &str) -> Result<OwnedFd> {
    let create = |flags| rustix::fs::memfd_create(name, MemfdFlags::CLOEXEC | MemfdFlags::ALLOW_SEALING | flags);
    // Some systems demand this flag, and kernels before 6.3 do not know it.
    match create(MemfdFlags::NOEXEC_SEAL) {
        Err(Errno::INVAL) => create(MemfdFlags::empty()),
        file => file,
    }
}

pub(crate) fn add_seals(file: &OwnedFd, seals: Seals) -> Result<()> {
    rustix::fs::fcntl_add_seals(file, SealFlags::from_bits_retain(seals.0))
}

pub(crate) fn seals(file: &OwnedFd) -> Result<Seals> {
    rustix::fs::fcntl_get_seals(file).map(|seals| Seals(seals.bits()))
}

/// # Safety
/// The pages are mapped, and their users can cope with what the advice does.
pub(crate) unsafe fn advise(start: *mut c_void, len: usize, advice: Advice) -> Result<()> {
    use rustix::mm::Advice as Linux;
    let advice = match advice {
        Advice::Discard | Advice::PageOut => Linux::LinuxDontNeed,
        Advice::PopulateRead => Linux::LinuxPopulateRead,
        Advice::PopulateWrite => Linux::LinuxPopulateWrite,
        Advice::NoHugePages => Linux::LinuxNoHugepage,
        Advice::DontFork => Linux::LinuxDontFork,
        Advice::DoFork => Linux::LinuxDoFork,
    };
    // SAFETY: by contract.
    unsafe { rustix::mm::madvise(start, len, advice) }
}

/// Atomically replaces the mapping at `place` with the one at `base`, so no other thread finds that address unmapped.
///
/// This is a plain system call. UCX replaces libc's `mremap` with a function that takes locks, and that has no argument for the
/// new address in older versions.
///
/// # Safety
/// `len` bytes from `base` on are one mapping, which nobody uses. Whoever uses `len` bytes from `place` on can cope with the change.
pub(crate) unsafe fn move_over(base: NonNull<u8>, place: NonNull<u8>, len: usize) -> io::Result<()> {
    let flags = (libc::MREMAP_MAYMOVE | libc::MREMAP_FIXED) as libc::c_ulong;
    // SAFETY: by contract.
    let address = unsafe { libc::syscall(libc::SYS_mremap, base.as_ptr(), len, len, flags, place.as_ptr()) };
    if address == -1 { Err(io::Error::last_os_error()) } else { Ok(()) }
}

/// Maps writable memory without libc's `mmap`, in which UCX may take a lock.
///
/// # Safety
/// Nothing is mapped at `place`.
pub(crate) unsafe fn map_at(place: NonNull<u8>, len: usize, flags: i32, file: RawFd) {
    let access = (libc::PROT_READ | libc::PROT_WRITE) as usize;
    // SAFETY: by contract.
    unsafe { libc::syscall(libc::SYS_mmap, place.as_ptr(), len, access, flags as usize, file as usize, 0_usize) };
}

/// Returns true if the memory begins in a writable mapping. UCX registers all memory for writing, which fails for constants,
/// read-only files and a peer's shared memory. Trying it would fill the log with UCX's errors.
pub(crate) fn is_writable(memory: &[u8]) -> bool {
    let skipped = memory.as_ptr().align_offset(align_of::<u32>());
    let Some(word) = memory.get(skipped..).and_then(|rest| rest.get(..size_of::<u32>())) else { return false };
    let or_zero = libc::FUTEX_OP(libc::FUTEX_OP_OR, 0, libc::FUTEX_OP_CMP_EQ, 0);
    let operation = libc::FUTEX_WAKE_OP | libc::FUTEX_PRIVATE_FLAG;
    // SAFETY: the kernel ORs zero into an aligned word atomically, which changes no bit, or fails with EFAULT if the page is
    // read-only. Nobody waits on that word.
    unsafe { libc::syscall(libc::SYS_futex, word.as_ptr(), operation, 0, 0_usize, word.as_ptr(), or_zero) >= 0 }
}

/// Asks the C library to return its free pages to the system.
pub(crate) fn trim_heap() {
    #[cfg(all(target_env = "gnu", not(miri)))]
    // SAFETY: any thread may call it at any time.
    unsafe {
        libc::malloc_trim(0);
    }
}

//! Makes a peer look like a process on a large host that has other users of UCX.

use std::ffi::CString;

/// The variable with the number of cores that a peer sees.
pub(super) const CORES: &str = "UCRPC_TEST_CORES";

/// Replaces the C library's function, from which the standard library learns the number of cores.
#[unsafe(no_mangle)]
unsafe extern "C" fn sched_getaffinity(pid: libc::pid_t, size: usize, set: *mut libc::cpu_set_t) -> libc::c_int {
    // SAFETY: the caller passes a set of `size` bytes, of which the kernel fills only the first.
    unsafe {
        set.cast::<u8>().write_bytes(0, size);
        if libc::syscall(libc::SYS_sched_getaffinity, pid, size, set) < 0 {
            return -1;
        }

        let cores: usize = std::env::var(CORES).map_or(0, |cores| cores.parse().expect("a number"));
        set.cast::<u8>().write_bytes(u8::MAX, size.min(cores / 8));
    }
    0
}

pub(super) fn load(library: &str) {
    let path = CString::new(library).expect("a path");
    // SAFETY: UCX's constructors run, while the other threads wait for messages.
    assert!(!unsafe { libc::dlopen(path.as_ptr(), libc::RTLD_NOW) }.is_null(), "{library} cannot be loaded");
}

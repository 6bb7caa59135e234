//! Makes this process see another system.

use std::{
    ffi::{c_int, c_void},
    ops::Range,
    sync::OnceLock,
};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum System {
    /// The kernel that runs the test, as it is.
    Host,
    /// `TCP_INFO` has its full length, but most of it is 0.
    Gvisor,
    /// Linux 3.10, whose `TCP_INFO` counts no bytes.
    Linux3,
}

static IMITATED: OnceLock<System> = OnceLock::new();

impl System {
    pub fn name(self) -> String {
        format!("{self:?}").to_lowercase()
    }

    pub fn imitate(self) {
        IMITATED.set(self).unwrap();
    }

    /// Removes what this system would not have written, and returns the length that it reports.
    fn reduce_tcp_info(self, info: &mut [u8]) -> usize {
        /// The two states, the retransmission timeout, and the fields from the round-trip time to the congestion window.
        const FILLED_BY_GVISOR: [Range<usize>; 3] = [0..2, 8..12, 68..84];

        let len = if self == Self::Linux3 { info.len().min(104) } else { info.len() };
        for (at, byte) in info.iter_mut().enumerate() {
            if at >= len || (self == Self::Gvisor && !FILLED_BY_GVISOR.iter().any(|field| field.contains(&at))) {
                *byte = 0;
            }
        }
        len
    }
}

/// Replaces the C library's function.
///
/// # Safety
/// As for that function.
#[unsafe(no_mangle)]
unsafe extern "C" fn getsockopt(fd: c_int, level: c_int, name: c_int, value: *mut c_void, len: *mut u32) -> c_int {
    // SAFETY: the arguments are the caller's.
    let result = unsafe { libc::syscall(libc::SYS_getsockopt, fd, level, name, value, len) };
    if let (0, libc::IPPROTO_TCP, libc::TCP_INFO, Some(system)) = (result, level, name, IMITATED.get()) {
        // SAFETY: the kernel has just written `len` bytes there.
        unsafe { *len = system.reduce_tcp_info(std::slice::from_raw_parts_mut(value.cast(), *len as usize)) as u32 };
    }
    result as c_int
}

//! The calls that only macOS has. No test on Linux runs them.

use std::{
    ffi::c_int,
    io,
    os::fd::{AsFd, AsRawFd, BorrowedFd},
    time::Duration,
};

use rustix::time::{ClockId, clock_gettime};
use socket2::Socket;

/// From `netinet/tcp.h`, in seconds.
const TCP_RXT_CONNDROPTIME: c_int = 0x80;
const INT_LEN: libc::socklen_t = size_of::<c_int>() as libc::socklen_t;

fn option(socket: BorrowedFd<'_>, level: c_int, name: c_int) -> Option<c_int> {
    let (mut value, mut len): (c_int, _) = (0, INT_LEN);
    // SAFETY: the kernel writes at most `len` bytes.
    let result = unsafe { libc::getsockopt(socket.as_raw_fd(), level, name, (&raw mut value).cast(), &mut len) };
    (result == 0).then_some(value)
}

pub fn set_min_ttl(_: &impl AsFd, _ttl: u8) -> io::Result<u8> {
    Err(io::ErrorKind::Unsupported.into())
}

pub(crate) fn peer_process(socket: BorrowedFd<'_>) -> io::Result<(i32, u32)> {
    let (mut uid, mut gid) = (0, 0);
    // SAFETY: it writes one number to each place.
    if unsafe { libc::getpeereid(socket.as_raw_fd(), &mut uid, &mut gid) } != 0 {
        return Err(io::Error::last_os_error());
    }
    Ok((option(socket, libc::SOL_LOCAL, libc::LOCAL_PEERPID).unwrap_or(0), uid))
}

/// Unlike Linux's clock of this name, and unlike `Instant`, it counts sleep.
pub fn since_boot() -> Duration {
    clock_gettime(ClockId::Monotonic).try_into().unwrap_or_default()
}

pub(super) fn has_unacknowledged(socket: &impl AsFd) -> bool {
    option(socket.as_fd(), libc::SOL_SOCKET, libc::SO_NWRITE).is_some_and(|bytes| bytes > 0)
}

/// Window probes do not count, so a peer may be slow to read.
pub(crate) fn limit_retransmissions(socket: &Socket, time: Option<Duration>) {
    let seconds = time.map_or(0, |time| time.as_millis().div_ceil(1000).clamp(1, 3600)) as c_int;
    let value = (&raw const seconds).cast();
    // SAFETY: the kernel reads one integer.
    unsafe { libc::setsockopt(socket.as_raw_fd(), libc::IPPROTO_TCP, TCP_RXT_CONNDROPTIME, value, INT_LEN) };
}

pub fn is_main_thread() -> bool {
    // SAFETY: it has no arguments.
    unsafe { libc::pthread_main_np() != 0 }
}

#[derive(Debug)]
pub struct ThreadWatch(libc::mach_port_t);

impl ThreadWatch {
    pub fn current() -> Option<Self> {
        // SAFETY: this thread exists. The call takes no reference to the port, so there is none to release.
        Some(Self(unsafe { libc::pthread_mach_thread_np(libc::pthread_self()) }))
    }

    pub fn is_runnable(&self) -> bool {
        let (flavor, mut count) = (libc::THREAD_BASIC_INFO as libc::thread_flavor_t, libc::THREAD_BASIC_INFO_COUNT);
        // SAFETY: the structure has only integers, and the kernel writes at most `count` of them. It checks the port.
        unsafe {
            let mut info: libc::thread_basic_info = std::mem::zeroed();
            let result = libc::thread_info(self.0, flavor, (&raw mut info).cast(), &mut count);
            result == libc::KERN_SUCCESS && info.run_state == libc::TH_STATE_RUNNING
        }
    }
}

//! Replaces TCP with Unix sockets in this program. The kernel delivers to those before `write` returns, and has no timers for them.

use std::ffi::{c_int, c_long, c_void};
use std::sync::atomic::{AtomicBool, AtomicU16, Ordering::Relaxed};

use libc::{AF_INET, AF_UNIX, sockaddr, sockaddr_in, sockaddr_un, socklen_t, syscall};

static IS_TCP: [AtomicBool; 4096] = [const { AtomicBool::new(false) }; 4096];
static NEXT_PORT: AtomicU16 = AtomicU16::new(2000);

/// The family, a zero, the port and the process id.
const NAME_LEN: socklen_t = 2 + 1 + 2 + 4;

fn is_tcp(fd: c_int) -> bool {
    IS_TCP.get(fd as usize).is_some_and(|flag| flag.load(Relaxed))
}

fn mark(fd: c_long, is_tcp: bool) -> c_int {
    IS_TCP.get(fd as usize).into_iter().for_each(|flag| flag.store(is_tcp, Relaxed));
    fd as c_int
}

/// The abstract name of a port. Port 0 stands for a new one.
fn name(port: u16) -> sockaddr_un {
    let port = if port == 0 { NEXT_PORT.fetch_add(1, Relaxed) } else { port };
    let mut name = sockaddr_un { sun_family: AF_UNIX as _, sun_path: [0; 108] };
    let bytes = port.to_be_bytes().into_iter().chain(std::process::id().to_be_bytes());
    name.sun_path[1..].iter_mut().zip(bytes).for_each(|(place, byte)| *place = byte as _);
    name
}

/// Makes a system call that takes an address, and translates that.
///
/// # Safety
/// As for that call.
unsafe fn to_address(call: c_long, fd: c_int, address: *const sockaddr, len: socklen_t) -> c_int {
    // SAFETY: the caller passes a valid address, which for a socket of `AF_INET` is a `sockaddr_in`. `name` is longer than `NAME_LEN`.
    unsafe {
        if !is_tcp(fd) {
            return syscall(call, fd, address, len) as _;
        }
        let port = u16::from_be((*address.cast::<sockaddr_in>()).sin_port);
        syscall(call, fd, &name(port), NAME_LEN) as _
    }
}

/// Makes a system call that returns an address, and translates that.
///
/// # Safety
/// As for that call.
unsafe fn with_address(call: c_long, fd: c_int, out: *mut sockaddr, len: *mut socklen_t, flags: c_int) -> c_long {
    if !is_tcp(fd) || out.is_null() {
        // SAFETY: the arguments are the caller's.
        return unsafe { syscall(call, fd, out, len, flags) };
    }
    let mut found = name(1);
    let mut found_len = size_of::<sockaddr_un>() as socklen_t;
    // SAFETY: `found` has room for `found_len` bytes.
    let result = unsafe { syscall(call, fd, &raw mut found, &raw mut found_len, flags) };
    let sin_port = u16::from_ne_bytes([found.sun_path[1] as u8, found.sun_path[2] as u8]);
    let sin_addr = libc::in_addr { s_addr: u32::from_ne_bytes([127, 0, 0, 1]) };
    // SAFETY: whoever asks a socket of `AF_INET` for an address passes room for a `sockaddr_in`, and for its length.
    unsafe {
        out.cast::<sockaddr_in>().write(sockaddr_in { sin_family: AF_INET as _, sin_port, sin_addr, sin_zero: [0; 8] });
        len.write(size_of::<sockaddr_in>() as _);
    }
    result
}

#[unsafe(no_mangle)]
extern "C" fn socket(domain: c_int, kind: c_int, protocol: c_int) -> c_int {
    let (own, protocol) = if domain == AF_INET { (AF_UNIX, 0) } else { (domain, protocol) };
    // SAFETY: this call takes only numbers.
    mark(unsafe { syscall(libc::SYS_socket, own, kind, protocol) }, domain == AF_INET)
}

#[unsafe(no_mangle)]
unsafe extern "C" fn bind(fd: c_int, address: *const sockaddr, len: socklen_t) -> c_int {
    // SAFETY: the system call has the same contract as this function.
    unsafe { to_address(libc::SYS_bind, fd, address, len) }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn connect(fd: c_int, address: *const sockaddr, len: socklen_t) -> c_int {
    if is_tcp(fd) {
        // SAFETY: `name` is longer than `NAME_LEN`.
        unsafe { syscall(libc::SYS_bind, fd, &name(0), NAME_LEN) };
    }
    // SAFETY: the system call has the same contract as this function.
    unsafe { to_address(libc::SYS_connect, fd, address, len) }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn accept4(fd: c_int, out: *mut sockaddr, len: *mut socklen_t, flags: c_int) -> c_int {
    // SAFETY: the system call has the same contract as this function.
    mark(unsafe { with_address(libc::SYS_accept4, fd, out, len, flags) }, is_tcp(fd))
}

#[unsafe(no_mangle)]
unsafe extern "C" fn getsockname(fd: c_int, out: *mut sockaddr, len: *mut socklen_t) -> c_int {
    // SAFETY: the system call has the same contract as this function.
    unsafe { with_address(libc::SYS_getsockname, fd, out, len, 0) as _ }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn getpeername(fd: c_int, out: *mut sockaddr, len: *mut socklen_t) -> c_int {
    // SAFETY: the system call has the same contract as this function.
    unsafe { with_address(libc::SYS_getpeername, fd, out, len, 0) as _ }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn setsockopt(fd: c_int, level: c_int, option: c_int, value: *const c_void, len: socklen_t) -> c_int {
    if level == libc::IPPROTO_TCP {
        return 0;
    }
    // SAFETY: the system call has the same contract as this function.
    unsafe { syscall(libc::SYS_setsockopt, fd, level, option, value, len) as _ }
}

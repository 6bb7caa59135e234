//! Makes this process see another system.

use std::{
    cell::Cell,
    ffi::{c_int, c_long, c_void},
    ops::Range,
    sync::OnceLock,
};

use libc::{BPF_ABS, BPF_JEQ, BPF_JMP, BPF_JSET, BPF_LD, BPF_RET, BPF_W, sock_filter, sock_fprog};
use rustix::thread::{CapabilitySet, capabilities, set_capabilities};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum System {
    /// The kernel that runs the test, as it is.
    Host,
    /// `TCP_INFO` has its full length, but most of it is 0. `recvmsg` reports a reset each time, where Linux does so once.
    Gvisor,
    /// Linux 3.10, which has no memfd, and whose `TCP_INFO` counts no bytes.
    Linux3,
    /// Linux 4.18, which lacks the seal against future writes.
    Linux4,
    /// An ordinary user has started the process with `nice -n 19`.
    Niced,
    /// A filter refuses every call that only makes ucrpc faster.
    Strict,
}

const OPTIONAL: &[c_long] = &[
    libc::SYS_fallocate,
    libc::SYS_inotify_init1,
    libc::SYS_madvise,
    libc::SYS_memfd_create,
    libc::SYS_pwritev,
    libc::SYS_sched_setaffinity,
    libc::SYS_setpriority,
    libc::SYS_timerfd_create,
];

static IMITATED: OnceLock<System> = OnceLock::new();

impl System {
    pub fn name(self) -> String {
        format!("{self:?}").to_lowercase()
    }

    pub fn imitate(self) {
        IMITATED.set(self).unwrap();
        match self {
            Self::Host | Self::Gvisor => {}
            Self::Linux3 => refuse(libc::SYS_memfd_create, &[], libc::ENOSYS),
            Self::Linux4 => {
                let arguments = [(1, BPF_JEQ, libc::F_ADD_SEALS), (2, BPF_JSET, libc::F_SEAL_FUTURE_WRITE)];
                refuse(libc::SYS_fcntl, &arguments, libc::EINVAL);
            }
            Self::Niced => {
                let mut sets = capabilities(None).unwrap();
                sets.effective.remove(CapabilitySet::SYS_NICE);
                set_capabilities(None, sets).unwrap();
                rustix::process::setpriority_process(None, 19).unwrap();
            }
            Self::Strict => OPTIONAL.iter().for_each(|call| refuse(*call, &[], libc::EPERM)),
        }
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

/// Makes a call fail in this thread and those that it starts, if each of the `arguments`, by its index, passes a test with a value.
fn refuse(call: c_long, arguments: &[(u32, u32, c_int)], errno: c_int) {
    // The filter's input begins with the number of the call, and has the arguments from byte 16 on.
    let mut tests = vec![(0, BPF_JEQ, call as c_int)];
    tests.extend(arguments.iter().map(|(index, test, value)| (16 + 8 * index, *test, *value)));

    let step = |code: u32, jf: usize, k| sock_filter { code: code as u16, jt: 0, jf: jf as u8, k };
    let mut steps = Vec::new();
    for (done, (offset, test, value)) in tests.iter().enumerate() {
        steps.push(step(BPF_LD | BPF_W | BPF_ABS, 0, *offset));
        steps.push(step(BPF_JMP | test, 2 * (tests.len() - done) - 1, *value as u32));
    }
    steps.push(step(BPF_RET, 0, libc::SECCOMP_RET_ERRNO | errno as u32));
    steps.push(step(BPF_RET, 0, libc::SECCOMP_RET_ALLOW));

    let program = sock_fprog { len: steps.len() as u16, filter: steps.as_mut_ptr() };
    rustix::thread::set_no_new_privs(true).unwrap();
    // SAFETY: the kernel copies the program, which lives until the call has returned.
    let result = unsafe { libc::syscall(libc::SYS_seccomp, libc::SECCOMP_SET_MODE_FILTER, 0, &raw const program) };
    assert_eq!(result, 0, "{}", std::io::Error::last_os_error());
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

/// Replaces the C library's function.
///
/// # Safety
/// As for that function.
#[unsafe(no_mangle)]
unsafe extern "C" fn recvmsg(fd: c_int, message: *mut libc::msghdr, flags: c_int) -> isize {
    // The socket whose reset this thread's last call has reported.
    thread_local!(static RESET: Cell<Option<c_int>> = const { Cell::new(None) });

    // SAFETY: the arguments are the caller's.
    let mut result = unsafe { libc::syscall(libc::SYS_recvmsg, fd, message, flags) };
    if result == 0 && RESET.get() == Some(fd) && IMITATED.get() == Some(&System::Gvisor) {
        // SAFETY: this is the address of this thread's `errno`.
        unsafe { *libc::__errno_location() = libc::ECONNRESET };
        result = -1;
    }

    let is_reset = result < 0 && std::io::Error::last_os_error().raw_os_error() == Some(libc::ECONNRESET);
    RESET.set(is_reset.then_some(fd));
    result as isize
}

//! Replaces the C library's clock and random bytes in this program. Both std and rustix call these functions, so the
//! library needs no change. Until [`start`], they ask the kernel.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

/// What the clocks show at the start. An `Instant` can then lie in the past.
const EPOCH: Duration = Duration::from_secs(1000);

/// The resolution of the coarse clock on a kernel with 250 ticks a second.
const COARSE_NANOS: u64 = 4_000_000;

/// The virtual time in nanoseconds, or zero while time is real.
static NANOS: AtomicU64 = AtomicU64::new(0);

/// From here on, time passes only through [`advance`], and all random numbers of this thread follow from the seed.
pub(crate) fn start(seed: u64) {
    fastrand::seed(seed);
    advance(EPOCH);
}

/// The time since the start.
pub(crate) fn now() -> Duration {
    Duration::from_nanos(NANOS.load(Relaxed)) - EPOCH
}

pub(crate) fn advance(time: Duration) {
    NANOS.fetch_add(time.as_nanos() as u64, Relaxed);
}

#[unsafe(no_mangle)]
unsafe extern "C" fn clock_gettime(clock: libc::clockid_t, out: *mut libc::timespec) -> libc::c_int {
    let mut nanos = NANOS.load(Relaxed);
    if nanos == 0 {
        // SAFETY: the system call has the same contract as the function that our caller has called.
        return unsafe { libc::syscall(libc::SYS_clock_gettime, clock, out) } as libc::c_int;
    }

    if clock == libc::CLOCK_MONOTONIC_COARSE {
        nanos -= nanos % COARSE_NANOS;
    }
    let time = Duration::from_nanos(nanos);
    // SAFETY: the caller passes a writable `timespec`.
    unsafe { out.write(libc::timespec { tv_sec: time.as_secs() as _, tv_nsec: time.subsec_nanos().into() }) };
    0
}

/// This also decides the order of every `HashMap`.
#[unsafe(no_mangle)]
unsafe extern "C" fn getrandom(out: *mut u8, len: usize, flags: libc::c_uint) -> isize {
    if NANOS.load(Relaxed) == 0 {
        // SAFETY: the system call has the same contract as the function that our caller has called.
        return unsafe { libc::syscall(libc::SYS_getrandom, out, len, flags) } as isize;
    }

    for offset in 0..len {
        // SAFETY: the caller passes `len` writable bytes.
        unsafe { out.add(offset).write(fastrand::u8(..)) };
    }
    len as isize
}

/// Ends the process at once. Dropping a dispatcher, and the usual exit, would wait for a clock that has stopped.
pub(crate) fn exit(code: i32) -> ! {
    // SAFETY: this call takes only a number.
    unsafe { libc::_exit(code) }
}

//! Calls a function at the end of the process.

use std::panic::catch_unwind;

use once_cell::race::OnceBox;

/// Lets `last` run when `main` returns or somebody calls `exit`, before the libraries of the process clean up. Only the first
/// call has an effect. If the process is killed or aborts, nothing runs.
///
/// The values of the calling thread's `thread_local!`s have been dropped by then.
pub fn at_exit(last: fn()) {
    static LAST: OnceBox<fn()> = OnceBox::new();
    extern "C" fn run() {
        // A panic must not leave this function, and its hook has reported it.
        let _ = LAST.get().map(|last| catch_unwind(last));
    }
    if LAST.set(Box::new(last)).is_ok() {
        // SAFETY: `run` is a function of this library that never unwinds.
        unsafe { libc::atexit(run) };
    }
}

//! POSIX cannot place a single thread, and its `setpriority` would slow down the whole process.

use std::{io, time::Duration};

pub(crate) const MAX_CPUS: usize = 1024;

fn needs_linux() -> io::Result<()> {
    Err(io::Error::new(io::ErrorKind::Unsupported, "this needs Linux"))
}

pub(crate) fn current_cpu() -> usize {
    0
}

pub fn pin_thread(_cpu: usize) -> io::Result<()> {
    needs_linux()
}

pub(crate) fn unpin_thread() {}

pub fn allowed_cpus() -> Option<Vec<usize>> {
    None
}

pub(crate) fn set_thread_nice(_: i32) -> io::Result<()> {
    needs_linux()
}

pub fn waited_for_cpu() -> Option<Duration> {
    None
}

pub fn end_with_parent() -> io::Result<()> {
    needs_linux()
}

//! Where threads run, and with what priority.

use std::{io, time::Duration};

use rustix::{
    process::{Signal, getpid},
    thread::{CpuSet, sched_getaffinity, sched_setaffinity},
};

pub(crate) use rustix::thread::sched_getcpu as current_cpu;

/// No CPU has this number or a higher one.
pub(crate) const MAX_CPUS: usize = CpuSet::MAX_CPU;

/// Lets this thread run on one CPU only.
pub fn pin_thread(cpu: usize) -> io::Result<()> {
    if cpu >= MAX_CPUS {
        return Err(io::ErrorKind::InvalidInput.into());
    }

    let mut set = CpuSet::new();
    set.set(cpu);
    Ok(sched_setaffinity(None, &set)?)
}

/// Tries to let this thread run on all CPUs of the process.
pub(crate) fn unpin_thread() {
    if let Ok(cpus) = sched_getaffinity(Some(getpid())) {
        let _ = sched_setaffinity(None, &cpus);
    }
}

/// The CPUs on which this thread may run, in ascending order.
pub fn allowed_cpus() -> Option<Vec<usize>> {
    let set = sched_getaffinity(None).ok()?;
    Some((0..MAX_CPUS).filter(|cpu| set.is_set(*cpu)).collect())
}

/// Sets the niceness of this thread. Only root may lower it.
pub(crate) fn set_thread_nice(nice: i32) -> io::Result<()> {
    // "This process" means the calling thread.
    Ok(rustix::process::setpriority_process(None, nice)?)
}

/// How long this thread has waited for a CPU since it started.
pub fn waited_for_cpu() -> Option<Duration> {
    let times = std::fs::read_to_string("/proc/thread-self/schedstat").ok()?;
    times.split(' ').nth(1)?.parse().ok().map(Duration::from_nanos)
}

/// Lets the kernel kill this process when the thread that has started it ends.
pub fn end_with_parent() -> io::Result<()> {
    Ok(rustix::process::set_parent_process_death_signal(Some(Signal::KILL))?)
}

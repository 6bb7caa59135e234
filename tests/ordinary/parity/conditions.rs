//! The conditions under which a process may have to work. Each lasts until the process ends.

use std::{fs::File, thread, time::Duration};

use rustix::{
    process::{Pid, Resource, Rlimit, getrlimit, setrlimit},
    thread::{CpuSet, sched_getcpu, sched_setaffinity},
};
use testkit::memory::status_row;

use super::system;

/// A state that a process can bring itself into. The parent of a server names it.
#[derive(Clone, Copy)]
pub struct Condition {
    pub name: &'static str,
    impose: fn(),
}

/// Defines a constant for each condition, and the list of all.
macro_rules! conditions {
    ($($name:ident => $impose:expr,)*) => {
        $(pub const $name: Condition = Condition { name: stringify!($name), impose: || $impose };)*
        const ALL: &[Condition] = &[$($name),*];
    };
}

conditions! {
    // Descriptors that close later do not help either.
    NO_DESCRIPTORS => limit(Resource::Nofile, 0),
    FEW_DESCRIPTORS => leave_descriptors(12),
    USUAL_DESCRIPTORS => limit(Resource::Nofile, ULIMIT_N),
    FEW_MAPPINGS => {
        system::leave_mappings(ENOUGH_MAPPINGS);
        thread::sleep(COUNT_LASTS);
    },
    LAST_MAPPINGS => system::leave_mappings(2),
    ADDRESS_SPACE => leave_address_space(2 << 30),
    LITTLE_ADDRESS_SPACE => leave_address_space(4 << 20),
    ONE_CORE => use_one_core(),
    SHORT_FILES => limit(Resource::Fsize, 100_000),
    // A write to the descriptor would take the pages of a new buffer, too.
    NO_FALLOCATE => system::deny(&[libc::SYS_fallocate, libc::SYS_pwritev]),
    NO_SHARED_PAGES => system::deny(&[libc::SYS_fallocate, libc::SYS_pwritev, libc::SYS_madvise]),
    NO_SHARED_MEMORY => system::deny(&[libc::SYS_memfd_create, libc::SYS_ftruncate, libc::SYS_fstatfs]),
    FORKS => drop(thread::spawn(|| loop {
        system::fork_for(Duration::from_millis(20));
    })),
}

/// The default of `ulimit -n`.
const ULIMIT_N: u64 = 1024;

/// Enough for the threads and the heap of the programs, but not for one mapping for each value that they keep.
const ENOUGH_MAPPINGS: usize = 250;

/// So long after a count of its mappings, a process trusts it.
const COUNT_LASTS: Duration = Duration::from_millis(1100);

impl Condition {
    pub fn named(name: &str) -> Self {
        *ALL.iter().find(|condition| condition.name == name).unwrap()
    }

    pub fn allows_connecting(self) -> bool {
        self.name != NO_DESCRIPTORS.name
    }

    pub fn impose(self) {
        (self.impose)();
    }
}

fn leave_address_space(bytes: u64) {
    limit(Resource::As, status_row("self", "VmSize").unwrap() as u64 + bytes);
}

fn limit(resource: Resource, value: u64) {
    setrlimit(resource, Rlimit { current: Some(value), ..getrlimit(resource) }).unwrap();
}

fn leave_descriptors(left: usize) {
    limit(Resource::Nofile, ULIMIT_N);
    let mut files: Vec<_> = std::iter::from_fn(|| File::open("/dev/null").ok()).collect();
    files.truncate(files.len() - left);
    files.leak();
}

fn use_one_core() {
    let mut core = CpuSet::new();
    core.set(sched_getcpu());
    for thread in std::fs::read_dir("/proc/self/task").unwrap() {
        let id = thread.unwrap().file_name().to_str().unwrap().parse().unwrap();
        let moved = sched_setaffinity(Pid::from_raw(id), &core);
        std::assert_matches!(moved, Ok(()) | Err(rustix::io::Errno::SRCH));
    }
}

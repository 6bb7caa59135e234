//! The conditions under which a process may have to work. Each lasts until the process ends.

use std::{fs::File, thread, time::Duration};

use rustix::{
    process::{Pid, Resource, Rlimit, getrlimit, setrlimit},
    thread::{CpuSet, sched_getcpu, sched_setaffinity},
};

use super::system;
use crate::buffers::status_bytes;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Condition {
    NoDescriptors,
    FewDescriptors,
    UsualDescriptors,
    FewMappings,
    AddressSpace,
    OneCore,
    ShortFiles,
    NoFallocate,
    NoSharedPages,
    NoSharedMemory,
    Forks,
}

use Condition::*;

const ALL: [Condition; 11] = [
    NoDescriptors,
    FewDescriptors,
    UsualDescriptors,
    FewMappings,
    AddressSpace,
    OneCore,
    ShortFiles,
    NoFallocate,
    NoSharedPages,
    NoSharedMemory,
    Forks,
];

/// The default of `ulimit -n`.
const USUAL_DESCRIPTORS: u64 = 1024;

/// Enough for the threads and the heap of the programs, but not for one mapping for each value that they keep.
const FEW_MAPPINGS: usize = 250;

/// So long after a count of its mappings, a process trusts it.
const COUNT_LASTS: Duration = Duration::from_millis(1100);

impl Condition {
    pub fn named(name: &str) -> Self {
        ALL.into_iter().find(|condition| format!("{condition:?}") == name).unwrap()
    }

    pub fn allows_connecting(self) -> bool {
        self != NoDescriptors
    }

    pub fn impose(self) {
        match self {
            NoDescriptors => leave_descriptors(0),
            FewDescriptors => leave_descriptors(12),
            UsualDescriptors => limit(Resource::Nofile, USUAL_DESCRIPTORS),
            FewMappings => {
                system::leave_mappings(FEW_MAPPINGS);
                thread::sleep(COUNT_LASTS);
            }
            AddressSpace => limit(Resource::As, status_bytes(std::process::id(), "VmSize") as u64 + (2 << 30)),
            OneCore => use_one_core(),
            ShortFiles => limit(Resource::Fsize, 100_000),
            NoFallocate => system::deny(&[libc::SYS_fallocate]),
            NoSharedPages => system::deny(&[libc::SYS_fallocate, libc::SYS_madvise]),
            NoSharedMemory => system::deny(&[libc::SYS_memfd_create, libc::SYS_ftruncate, libc::SYS_fstatfs]),
            Forks => drop(thread::spawn(|| {
                loop {
                    system::fork_for(Duration::from_millis(20));
                }
            })),
        }
    }
}

fn limit(resource: Resource, value: u64) {
    setrlimit(resource, Rlimit { current: Some(value), ..getrlimit(resource) }).unwrap();
}

fn leave_descriptors(left: usize) {
    if left == 0 {
        // Descriptors that close later do not help either.
        return limit(Resource::Nofile, 0);
    }
    limit(Resource::Nofile, USUAL_DESCRIPTORS);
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
        assert!(matches!(moved, Ok(()) | Err(rustix::io::Errno::SRCH)), "{moved:?}");
    }
}

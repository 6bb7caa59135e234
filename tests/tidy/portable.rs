//! Keeps what only Linux offers in the transport's module `os`.
//!
//! The build for macOS finds every such call. This rule finds the usual ones at once, and also the `cfg`s and paths that would compile.

use crate::{fail, sources};

const CORE: &[&str] =
    &["src/", "rpc/src/", "transport/src/", "transport/proto/src/", "names/src/", "net/src/", "python/src/"];

/// The module itself, and what only shared memory and UCX use.
const EXEMPT: &[&str] = &[
    "transport/src/os",
    "transport/src/shm",
    "transport/src/ucx",
    "transport/src/memory/budget",
    "transport/src/memory/fork/pinned.rs",
    "transport/src/memory/locked.rs",
];

#[rustfmt::skip]
const LINUX_ONLY: &[&str] = &[
    "target_os", "target_env", "target_vendor", "target_family", "ucrpc_portable", "os::linux::", "\"/proc", "\"/sys", "libc::syscall",
    "epoll::", "eventfd(", "timerfd_", "inotify", "pipe_with", "dup3", "memfd_create", "SealFlags", "madvise", "malloc_trim",
    "MonotonicCoarse", "Boottime", "sched_getaffinity", "sched_setaffinity", "sched_getcpu", "setpriority", "gettid",
    "accept_with(", "STREAM.nonblocking", "NOSIGNAL", "connect_unspec", "SockFilter", "MINTTL", "bind_device", "SO_PEERCRED",
    "TCP_INFO", "notsent_lowat", "tcp_quickack", "tcp_user_timeout",
];

fn linux_only(line: &str) -> Option<&'static str> {
    let code = line.split("//").next()?;
    LINUX_ONLY.iter().copied().find(|word| code.contains(word))
}

#[test]
fn only_one_module_knows_the_system() {
    let mut found = Vec::new();
    for source in sources() {
        let is_in = |folders: &[&str]| folders.iter().any(|folder| source.path.starts_with(folder));
        if source.is_test || !is_in(CORE) || is_in(EXEMPT) {
            continue;
        }
        for (i, line) in source.code.lines().enumerate() {
            found.extend(linux_only(line).map(|word| format!("{}:{} has {word}", source.path, i + 1)));
        }
    }
    fail("what only Linux offers belongs in transport/src/os/linux, with a twin in os/portable", &found);
}

#[test]
fn code_counts_and_comments_do_not() {
    assert_eq!(linux_only("#[cfg(target_os = \"linux\")]"), Some("target_os"));
    assert_eq!(linux_only("os::advise(); // like madvise"), None);
}

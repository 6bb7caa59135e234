//! What the process can spare for shared memory.

use std::os::fd::{AsRawFd, BorrowedFd};

use rustix::process::{Resource, getrlimit};

/// A connection has up to this many while it opens.
const OPENING: u64 = 8;

/// How many descriptors the process has left. A connection over shared memory has three with bells, and one without them, like
/// a connection over TCP.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Supply {
    /// At most an eighth of them is in use.
    Plenty,
    /// Enough for connections without bells.
    Enough,
    /// The rest is for connections over TCP, and for whatever else the process does.
    Short,
}

/// Bytes of the largest buffer that this process may share.
#[must_use]
pub fn largest() -> u64 {
    getrlimit(Resource::Fsize).current.unwrap_or(u64::MAX)
}

/// How many descriptors are in use after `newest` was opened, and how many may be. `None` without a limit.
pub(crate) fn descriptors(newest: BorrowedFd<'_>) -> Option<(u64, u64)> {
    let limit = getrlimit(Resource::Nofile).current?;
    // Linux 6.2 and newer say here how many there are. On others, the number of a new one tells almost as much, because it is
    // the lowest that is free.
    let counted = rustix::fs::stat("/proc/self/fd").map_or(0, |folder| folder.st_size as u64);
    Some((counted.max(newest.as_raw_fd() as u64), limit))
}

impl Supply {
    /// What is left after `newest` was opened.
    #[must_use]
    pub fn after(newest: BorrowedFd<'_>) -> Self {
        descriptors(newest).map_or(Self::Plenty, |(used, limit)| Self::of(used, limit))
    }

    fn of(used: u64, limit: u64) -> Self {
        match limit.saturating_sub(used) {
            left if left < OPENING + limit / 16 => Self::Short,
            _ if used <= limit / 8 => Self::Plenty,
            _ => Self::Enough,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_descriptors_are_kept_for_tcp() {
        let supply = |used| Supply::of(used, 1024);
        assert_eq!([0, 128, 129, 952, 953, 2000].map(supply), {
            use Supply::{Enough, Plenty, Short};
            [Plenty, Plenty, Enough, Enough, Short, Short]
        });
    }
}

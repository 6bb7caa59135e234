//! The arguments and results that all systems have in common.

/// What has ended the sleep in a `Standby`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum WakeReason {
    /// The poller, the waker, or a signal.
    Input,
    /// Only the timer.
    Timer,
    Timeout,
}

/// What `advise` asks of the kernel.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Advice {
    /// Frees pages of a private, writable mapping without a file. They read as zeros afterwards.
    Discard,
    /// Removes pages of a shared mapping from this process. The bytes stay in the file.
    PageOut,
    PopulateRead,
    PopulateWrite,
    NoHugePages,
    DontFork,
    DoFork,
}

/// What nobody may do with a `memory_file`. The bits are those of `F_ADD_SEALS`.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Seals(pub(super) u32);

impl Seals {
    pub(crate) const SEAL: Self = Self(1);
    pub(crate) const SHRINK: Self = Self(2);
    pub(crate) const GROW: Self = Self(4);
    pub(crate) const WRITE: Self = Self(8);
    pub(crate) const FUTURE_WRITE: Self = Self(16);

    pub(crate) const fn union(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }

    pub(crate) fn contains(self, other: Self) -> bool {
        self.0 & other.0 == other.0
    }

    pub(crate) fn intersects(self, other: Self) -> bool {
        self.0 & other.0 != 0
    }
}

/// What a `FileWatch` has seen.
#[derive(Debug)]
pub struct FileEvent {
    /// It concerns the file, and not another one of its directory.
    pub is_ours: bool,
    /// Somebody has written, and has not closed the file yet.
    pub is_write: bool,
    /// Events were lost.
    pub is_overflow: bool,
}

/// Whether a file system can answer from memory without the risk of a wait.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DiskKind {
    /// It has no disk.
    Memory,
    /// Opening a cached path and reading an open file's status never wait.
    Local,
    /// Any call may wait, for example for a server.
    Other,
}

//! The sizes, kinds and states of regions, and why they are pinned.

use std::time::Duration;

/// Bytes of a shared region. One registration then serves hundreds of buffers, and several fit into a small memlock limit.
pub const REGION: usize = 8 << 20;
/// A longer run would leave too much of a shared region unused.
pub const SHARED_UP_TO: usize = REGION / 3;

/// How long memory waits for the next burst, and how long an unpinned region rests. Registering takes milliseconds, so a program
/// that pauses between its calls should not pay for it each time.
pub const PATIENCE: Duration = Duration::from_secs(30);

/// The runs that a region is for. A short one that is kept would make a long region useless for long ones.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    Shared,
    /// It has the length of its first run.
    Long,
}

impl Kind {
    pub fn of_run(len: usize) -> Self {
        if len <= SHARED_UP_TO { Self::Shared } else { Self::Long }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum State {
    /// It takes new data, and the first transfer has it pinned.
    Open,
    Pinning,
    Pinned,
    /// It takes no new data, and is unpinned when its transfers have ended.
    Draining,
    /// It was unpinned less than [`PATIENCE`] ago, and takes no new data.
    Resting,
    /// It is opened again if it is sparse, and new data finds no other place.
    Rested,
    /// It takes new data, but there was no locked memory for it.
    Refused,
}

/// Why a transfer needs a region.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Use {
    /// For a buffer of the pool.
    Buffer,
    /// To send so many bytes that the application has kept.
    Kept(usize),
}

/// Why a region is pinned. That decides which others it displaces when the process may lock no more memory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Reason {
    /// The memory is that of a worker, a connection or the application. It displaces any region.
    Reservation,
    /// It displaces even those that have just been used, because a store fills region after region.
    New,
    /// A buffer needs it again. It displaces those that are quiet or serve kept data, so two busy ones do not take turns.
    Buffer,
    /// Most of it is sent at once, so a copy would cost as much, and a second buffer. It displaces the same ones.
    MostOfKept,
    /// Its copies have added up. It displaces only idle ones.
    Copies,
}

/// Bytes of all regions.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Usage {
    pub mapped: usize,
    /// Those in runs.
    pub lent: usize,
    pub pinned: usize,
    /// Those that are pinned, and in no run.
    pub holes: usize,
}

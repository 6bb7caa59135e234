//! The free space of a node's disk.

use std::fs::File;

/// New data leaves a sixteenth of a disk free, up to this much. It is for overwrites, trims, checkpoints and the writes under way.
const MAX_RESERVE: u64 = 256 << 20;
const RESERVE_SHARE: u64 = 16;

pub(crate) struct Room {
    /// What new data may take. It is `u64::MAX` if the file system does not say.
    pub(crate) bytes: u64,
    /// What the log of overwrites may take. That includes half of the reserve.
    pub(crate) for_overwrites: u64,
    /// `bytes` is less than the reserve.
    pub(crate) is_tight: bool,
}

impl Room {
    /// The room on the file system of an open file. Does not wait for the disk.
    pub(super) fn of(file: &File) -> Self {
        let Some(disk) = rustix::fs::fstatvfs(file).ok().filter(|disk| disk.f_blocks > 0) else {
            return Self { bytes: u64::MAX, for_overwrites: u64::MAX, is_tight: false };
        };
        let reserve = (disk.f_blocks.saturating_mul(disk.f_frsize) / RESERVE_SHARE).min(MAX_RESERVE);
        let free = disk.f_bavail.saturating_mul(disk.f_frsize);
        let bytes = free.saturating_sub(reserve);
        Self { bytes, for_overwrites: free.saturating_sub(reserve / 2), is_tight: bytes < reserve }
    }
}

//! Opens a path on the calling thread if that cannot wait for a disk or a server.
//!
//! Finding a path's disk first takes three system calls, which cost a small read a third more. So a folder is remembered once a file in it
//! was on a local disk. If a network file system is mounted there later, one open may wait for it before the folder is forgotten.

use std::fs::File;
use std::hash::BuildHasher;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use rustc_hash::FxBuildHasher;
use ucrpc_transport::__private::os::{self, DiskKind};

use super::jobs::Disk;

/// The hashes of the paths of local folders. Each has one slot, which it takes from any other.
static LOCAL_FOLDERS: [AtomicU64; 4096] = [const { AtomicU64::new(0) }; 4096];

/// Returns the file and its disk, or else the disk whose threads must open it.
pub(super) fn open_at_once(path: &Path) -> Result<(File, Disk), Disk> {
    let name = path.as_os_str().as_bytes();
    let folder = FxBuildHasher.hash_one(&name[..name.iter().rposition(|byte| *byte == b'/').map_or(0, |at| at + 1)]);
    let slot = &LOCAL_FOLDERS[folder as usize % LOCAL_FOLDERS.len()];
    let open = |follows_link| os::open_cached(path, follows_link).map(|file| (Disk::of(&file), file));

    // A symbolic link may lead to any disk, so it says nothing about its folder.
    let is_known = slot.load(Relaxed) == folder | 1;
    if is_known && let Some((disk, file)) = open(false) {
        if disk.kind() == DiskKind::Other {
            slot.store(0, Relaxed);
        }
        return Ok((file, disk));
    }
    let near = Disk::near(path);
    if near.kind() == DiskKind::Other {
        return Err(near);
    }
    let direct = if is_known { None } else { open(false).inspect(|_| slot.store(folder | 1, Relaxed)) };
    direct.or_else(|| open(true)).map(|(disk, file)| (file, disk)).ok_or(near)
}

//! POSIX has no read that refuses to wait, no file without a name, and no way for a process to find its own locks.

use std::{ffi::OsStr, fs::File, io, ops::Range, os::fd::AsFd, path::Path};

use rustix::fs::Mode;

use crate::os::types::DiskKind;

#[allow(clippy::unnecessary_cast, reason = "the type differs between systems")]
pub fn device_of(file: impl AsFd) -> u64 {
    rustix::fs::fstat(file).map_or(0, |it| it.st_dev as u64)
}

pub fn device_near(_: &Path) -> u64 {
    0
}

pub fn open_cached(_: &Path, _: bool) -> Option<File> {
    None
}

pub fn disk_kind(_: impl AsFd) -> DiskKind {
    DiskKind::Other
}

pub fn read_cached(_: &File, _: &mut [u8], _: u64) -> bool {
    false
}

pub fn await_writes(_: &File) {}

pub fn refresh_status(_: &File) {}

pub fn is_clean(_: &File, _: &Range<u64>) -> Option<bool> {
    None
}

pub fn time_shows_writes(_: &File, _: &Range<u64>) -> bool {
    false
}

pub fn may_write_by_mapping(_: u64) -> bool {
    true
}

pub fn is_direct(_: &File) -> bool {
    false
}

/// # Errors
/// None.
pub fn unnamed_file(_: &File, _: Mode) -> io::Result<Option<File>> {
    Ok(None)
}

/// # Errors
/// Always, because [`unnamed_file`] gives no file.
pub fn name_file(_: &File, _: &File, _: &OsStr) -> io::Result<()> {
    Err(io::ErrorKind::Unsupported.into())
}

pub fn has_descriptors(folder: &Path) -> bool {
    folder.canonicalize().is_ok_and(|folder| Path::new("/dev/fd").canonicalize().is_ok_and(|it| it == folder))
}

pub fn is_pinned(_: &Path, _: &Path) -> bool {
    false
}

/// # Errors
/// None. The lists of macOS are not copied.
pub fn copy_acl(_: &Path, _: &File) -> io::Result<()> {
    Ok(())
}

pub fn holds_record_lock(_: impl AsFd) -> bool {
    false
}

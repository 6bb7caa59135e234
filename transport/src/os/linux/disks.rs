//! Reading without waiting for a disk, files without a name, and what else replacing a file needs.

use std::{
    ffi::OsStr,
    fs::File,
    io::{self, IoSliceMut},
    os::fd::{AsFd, AsRawFd},
    path::Path,
};

use rustix::{
    fs::{self, AtFlags, CWD, FileType, Mode, OFlags, ResolveFlags, StatxAttributes, StatxFlags, XattrFlags},
    io::{Errno, ReadWriteFlags},
};

use crate::os::types::DiskKind;

/// The numbers of ext4, XFS, btrfs, F2FS, ZFS and overlayfs in `statfs`.
const LOCAL: [u32; 6] = [0xef53, 0x5846_5342, 0x9123_683e, 0xf2f5_2010, 0x2fc1_2fc1, 0x794c_7630];
const TMPFS: u32 = 0x0102_1994;

/// The extended attributes that hold a file's access control list.
const ACLS: [&str; 2] = ["system.posix_acl_access", "system.nfs4_acl"];

/// The longest value of an extended attribute, bytes.
const MAX_ATTRIBUTE: usize = 64 << 10;

/// The most folders that [`device_near`] tries. A peer may have chosen the path.
const MAX_ANCESTORS: usize = 16;

/// The most record locks of other processes that [`holds_record_lock`] looks at.
const MAX_LOCKS: usize = 256;

/// The number of the device that stores a file, or 0. This asks no server, so it also returns for a network file system that hangs.
pub fn device_of(file: impl AsFd) -> u64 {
    match fs::statx(&file, c"", AtFlags::EMPTY_PATH | AtFlags::STATX_DONT_SYNC, StatxFlags::TYPE) {
        Ok(it) if FileType::from_raw_mode(it.stx_mode.into()) == FileType::BlockDevice => {
            fs::makedev(it.stx_rdev_major, it.stx_rdev_minor)
        }
        Ok(it) => fs::makedev(it.stx_dev_major, it.stx_dev_minor),
        Err(_) => fs::fstat(&file).map_or(0, |it| it.st_dev),
    }
}

/// The device of the longest beginning of `path` that the kernel has cached, or 0. It never waits.
pub fn device_near(path: &Path) -> u64 {
    let find = |part: &Path| {
        let part = if part.as_os_str().is_empty() { Path::new(".") } else { part };
        fs::openat2(CWD, part, OFlags::PATH | OFlags::CLOEXEC, Mode::empty(), ResolveFlags::CACHED).ok()
    };
    path.ancestors().take(MAX_ANCESTORS).find_map(find).map_or(0, device_of)
}

/// Opens a file for reading if the kernel has cached its whole path. Only a file system that is not [`DiskKind::Other`] never waits then.
pub fn open_cached(path: &Path) -> Option<File> {
    let flags = OFlags::RDONLY | OFlags::CLOEXEC | OFlags::NONBLOCK | OFlags::NOCTTY;
    fs::openat2(CWD, path, flags, Mode::empty(), ResolveFlags::CACHED).ok().map(File::from)
}

/// The kind of the file system that has this file. This may wait for a server.
pub fn disk_kind(file: impl AsFd) -> DiskKind {
    match fs::fstatfs(file).map(|it| it.f_type as u32) {
        Ok(TMPFS) => DiskKind::Memory,
        Ok(number) if LOCAL.contains(&number) => DiskKind::Local,
        _ => DiskKind::Other,
    }
}

/// Fills `buffer` from the page cache, and returns false if any of the bytes is not there. `None` if the file system cannot tell, as overlayfs cannot.
pub fn read_cached(file: &File, buffer: &mut [u8], offset: u64) -> Option<bool> {
    // A direct read would wait for the disk in spite of the flag.
    if is_direct(file) {
        return Some(false);
    }
    let len = buffer.len();
    match rustix::io::preadv2(file, &mut [IoSliceMut::new(buffer)], offset, ReadWriteFlags::NOWAIT) {
        Err(Errno::OPNOTSUPP | Errno::NOSYS | Errno::PERM) => None,
        read => Some(read == Ok(len)),
    }
}

/// Returns true if the file was opened with `O_DIRECT`.
pub fn is_direct(file: &File) -> bool {
    fs::fcntl_getfl(file).is_ok_and(|flags| flags.contains(OFlags::DIRECT))
}

/// Creates a file in `folder` that has no name until [`name_file`]. `None` if the file system cannot, or `/proc` is missing.
///
/// # Errors
/// If no file can be created there.
pub fn unnamed_file(folder: &File, mode: Mode) -> io::Result<Option<File>> {
    match fs::openat(folder, c".", OFlags::TMPFILE | OFlags::WRONLY | OFlags::CLOEXEC, mode) {
        Ok(file) => Ok(Some(File::from(file)).filter(|file| Path::new(&link_to(file)).exists())),
        Err(Errno::OPNOTSUPP | Errno::ISDIR | Errno::INVAL) => Ok(None),
        Err(error) => Err(error.into()),
    }
}

/// Gives a name in `folder` to a file of [`unnamed_file`].
///
/// # Errors
/// `AlreadyExists` if the name is taken.
pub fn name_file(file: &File, folder: &File, name: &OsStr) -> io::Result<()> {
    Ok(fs::linkat(CWD, link_to(file), folder, name, AtFlags::SYMLINK_FOLLOW)?)
}

fn link_to(file: &File) -> String {
    format!("/proc/self/fd/{}", file.as_raw_fd())
}

/// Returns true if the entries of `folder` stand for open files and other state of the kernel, as those of `/dev/fd` do.
pub fn has_descriptors(folder: &Path) -> bool {
    fs::statfs(folder).is_ok_and(|it| it.f_type == fs::PROC_SUPER_MAGIC)
}

/// Returns true if no rename can replace `path`: it is a mount point, or it or its `folder` may only be appended to.
pub fn is_pinned(path: &Path, folder: &Path) -> bool {
    let has = |path: &Path, wanted| {
        fs::statx(CWD, path, AtFlags::empty(), StatxFlags::empty()).is_ok_and(|it| it.stx_attributes.intersects(wanted))
    };
    has(path, StatxAttributes::MOUNT_ROOT | StatxAttributes::APPEND) || has(folder, StatxAttributes::APPEND)
}

/// Gives `file` the access control list of `model`, in place of the one that it has inherited from its folder.
///
/// # Errors
/// If the list cannot be read or set.
pub fn copy_acl(model: &Path, file: &File) -> io::Result<()> {
    let mut value = vec![0; MAX_ATTRIBUTE];
    for name in ACLS {
        let copied = match fs::lgetxattr(model, name, &mut value[..]) {
            Ok(len) => fs::fsetxattr(file, name, &value[..len], XattrFlags::empty()),
            // FUSE may report a missing list although it supports none.
            Err(Errno::NODATA) => match fs::fremovexattr(file, name) {
                Err(Errno::NODATA | Errno::OPNOTSUPP) => Ok(()),
                removed => removed,
            },
            Err(Errno::OPNOTSUPP | Errno::NOENT) => Ok(()),
            Err(error) => Err(error),
        };
        copied?;
    }
    Ok(())
}

/// Returns true if this process has a lock of `fcntl` or `lockf` on the file. Closing any descriptor of the file would release that.
pub fn holds_record_lock(file: impl AsFd) -> bool {
    // The kernel reports one lock of a range, so the search goes on before and after each lock of another process.
    let mut ranges = vec![(0, libc::off_t::MAX)];
    for _ in 0..MAX_LOCKS {
        let Some((start, end)) = ranges.pop() else { break };
        // SAFETY: the struct has only integers.
        let mut lock: libc::flock = unsafe { std::mem::zeroed() };
        lock.l_type = libc::F_WRLCK as _;
        lock.l_start = start;
        lock.l_len = end - start;
        // SAFETY: the descriptor is open, and the call writes only to `lock`.
        let result = unsafe { libc::fcntl(file.as_fd().as_raw_fd(), libc::F_OFD_GETLK, &raw mut lock) };
        if result != 0 || libc::c_int::from(lock.l_type) == libc::F_UNLCK {
            continue;
        }
        if lock.l_pid.cast_unsigned() == std::process::id() {
            return true;
        }
        let after = if lock.l_len == 0 { end } else { lock.l_start.saturating_add(lock.l_len) };
        ranges.extend([(start, lock.l_start), (after, end)].into_iter().filter(|(start, end)| start < end));
    }
    false
}

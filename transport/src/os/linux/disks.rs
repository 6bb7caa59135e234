//! Reading without waiting for a disk, writes that a file's time would hide, files without a name, and what else replacing a file needs.

use std::{
    ffi::OsStr,
    fs::File,
    io::{self, IoSliceMut},
    ops::Range,
    os::fd::{AsFd, AsRawFd},
    path::Path,
};

use rustix::{
    fs::{self, AtFlags, CWD, FileType, Mode, OFlags, ResolveFlags, StatxAttributes, StatxFlags, XattrFlags},
    io::{Errno, ReadWriteFlags},
};

use crate::os::types::DiskKind;

/// The numbers of ext4, XFS, btrfs, F2FS, ZFS and overlayfs in `statfs`.
const LOCAL: [u32; 6] = [0xef53, 0x5846_5342, 0x9123_683e, 0xf2f5_2010, 0x2fc1_2fc1, OVERLAYFS];
const OVERLAYFS: u32 = 0x794c_7630;
const TMPFS: u32 = 0x0102_1994;

/// tmpfs, ramfs and hugetlbfs write no page back, so they never learn of a write through a mapping.
const IN_MEMORY: [u32; 3] = [TMPFS, 0x8584_58f6, 0x9584_58f6];

/// The number of `cachestat` on all architectures that we support. Linux has it since 6.5.
const SYS_CACHESTAT: libc::c_long = 451;

/// `FS_IOC_FIEMAP`, which has this number on all architectures that we support, and its flag that writes dirty pages back first.
const FIEMAP: (libc::Ioctl, u64) = (0xc020_660b_u32 as libc::Ioctl, 1);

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
pub fn open_cached(path: &Path, follows_link: bool) -> Option<File> {
    let flags = OFlags::RDONLY | OFlags::CLOEXEC | OFlags::NONBLOCK | OFlags::NOCTTY;
    let flags = if follows_link { flags } else { flags | OFlags::NOFOLLOW };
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

/// Fills `buffer` from the page cache. Returns false if any of the bytes is not there, or if the file system cannot tell, as overlayfs cannot.
///
/// A [direct](is_direct) file waits for its disk all the same.
pub fn read_cached(file: &File, buffer: &mut [u8], offset: u64) -> bool {
    let len = buffer.len();
    rustix::io::preadv2(file, &mut [IoSliceMut::new(buffer)], offset, ReadWriteFlags::NOWAIT) == Ok(len)
}

/// Waits for the buffered writes to the file that are in progress, which hold the lock of its inode.
pub fn await_writes(file: &File) {
    // The search takes that lock. No file has data there, so it fails and moves no position.
    _ = fs::seek(file, fs::SeekFrom::Data(i64::MAX as u64));
}

/// Makes a network file system ask its server for the file's size and time.
pub fn refresh_status(file: &File) {
    _ = fs::statx(file, c"", AtFlags::EMPTY_PATH | AtFlags::STATX_FORCE_SYNC, StatxFlags::SIZE | StatxFlags::MTIME);
}

/// Returns true if the file's own page cache has its data. That of overlayfs belongs to another file.
fn has_own_pages(system: u32) -> bool {
    LOCAL.contains(&system) && system != OVERLAYFS
}

/// Returns true if the range has no dirty page, or `None` if that is unknown. Newer kernels tell only a user who owns or may write the file.
pub fn is_clean(file: &File, range: &Range<u64>) -> Option<bool> {
    fs::fstatfs(file).ok().filter(|it| has_own_pages(it.f_type as u32))?;
    let (range, mut counts) = ([range.start, range.end - range.start], [0_u64; 5]);
    // SAFETY: the descriptor is open, and the arrays have the layouts of `cachestat_range` and `cachestat`.
    let result = unsafe { libc::syscall(SYS_CACHESTAT, file.as_raw_fd(), range.as_ptr(), counts.as_mut_ptr(), 0) };
    let [_, dirty, ..] = counts;
    (result == 0).then_some(dirty == 0)
}

/// Returns true if no buffered write that began before this call is in progress, and each later write to the range sets the file's time.
///
/// A write through a mapping does that only if its page is clean. If the kernel does not tell which are, this writes the dirty ones back.
pub fn time_shows_writes(file: &File, range: &Range<u64>) -> bool {
    let Some(system) = fs::fstatfs(file).ok().map(|it| it.f_type as u32).filter(|it| !IN_MEMORY.contains(it)) else {
        return false;
    };
    await_writes(file);
    if let Some(is_clean) = is_clean(file, range) {
        return is_clean;
    }
    // A sync would consume an error of the program's own writes to this descriptor.
    if !fs::fcntl_getfl(file).is_ok_and(|flags| flags & OFlags::RWMODE == OFlags::RDONLY) {
        return false;
    }
    if system == OVERLAYFS {
        return write_back_layer(file);
    }
    if !has_own_pages(system) {
        return matches!(fs::fdatasync(file), Ok(()) | Err(Errno::INVAL | Errno::ROFS));
    }
    // Unlike `fdatasync`, this does not flush the disk's cache.
    let flags = libc::SYNC_FILE_RANGE_WAIT_BEFORE | libc::SYNC_FILE_RANGE_WRITE | libc::SYNC_FILE_RANGE_WAIT_AFTER;
    let (start, len) = (range.start.cast_signed(), (range.end - range.start).cast_signed());
    // SAFETY: the descriptor is open, and the call touches no memory.
    unsafe { libc::sync_file_range(file.as_raw_fd(), start, len, flags) == 0 }
}

/// Writes back the dirty pages of a file of overlayfs. Returns false if its layer has no blocks on a disk, as tmpfs has none.
///
/// `fdatasync` would succeed there too, and does nothing on a mount with the option `volatile`.
fn write_back_layer(file: &File) -> bool {
    let (request, sync) = FIEMAP;
    // The start, the length, the flags, and the number of extents to return.
    let mut map = [0, 1, sync, 0];
    // SAFETY: the descriptor is open, and on a little-endian machine the array has the layout of a `fiemap` that asks for no extents.
    unsafe { libc::ioctl(file.as_raw_fd(), request, map.as_mut_ptr()) == 0 }
}

/// Returns false if this process has no shared, writable mapping of a file with this inode number.
pub fn may_write_by_mapping(inode: u64) -> bool {
    let inode = inode.to_string();
    let writes = |line: &str| {
        let mut columns = line.split_ascii_whitespace();
        columns.nth(1).is_some_and(|mode| mode.contains('w') && mode.ends_with('s')) && columns.nth(2) == Some(&inode)
    };
    std::fs::read("/proc/self/maps").map_or(true, |maps| String::from_utf8_lossy(&maps).lines().any(writes))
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

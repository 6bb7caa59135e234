//! Replaces a path as a whole, or not at all.
//!
//! The crates for this offer no check between their sync and their rename, no way to skip the sync, and keep no ACL.

use std::ffi::{OsStr, OsString};
use std::fs::{self, File, Metadata, Permissions};
use std::io::{self, ErrorKind};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{MetadataExt, PermissionsExt, fchown};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use rustc_hash::FxHashSet;
use rustix::fs::{Access, AtFlags, CWD, Mode, OFlags};
use rustix::io::Errno;
use ucrpc_transport::__private::os::{self, DiskKind};
use ucrpc_transport::__private::{Mutex, PerProcess};
use ucrpc_transport::Dispatcher;

use super::disk::{self, failed};
use super::jobs::Disk;
use crate::Status;

/// A new file has a name with this beginning and end from just before its rename, or all the time if it cannot do without one.
const HIDDEN: (&str, &str) = (".ucrpc-new-", ".part");

/// The most symbolic links that lead to a file, as in Linux.
const MAX_LINKS: usize = 40;

/// Locks may not reach other hosts, so a hidden file on a network counts as abandoned only when nobody has written to it for this long.
const ABANDONED_AFTER: Duration = Duration::from_hours(24);

/// The most folders that a process remembers having cleaned.
const MAX_CLEANED: usize = 4096;

static CLEANED: PerProcess<Mutex<FxHashSet<(u64, u64)>>> = PerProcess::new(Mutex::default);

/// Why a path cannot be opened or replaced.
#[derive(Debug)]
pub struct Refusal {
    /// The system's error.
    pub error: io::Error,
    /// The cause and the remedy, if the system's text does not say them.
    pub reason: Option<String>,
}

impl Refusal {
    pub(super) fn because(error: impl Into<io::Error>, cause: &str) -> Self {
        let reason = format!("the file cannot be replaced, because {cause}: open it, and write to the open file");
        Self { error: error.into(), reason: Some(reason) }
    }

    pub(super) fn naming(self, path: &Path) -> io::Error {
        let reason = self.reason.unwrap_or_else(|| self.error.to_string());
        io::Error::new(self.error.kind(), format!("{}: {reason}", path.display()))
    }
}

impl<E: Into<io::Error>> From<E> for Refusal {
    fn from(error: E) -> Self {
        Self { error: error.into(), reason: None }
    }
}

/// A new file that takes the place of a path when it is complete. Dropping this before removes the file.
#[derive(Debug)]
pub(super) struct Replacement {
    /// It is locked for as long as it is open, which tells [`remove_abandoned`] that its process is alive.
    pub(super) file: Arc<File>,
    pub(super) disk: Disk,
    folder: Arc<File>,
    /// Absolute, and no symbolic link.
    path: PathBuf,
    /// The file's name until the rename, if it has one.
    hidden: Option<OsString>,
    is_complete: bool,
    process: u32,
}

impl Replacement {
    /// Creates the new file, and fails if anything is known to prevent the rename. `exists` says that `path` leads to a regular file.
    pub(super) fn new(path: &Path, exists: bool) -> Result<Self, Refusal> {
        let path = follow_links(path)?;
        let folder_path = folder_of(&path);
        if exists {
            // A rename would also replace a file that is protected against writing.
            rustix::fs::accessat(CWD, &path, Access::WRITE_OK, AtFlags::EACCESS)?;
        }
        if os::is_pinned(&path, folder_path) {
            return Err(Refusal::because(Errno::BUSY, "it is a mount point, or may only be appended to"));
        }

        let closed = |error: io::Error| match error.kind() {
            ErrorKind::PermissionDenied | ErrorKind::ReadOnlyFilesystem if exists => {
                Refusal::because(error, "this process cannot create a file in its folder")
            }
            _ => error.into(),
        };
        let folder = Arc::new(File::open(folder_path).map_err(closed)?);
        let (file, hidden) =
            create(&folder, Mode::from_raw_mode(if exists { 0o600 } else { 0o666 })).map_err(closed)?;
        let disk = Disk::of(&folder);
        let id = folder.metadata().map(|it| (it.dev(), it.ino()));
        let (file, process) = (Arc::new(file), std::process::id());
        let this = Self { file, disk, folder, path, hidden, is_complete: false, process };
        this.copy_access()
            .map_err(|error| Refusal::because(error, "this process cannot give a new file its owner, group and ACL"))?;

        if is_new(id?) {
            let folder = folder_of(&this.path).to_owned();
            disk.spawn(move || remove_abandoned(&folder));
        }
        Ok(this)
    }

    /// Gives the new file the owner, group, ACL and mode of the old one, if there is one. As after a write, it has no set-id bits.
    fn copy_access(&self) -> io::Result<()> {
        let Some(old) = existing(fs::symlink_metadata(&self.path))?.filter(Metadata::is_file) else { return Ok(()) };
        // Some file systems refuse these calls, and give all files the same values.
        let new = self.file.metadata()?;
        if (new.uid(), new.gid()) != (old.uid(), old.gid()) {
            fchown(&self.file, Some(old.uid()), Some(old.gid()))?;
        }
        os::copy_acl(&self.path, &self.file)?;
        if self.file.metadata()?.mode() & 0o777 != old.mode() & 0o777 {
            self.file.set_permissions(Permissions::from_mode(old.mode() & 0o777))?;
        }
        Ok(())
    }

    /// Puts the file in its place, unless `check` fails just before.
    pub(super) fn complete(mut self, syncs: bool, check: &dyn Fn() -> Result<(), Status>) -> Result<(), Status> {
        let sync = |file: &File| if syncs { disk::sync(file) } else { Ok(()) };
        // The old file's permissions may have changed during the transfer.
        self.copy_access().map_err(|error| failed("replace", error))?;
        sync(&self.file)?;
        disk::check_close(&self.file)?;

        // Without the lock, this thread could pause after the check, and then rename over the result of the call's retry.
        let name = self.path.file_name().unwrap_or_default().to_owned();
        let was_unnamed = self.hidden.is_none();
        self.disk.with_name(&name, || {
            check()?;
            self.rename(&name).map_err(|error| failed("replace", error))
        })?;
        (self.hidden, self.is_complete) = (None, true);

        if was_unnamed {
            // btrfs does not log a file that has no name.
            sync(&self.file)?;
        }
        sync(&self.folder)
    }

    fn rename(&mut self, name: &OsStr) -> io::Result<()> {
        let hidden = match &self.hidden {
            Some(hidden) => hidden,
            None => match os::name_file(&self.file, &self.folder, name) {
                // A link replaces nothing.
                Err(error) if error.kind() == ErrorKind::AlreadyExists => {
                    let hidden = hidden_name()?;
                    os::name_file(&self.file, &self.folder, &hidden)?;
                    self.hidden.insert(hidden)
                }
                named => return named,
            },
        };
        Ok(rustix::fs::renameat(&self.folder, hidden, &self.folder, name)?)
    }
}

impl Drop for Replacement {
    fn drop(&mut self) {
        if self.is_complete || self.process != std::process::id() {
            return;
        }
        let file = self.file.clone();
        let folder = self.folder.clone();
        let mut hidden = self.hidden.take();
        let remove =
            move |name: Option<OsString>| _ = name.map(|name| rustix::fs::unlinkat(&folder, name, AtFlags::empty()));
        if Dispatcher::current().is_none() {
            // The program may be about to exit.
            remove(hidden.take());
        }
        // Freeing a large file's blocks takes long, so the job must have the last reference.
        self.file = self.folder.clone();
        self.disk.spawn(move || {
            remove(hidden);
            drop(file);
        });
    }
}

/// Turns the error for a missing file into `None`.
pub(super) fn existing<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}

pub(super) fn folder_of(path: &Path) -> &Path {
    path.parent().unwrap_or(path)
}

/// The absolute path of the file that opening `path` would write or create.
fn follow_links(path: &Path) -> Result<PathBuf, Refusal> {
    if path.as_os_str().is_empty() {
        return Err(Errno::NOENT.into());
    }
    let mut path = std::path::absolute(path)?;
    for _ in 0..MAX_LINKS {
        if path.file_name().is_none() || path.as_os_str().as_bytes().ends_with(b"/") {
            return Err(Errno::ISDIR.into());
        }
        if os::has_descriptors(folder_of(&path)) {
            return Err(Refusal::because(Errno::INVAL, "the path stands for a file that is open already"));
        }
        if !existing(fs::symlink_metadata(&path))?.is_some_and(|it| it.is_symlink()) {
            return Ok(path);
        }
        path = folder_of(&path).join(fs::read_link(&path)?);
    }
    Err(Errno::LOOP.into())
}

fn hidden_name() -> io::Result<OsString> {
    // A generator's state would be the same in a forked child.
    let number = getrandom::u64().map_err(|error| io::Error::other(error.to_string()))?;
    Ok(format!("{}{number:016x}{}", HIDDEN.0, HIDDEN.1).into())
}

/// Creates and locks a file, and returns its name if it needs one. Where locks do not work, nobody removes it either.
fn create(folder: &File, mode: Mode) -> io::Result<(File, Option<OsString>)> {
    if let Some(file) = os::unnamed_file(folder, mode)? {
        _ = file.lock();
        return Ok((file, None));
    }
    let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::CLOEXEC;
    loop {
        let name = hidden_name()?;
        let file = File::from(rustix::fs::openat(folder, &name, flags, mode)?);
        _ = file.lock();
        // Until it was locked, the file looked abandoned.
        if rustix::fs::statat(folder, &name, AtFlags::SYMLINK_NOFOLLOW).err() != Some(Errno::NOENT) {
            return Ok((file, Some(name)));
        }
    }
}

/// Returns true at the first replacement in the folder with this device and inode.
fn is_new(folder: (u64, u64)) -> bool {
    let mut cleaned = CLEANED.get().lock();
    if cleaned.len() == MAX_CLEANED {
        cleaned.clear();
    }
    cleaned.insert(folder)
}

/// Removes the hidden files that a killed process or a power cut has left.
fn remove_abandoned(folder: &Path) {
    let is_hidden = |name: &str| name.starts_with(HIDDEN.0) && name.ends_with(HIDDEN.1);
    let is_old = |file: &File| {
        let modified = file.metadata().and_then(|it| it.modified());
        modified.is_ok_and(|time| time.elapsed().is_ok_and(|age| age > ABANDONED_AFTER))
    };
    for entry in fs::read_dir(folder).into_iter().flatten().flatten() {
        if entry.file_name().to_str().is_some_and(is_hidden)
            && entry.file_type().is_ok_and(|kind| kind.is_file())
            && let Ok(file) = disk::open(&entry.path(), OFlags::WRONLY | OFlags::NOFOLLOW)
            && file.try_lock().is_ok()
            && (os::disk_kind(&file) != DiskKind::Other || is_old(&file))
        {
            _ = fs::remove_file(entry.path());
        }
    }
}

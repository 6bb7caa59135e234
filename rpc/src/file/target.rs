//! Where received data is written, and what makes it final there.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileTypeExt;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use rustix::fs::OFlags;
use rustix::io::Errno;
use ucrpc_transport::__private::os;

use super::disk::{self, SharedFile};
use super::duplicate::duplicate_unlocked;
use super::jobs::{Disk, Job};
use super::replace::{Refusal, Replacement, existing, folder_of};
use crate::Status;

/// Fails with the reason once a call is over. Any thread may ask.
pub type CallCheck = Arc<dyn Fn() -> Result<(), Status> + Send + Sync>;

/// A path or an open file that receives the data of [`Streaming::save_to`](crate::Streaming::save_to).
///
/// | to | write |
/// |---|---|
/// | replace a path as a whole, or not at all | [`FileTarget::replace(path).await?`](Self::replace) |
/// | write to an open file as `write` would | [`FileTarget::at_position(file)`](Self::at_position) |
/// | write a range of an open file | [`FileTarget::at(file, offset)`](Self::at) |
pub struct FileTarget {
    file: SharedFile,
    disk: Disk,
    /// Where the next write begins. `None` stands for the file's position.
    offset: Option<u64>,
    ending: Ending,
    syncs: bool,
    checks: Vec<CallCheck>,
}

debug!(FileTarget, |this| file: this.file, offset: this.offset, syncs: this.syncs);

/// What follows the last write.
enum Ending {
    /// The program closes the file.
    Nothing,
    /// The descriptor is ours, so only we can see an error of its closing. The folder is there if the file may be new.
    Close(Option<File>),
    /// The descriptor is a duplicate of the program's, and closing it could consume an error that the program would have seen.
    CloseDuplicate,
    Replace(Replacement),
}

impl FileTarget {
    /// A new file that replaces `path` when all data has arrived. Until then, and after any failure before that, the path keeps what it has.
    ///
    /// The new file gets the owner, group, mode and ACL of the old one. It is synced, and so is its folder, before the write succeeds. If only that
    /// last sync fails, the path has the whole new file. A symbolic link is followed, and other hard links keep the old file. A character
    /// device or a named pipe has no content to replace, and simply gets the data.
    ///
    /// The file has no name while it is written. On a file system without `O_TMPFILE`, such as NFS, and for a moment before its rename, it is
    /// the hidden file `.ucrpc-new-*.part`. If a process is killed then, the next one that replaces a file in that folder removes it: at
    /// once on a local disk, and otherwise when it is a day old.
    ///
    /// # Errors
    ///
    /// If the path cannot be replaced: the process may not write the file or its folder, or cannot give a new file the same owner and group, or
    /// the path is a mount point, a block device or a descriptor such as `/dev/stdout`. The error has the path and the remedy. If a
    /// handler passes it on with `?`, only the server's log has those.
    pub async fn replace(path: impl AsRef<Path>) -> io::Result<Self> {
        let path = path.as_ref().to_owned();
        let open = Job::run(Disk::near(&path), move |_| Ok(replace_now(&path).map_err(|it| it.naming(&path))));
        open.await.map_err(io::Error::other)?
    }

    /// Writes to `file` from `offset` on, and neither uses nor moves its position. A failure leaves a part of the data.
    pub fn at(file: impl Into<Arc<File>>, offset: u64) -> Self {
        target_of(SharedFile(file.into()), Some(offset))
    }

    /// Writes at the position of `file`, which advances. It may also append, or be a pipe. A failure leaves a part of the data.
    pub fn at_position(file: impl Into<Arc<File>>) -> Self {
        target_of(SharedFile(file.into()), None)
    }

    /// Sets whether the data is synced to the disk before the write succeeds. By default, a path is synced and an open file is not.
    ///
    /// Without the sync, a power cut can leave a replaced path with an empty or short file. That suits only a cache that checks its entries.
    #[must_use]
    pub fn sync(self, syncs: bool) -> Self {
        Self { syncs, ..self }
    }

    /// A target with a descriptor of its own.
    pub(crate) fn duplicating(file: &File, offset: u64) -> Result<Self, Status> {
        let Some(file) = duplicate_unlocked(file)? else {
            return Err(Status::failed_precondition(
                "`write_to` closes a duplicate of the file, which would release this process's lock on it: \
                 write `save_to(FileTarget::at(file, offset))` with an `Arc<File>`",
            ));
        };
        Ok(target_of_duplicate(file, Some(offset)))
    }

    /// Makes each further write, and the rename, depend on `check`.
    pub(crate) fn add_check(&mut self, check: CallCheck) {
        self.checks.push(check);
    }

    /// The first job, which fails if the data would land in the wrong place.
    pub(crate) fn begin(&self) -> Job<()> {
        match (self.offset, &self.ending) {
            (None, _) | (_, Ending::Replace(_)) => Job::done(Ok(())),
            (Some(offset), _) => {
                let file = self.file.clone();
                Job::run(self.disk, move |_| disk::check_offset(&file, offset))
            }
        }
    }

    /// Writes `pieces` after the earlier ones, whose job must have ended.
    pub(crate) fn write(&mut self, pieces: Vec<Bytes>) -> Job<()> {
        let file = self.file.clone();
        let checks = self.checks.clone();
        let mut offset = self.offset;
        self.offset = offset.map(|offset| offset + pieces.iter().map(|piece| piece.len() as u64).sum::<u64>());
        Job::run(self.disk, move |is_wanted| {
            for piece in pieces {
                check_all(&checks, is_wanted)?;
                disk::write(&file, &piece, offset)?;
                offset = offset.map(|offset| offset + piece.len() as u64);
            }
            Ok(())
        })
    }

    /// The last job, which makes the data final, and closes the files that are ours.
    pub(crate) fn finish(self) -> Job<()> {
        if matches!(self.ending, Ending::Nothing) && !self.syncs {
            return Job::done(Ok(()));
        }
        Job::run(self.disk, move |is_wanted| {
            let Self { file, ending, syncs, checks, .. } = { self };
            let sync = |file: &File| if syncs { disk::sync(file) } else { Ok(()) };
            match ending {
                Ending::Nothing => sync(&file),
                Ending::Close(folder) => {
                    sync(&file)?;
                    disk::check_close(&file)?;
                    folder.iter().try_for_each(sync)
                }
                // Under a lock, the duplicate stays open, and the program's own close reports the error.
                Ending::CloseDuplicate if os::holds_record_lock(&*file) => sync(&file),
                Ending::CloseDuplicate => sync(&file).and_then(|()| disk::check_close(&file)),
                Ending::Replace(replacement) => {
                    drop(file);
                    replacement.complete(syncs, &|| check_all(&checks, is_wanted))
                }
            }
        })
    }
}

fn check_all(checks: &[CallCheck], is_wanted: &dyn Fn() -> bool) -> Result<(), Status> {
    checks.iter().try_for_each(|check| check())?;
    if is_wanted() { Ok(()) } else { Err(Status::cancelled("nobody waits for the file any more")) }
}

/// A target that writes at `offset`, or else at the position of `file`.
fn target_of(file: SharedFile, offset: Option<u64>) -> FileTarget {
    FileTarget { disk: Disk::of(&file), file, offset, ending: Ending::Nothing, syncs: false, checks: Vec::new() }
}

/// A target that writes at `offset`, or else at the position of `file`, which stands for a descriptor of the program.
pub fn target_of_duplicate(file: SharedFile, offset: Option<u64>) -> FileTarget {
    FileTarget { ending: Ending::CloseDuplicate, ..target_of(file, offset) }
}

/// Makes the writes of `target`, and its rename, depend on `check`.
pub fn checked_by(mut target: FileTarget, check: CallCheck) -> FileTarget {
    target.add_check(check);
    target
}

/// As [`FileTarget::replace`], but on this thread.
///
/// # Errors
///
/// If the path cannot be replaced.
pub fn replace_now(path: &Path) -> Result<FileTarget, Refusal> {
    // The kernel follows the links here, and so applies its rules for those in sticky folders.
    let kind = existing(fs::metadata(path))?.map(|it| it.file_type());
    if kind.is_some_and(|kind| kind.is_block_device()) {
        return Err(Refusal::because(Errno::INVAL, "it is a block device"));
    }
    if kind.is_some_and(|kind| !kind.is_file()) {
        return Ok(FileTarget::at_position(disk::open(path, OFlags::WRONLY)?));
    }
    let replacement = Replacement::new(path, kind.is_some())?;
    let (file, disk) = (SharedFile(replacement.file.clone()), replacement.disk);
    Ok(FileTarget {
        file,
        disk,
        offset: Some(0),
        ending: Ending::Replace(replacement),
        syncs: true,
        checks: Vec::new(),
    })
}

/// Opens or creates `path` on this thread, to write in place from `offset` on.
///
/// # Errors
///
/// If the path cannot be opened.
pub fn open_range_now(path: &Path, offset: u64) -> Result<FileTarget, Refusal> {
    let file = disk::open(path, OFlags::WRONLY | OFlags::CREATE)?;
    // A folder that may not be read cannot be synced.
    let folder = fs::canonicalize(path).and_then(|path| File::open(folder_of(&path))).ok();
    Ok(FileTarget { ending: Ending::Close(folder), syncs: true, ..FileTarget::at(file, offset) })
}

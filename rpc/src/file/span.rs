//! Reads a range of a file, and proves that its bytes are one version. Everything here may block, unless it says otherwise.
//!
//! The size and the time of modification show most writes. They miss one that had begun before the reading, one to a mapped page that is
//! dirty already, and one in the same tick of the file system's clock as the last. Unless all three can be ruled out, a second pass follows
//! the first, after any write in progress has ended. If both find the same bytes, the file had those between the passes.
//!
//! A program can set the time of modification back, as `cp -p` does, but not the time of the last change of the file's status. A rename over
//! the path also sets that one, so a new status time is no error, and only calls for the second pass.

use std::fs::{File, Metadata};
use std::io::ErrorKind;
use std::ops::Range;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use twox_hash::XxHash3_64;
use ucrpc_transport::__private::gather::Memory;
use ucrpc_transport::__private::os::{self, DiskKind};

use super::disk::{failed, transfer_failed};
use super::jobs::is_simulated;
use crate::Status;

/// The bytes of a file in one message of a stream. The default window holds four blocks, so reading, sending and writing overlap.
pub(crate) const BLOCK: u64 = 512 << 10;

/// The longest cached block that the calling thread reads itself, bytes. Copying it takes about as long as a trip to another thread.
pub(super) const READ_AT_ONCE: u64 = 256 << 10;

/// The bytes that one job of a second pass reads, so that other files get their turn, and a cancellation ends the pass.
const REREAD: u64 = 32 * BLOCK;

/// Longer than a tick of any file system's clock. That of FAT has 2 s.
const COARSE_TICK: Duration = Duration::from_secs(3);

/// Longer than a tick of a clock with fractions of a second, which has at most 10 ms.
const FINE_TICK: Duration = Duration::from_millis(50);

/// A file that was written within this time is likely to be written again soon.
const IN_USE: Duration = Duration::from_mins(1);

/// What tells one version of a file from the next.
#[derive(Debug, Clone, Copy)]
struct Version {
    size: u64,
    modified: Option<SystemTime>,
    status_changed: Option<SystemTime>,
    inode: u64,
}

impl Version {
    fn of(metadata: &Metadata) -> Self {
        let since_epoch = Duration::new(metadata.ctime().max(0) as u64, metadata.ctime_nsec() as u32);
        Self {
            size: metadata.len(),
            modified: metadata.modified().ok(),
            status_changed: UNIX_EPOCH.checked_add(since_epoch),
            inode: metadata.ino(),
        }
    }

    fn now(file: &File) -> Result<Self, Status> {
        Ok(Self::of(&file.metadata().map_err(|error| failed("read", error))?))
    }

    fn shows_write_since(self, first: Self) -> bool {
        (self.size, self.modified, self.inode) != (first.size, first.modified, first.inode)
    }
}

fn is_older(time: Option<SystemTime>, age: Duration) -> bool {
    time.is_some_and(|time| time.elapsed().is_ok_and(|elapsed| elapsed > age))
}

/// Returns true if the clock that has set this time of a file would set another one now.
fn is_past_tick(time: Option<SystemTime>) -> bool {
    let is_fine = time.is_some_and(|time| time.duration_since(UNIX_EPOCH).is_ok_and(|it| it.subsec_nanos() != 0));
    is_older(time, if is_fine { FINE_TICK } else { COARSE_TICK })
}

/// How a reading notices that its file has changed. The first pass adds the hashes of its blocks to the sum, in any order, and a second pass
/// subtracts its own.
#[derive(Debug, Clone)]
enum Guard {
    /// The file may change.
    None,
    /// By the file's [`Version`], unless its status changes.
    Version(Arc<AtomicU64>),
    /// Also by a second pass.
    Content(Arc<AtomicU64>),
}

/// Bytes that a file had when the reading began.
#[derive(Debug, Clone)]
pub(crate) struct Span {
    pub(crate) bytes: Range<u64>,
    /// `None` for a device, and for a file without a size.
    version: Option<Version>,
    guard: Guard,
}

impl Span {
    /// Returns the bytes from `start` to `end`, or to the file's end, if the file has all of them. With `is_compared`, they must be one version.
    pub(super) fn find(file: &File, start: u64, end: Option<u64>, is_compared: bool) -> Result<Self, Status> {
        if let Some(end) = end.filter(|end| *end < start) {
            return Err(Status::invalid_argument(format!("the range {start}..{end} ends before it starts")));
        }
        let metadata = file.metadata().map_err(|error| failed("read", error))?;
        // A device, a pipe and a file below /proc report a size of 0, which would pass for an empty file.
        let hides_data = || {
            file.read_at(&mut [0], 0).is_ok_and(|read| read > 0) && file.metadata().is_ok_and(|again| again.len() == 0)
        };
        if !metadata.is_file() || (metadata.len() == 0 && hides_data()) {
            let no_size =
                || Status::invalid_argument("this is not a regular file with a size, so its range needs an end");
            return Ok(Self { bytes: start..end.ok_or_else(no_size)?, version: None, guard: Guard::None });
        }
        let (size, last) = (metadata.len(), end.unwrap_or(start));
        if last > size {
            return Err(Status::out_of_range(format!("the range reaches to byte {last}, and the file has {size}")));
        }
        let guard = if is_compared { Guard::Content(Arc::default()) } else { Guard::None };
        Ok(Self { bytes: start..end.unwrap_or(size), version: Some(Version::of(&metadata)), guard })
    }

    pub(crate) fn len(&self) -> u64 {
        self.bytes.end - self.bytes.start
    }

    /// Removes and returns the first `len` bytes.
    pub(crate) fn split_to(&mut self, len: u64) -> Self {
        let start = self.bytes.start;
        self.bytes.start += len;
        Self { bytes: start..start + len, ..self.clone() }
    }

    /// Returns true if a stream must read this with [`Self::read_part`], and then [`Self::confirm`] it.
    pub(crate) fn has_parts(&self) -> bool {
        self.len() > BLOCK && !matches!(self.guard, Guard::None)
    }

    /// Spares the reading its second pass if the file's version would show every write.
    pub(super) fn trusting(self, file: &File) -> Self {
        match &self.guard {
            Guard::Content(sum) if self.is_old_and_guarded() && os::time_shows_writes(file, &self.bytes) => {
                Self { guard: Guard::Version(sum.clone()), ..self.clone() }
            }
            _ => self,
        }
    }

    /// A simulation must not depend on the host's clock or page cache.
    fn is_old_and_guarded(&self) -> bool {
        matches!(self.guard, Guard::Content(_))
            && self.version.is_some_and(|it| is_older(it.modified, COARSE_TICK) && is_past_tick(it.status_changed))
            && !is_simulated()
    }

    /// Reads all bytes as one block.
    pub(super) fn read(self, file: &File) -> Result<Bytes, Status> {
        let span = self.trusting(file);
        let block = span.read_part(file)?;
        let mut rest = Some(span);
        while let Some(span) = rest {
            rest = span.confirm(file)?;
        }
        Ok(block)
    }

    /// The first pass over these bytes. A part of a longer span must begin at a multiple of [`BLOCK`] within that.
    pub(super) fn read_part(&self, file: &File) -> Result<Bytes, Status> {
        let memory = self.fetch(file)?;
        self.check_version(file)?;
        if let Guard::Version(sum) | Guard::Content(sum) = &self.guard {
            sum.fetch_add(self.hash(&memory), Relaxed);
        }
        Ok(Bytes::from_owner(Block(memory)))
    }

    /// Takes one step to confirm the first pass, which must be complete. Returns the bytes that are left for the next step.
    pub(super) fn confirm(mut self, file: &File) -> Result<Option<Self>, Status> {
        match self.guard.clone() {
            Guard::None => Ok(None),
            Guard::Version(sum) => {
                os::refresh_status(file);
                let is_untouched = self.check_version(file)?;
                Ok((!is_untouched).then_some(Self { guard: Guard::Content(sum), ..self }))
            }
            Guard::Content(sum) => {
                os::await_writes(file);
                let mut step = self.split_to(REREAD.min(self.len()));
                while !step.bytes.is_empty() {
                    let block = step.split_to(BLOCK.min(step.len()));
                    sum.fetch_sub(block.hash(&block.fetch(file)?), Relaxed);
                }
                if !self.bytes.is_empty() {
                    return self.check_version(file).map(|_| Some(self));
                }
                if sum.load(Relaxed) != 0 {
                    return self.check_version(file).and(Err(changed()));
                }
                os::refresh_status(file);
                self.check_version(file).map(|_| None)
            }
        }
    }

    /// As [`Self::read`], but returns `None` instead of waiting for a disk of this `kind`.
    pub(super) fn read_cached(&self, file: &File, kind: DiskKind) -> Option<Result<Bytes, Status>> {
        let version = self.version?;
        let fetch = || fetch_cached(file, &self.bytes);
        let memory = match (kind, &self.guard) {
            (DiskKind::Memory, _) => return Some(self.clone().read(file)),
            (DiskKind::Local, _) if os::is_direct(file) => return None,
            (DiskKind::Local, Guard::None) => fetch()?,
            // This thread reads only a file in which no write has begun for a while, so it waits only for one that has stalled.
            (DiskKind::Local, _) if self.is_old_and_guarded() => {
                os::await_writes(file);
                match os::is_clean(file, &self.bytes) {
                    Some(true) if self.len() == version.size => fetch()?,
                    Some(true) | None if self.len() <= READ_AT_ONCE => {
                        fetch().filter(|first| fetch().is_some_and(|second| first[..] == second[..]))?
                    }
                    _ => return None,
                }
            }
            _ => return None,
        };
        self.check_version(file).map(|is_untouched| is_untouched.then(|| Bytes::from_owner(Block(memory)))).transpose()
    }

    /// Returns true if a write that begins now would set other times. This never blocks.
    pub(super) fn is_past_tick(&self) -> bool {
        self.version.is_some_and(|it| is_past_tick(it.modified) && is_past_tick(it.status_changed))
    }

    /// Returns true if the file has been written lately. This never blocks.
    pub(super) fn is_in_use(&self) -> bool {
        self.version.is_some_and(|it| !is_older(it.modified, IN_USE))
    }

    /// Returns true if [`Self::is_current`] would notice any write that this process begins from now on. This never waits for a disk.
    pub(super) fn notices_own_writes(&self) -> bool {
        self.is_past_tick() && self.version.is_some_and(|version| !os::may_write_by_mapping(version.inode))
    }

    /// Returns true if the file still has the size and the times with which the reading began.
    pub(super) fn is_current(&self, file: &File) -> bool {
        let (Some(first), Ok(now)) = (self.version, Version::now(file)) else { return false };
        !now.shows_write_since(first) && now.status_changed == first.status_changed
    }

    fn fetch(&self, file: &File) -> Result<Memory, Status> {
        let mut memory = Memory::new(self.len() as usize);
        match file.read_exact_at(&mut memory, self.bytes.start) {
            Ok(()) => Ok(memory),
            Err(error) if error.kind() != ErrorKind::UnexpectedEof => Err(transfer_failed("read", file, error)),
            Err(_) if self.is_current(file) => Err(Status::invalid_argument(
                "the file has fewer bytes than its size says, as those below /sys do: read it yourself, and send the bytes",
            )),
            Err(_) => Err(shrunk(self.bytes.end)),
        }
    }

    /// Each block's hash is multiplied by an odd number for its offset, so the sum changes if two blocks swap. A CRC would not do, because it is
    /// the same for all records that end in their own CRC.
    fn hash(&self, content: &[u8]) -> u64 {
        let blocks = content.chunks(BLOCK as usize).zip(self.bytes.clone().step_by(BLOCK as usize));
        blocks.map(|(block, at)| XxHash3_64::oneshot(block).wrapping_mul(2 * at + 1)).fold(0, u64::wrapping_add)
    }

    /// A write sets the file's time before it changes a byte, so a block that passes this has no byte of a write that has set another time.
    /// Returns false if the file's status has changed, so that someone may have set the time back.
    fn check_version(&self, file: &File) -> Result<bool, Status> {
        let Some(first) = self.version.filter(|_| !matches!(self.guard, Guard::None)) else { return Ok(true) };
        match Version::now(file)? {
            now if now.size < first.size => Err(shrunk(first.size)),
            now if now.shows_write_since(first) => Err(changed()),
            now => Ok(now.status_changed == first.status_changed),
        }
    }
}

/// Reads `bytes` if the page cache has all of them, without a look at the file's status. The file must not be direct.
pub(super) fn read_unguarded(file: &File, bytes: &Range<u64>) -> Option<Bytes> {
    fetch_cached(file, bytes).map(|memory| Bytes::from_owner(Block(memory)))
}

fn fetch_cached(file: &File, bytes: &Range<u64>) -> Option<Memory> {
    let mut memory = Memory::new((bytes.end - bytes.start) as usize);
    os::read_cached(file, &mut memory, bytes.start).then_some(memory)
}

fn changed() -> Status {
    Status::aborted(
        "the file has changed while it was read: try again, and replace files by a rename. \
         If it may change, as a log does, its sender must set `allow_changes`",
    )
}

fn shrunk(end: u64) -> Status {
    Status::data_loss(format!("the file has shrunk while it was read, and now ends before byte {end}"))
}

struct Block(Memory);

impl AsRef<[u8]> for Block {
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
}

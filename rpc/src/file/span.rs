//! Reads a range of a file, and proves that its bytes are one version. Everything here may block, unless it says otherwise.
//!
//! The size and the time of modification show most writes. They miss one that had begun before the reading, one to a mapped page that is
//! dirty already, and one in the same tick of the file system's clock as the last. Unless all three can be ruled out, a second pass follows
//! the first, after any write in progress has ended. If both find the same bytes, the file had those between the passes.

use std::fs::{File, Metadata};
use std::io::ErrorKind;
use std::ops::Range;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::{Duration, SystemTime};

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

/// What tells one version of a file from the next. The time of the last change of its status would also count a rename over its path.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Version {
    size: u64,
    modified: Option<SystemTime>,
    has_fine_clock: bool,
    inode: u64,
}

impl Version {
    fn of(metadata: &Metadata) -> Self {
        let (modified, has_fine_clock) = (metadata.modified().ok(), metadata.mtime_nsec() != 0);
        Self { size: metadata.len(), modified, has_fine_clock, inode: metadata.ino() }
    }

    fn now(file: &File) -> Result<Self, Status> {
        Ok(Self::of(&file.metadata().map_err(|error| failed("read", error))?))
    }

    fn is_older_than(self, age: Duration) -> bool {
        self.modified.is_some_and(|time| time.elapsed().is_ok_and(|elapsed| elapsed > age))
    }
}

/// How a reading notices that its file has changed.
#[derive(Debug, Clone)]
enum Guard {
    /// The file may change.
    None,
    /// By the file's [`Version`].
    Version,
    /// Also by a second pass. The first adds the hashes of its blocks to this sum, in any order, and the second subtracts its own.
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
        let is_trusted = self.is_old_and_guarded() && os::time_shows_writes(file, &self.bytes);
        if is_trusted { Self { guard: Guard::Version, ..self } } else { self }
    }

    /// A simulation must not depend on the host's clock or page cache.
    fn is_old_and_guarded(&self) -> bool {
        matches!(self.guard, Guard::Content(_))
            && self.version.is_some_and(|version| version.is_older_than(COARSE_TICK))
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
        if let Guard::Content(sum) = &self.guard {
            sum.fetch_add(self.hash(&memory), Relaxed);
        }
        Ok(Bytes::from_owner(Block(memory)))
    }

    /// Takes one step to confirm the first pass, which must be complete. Returns the bytes that are left for the next step.
    pub(super) fn confirm(mut self, file: &File) -> Result<Option<Self>, Status> {
        match self.guard.clone() {
            Guard::None => return Ok(None),
            Guard::Version => {}
            Guard::Content(sum) => {
                os::await_writes(file);
                let mut step = self.split_to(REREAD.min(self.len()));
                while !step.bytes.is_empty() {
                    let block = step.split_to(BLOCK.min(step.len()));
                    sum.fetch_sub(block.hash(&block.fetch(file)?), Relaxed);
                }
                if !self.bytes.is_empty() {
                    return self.check_version(file).map(|()| Some(self));
                }
                if sum.load(Relaxed) != 0 {
                    return self.check_version(file).and(Err(changed()));
                }
            }
        }
        os::refresh_status(file);
        self.check_version(file).map(|()| None)
    }

    /// As [`Self::read`], but returns `None` instead of waiting for a disk of this `kind`.
    pub(super) fn read_cached(&self, file: &File, kind: DiskKind) -> Option<Result<Bytes, Status>> {
        let version = self.version?;
        let fetch = || fetch_cached(file, &self.bytes);
        let memory = match (kind, &self.guard) {
            (DiskKind::Memory, _) => return Some(self.clone().read(file)),
            (DiskKind::Local, _) if os::is_direct(file) => return None,
            (DiskKind::Local, Guard::None) => fetch()?,
            // This thread must not wait for a write in progress, so it reads only a file in which none has begun for a while.
            (DiskKind::Local, _) if self.is_old_and_guarded() => {
                if self.len() == version.size && os::is_clean(file, &self.bytes) == Some(true) {
                    fetch()?
                } else if self.len() <= READ_AT_ONCE {
                    fetch().filter(|first| fetch().is_some_and(|second| first[..] == second[..]))?
                } else {
                    return None;
                }
            }
            _ => return None,
        };
        Some(self.check_version(file).map(|()| Bytes::from_owner(Block(memory))))
    }

    /// Returns true if a write that begins now would set another time of modification. This never blocks.
    pub(super) fn is_past_tick(&self) -> bool {
        self.version.is_some_and(|it| it.is_older_than(if it.has_fine_clock { FINE_TICK } else { COARSE_TICK }))
    }

    /// Returns true if [`Self::is_current`] would notice any write that this process begins from now on. This never waits for a disk.
    pub(super) fn notices_own_writes(&self) -> bool {
        self.is_past_tick() && self.version.is_some_and(|version| !os::may_write_by_mapping(version.inode))
    }

    /// Returns true if the file still has the size and the time with which the reading began.
    pub(super) fn is_current(&self, file: &File) -> bool {
        Version::now(file).is_ok_and(|now| self.version == Some(now))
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
    fn check_version(&self, file: &File) -> Result<(), Status> {
        let Some(first) = self.version.filter(|_| !matches!(self.guard, Guard::None)) else { return Ok(()) };
        match Version::now(file)? {
            now if now.size < first.size => Err(shrunk(first.size)),
            now if now != first => Err(changed()),
            _ => Ok(()),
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

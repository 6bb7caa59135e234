//! A volume's content: the raw, sparse file `data.N`, and a checksum of each block. Its methods block, except where they say otherwise.
//!
//! A block is good or damaged, be it unreadable or different from its checksum. `Image::examine` reads the disk for all users.
//!
//! A checkpoint syncs both files, and an entry changes both, so the replay of the log makes them agree after a crash.
//!
//! ext4 can fail reads of a hole whose first write-back has failed, until it is written again. So the replay tries to write its part of
//! an unreadable block before it counts that as damaged.
//!
//! `verify` and the scrub read with `O_DIRECT`. If a file system refuses that, they ask it to drop the cached pages first.

mod extents;

use std::collections::{BTreeSet, HashMap};
use std::ops::Range;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Mutex, OnceLock, RwLock};
use std::{fmt, io};

use rustix::fs::SeekFrom;

use super::folder::Folder;
use super::sparse::{BLOCK, BLOCK_BYTES, Source, SparseFile, is_zero, runs};
use super::sums::{Coverage, Sum, Sums, hash};
use crate::proto::ChecksumReply;
use crate::types::{MAX_IO, unique};

/// The unit in which damage is noted, and in which replicas ask each other for data.
pub(crate) const PIECE: u64 = MAX_IO as u64;

/// The most damaged pieces that are remembered. Others are found again.
const MAX_DAMAGED: usize = 1024;

/// The most damaged blocks that `verify` names for one range, so that they fit on one line.
const MAX_NAMED: usize = 16;

/// A read skips holes if it has at least so many blocks for each one with data, and for one more. Skipping takes system calls of its own.
const SPARSE: usize = 16;

pub(crate) struct Image {
    data: SparseFile,
    sums: Sums,
    /// The N of `data.N`.
    pub(super) number: u64,
    /// Differs each time that an image is opened, and with each piece that it receives.
    generation: AtomicU64,
    /// False if the file system reports holes as allocated.
    finds_holes: OnceLock<bool>,
    /// Linux lets a read see half of a write, and a block and its checksum must change together.
    access: RwLock<()>,
    /// Its replica may have been opened again, and then changes the files behind this.
    is_closed: AtomicBool,
    /// The offsets of the pieces with a damaged block.
    damaged: Mutex<BTreeSet<u64>>,
}

pub(super) struct Synced {
    pub(super) size: u64,
    pub(super) coverage: Coverage,
}

/// What a change of a part of a block assumes about the rest of it.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Rest {
    /// If it does not match the checksum, the block stays damaged.
    Checked,
    /// It is right, because the log is replayed, and a crash may have separated the block from its checksum.
    Trusted,
}

/// The cause of an error for a damaged block.
#[derive(Debug)]
pub(crate) struct Mismatch(pub(crate) u64);

impl fmt::Display for Mismatch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the block at byte {} is unreadable or does not match its checksum", self.0)
    }
}

impl std::error::Error for Mismatch {}

/// A block as it was read.
pub(super) struct Block<'a> {
    pub(super) offset: u64,
    /// `None` if it is unreadable.
    pub(super) data: Option<&'a [u8]>,
    pub(super) len: usize,
    pub(super) sum: Sum,
}

impl Block<'_> {
    pub(super) fn is_damaged(&self) -> bool {
        !self.data.is_some_and(|data| self.sum.admits(data))
    }
}

/// Whole blocks as they were read, with zeroes for the unreadable ones.
struct Examined {
    offset: u64,
    data: Vec<u8>,
    unreadable: Vec<u64>,
    sums: Vec<Sum>,
}

impl Examined {
    fn blocks(&self) -> impl Iterator<Item = Block<'_>> {
        let blocks = (self.offset..).step_by(BLOCK).zip(self.data.chunks(BLOCK)).zip(&self.sums);
        blocks.map(|((offset, data), sum)| {
            let is_readable = !self.unreadable.contains(&offset);
            Block { offset, data: is_readable.then_some(data), len: data.len(), sum: *sum }
        })
    }

    /// The data of the range that was asked for.
    fn narrow(mut self, range: &Range<u64>) -> Vec<u8> {
        self.data.truncate((range.end - self.offset) as usize);
        self.data.drain(..(range.start - self.offset) as usize);
        self.data
    }
}

/// What [`Image::revise`] does with a block.
pub(super) enum Remedy<'a> {
    Leave,
    /// Its data is right, and gets a hash.
    Confirm,
    Replace(&'a [u8]),
    /// It gets a [`Sum::Void`].
    Void,
}

fn name(number: u64) -> String {
    format!("data.{number}")
}

impl Image {
    fn new(data: SparseFile, sums: Sums, number: u64) -> Self {
        Self {
            data,
            sums,
            number,
            generation: unique().into(),
            finds_holes: OnceLock::new(),
            access: RwLock::new(()),
            is_closed: false.into(),
            damaged: Mutex::default(),
        }
    }

    pub(super) fn create(folder: &Folder, number: u64, size: u64) -> io::Result<Self> {
        let data = SparseFile::create(folder, &name(number), size)?;
        Ok(Self::new(data, Sums::create(folder, number, size)?, number))
    }

    pub(super) fn open(folder: &Folder, number: u64, size: u64, coverage: Coverage) -> io::Result<Self> {
        let data = SparseFile::open(folder, &name(number), size)?;
        Ok(Self::new(data, Sums::open(folder, number, size, coverage)?, number))
    }

    /// Copies the data to a folder that has its checksums, and opens the copy. Unreadable blocks are damaged there, too.
    pub(super) fn open_copy(
        from: &Folder,
        to: &Folder,
        number: u64,
        size: u64,
        coverage: Coverage,
    ) -> io::Result<Self> {
        let unreadable = SparseFile::copy(from, to, &name(number), size, 0)?;
        let copy = Self::open(to, number, size, coverage)?;
        copy.mark_damaged(&unreadable)?;
        Ok(copy)
    }

    /// Returns true if the file came from another replica, and false if it was made for an empty replica.
    pub(crate) fn is_copy(&self) -> bool {
        self.number > 0
    }

    /// Does not block.
    pub(crate) fn generation(&self) -> u64 {
        self.generation.load(Ordering::SeqCst)
    }

    /// Call it before the image gets data that may be ahead of the applied entries.
    pub(super) fn renew_generation(&self) {
        self.generation.fetch_add(1, Ordering::SeqCst);
    }

    pub(super) fn keep(&self, is_kept: bool) {
        self.data.keep(is_kept);
        self.sums.keep(is_kept);
    }

    /// Does not block.
    pub(crate) fn size(&self) -> u64 {
        self.data.size()
    }

    /// Fails all readers from now on. It waits for those under way, whose pages the next opening could not drop.
    pub(super) fn close(&self) {
        let _access = self.access.write().unwrap();
        self.is_closed.store(true, Ordering::SeqCst);
    }

    /// Call it after a read, which may have overlapped with the close or with a failed sync.
    fn check_open(&self) -> io::Result<()> {
        if self.is_closed.load(Ordering::SeqCst) {
            return Err(io::Error::other("the replica is closed"));
        }
        self.data.folder().check()
    }

    /// Call it after relying on holes. What a shortened file has lost would pass for one, and so would a trim after the close.
    pub(super) fn check_holes(&self) -> io::Result<()> {
        self.check_open()?;
        self.data.check_size()
    }

    /// Returns what is safe to record after this sync.
    pub(super) fn sync_for_state(&self) -> io::Result<Synced> {
        let access = self.access.read().unwrap();
        let synced = Synced { size: self.size(), coverage: self.sums.coverage() };
        drop(access);
        self.sync().map(|()| synced)
    }

    /// Does not wait for the disk.
    pub(crate) fn allocated(&self) -> u64 {
        self.data.allocated()
    }

    /// The blocks below this offset have checksums. Does not block.
    pub(crate) fn summed(&self) -> u64 {
        self.sums.coverage().summed.max(self.hashed())
    }

    /// The checksums below this offset are hashes. Does not block.
    pub(crate) fn hashed(&self) -> u64 {
        self.sums.hashed()
    }

    /// Call it when `state` has this coverage, and will never have an earlier one.
    pub(super) fn note_saved(&self, coverage: Coverage) {
        if coverage.summed == 0 {
            self.sums.drop_crcs();
        }
    }

    /// The offsets of the pieces that wait for a repair. Does not block.
    pub(crate) fn damaged(&self) -> Vec<u64> {
        self.damaged.lock().unwrap().iter().copied().collect()
    }

    pub(super) fn sync(&self) -> io::Result<()> {
        self.data.sync()?;
        self.sums.sync()
    }

    /// Reads the blocks that a range touches. It fails only if a file is too short or the image is closed. The caller holds `access`.
    fn examine(&self, range: &Range<u64>, source: Source) -> io::Result<Examined> {
        self.check_open()?;
        let blocks = self.data.widen(range);
        let sums = self.sums.read(&blocks, source)?;
        let with_data = sums.iter().filter(|sum| !sum.is_of_zeroes()).count();
        let (data, unreadable) = if (with_data + 1) * SPARSE <= sums.len() {
            self.read_around_holes(&blocks, &sums, source)?
        } else {
            self.data.read_around_errors(blocks.clone(), 0, source)?
        };

        self.check_open()?;
        Ok(Examined { offset: blocks.start, data, unreadable, sums })
    }

    /// Gives the result of [`SparseFile::read_around_errors`], whatever `sums` has. Those only suggest where a run of data ends, which the
    /// file system is slow to find in a large file.
    fn read_around_holes(&self, blocks: &Range<u64>, sums: &[Sum], source: Source) -> io::Result<(Vec<u8>, Vec<u64>)> {
        let mut data = vec![0; (blocks.end - blocks.start) as usize];
        let mut all_unreadable = Vec::new();
        let mut offset = blocks.start;
        while offset < blocks.end {
            // If the file system cannot tell, the read shows which blocks are affected.
            let found = self.data.seek(SeekFrom::Data(offset)).unwrap_or(offset);
            if found >= blocks.end {
                break;
            }

            let start = found - found % BLOCK_BYTES;
            let skipped = (start - blocks.start) as usize;
            let run = sums[skipped / BLOCK..].iter().take_while(|sum| !sum.is_of_zeroes()).count() as u64;
            // Written zeroes are allocated, and their checksums do not tell where they end.
            offset = if run == 0 { blocks.end } else { blocks.end.min(start + run * BLOCK_BYTES) };

            let (part, unreadable) = self.data.read_around_errors(start..offset, 0, source)?;
            data[skipped..][..part.len()].copy_from_slice(&part);
            all_unreadable.extend(unreadable);
        }

        self.check_holes()?;
        Ok((data, all_unreadable))
    }

    /// Does not block, and returns `None` unless all of the range is in the page cache and intact.
    pub(super) fn try_read(&self, range: Range<u64>) -> Option<Vec<u8>> {
        let _access = self.access.try_read().ok()?;
        let blocks = self.data.widen(&range);
        let data = self.data.try_read(blocks.clone())?;
        let sums = self.sums.try_read(&blocks)?;
        self.check_open().ok()?;

        let examined = Examined { offset: blocks.start, data, unreadable: Vec::new(), sums };
        let is_intact = !examined.blocks().any(|block| block.is_damaged());
        is_intact.then(|| examined.narrow(&range))
    }

    /// Returns the data as it is, and the offsets of its damaged blocks, which it notes for a repair.
    pub(super) fn inspect(&self, range: Range<u64>) -> io::Result<(Vec<u8>, Vec<u64>)> {
        self.inspect_in(range, Source::Cache)
    }

    /// As [`Self::inspect`], but for what the disk has, whatever the page cache does.
    pub(super) fn inspect_disk(&self, range: Range<u64>) -> io::Result<(Vec<u8>, Vec<u64>)> {
        self.inspect_in(range, Source::Disk)
    }

    fn inspect_in(&self, range: Range<u64>, source: Source) -> io::Result<(Vec<u8>, Vec<u64>)> {
        let _access = self.access.read().unwrap();
        let examined = self.examine(&range, source)?;
        let bad: Vec<_> = examined.blocks().filter(Block::is_damaged).map(|block| block.offset).collect();
        if source == Source::Disk && !bad.is_empty() {
            // Otherwise the repair might find intact pages in the cache, and write nothing.
            self.sums.evict(&self.data.widen(&range))?;
            self.data.evict(range.clone());
        }

        bad.iter().for_each(|offset| self.note_damage(*offset));
        Ok((examined.narrow(&range), bad))
    }

    /// The hashes of the blocks at these offsets, as far as they have one.
    pub(super) fn hashes_of(&self, blocks: &[u64]) -> io::Result<HashMap<u64, u64>> {
        let _access = self.access.read().unwrap();
        let mut hashes = HashMap::new();
        for block in blocks {
            if let [Sum::Hash(hash)] = self.sums.read(&(*block..block + 1), Source::Cache)?[..] {
                hashes.insert(*block, hash);
            }
        }
        Ok(hashes)
    }

    /// Does not block.
    pub(crate) fn note_damage(&self, offset: u64) {
        let mut damaged = self.damaged.lock().unwrap();
        if damaged.len() < MAX_DAMAGED {
            damaged.insert(offset - offset % PIECE);
        }
    }

    /// Fails with a [`Mismatch`] if a block is damaged.
    pub(super) fn read(&self, range: Range<u64>) -> io::Result<Vec<u8>> {
        let (data, bad) = self.inspect(range)?;
        bad.first().map_or(Ok(data), |offset| Err(io::Error::other(Mismatch(*offset))))
    }

    /// The caller holds `access`.
    fn void(&self, block: u64) -> io::Result<()> {
        self.note_damage(block);
        self.sums.set_void(block)
    }

    /// Makes the blocks at these offsets count as damaged, whatever they have.
    pub(super) fn mark_damaged(&self, blocks: &[u64]) -> io::Result<()> {
        let _access = self.access.write().unwrap();
        blocks.iter().try_for_each(|block| self.void(*block))
    }

    /// Lets `work` change a part of the block with the byte `at`, and tells it whether that is readable. The caller holds `access`.
    fn change_part(&self, at: u64, rest: Rest, work: impl FnOnce(bool) -> io::Result<()>) -> io::Result<()> {
        let before = self.examine(&(at..at + 1), Source::Cache)?;
        let block = before.blocks().next().expect("the byte is inside the image");
        let is_readable = block.data.is_some();
        let is_trusted = rest == Rest::Trusted && is_readable && matches!(block.sum, Sum::Hash(_) | Sum::Crc(_));
        if block.is_damaged() && !is_trusted {
            self.void(block.offset)?;
            return work(is_readable);
        }

        work(true)?;
        if block.sum == Sum::Missing && !is_zero(&before.data) {
            // The rest still needs another replica's word.
            return Ok(());
        }

        let after = self.examine(&(at..at + 1), Source::Cache)?;
        if after.unreadable.is_empty() { self.sums.set(after.offset, &after.data) } else { self.void(after.offset) }
    }

    /// `put` changes the data of a part of the range, and `sum` sets the checksums of the blocks that the range covers completely.
    fn change(
        &self,
        range: Range<u64>,
        rest: Rest,
        put: impl Fn(Range<u64>) -> io::Result<()>,
        sum: impl FnOnce(Range<u64>) -> io::Result<()>,
    ) -> io::Result<()> {
        let _access = self.access.write().unwrap();
        let start = range.start.next_multiple_of(BLOCK_BYTES).min(range.end);
        let end = if range.end == self.size() { range.end } else { start.max(range.end - range.end % BLOCK_BYTES) };

        for part in [range.start..start, end..range.end].into_iter().filter(|part| !part.is_empty()) {
            if rest == Rest::Trusted {
                self.data.recover_hole(part.start)?;
                self.sums.recover_hole(part.start)?;
            }

            // Linux cannot write a part of an unreadable block. The repair brings all of it.
            self.change_part(part.start, rest, |is_readable| if is_readable { put(part) } else { Ok(()) })?;
        }

        if start < end {
            put(start..end)?;
            sum(start..end)?;
        }
        Ok(())
    }

    pub(super) fn write(&self, offset: u64, data: &[u8], rest: Rest) -> io::Result<()> {
        let slice = |part: &Range<u64>| &data[(part.start - offset) as usize..(part.end - offset) as usize];
        let put = |part: Range<u64>| self.data.write(part.start, slice(&part));
        self.change(offset..offset + data.len() as u64, rest, put, |whole| self.sums.set(whole.start, slice(&whole)))
    }

    pub(super) fn zero(&self, range: Range<u64>, rest: Rest) -> io::Result<()> {
        self.change(range, rest, |part| self.data.zero(part), |whole| self.sums.set_zeroes(&whole))
    }

    /// Leaves a larger image as it is.
    pub(super) fn grow(&self, size: u64, rest: Rest) -> io::Result<()> {
        let _access = self.access.write().unwrap();
        let old = self.size();
        if size <= old {
            return Ok(());
        }

        let grow = || self.sums.grow(old, size).and_then(|()| self.data.grow(size));
        // The checksum of a short last block must cover the zeroes that it gets.
        if old.is_multiple_of(BLOCK_BYTES) { grow() } else { self.change_part(old - 1, rest, |_| grow()) }
    }

    /// Does with each block of the piece at `offset` what `decide` says, and returns their checksums after that.
    pub(super) fn revise<'a>(&self, offset: u64, mut decide: impl FnMut(&Block) -> Remedy<'a>) -> io::Result<Vec<Sum>> {
        let _access = self.access.write().unwrap();
        let piece = self.piece(offset);
        let examined = self.examine(&piece, Source::Cache)?;
        let mut right = Vec::new();
        let mut is_intact = true;
        let mut replaces_void = false;
        for block in examined.blocks() {
            match decide(&block) {
                Remedy::Leave => is_intact &= !block.is_damaged(),
                Remedy::Confirm => right.extend(block.data.map(|data| (block.offset, data))),
                Remedy::Replace(data) => {
                    self.data.write(block.offset, data)?;
                    right.push((block.offset, data));
                    replaces_void |= matches!(block.sum, Sum::Void(_));
                }
                Remedy::Void => {
                    self.void(block.offset)?;
                    is_intact = false;
                }
            }
        }

        if replaces_void {
            // After a power cut, the replay would trust the old data if only the hash had reached the disk.
            self.data.sync()?;
        }
        right.into_iter().try_for_each(|(at, data)| self.sums.set(at, data))?;

        if is_intact {
            self.damaged.lock().unwrap().remove(&offset);
        } else {
            self.note_damage(offset);
        }
        self.sums.read(&piece, Source::Cache)
    }

    /// Gives each block of the piece at `offset` a hash if it matches its CRC. One that does not stays damaged. The blocks before the
    /// piece must have hashes or be holes, and those without a CRC must have been confirmed by a repair.
    pub(super) fn convert(&self, offset: u64) -> io::Result<()> {
        let end = self.piece(offset).end;
        self.revise(offset, |block| match block.sum {
            Sum::Crc(_) if block.is_damaged() => Remedy::Void,
            Sum::Crc(_) if !block.data.is_some_and(is_zero) => Remedy::Confirm,
            _ => Remedy::Leave,
        })?;

        let _access = self.access.write().unwrap();
        self.sums.note_hashed(end);
        Ok(())
    }

    /// Writes the blocks of `data` that are not all zeroes.
    pub(super) fn write_sparsely(&self, offset: u64, data: &[u8]) -> io::Result<()> {
        let mut full = runs(data).filter(|(_, is_zero)| !is_zero);
        full.try_for_each(|(run, _)| self.write(offset + run.start as u64, &data[run], Rest::Checked))
    }

    /// The piece that begins at `offset`.
    pub(crate) fn piece(&self, offset: u64) -> Range<u64> {
        offset..self.data.size().min(offset + PIECE)
    }

    /// Sums up what the disk has. The sum leaves out blocks of zeroes, so that it does not depend on what a file system has allocated.
    pub(super) fn checksum(&self, range: Range<u64>) -> io::Result<ChecksumReply> {
        let mut reply = ChecksumReply::default();
        let mut hashes = Vec::new();
        let mut offset = range.start;
        while let Some(piece) = self.next_piece(offset..range.end)? {
            // Blocks count from the start of the range, wherever the file system's own begin.
            let start = piece.start - (piece.start - range.start) % BLOCK_BYTES;
            offset = range.end.min(start + PIECE);
            let (data, bad) = self.inspect_disk(start..offset)?;
            reply.is_damaged |= !bad.is_empty();
            reply.damaged_blocks.extend(bad);
            reply.damaged_blocks.truncate(MAX_NAMED);

            for (at, block) in (start..).step_by(BLOCK).zip(data.chunks(BLOCK)).filter(|(_, block)| !is_zero(block)) {
                hashes.extend([at.to_le_bytes(), hash(block).to_le_bytes()]);
            }
        }
        reply.hash = hash(hashes.as_flattened());
        reply.next_data = self.next_data(range.end..self.size())?;
        Ok(reply)
    }
}

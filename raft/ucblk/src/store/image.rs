//! A volume's content: the raw, sparse file `data.N`, and `sums.N` with a checksum of each block. Its methods block, except where they
//! say otherwise.
//!
//! A checksum has 4 little-endian bytes. It is a CRC32C without the inversions, so that of a hole is 0, and `sums.N` is sparse too.
//! A checkpoint syncs both files, and an entry changes both, so the replay of the log makes them agree after a crash.

use std::collections::BTreeSet;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, OnceLock, RwLock};
use std::{fmt, io};

use rustix::fs::SeekFrom;

use super::file::sync_directory;
use super::sparse::{BLOCK, SparseFile, is_zero, runs};
use crate::proto::ChecksumReply;
use crate::types::{MAX_IO, unique};

const BLOCK_BYTES: u64 = BLOCK as u64;
const SUM_BYTES: u64 = 4;

/// The unit in which damage is noted, and in which replicas ask each other for data.
pub(crate) const PIECE: u64 = MAX_IO as u64;

/// The most damaged pieces that are remembered. Others are found again.
const MAX_DAMAGED: usize = 1024;

pub(crate) struct Image {
    data: SparseFile,
    sums: SparseFile,
    /// The N of `data.N`.
    pub(super) number: u64,
    /// Differs each time that an image is opened, and with each piece that it receives.
    generation: AtomicU64,
    /// False if the file system reports holes as allocated.
    finds_holes: OnceLock<bool>,
    /// Linux lets a read see half of a write, and a block and its checksum must change together.
    access: RwLock<()>,
    /// The blocks below this offset have checksums. That is all of them, unless a release without checksums has had the image.
    summed: AtomicU64,
    /// The offsets of the pieces in which a block does not match its checksum.
    damaged: Mutex<BTreeSet<u64>>,
}

pub(super) struct Synced {
    pub(super) size: u64,
    pub(super) summed: u64,
}

/// What a change of a part of a block assumes about the rest of it.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Rest {
    /// If it does not match the checksum, it still does not afterwards.
    Checked,
    /// It is right, because the log is replayed, and a crash may have separated the block from its checksum.
    Trusted,
}

/// The cause of an error for a block that does not match its checksum.
#[derive(Debug)]
pub(crate) struct Mismatch(pub(crate) u64);

impl fmt::Display for Mismatch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the block at byte {} does not match its checksum", self.0)
    }
}

impl std::error::Error for Mismatch {}

pub(super) fn sum(block: &[u8]) -> u32 {
    !crc32c::crc32c_append(!0, block)
}

fn sums(blocks: &[u8]) -> Vec<u8> {
    blocks.chunks(BLOCK).flat_map(|block| sum(block).to_le_bytes()).collect()
}

/// Where the checksums of whole blocks are.
fn sums_of(blocks: &Range<u64>) -> Range<u64> {
    blocks.start.div_ceil(BLOCK_BYTES) * SUM_BYTES..blocks.end.div_ceil(BLOCK_BYTES) * SUM_BYTES
}

fn paths(folder: &Path, number: u64) -> [PathBuf; 2] {
    ["data", "sums"].map(|name| folder.join(format!("{name}.{number}")))
}

impl Image {
    fn new(data: SparseFile, sums: SparseFile, number: u64, summed: u64) -> Self {
        let summed = summed.min(data.size()).into();
        Self {
            data,
            sums,
            number,
            generation: unique().into(),
            finds_holes: OnceLock::new(),
            access: RwLock::new(()),
            summed,
            damaged: Mutex::default(),
        }
    }

    pub(super) fn create(folder: &Path, number: u64, size: u64) -> io::Result<Self> {
        let [data, sums] = paths(folder, number);
        let data = SparseFile::create(data, size)?;
        let sums = SparseFile::reset(sums, sums_of(&(0..size)).end)?;
        sums.keep(false);
        Ok(Self::new(data, sums, number, size))
    }

    /// `summed` is what `state` has. If that is 0, the checksums begin anew.
    pub(super) fn open(folder: &Path, number: u64, size: u64, summed: u64) -> io::Result<Self> {
        let [data, sums] = paths(folder, number);
        let data = SparseFile::open(data, size)?;
        let sums_size = sums_of(&(0..size)).end;
        let sums = match summed {
            0 => SparseFile::reset(sums, sums_size).and_then(|sums| sync_directory(folder).map(|()| sums))?,
            _ => SparseFile::open(sums, sums_size)?,
        };
        Ok(Self::new(data, sums, number, summed))
    }

    /// Copies the files to another folder, and opens the copy. If the checksums cannot be read, it has none.
    pub(super) fn open_copy(from: &Path, to: &Path, number: u64, size: u64, summed: u64) -> io::Result<Self> {
        let ([data, sums], [new_data, new_sums]) = (paths(from, number), paths(to, number));
        SparseFile::copy(data, new_data, size)?;
        let has_sums = SparseFile::copy(sums, new_sums, sums_of(&(0..size)).end).is_ok();
        Self::open(to, number, size, if has_sums { summed } else { 0 })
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

    /// What a shortened file has lost would pass for a hole.
    pub(super) fn check_size(&self) -> io::Result<()> {
        self.data.check_size()
    }

    /// Returns the size and [`Self::summed`] that are safe to record after this sync.
    pub(super) fn sync_for_state(&self) -> io::Result<Synced> {
        let access = self.access.read().unwrap();
        let synced = Synced { size: self.size(), summed: self.summed() };
        drop(access);
        self.sync().map(|()| synced)
    }

    /// Does not wait for the disk.
    pub(crate) fn allocated(&self) -> u64 {
        self.data.allocated()
    }

    /// The blocks below this offset have checksums. Does not block.
    pub(crate) fn summed(&self) -> u64 {
        self.summed.load(Ordering::Acquire)
    }

    /// The offsets of the pieces that wait for a repair. Does not block.
    pub(crate) fn damaged(&self) -> Vec<u64> {
        self.damaged.lock().unwrap().iter().copied().collect()
    }

    pub(super) fn sync(&self) -> io::Result<()> {
        self.data.sync()?;
        self.sums.sync()
    }

    /// The blocks that a range touches.
    fn widen(&self, range: &Range<u64>) -> Range<u64> {
        range.start - range.start % BLOCK_BYTES..range.end.next_multiple_of(BLOCK_BYTES).min(self.data.size())
    }

    /// The offsets of the blocks of `data` that have a checksum and do not match it.
    fn mismatches(&self, offset: u64, data: &[u8], stored: &[u8]) -> Vec<u64> {
        let blocks = (offset..self.summed()).step_by(BLOCK).zip(data.chunks(BLOCK).zip(stored.as_chunks().0));
        blocks.filter(|(_, (block, stored))| sum(block) != u32::from_le_bytes(**stored)).map(|(at, _)| at).collect()
    }

    /// Does not block, and returns `None` unless all of the range is in the page cache and intact.
    pub(super) fn try_read(&self, range: Range<u64>) -> Option<Vec<u8>> {
        let _access = self.access.try_read().ok()?;
        let blocks = self.widen(&range);
        let data = self.data.try_read(blocks.clone())?;
        let is_intact = self.mismatches(blocks.start, &data, &self.sums.try_read(sums_of(&blocks))?).is_empty();
        is_intact.then(|| narrow(data, &blocks, &range))
    }

    /// Returns the data as it is, and the offsets of its damaged blocks, which it notes for a repair.
    pub(super) fn inspect(&self, range: Range<u64>) -> io::Result<(Vec<u8>, Vec<u64>)> {
        let _access = self.access.read().unwrap();
        let blocks = self.widen(&range);
        let data = self.data.read(blocks.clone())?;
        let bad = self.mismatches(blocks.start, &data, &self.sums.read(sums_of(&blocks))?);
        bad.iter().for_each(|offset| self.note_damage(*offset));
        Ok((narrow(data, &blocks, &range), bad))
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

    /// The bits in which a block's stored checksum differs from the right one.
    fn syndrome(&self, block: &Range<u64>) -> io::Result<u32> {
        let stored = self.sums.read(sums_of(block))?;
        Ok(u32::from_le_bytes(stored.as_chunks().0[0]) ^ sum(&self.data.read(block.clone())?))
    }

    /// Changes a range. `work` gets the blocks that the range covers completely, and sets their checksums.
    fn change(&self, range: Range<u64>, rest: Rest, work: impl FnOnce(Range<u64>) -> io::Result<()>) -> io::Result<()> {
        if range.is_empty() {
            return Ok(());
        }
        let _access = self.access.write().unwrap();
        let mut edges = vec![self.widen(&(range.start..range.start + 1)), self.widen(&(range.end - 1..range.end))];
        edges.dedup();
        edges.retain(|block| block.start < range.start || block.end > range.end);
        let syndrome = |block| if rest == Rest::Checked { self.syndrome(block) } else { Ok(0) };
        let syndromes = edges.iter().map(syndrome).collect::<io::Result<Vec<_>>>()?;
        let start = range.start.next_multiple_of(BLOCK_BYTES).min(range.end);
        let end = if range.end == self.data.size() { range.end } else { range.end - range.end % BLOCK_BYTES };
        work(start..end.max(start))?;
        edges.iter().zip(syndromes).try_for_each(|(block, syndrome)| {
            let new = sum(&self.data.read(block.clone())?) ^ syndrome;
            self.sums.write(sums_of(block).start, &new.to_le_bytes())
        })
    }

    pub(super) fn write(&self, offset: u64, data: &[u8], rest: Rest) -> io::Result<()> {
        self.change(offset..offset + data.len() as u64, rest, |whole| {
            self.data.write(offset, data)?;
            let blocks = &data[(whole.start - offset) as usize..(whole.end - offset) as usize];
            self.sums.write(sums_of(&whole).start, &sums(blocks))
        })
    }

    pub(super) fn zero(&self, range: Range<u64>, rest: Rest) -> io::Result<()> {
        self.change(range.clone(), rest, |whole| self.data.zero(range).and_then(|()| self.sums.zero(sums_of(&whole))))
    }

    /// Leaves a larger image as it is.
    pub(super) fn grow(&self, size: u64, rest: Rest) -> io::Result<()> {
        let _access = self.access.write().unwrap();
        let old = self.size();
        if size <= old {
            return Ok(());
        }
        // The checksum of a short last block must cover the zeroes that it gets.
        let last = self.widen(&(old - 1..old));
        let stored = match rest {
            Rest::Checked => u32::from_le_bytes(self.sums.read(sums_of(&last))?.as_chunks().0[0]),
            Rest::Trusted => sum(&self.data.read(last.clone())?),
        };
        let zeroes = vec![0; (size.min(last.start + BLOCK_BYTES) - old) as usize];
        self.sums.grow(sums_of(&(0..size)).end)?;
        self.data.grow(size)?;
        if !zeroes.is_empty() {
            self.sums.write(sums_of(&last).start, &(!crc32c::crc32c_append(!stored, &zeroes)).to_le_bytes())?;
        }
        let _ = self.summed.compare_exchange(old, size, Ordering::Release, Ordering::Relaxed);
        Ok(())
    }

    /// Lets `work` change the data and the checksums of the piece at `offset`, and writes what it has changed. If it returns true, the
    /// piece is intact from now on. The blocks before the piece must have checksums, or be holes.
    pub(super) fn revise(&self, offset: u64, work: impl FnOnce(&mut [u8], &mut [u32]) -> bool) -> io::Result<()> {
        let _access = self.access.write().unwrap();
        let piece = self.piece(offset);
        let old_data = self.data.read(piece.clone())?;
        let old_sums = self.sums.read(sums_of(&piece))?;
        let mut data = old_data.clone();
        let mut sums: Vec<_> = old_sums.as_chunks().0.iter().map(|sum| u32::from_le_bytes(*sum)).collect();
        let is_intact = work(&mut data, &mut sums);
        let blocks = (offset..).step_by(BLOCK).zip(data.chunks(BLOCK).zip(old_data.chunks(BLOCK)));
        blocks.filter(|(_, (new, old))| new != old).try_for_each(|(at, (new, _))| self.data.write(at, new))?;
        let sums: Vec<_> = sums.into_iter().flat_map(u32::to_le_bytes).collect();
        if sums != old_sums {
            self.sums.write(sums_of(&piece).start, &sums)?;
        }
        if is_intact {
            self.damaged.lock().unwrap().remove(&offset);
            self.summed.fetch_max(piece.end, Ordering::Release);
        }
        Ok(())
    }

    /// Writes the blocks of `data` that are not all zeroes.
    pub(super) fn write_sparsely(&self, offset: u64, data: &[u8]) -> io::Result<()> {
        let mut full = runs(data).filter(|(_, is_zero)| !is_zero);
        full.try_for_each(|(run, _)| self.write(offset + run.start as u64, &data[run], Rest::Checked))
    }

    /// The first allocated range from `offset` on. If there is none, it is empty and lies at the end of the image.
    pub(super) fn next_extent(&self, offset: u64) -> io::Result<Range<u64>> {
        let _access = self.access.read().unwrap();
        let start = self.data.seek(SeekFrom::Data(offset))?;
        Ok(start..self.data.seek(SeekFrom::Hole(start))?)
    }

    /// Tells of each block of `data`, which was read at `offset`, whether it is a hole.
    pub(super) fn holes(&self, offset: u64, data: &[u8]) -> io::Result<Vec<bool>> {
        let is_dense = || self.allocated() >= self.size();
        let has_hole = || self.data.seek(SeekFrom::Hole(0)).is_ok_and(|hole| hole < self.size());
        let finds_holes = *self.finds_holes.get_or_init(|| is_dense() || has_hole());
        let mut next_data = 0;
        let is_hole = |(at, block): (u64, &[u8])| {
            if !is_zero(block) || !finds_holes {
                return Ok(is_zero(block));
            }
            if next_data <= at {
                next_data = self.data.seek(SeekFrom::Data(at))?;
            }
            Ok(next_data >= at + block.len() as u64)
        };
        (offset..).step_by(BLOCK).zip(data.chunks(BLOCK)).map(is_hole).collect()
    }

    /// The lengths of up to `most` holes and allocated ranges in turn. The first is a hole, which does not count if it is empty.
    pub(super) fn map(&self, range: Range<u64>, most: usize) -> io::Result<Vec<u64>> {
        let _access = self.access.read().unwrap();
        let mut lengths = Vec::new();
        let mut offset = range.start;
        while offset < range.end && lengths.len() < most + usize::from(lengths.first() == Some(&0)) {
            let is_hole = lengths.len().is_multiple_of(2);
            let end = self.data.seek(if is_hole { SeekFrom::Data(offset) } else { SeekFrom::Hole(offset) })?;
            lengths.push(end.min(range.end) - offset);
            offset = end;
        }
        self.check_size().map(|()| lengths)
    }

    /// Up to [`MAX_IO`] bytes of a range, beginning at the first one that is allocated.
    pub(super) fn next_piece(&self, range: Range<u64>) -> io::Result<Option<Range<u64>>> {
        self.data.next_piece(range)
    }

    /// The piece that begins at `offset`.
    pub(crate) fn piece(&self, offset: u64) -> Range<u64> {
        offset..self.data.size().min(offset + PIECE)
    }

    /// The offset of the first piece from the one at `offset` on that has data or checksums. It is the size if there is none.
    pub(super) fn next_used(&self, offset: u64) -> io::Result<u64> {
        let first_sum = self.sums.seek(SeekFrom::Data(sums_of(&(offset..offset)).start))? / SUM_BYTES * BLOCK_BYTES;
        let first = self.data.seek(SeekFrom::Data(offset))?.min(first_sum);
        Ok(if first < self.data.size() { first - first % PIECE } else { self.data.size() })
    }

    /// The sum leaves out blocks of zeroes, so that it does not depend on what a file system has allocated.
    pub(super) fn checksum(&self, range: Range<u64>) -> io::Result<ChecksumReply> {
        let mut reply = ChecksumReply::default();
        let mut offset = range.start;
        while let Some(piece) = self.next_piece(offset..range.end)? {
            // Blocks count from the start of the range, wherever the file system's own begin.
            let start = piece.start - (piece.start - range.start) % BLOCK_BYTES;
            offset = range.end.min(start + PIECE);
            let (data, bad) = self.inspect(start..offset)?;
            reply.is_damaged |= !bad.is_empty();
            for (at, block) in (start..).step_by(BLOCK).zip(data.chunks(BLOCK)).filter(|(_, block)| !is_zero(block)) {
                reply.crc32c = crc32c::crc32c_append(crc32c::crc32c_append(reply.crc32c, &at.to_le_bytes()), block);
            }
        }
        reply.next_data = self.data.seek(SeekFrom::Data(range.end))?;
        Ok(reply)
    }
}

/// Cuts the data of `blocks` down to that of `range`.
fn narrow(mut data: Vec<u8>, blocks: &Range<u64>, range: &Range<u64>) -> Vec<u8> {
    data.truncate((range.end - blocks.start) as usize);
    data.drain(..(range.start - blocks.start) as usize);
    data
}

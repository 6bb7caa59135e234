//! The checksums of an image's blocks. Its methods block, except where they say otherwise.
//!
//! `hashes.N` has an entry of 8 little-endian bytes for each block:
//!
//! | entry | meaning |
//! |---|---|
//! | 0 | The block is all zeroes, so the file is as sparse as the image. From `State::hashed` on, it may also have no hash yet. |
//! | the upper 32 bits set | The block is damaged, and its right hash is unknown. See [`Sum::Void`]. |
//! | any other | The block's XXH3, clamped to this range. |
//!
//! A directory of version 0.1.1 has `sums.N` instead, with a CRC32C without the inversions in 4 little-endian bytes. That is the same for all
//! blocks that end in their own CRC32C, as ext4's superblock does. It counts only for blocks without a hash. Each change goes to both
//! files until `state` no longer names `sums.N`, so the migration survives a crash at any moment.

mod unsynced;

use std::io;
use std::ops::Range;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use rustix::fs::SeekFrom;

use super::folder::Folder;
use super::sparse::{BLOCK, BLOCK_BYTES, Source, SparseFile, is_zero};
use crate::types::unique;
use unsynced::{Entry, Unsynced};

const HASH_BYTES: u64 = 8;
const CRC_BYTES: u64 = 4;

const FIRST_VOID: u64 = u64::MAX << 32;

/// What the unreadable bytes of either file are taken for.
const FILLER: u8 = 0xff;

/// What is known about the right content of a block.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) enum Sum {
    Hash(u64),
    Crc(u32),
    /// The block is damaged whatever it has, for example because a part was written while the rest was damaged. Each such change
    /// draws a new number, by which a repair notices it.
    Void(u32),
    /// As `Void`, but without a number.
    Unreadable,
    /// The block is from a directory that was written without checksums.
    Missing,
}

impl Sum {
    pub(super) fn is_of_zeroes(self) -> bool {
        matches!(self, Self::Hash(0) | Self::Crc(0))
    }

    pub(super) fn admits_hole(self) -> bool {
        self.is_of_zeroes() || self == Self::Missing
    }

    pub(super) fn admits(self, block: &[u8]) -> bool {
        match self {
            Self::Hash(expected) => hash(block) == expected,
            Self::Crc(expected) => crc(block) == expected,
            Self::Void(_) | Self::Unreadable => false,
            Self::Missing => true,
        }
    }
}

pub(super) fn hash(block: &[u8]) -> u64 {
    if is_zero(block) { 0 } else { ucblk_hash::xxh3(block).clamp(1, FIRST_VOID - 1) }
}

pub(super) fn crc(block: &[u8]) -> u32 {
    !crc32c::crc32c_append(!0, block)
}

/// The fields of `State` with these names.
#[derive(Clone, Copy, Default)]
pub(super) struct Coverage {
    pub(super) summed: u64,
    pub(super) hashed: Option<u64>,
}

/// The image's lock keeps changes apart from each other and from reads.
pub(super) struct Sums {
    hashes: SparseFile,
    unsynced: Mutex<Unsynced>,
    hashed: AtomicU64,
    crcs: Mutex<Option<Arc<SparseFile>>>,
    summed: AtomicU64,
}

fn names(number: u64) -> [String; 2] {
    ["hashes", "sums"].map(|name| format!("{name}.{number}"))
}

/// Where the entries of the blocks from `offset` on begin.
fn place(offset: u64, width: u64) -> u64 {
    offset.div_ceil(BLOCK_BYTES) * width
}

fn places(blocks: &Range<u64>, width: u64) -> Range<u64> {
    place(blocks.start, width)..place(blocks.end, width)
}

impl Sums {
    /// Those of an image that is all a hole. They are not kept.
    pub(super) fn create(folder: &Folder, number: u64, size: u64) -> io::Result<Self> {
        let [hashes, _] = names(number);
        let hashes = SparseFile::reset(folder, &hashes, place(size, HASH_BYTES))?;
        hashes.keep(false);
        Ok(Self { hashes, unsynced: Mutex::default(), hashed: size.into(), crcs: None.into(), summed: 0.into() })
    }

    pub(super) fn open(folder: &Folder, number: u64, size: u64, coverage: Coverage) -> io::Result<Self> {
        let [hashes, crcs] = names(number);
        let crcs = match coverage.summed {
            0 => None,
            _ => Some(Arc::new(SparseFile::open(folder, &crcs, place(size, CRC_BYTES))?)),
        };
        let hashes = match coverage.hashed {
            Some(_) => SparseFile::open(folder, &hashes, place(size, HASH_BYTES))?,
            None => {
                let empty = SparseFile::reset(folder, &hashes, place(size, HASH_BYTES))?;
                folder.sync()?;
                empty
            }
        };

        let hashed = coverage.hashed.unwrap_or(0).min(size).into();
        Ok(Self {
            hashes,
            unsynced: Mutex::default(),
            hashed,
            crcs: crcs.into(),
            summed: coverage.summed.min(size).into(),
        })
    }

    /// Copies the files that [`Self::open`] needs to another folder.
    pub(super) fn copy(from: &Folder, to: &Folder, number: u64, size: u64, coverage: Coverage) -> io::Result<()> {
        let [hashes, crcs] = names(number);
        if coverage.hashed.is_some() {
            SparseFile::copy(from, to, &hashes, place(size, HASH_BYTES), FILLER)?;
        }
        if coverage.summed > 0 {
            SparseFile::copy(from, to, &crcs, place(size, CRC_BYTES), FILLER)?;
        }
        Ok(())
    }

    fn crcs(&self) -> Option<Arc<SparseFile>> {
        self.crcs.lock().unwrap().clone()
    }

    /// Calls `work` with each file and the width of its entries.
    fn each_file(&self, mut work: impl FnMut(&SparseFile, u64) -> io::Result<()>) -> io::Result<()> {
        work(&self.hashes, HASH_BYTES)?;
        self.crcs().map_or(Ok(()), |crcs| work(&crcs, CRC_BYTES))
    }

    pub(super) fn keep(&self, is_kept: bool) {
        self.hashes.keep(is_kept);
        if let Some(crcs) = self.crcs() {
            crcs.keep(is_kept);
        }
    }

    pub(super) fn sync(&self) -> io::Result<()> {
        let began = self.unsynced.lock().unwrap().begin_sync();
        self.each_file(|file, _| file.sync())?;
        self.unsynced.lock().unwrap().end_sync(began);
        Ok(())
    }

    /// The blocks below this offset have hashes. Does not block.
    pub(super) fn hashed(&self) -> u64 {
        self.hashed.load(Ordering::Acquire)
    }

    pub(super) fn note_hashed(&self, end: u64) {
        self.hashed.fetch_max(end, Ordering::Release);
    }

    /// What `state` may have after the next sync. Does not block.
    pub(super) fn coverage(&self) -> Coverage {
        let hashed = self.hashed();
        let summed = self.summed.load(Ordering::Acquire);
        Coverage { summed: if summed > hashed { summed } else { 0 }, hashed: Some(hashed) }
    }

    /// Deletes `sums.N`. Call it when `state` no longer names that.
    pub(super) fn drop_crcs(&self) {
        if let Some(crcs) = self.crcs.lock().unwrap().take() {
            crcs.keep(false);
        }
    }

    /// Does not block, and returns `None` unless the entries are in the page cache.
    pub(super) fn try_read(&self, blocks: &Range<u64>) -> Option<Vec<Sum>> {
        self.read_with(blocks, Source::Cache, |file, range| file.try_read(range).ok_or(())).ok()
    }

    pub(super) fn read(&self, blocks: &Range<u64>, source: Source) -> io::Result<Vec<Sum>> {
        self.read_with(blocks, source, |file, range| Ok(file.read_around_errors(range, FILLER, source)?.0))
    }

    /// Makes later reads get the entries of these blocks from the disk.
    pub(super) fn evict(&self, blocks: &Range<u64>) -> io::Result<()> {
        self.sync()?;
        self.each_file(|file, width| {
            file.evict(places(blocks, width));
            Ok(())
        })
    }

    fn read_with<E>(
        &self,
        blocks: &Range<u64>,
        source: Source,
        read: impl Fn(&SparseFile, Range<u64>) -> Result<Vec<u8>, E>,
    ) -> Result<Vec<Sum>, E> {
        let hashed = self.hashed();
        let summed = self.summed.load(Ordering::Acquire);
        let mut hashes = read(&self.hashes, places(blocks, HASH_BYTES))?;
        if source == Source::Cache {
            self.unsynced.lock().unwrap().correct(place(blocks.start, 1), hashes.as_chunks_mut().0);
        }
        let crcs = match self.crcs() {
            Some(crcs) if blocks.end > hashed => read(&crcs, places(blocks, CRC_BYTES))?,
            _ => Vec::new(),
        };

        let sum = |(index, entry): (usize, &Entry)| {
            let offset = blocks.start + index as u64 * BLOCK_BYTES;
            match u64::from_le_bytes(*entry) {
                0 if offset >= hashed => match crcs.as_chunks().0.get(index) {
                    Some(crc) if offset < summed => Sum::Crc(u32::from_le_bytes(*crc)),
                    _ => Sum::Missing,
                },
                u64::MAX => Sum::Unreadable,
                void if void >= FIRST_VOID => Sum::Void(void as u32),
                hash => Sum::Hash(hash),
            }
        };
        Ok(hashes.as_chunks().0.iter().enumerate().map(sum).collect())
    }

    /// See [`SparseFile::recover_hole`]. The block at `offset` then needs a new hash, and stays void if it was.
    pub(super) fn recover_hole(&self, offset: u64) -> io::Result<()> {
        self.hashes.recover_hole(offset / BLOCK_BYTES * HASH_BYTES)
    }

    fn write_entries(&self, offset: u64, entries: &[Entry]) -> io::Result<()> {
        self.hashes.write_over_errors(place(offset, HASH_BYTES), entries.as_flattened(), FILLER)?;

        let mut unsynced = self.unsynced.lock().unwrap();
        unsynced.insert(place(offset, 1), entries);
        let is_full = unsynced.is_full();
        drop(unsynced);
        if is_full { self.sync() } else { Ok(()) }
    }

    /// Records that these whole blocks are the right content at `offset`.
    pub(super) fn set(&self, offset: u64, blocks: &[u8]) -> io::Result<()> {
        let hashes: Vec<_> = blocks.chunks(BLOCK).map(|block| hash(block).to_le_bytes()).collect();
        self.write_entries(offset, &hashes)?;

        let Some(file) = self.crcs() else { return Ok(()) };
        let crcs: Vec<_> = blocks.chunks(BLOCK).map(|block| crc(block).to_le_bytes()).collect();
        file.write_over_errors(place(offset, CRC_BYTES), crcs.as_flattened(), FILLER)
    }

    pub(super) fn set_zeroes(&self, blocks: &Range<u64>) -> io::Result<()> {
        self.unsynced.lock().unwrap().remove(places(blocks, 1));
        self.each_file(|file, width| file.zero_over_errors(places(blocks, width), FILLER))
    }

    /// In `sums.N`, the random number serves as a CRC that does not match.
    pub(super) fn set_void(&self, offset: u64) -> io::Result<()> {
        let entry = (FIRST_VOID | unique()).min(u64::MAX - 1).to_le_bytes();
        self.write_entries(offset, &[entry])?;

        let Some(file) = self.crcs() else { return Ok(()) };
        file.write_over_errors(place(offset, CRC_BYTES), &entry[..CRC_BYTES as usize], FILLER)
    }

    pub(super) fn grow(&self, old: u64, new: u64) -> io::Result<()> {
        self.each_file(|file, width| file.grow(place(new, width)))?;
        for end in [&self.hashed, &self.summed] {
            let _ = end.compare_exchange(old, new, Ordering::Release, Ordering::Relaxed);
        }
        Ok(())
    }

    /// The offset of the first block from `offset` on whose entry is allocated. If there is none, it is not inside the image.
    pub(super) fn next_used(&self, offset: u64) -> io::Result<u64> {
        let unsynced = self.unsynced.lock().unwrap().first_from(place(offset, 1));
        let mut first = unsynced.map_or(u64::MAX, |block| block * BLOCK_BYTES);
        self.each_file(|file, width| {
            first = first.min(file.seek(SeekFrom::Data(place(offset, width)))? / width * BLOCK_BYTES);
            Ok(())
        })?;
        Ok(first)
    }
}

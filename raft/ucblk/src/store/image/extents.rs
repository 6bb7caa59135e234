//! Where an image has data, and where holes.
//!
//! A file system that has lost an extent reports a hole there. So a range counts as a hole only if its checksums agree. Otherwise it
//! counts as data, and whoever reads that finds the damage.

use std::io;
use std::ops::Range;

use rustix::fs::SeekFrom;

use super::{Image, PIECE};
use crate::store::sparse::{BLOCK, BLOCK_BYTES, Source, is_zero};
use crate::store::sums::Sum;

impl Image {
    /// The checksums of the blocks at the start of a range, up to the end of their piece, and the offset of the first block.
    fn first_sums(&self, range: Range<u64>) -> io::Result<(u64, Vec<Sum>)> {
        let blocks = self.data.widen(&(range.start..range.end.min((range.start + 1).next_multiple_of(PIECE))));
        Ok((blocks.start, self.sums.read(&blocks, Source::Cache)?))
    }

    /// The first offset in a range that is not in a hole, or else the end of the range.
    pub(super) fn next_data(&self, range: Range<u64>) -> io::Result<u64> {
        let allocated = self.data.seek(SeekFrom::Data(range.start))?.min(range.end);
        let mut offset = range.start;
        while offset < allocated {
            offset = offset.max(self.sums.next_used(offset - offset % BLOCK_BYTES)?);
            if offset >= allocated {
                break;
            }

            let (start, sums) = self.first_sums(offset..allocated)?;
            if let Some(index) = sums.iter().position(|sum| !sum.admits_hole()) {
                return Ok(offset.max(start + index as u64 * BLOCK_BYTES));
            }
            offset = start + sums.len() as u64 * BLOCK_BYTES;
        }
        Ok(allocated)
    }

    /// The first offset in a range that is in a hole, or else the end of the range.
    fn next_hole(&self, range: Range<u64>) -> io::Result<u64> {
        let mut offset = range.start;
        loop {
            offset = self.data.seek(SeekFrom::Hole(offset))?;
            if offset >= range.end {
                return Ok(range.end);
            }

            let (start, sums) = self.first_sums(offset..range.end)?;
            let lost = sums.iter().take_while(|sum| !sum.admits_hole()).count();
            if lost == 0 {
                return Ok(offset);
            }
            offset = start + lost as u64 * BLOCK_BYTES;
        }
    }

    /// The first allocated range from `offset` on. If there is none, it is empty and lies at the end of the image.
    pub(in crate::store) fn next_extent(&self, offset: u64) -> io::Result<Range<u64>> {
        let _access = self.access.read().unwrap();
        let start = self.data.seek(SeekFrom::Data(offset))?;
        Ok(start..self.data.seek(SeekFrom::Hole(start))?)
    }

    fn finds_holes(&self) -> bool {
        let is_dense = || self.allocated() >= self.size();
        let has_hole = || self.data.seek(SeekFrom::Hole(0)).is_ok_and(|hole| hole < self.size());
        *self.finds_holes.get_or_init(|| is_dense() || has_hole())
    }

    /// Tells of each block of `data`, which was read at `offset`, whether it is a hole.
    pub(in crate::store) fn holes(&self, offset: u64, data: &[u8]) -> io::Result<Vec<bool>> {
        let finds_holes = self.finds_holes();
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

    /// Looks at each block, because finding the next hole is slow in a large file.
    pub(in crate::store) fn is_allocated(&self, range: Range<u64>) -> io::Result<bool> {
        for block in self.data.widen(&range).step_by(BLOCK) {
            if self.data.seek(SeekFrom::Data(block))? >= self.size().min(block + BLOCK_BYTES) {
                return Ok(false);
            }
        }
        Ok(self.finds_holes())
    }

    /// The lengths of up to `most` holes and ranges of data in turn. The first is a hole, which does not count if it is empty.
    pub(in crate::store) fn map(&self, range: Range<u64>, most: usize) -> io::Result<Vec<u64>> {
        let _access = self.access.read().unwrap();
        let mut lengths = Vec::new();
        let mut offset = range.start;
        while offset < range.end && lengths.len() < most + usize::from(lengths.first() == Some(&0)) {
            let is_hole = lengths.len().is_multiple_of(2);
            let end = if is_hole { self.next_data(offset..range.end)? } else { self.next_hole(offset..range.end)? };
            lengths.push(end - offset);
            offset = end;
        }
        self.check_holes().map(|()| lengths)
    }

    /// Up to a [`PIECE`] of a range, beginning at its first byte that is not in a hole.
    pub(in crate::store) fn next_piece(&self, range: Range<u64>) -> io::Result<Option<Range<u64>>> {
        let start = self.next_data(range.clone())?;
        Ok((start < range.end).then(|| start..range.end.min(start + PIECE)))
    }

    /// The offset of the first piece from the one at `offset` on that has data or checksums. It is the size if there is none.
    pub(in crate::store) fn next_used(&self, offset: u64) -> io::Result<u64> {
        let first_sum = self.sums.next_used(offset)?;
        let first = self.data.seek(SeekFrom::Data(offset))?.min(first_sum);
        Ok(if first < self.data.size() { first - first % PIECE } else { self.data.size() })
    }
}

//! Mends a piece of an image, or gives it its first checksums, with the copies of other replicas.
//!
//! A copy is from a replica that had applied at least as much, so it may be newer. A block is taken from it only if it matches the
//! checksum here. So a repair never moves a block forward or back, and entries need not wait for it.

use std::io;

use bytes::Bytes;

use super::image::{Image, sum};
use super::sparse::BLOCK;

/// Another replica's piece.
pub(crate) struct Copy {
    pub(crate) data: Bytes,
    /// The offsets of the blocks that are damaged there.
    pub(crate) bad: Vec<u64>,
}

impl Copy {
    fn block(&self, start: usize, len: usize) -> Option<&[u8]> {
        self.data.get(start..start + len)
    }
}

#[derive(Debug, Default, PartialEq)]
pub(crate) struct Outcome {
    /// The number of blocks that were mended.
    pub(crate) mended: usize,
    /// The offsets of those that are still damaged, or still have no checksum.
    pub(crate) left: Vec<u64>,
}

/// Mends the piece at `offset`. If it is the first without checksums, a block gets one when a copy agrees with it.
pub(super) fn mend(image: &Image, offset: u64, copies: &[Copy]) -> io::Result<Outcome> {
    let is_summed = offset < image.summed();
    let mut outcome = Outcome::default();
    image.revise(offset, |data, sums| {
        for ((start, own), stored) in (0..).step_by(BLOCK).zip(data.chunks_mut(BLOCK)).zip(sums) {
            let at = offset + start as u64;
            let len = own.len();
            let mut good =
                copies.iter().filter(|copy| !copy.bad.contains(&at)).filter_map(|copy| copy.block(start, len));
            // Among the first checksums, 0 means that no write has set it.
            if sum(own) == *stored && (is_summed || *stored != 0) {
                continue;
            }
            let matches = |block: &&[u8]| is_summed && sum(block) == *stored;
            if let Some(block) = copies.iter().filter_map(|copy| copy.block(start, len)).find(matches) {
                own.copy_from_slice(block);
            } else if good.any(|block| block == own) {
                *stored = sum(own);
            } else {
                outcome.left.push(at);
                continue;
            }
            outcome.mended += usize::from(is_summed);
        }
        outcome.left.is_empty()
    })?;
    Ok(outcome)
}

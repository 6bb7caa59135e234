//! Mends a piece of an image, or gives it its first checksums, with the copies of other replicas.
//!
//! A copy is from a replica that had applied at least as much, so it may be newer. A block is taken from it if it matches the hash
//! here. Without a hash, it is taken only if this replica has caught up with the copy, and no entry has changed the block meanwhile.
//! So a repair never moves a block forward or back, and entries need not wait for it.
//!
//! If an intact replica has the same data as this one, the hash is corrected instead. A damaged block loses its hash if a part of it is
//! written. Its repair then needs a quorum whose intact copies agree.
//!
//! A block is in doubt at the receiver of a transfer if it was damaged at the sender. A match with the sender's hash proves little
//! then: the receiver may have missed a write whose hash the sender's disk has lost. So the sender takes that copy only in place of an
//! unreadable block. `replace --from` the receiver ends the doubt for each block that matches the sender's hash and is not all zeroes.
//! That holds until the receiver restarts or gets another transfer, and the command may be repeated.

use std::collections::HashMap;
use std::io;

use bytes::Bytes;

use super::image::{Block, Image, PIECE, Remedy};
use super::sparse::{BLOCK, is_zero};
use super::sums::Sum;

/// Another replica's piece.
pub(crate) struct Copy {
    pub(crate) data: Bytes,
    /// The offsets of the blocks that are damaged there.
    pub(crate) bad: Vec<u64>,
    /// By offset, the hashes that those should have. It is empty unless the operator has vouched for the image here.
    pub(crate) hashes: HashMap<u64, u64>,
    /// Its replica has checksums for it, and this one has applied all entries whose effects it can have.
    pub(crate) is_reliable: bool,
}

impl Copy {
    fn any(&self, block: &Block) -> Option<&[u8]> {
        let start = (block.offset % PIECE) as usize;
        self.data.get(start..start + block.len)
    }

    fn good(&self, block: &Block) -> Option<&[u8]> {
        self.any(block).filter(|_| !self.bad.contains(&block.offset))
    }
}

#[derive(Debug, Default, PartialEq)]
pub(crate) struct Outcome {
    /// The number of blocks that were mended.
    pub(crate) mended: usize,
    /// The offsets of those that are still damaged, or still have no checksum.
    pub(crate) left: Vec<u64>,
    /// One of those has changed since [`begin`], so newer copies may fit.
    pub(crate) is_outdated: bool,
}

/// Call it before asking for copies of the piece at `offset`, and give the result to [`mend`].
pub(super) fn begin(image: &Image, offset: u64) -> io::Result<Vec<Sum>> {
    image.revise(offset, |block| match block.sum {
        // A CRC would also admit other versions of a block.
        Sum::Crc(_) | Sum::Unreadable | Sum::Missing if block.is_damaged() => Remedy::Void,
        _ => Remedy::Leave,
    })
}

/// Returns true if a block has the data that the other replicas lack. Zeroes prove nothing, because a lost hash admits them.
fn is_expected(block: &Block, copies: &[Copy]) -> bool {
    let Some(data) = block.data.filter(|data| !is_zero(data)) else { return false };
    let reliable = copies.iter().filter(|copy| copy.is_reliable);
    let hashes: Vec<_> = reliable.filter_map(|copy| copy.hashes.get(&block.offset)).collect();
    !hashes.is_empty() && hashes.iter().all(|hash| Sum::Hash(**hash).admits(data))
}

/// What to do with a block that is damaged or has no checksum, if the copies tell.
fn remedy<'a>(block: &Block, copies: &'a [Copy]) -> Option<Remedy<'a>> {
    let good = || copies.iter().filter_map(|copy| copy.good(block));
    let is_confirmed = good().any(|data| Some(data) == block.data);
    match block.sum {
        Sum::Hash(_) => {
            if let Some(data) = good().find(|data| block.sum.admits(data)) {
                return Some(Remedy::Replace(data));
            }
            if is_confirmed {
                return Some(Remedy::Confirm);
            }

            // A transfer marks the receiver's block as damaged if the sender's is, and the receiver may have missed a write to it. If the
            // disk here has lost the hash of that write, the old block matches, and the data here is the only right copy. Only the
            // third replica or the operator can tell.
            if block.data.is_some() {
                return None;
            }

            // The fault is in the data, so the hash counts. Zeroes prove nothing, because a lost hash admits them.
            let mut all = copies.iter().filter_map(|copy| copy.any(block));
            all.find(|data| !is_zero(data) && block.sum.admits(data)).map(Remedy::Replace)
        }
        Sum::Void(_) => {
            let mut reliable = copies.iter().filter(|copy| copy.is_reliable).filter_map(|copy| copy.good(block));
            let Some(first) = reliable.next() else {
                return is_expected(block, copies).then_some(Remedy::Confirm);
            };
            reliable.all(|other| other == first).then_some(Remedy::Replace(first))
        }
        Sum::Missing if is_confirmed && block.data.is_some_and(is_zero) => Some(Remedy::Leave),
        Sum::Missing if is_confirmed => Some(Remedy::Confirm),
        Sum::Missing | Sum::Crc(_) | Sum::Unreadable => None,
    }
}

/// Mends the piece at `offset`. A block without a checksum gets one when a copy agrees with it.
pub(super) fn mend(image: &Image, offset: u64, before: &[Sum], copies: &[Copy]) -> io::Result<Outcome> {
    let mut outcome = Outcome::default();
    image.revise(offset, |block| {
        let is_damaged = block.is_damaged();
        if !is_damaged && block.sum != Sum::Missing {
            return Remedy::Leave;
        }

        if before.get((block.offset - offset) as usize / BLOCK) != Some(&block.sum) {
            outcome.is_outdated = true;
        } else if let Some(remedy) = remedy(block, copies) {
            outcome.mended += usize::from(is_damaged);
            return remedy;
        }
        outcome.left.push(block.offset);
        Remedy::Leave
    })?;
    Ok(outcome)
}

//! The entries of `hashes.N` that were written since its last sync.
//!
//! Linux may fail to write a block and its hash back, and then evict both pages. Their old versions would match each other, and only the
//! next sync would report the loss. With the new hash at hand, the old block counts as damaged.

use std::collections::BTreeMap;
use std::ops::Range;

/// The file is synced when so many entries are kept, which take about 20 MiB. A checkpoint of the default size has fewer.
const MAX_ENTRIES: usize = 1 << 19;

pub(super) type Entry = [u8; 8];

/// The number of syncs that had begun when an entry was written.
#[derive(Clone, Copy, Default, PartialEq, PartialOrd)]
pub(super) struct Round(u64);

#[derive(Default)]
pub(super) struct Unsynced {
    /// By the number of the block.
    entries: BTreeMap<u64, (Entry, Round)>,
    round: Round,
}

impl Unsynced {
    pub(super) fn is_full(&self) -> bool {
        self.entries.len() >= MAX_ENTRIES
    }

    pub(super) fn insert(&mut self, first: u64, entries: &[Entry]) {
        for (block, entry) in (first..).zip(entries) {
            self.entries.insert(block, (*entry, self.round));
        }
    }

    /// A trim needs no entries. It changes no page of a whole block, so the old data cannot return.
    pub(super) fn remove(&mut self, blocks: Range<u64>) {
        while let Some(block) = self.first_from(blocks.start).filter(|block| *block < blocks.end) {
            self.entries.remove(&block);
        }
    }

    pub(super) fn first_from(&self, block: u64) -> Option<u64> {
        self.entries.range(block..).next().map(|(block, _)| *block)
    }

    /// Corrects what was read from the file for the blocks from `first` on.
    pub(super) fn correct(&self, first: u64, entries: &mut [Entry]) {
        for (block, (entry, _)) in self.entries.range(first..first + entries.len() as u64) {
            entries[(block - first) as usize] = *entry;
        }
    }

    /// Give the result to [`Self::end_sync`] if the sync succeeds.
    pub(super) fn begin_sync(&mut self) -> Round {
        self.round.0 += 1;
        self.round
    }

    pub(super) fn end_sync(&mut self, began: Round) {
        self.entries.retain(|_, (_, round)| *round >= began);
    }
}

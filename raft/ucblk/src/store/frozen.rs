//! An image as it was at one moment, which is read once from its start to its end while entries go on changing it. Its methods block.
//!
//! Before an entry changes a block that has not been read yet, the block is copied to a second, temporary image. Whatever goes wrong
//! with that fails the reader, and never the entry.

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::ops::Range;
use std::sync::{Arc, Mutex};

use super::image::{Image, Mismatch, Rest};
use super::room::Room;
use super::sparse::{BLOCK, BLOCK_BYTES};
use crate::machine::Effect;
use crate::proto::Patch;

pub(crate) struct Frozen {
    image: Arc<Image>,
    /// The first error is final, and deletes the copies.
    copies: Mutex<io::Result<Copies>>,
}

struct Copies {
    image: Image,
    folder: File,
    /// The blocks that have been copied. Those that were holes are holes in the copy, too.
    blocks: Blocks,
    unread: Range<u64>,
}

/// A sparse bitmap of blocks, which are named by their offsets.
#[derive(Default)]
struct Blocks(BTreeMap<u64, u64>);

impl Blocks {
    fn place(offset: u64) -> (u64, u64) {
        let block = offset / BLOCK_BYTES;
        (block / u64::from(u64::BITS), 1 << (block % u64::from(u64::BITS)))
    }

    fn contains(&self, offset: u64) -> bool {
        let (word, bit) = Self::place(offset);
        self.0.get(&word).is_some_and(|bits| bits & bit != 0)
    }

    fn insert(&mut self, offset: u64) {
        let (word, bit) = Self::place(offset);
        *self.0.entry(word).or_default() |= bit;
    }

    fn forget_below(&mut self, offset: u64) {
        self.0 = self.0.split_off(&Self::place(offset).0);
    }
}

impl Copies {
    /// The unread blocks that a range touches.
    fn unread_in(&self, range: Range<u64>) -> Range<u64> {
        let start = range.start - range.start % BLOCK_BYTES;
        start.max(self.unread.start)..range.end.next_multiple_of(BLOCK_BYTES).min(self.unread.end)
    }

    /// Reads blocks of the live image. Damage counts only in those that have no copy.
    fn read_live(&self, live: &Image, range: Range<u64>) -> io::Result<Vec<u8>> {
        let (data, bad) = live.inspect(range)?;
        let needed = bad.into_iter().find(|block| !self.blocks.contains(*block));
        needed.map_or(Ok(data), |block| Err(io::Error::other(Mismatch(block))))
    }

    fn add(&mut self, live: &Image, range: Range<u64>) -> io::Result<()> {
        let range = self.unread_in(range);
        if range.clone().step_by(BLOCK).all(|block| self.blocks.contains(block)) {
            return Ok(());
        }
        if Room::of(&self.folder).is_tight {
            return Err(io::Error::other("the disk has no room for the blocks that change during the snapshot"));
        }
        let data = self.read_live(live, range.clone())?;
        for (offset, block) in range.step_by(BLOCK).zip(data.chunks(BLOCK)) {
            if !self.blocks.contains(offset) {
                self.image.write_sparsely(offset, block)?;
                self.blocks.insert(offset);
            }
        }
        Ok(())
    }

    fn add_allocated(&mut self, live: &Image, range: Range<u64>) -> io::Result<()> {
        let mut rest = self.unread_in(range);
        while let Some(piece) = live.next_piece(rest.clone())? {
            rest.start = piece.end;
            self.add(live, piece)?;
        }
        Ok(())
    }

    fn next(&mut self, live: &Image) -> io::Result<Option<Patch>> {
        let offset = live.next_used(self.unread.start)?.min(self.image.next_used(self.unread.start)?);
        if self.unread.is_empty() || offset >= self.unread.end {
            return live.check_holes().map(|()| None);
        }
        let piece = self.image.piece(offset);
        let mut data = self.read_live(live, piece.clone())?;
        for (offset, block) in piece.clone().step_by(BLOCK).zip(data.chunks_mut(BLOCK)) {
            if self.blocks.contains(offset) {
                block.copy_from_slice(&self.image.read(offset..offset + block.len() as u64)?);
            }
        }
        if piece.clone().step_by(BLOCK).any(|block| self.blocks.contains(block)) {
            self.image.zero(piece.clone(), Rest::Trusted)?;
        }
        self.blocks.forget_below(piece.end);
        self.unread.start = piece.end;
        Ok(Some(Patch::filling(offset, data.into())))
    }
}

impl Frozen {
    /// `empty` is a new image of the same size, on the disk of `folder`. No entry may be changing `image` now, and each later one must
    /// pass [`Self::prepare_for`].
    pub(super) fn new(image: Arc<Image>, empty: Image, folder: File) -> Self {
        let copies = Copies { unread: 0..empty.size(), image: empty, folder, blocks: Blocks::default() };
        Self { image, copies: Ok(copies).into() }
    }

    pub(super) fn prepare_for(&self, effect: &Effect) {
        let mut state = self.copies.lock().unwrap();
        let Ok(copies) = &mut *state else { return };
        let added = match effect {
            Effect::Write { offset, data } => copies.add(&self.image, *offset..offset + data.len() as u64),
            Effect::Zero(range) => copies.add_allocated(&self.image, range.clone()),
            Effect::Grow(_) | Effect::Checksum { .. } => Ok(()),
        };
        if let Err(error) = added {
            *state = Err(error);
        }
    }

    /// The data of the next piece that has any. After a [`Mismatch`] it may be called again, when the block has been repaired.
    pub(super) fn next(&self) -> io::Result<Option<Patch>> {
        match &mut *self.copies.lock().unwrap() {
            Ok(copies) => copies.next(&self.image),
            Err(error) => Err(io::Error::other(error.to_string())),
        }
    }
}

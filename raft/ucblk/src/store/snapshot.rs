//! A snapshot is the last checkpoint and the live image, so taking one copies nothing.
//!
//! The image may be newer than the checkpoint. The receiver repairs that by applying the entries after the checkpoint, because entries
//! only overwrite, and it answers reads only as a leader that has applied them all.
//!
//! Each piece of a whole image has a CRC32C of its rest in 4 bytes, an offset in 8 bytes, both
//! little-endian, and data. Blocks of zeroes in it become holes, unless it has nothing else. So zeroes that were written stay allocated.

use std::io;
use std::ops::Range;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use tokio::time::Instant;

use super::changes::Changes;
use super::delta::Base;
use super::folder::Folder;
use super::image::{Image, Rest};
use super::sparse::{is_zero, runs};
use crate::machine::{Machine, check_range};
use crate::proto::Identity;
use crate::types::{MAX_IO, damaged};

const HEAD: usize = 12;

#[derive(Clone)]
pub(crate) struct Snapshot {
    pub(super) machine: Machine,
    pub(super) image: Arc<Image>,
    pub(super) home: Arc<Home>,
    /// The receiver's image, if only the differences are to be sent.
    pub(crate) base: Option<Base>,
}

/// What a replica needs to send and to receive snapshots.
pub(crate) struct Home {
    pub(crate) id: u64,
    pub(crate) name: String,
    pub(crate) folder: Folder,
    pub(super) shared: Arc<Transfers>,
    pub(super) changes: Mutex<Changes>,
    /// The highest N of a file `data.N` so far.
    pub(super) last_image: AtomicU64,
    /// Snapshots that have begun to arrive.
    pub(crate) transfers: AtomicU64,
    /// The bytes of all of them.
    pub(crate) received: AtomicU64,
    /// The bytes of room that were missing for the last one.
    pub(crate) lacking: AtomicU64,
    /// The bytes so far, while one arrives.
    pub(crate) receiving: Mutex<Option<u64>>,
}

/// What the transfers of a node share.
pub(crate) struct Transfers {
    /// Limits the images that it sends.
    pub(crate) pace: Pace,
    /// Locked while an image arrives. Two at once would count on the same room.
    pub(super) intake: tokio::sync::Mutex<()>,
}

impl Transfers {
    pub(crate) fn new(rate: u64) -> Self {
        Self { pace: Pace::new(rate), intake: ().into() }
    }
}

/// Keeps its users together below a number of bytes per second.
pub(crate) struct Pace {
    rate: u64,
    free_at: tokio::sync::Mutex<Instant>,
}

impl Pace {
    pub(crate) fn new(rate: u64) -> Self {
        Self { rate, free_at: Instant::now().into() }
    }

    /// A wait that is cancelled costs the others nothing.
    pub(crate) async fn wait(&self, bytes: usize) {
        let called = Instant::now();
        let mut free_at = self.free_at.lock().await;
        let turn = called.max(*free_at);
        if turn > Instant::now() {
            tokio::time::sleep_until(turn).await;
        }
        *free_at = turn + Duration::from_secs_f64(bytes as f64 / self.rate as f64);
    }
}

/// Fills in the head of a piece.
fn seal(offset: u64, mut piece: Vec<u8>) -> Bytes {
    piece[4..HEAD].copy_from_slice(&offset.to_le_bytes());
    let crc = crc32c::crc32c(&piece[4..]);
    piece[..4].copy_from_slice(&crc.to_le_bytes());
    piece.into()
}

/// Cuts an image into pieces.
pub(super) struct Cutter {
    image: Arc<Image>,
    rest: Range<u64>,
    /// The last allocated range that was looked up. Finding its end is slow in a large file.
    extent: Range<u64>,
}

impl Cutter {
    pub(super) fn new(image: Arc<Image>, size: u64) -> Self {
        Self { image, rest: 0..size, extent: 0..0 }
    }

    /// The next piece of data without the zeroes at its end, and then one for each allocated range of zeroes in it.
    pub(super) fn next(&mut self) -> io::Result<Option<Vec<Bytes>>> {
        let Some(range) = self.image.next_piece(self.rest.clone())? else { return Ok(None) };
        self.rest.start = range.end;
        let mut piece = [&[0; HEAD][..], &self.image.read(range.clone())?].concat();
        let mut pieces = Vec::new();
        let mut len = 0;
        for (run, is_zero) in runs(&piece[HEAD..]) {
            match is_zero {
                true => self.add_zeroes(range.start + run.start as u64..range.start + run.end as u64, &mut pieces)?,
                false => len = run.end,
            }
        }
        piece.truncate(HEAD + len);
        pieces.insert(0, seal(range.start, piece));
        Ok(Some(pieces))
    }

    fn add_zeroes(&mut self, mut run: Range<u64>, pieces: &mut Vec<Bytes>) -> io::Result<()> {
        while !run.is_empty() {
            if run.start >= self.extent.end {
                self.extent = self.image.next_extent(run.start)?;
            }
            let part = run.start.max(self.extent.start)..run.end.min(self.extent.end);
            // A file system that cannot find holes reports all of a sparse file as allocated.
            if part.is_empty() || self.extent.end - self.extent.start > self.image.allocated() {
                break;
            }
            pieces.push(seal(part.start, vec![0; HEAD + (part.end - part.start) as usize]));
            run.start = part.end;
        }
        Ok(())
    }
}

/// The offset and the data of a piece.
pub(super) fn parse_piece(size: u64, piece: &[u8]) -> io::Result<(u64, &[u8])> {
    let checked = piece.split_first_chunk().filter(|(crc, rest)| u32::from_le_bytes(**crc) == crc32c::crc32c(rest));
    let (offset, data) =
        checked.and_then(|(_, rest)| rest.split_first_chunk()).ok_or_else(|| damaged("a piece is damaged"))?;
    let offset = u64::from_le_bytes(*offset);
    check_range(size, offset, data.len() as u64, MAX_IO as u64).map_err(damaged)?;
    Ok((offset, data))
}

pub(super) fn write_piece(image: &Image, piece: &[u8]) -> io::Result<()> {
    let (offset, data) = parse_piece(image.size(), piece)?;
    if is_zero(data) { image.write(offset, data, Rest::Checked) } else { image.write_sparsely(offset, data) }
}

impl Home {
    pub(crate) fn identity(&self, size: u64) -> Identity {
        Identity { id: self.id, name: self.name.clone(), size, is_unfinished: false }
    }

    /// Makes an empty image, which is deleted with its last reference unless it is kept. It blocks.
    pub(super) fn new_image(&self, size: u64) -> io::Result<Image> {
        Image::create(&self.folder, self.next_number(), size)
    }

    /// As [`Self::new_image`], for one that will never be kept. Its failures do not stop the replica.
    pub(crate) fn scratch_image(&self, size: u64) -> io::Result<Image> {
        Image::create(&self.folder.scratch(), self.next_number(), size)
    }

    fn next_number(&self) -> u64 {
        self.last_image.fetch_add(1, Ordering::Relaxed) + 1
    }
}

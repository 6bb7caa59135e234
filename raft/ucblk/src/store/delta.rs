//! Finds the blocks in which another replica's image differs, by their hashes.
//!
//! The stored checksums do not serve for that, because the other node may have CRCs, and a guest could make two blocks with one XXH3.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use ring::digest::{SHA256, digest};
use tokio::task::JoinSet;

use super::changes::Missed;
use super::file::blocking;
use super::image::{Image, PIECE};
use super::sparse::BLOCK;
use crate::proto::{HashReply, Patch, Run};
use crate::types::damaged;

/// The first half of a block's SHA-256, or one of the two values below.
type Hash = [u8; 16];
const HOLE: Hash = [0; 16];
/// The block is damaged or unreadable, so it differs from all others.
const UNKNOWN: Hash = [0xff; 16];

/// The image that a transfer changes in place.
#[derive(Clone)]
pub(crate) struct Base {
    /// What its replica has reported before the first hash. That accepts patches only while it has not changed.
    pub(crate) revision: u64,
    /// The number of entries that it has applied, at least, with this revision.
    pub(crate) applied: u64,
    /// The last transfer has filled its disk. So a first pass, which costs a comparison of its own, sends only the holes.
    pub(crate) lacks_room: bool,
    /// Asks for the hashes from an offset on.
    pub(crate) ask: Arc<dyn Fn(u64) -> BoxFuture<'static, io::Result<HashReply>> + Send + Sync>,
}

fn hash(image: &Image, offset: u64, data: &[u8]) -> io::Result<Vec<Hash>> {
    let hash = |(block, is_hole): (&[u8], bool)| match is_hole {
        true => HOLE,
        false => *digest(&SHA256, block).as_ref().first_chunk().expect("SHA-256 has 32 bytes"),
    };
    Ok(data.chunks(BLOCK).zip(image.holes(offset, data)?).map(hash).collect())
}

/// The hashes of the piece at `offset`, for the replica that will patch it. It blocks.
pub(super) fn hashes(image: &Image, offset: u64) -> Bytes {
    let piece = image.piece(offset);
    let known = image.inspect(piece.clone()).and_then(|(data, bad)| {
        let mut hashes = hash(image, offset, &data)?;
        bad.into_iter().for_each(|block| hashes[(block - offset) as usize / BLOCK] = UNKNOWN);
        Ok(hashes)
    });
    known.unwrap_or_else(|_| vec![UNKNOWN; piece.step_by(BLOCK).count()]).into_flattened().into()
}

/// What makes a piece with the hashes `theirs` equal to this one. Missing hashes stand for holes.
fn difference(image: &Image, piece: std::ops::Range<u64>, theirs: &[u8]) -> io::Result<Patch> {
    let (data, damaged) = image.inspect(piece.clone())?;
    let data = Bytes::from(data);
    let theirs = theirs.as_chunks().0.iter().chain(std::iter::repeat(&HOLE));
    let wanted = |(own, theirs): (Hash, &Hash)| (own != *theirs).then_some(own == HOLE);
    let mut is_hole_if_wanted: Vec<_> = hash(image, piece.start, &data)?.into_iter().zip(theirs).map(wanted).collect();
    for block in &damaged {
        is_hole_if_wanted[(block - piece.start) as usize / BLOCK] = None;
    }

    let mut runs = Vec::new();
    let mut start = 0;
    for blocks in is_hole_if_wanted.chunk_by(PartialEq::eq) {
        let end = data.len().min(start + blocks.len() * BLOCK);
        let offset = piece.start + start as u64;
        runs.extend(blocks[0].map(|is_hole| match is_hole {
            true => Run { offset, data: Bytes::new(), hole: (end - start) as u64 },
            false => Run { offset, data: data.slice(start..end), hole: 0 },
        }));
        start = end;
    }
    Ok(Patch { runs, damaged })
}

/// Walks an image and the hashes of its base together.
pub(super) struct Differ {
    image: Arc<Image>,
    size: u64,
    base: Base,
    missed: Missed,
    sends_only_holes: bool,
    offset: u64,
    /// The hashes of the pieces below `known_to` that are not holes in the base.
    theirs: BTreeMap<u64, Bytes>,
    known_to: u64,
    /// The call for the next hashes after `known_to`, so that both sides read at the same time.
    asked: JoinSet<io::Result<HashReply>>,
}

impl Differ {
    pub(super) fn new(image: Arc<Image>, size: u64, base: Base, missed: Missed) -> Self {
        Self {
            image,
            size,
            sends_only_holes: base.lacks_room,
            base,
            missed,
            offset: 0,
            theirs: BTreeMap::new(),
            known_to: 0,
            asked: JoinSet::new(),
        }
    }

    async fn learn(&mut self) -> io::Result<()> {
        let reply = match self.asked.join_next().await {
            Some(reply) => reply??,
            None => (self.base.ask)(self.offset).await?,
        };
        let end = reply.end.min(self.size.next_multiple_of(PIECE));
        let mut offsets = reply.pieces.iter().map(|piece| piece.offset).chain([end]);
        if end <= self.offset || !offsets.all(|offset| offset.is_multiple_of(PIECE)) {
            return Err(damaged("the hashes are of other pieces than those asked for"));
        }
        self.theirs = reply.pieces.into_iter().map(|piece| (piece.offset, piece.hashes)).collect();
        self.known_to = end;
        let next = self.missed.next(end);
        if next < self.size {
            self.asked.spawn((self.base.ask)(next));
        }
        Ok(())
    }

    /// The patch for the next piece that may differ and has data on either side. It is empty if they are equal.
    pub(super) async fn next(&mut self) -> io::Result<Option<Patch>> {
        if self.sends_only_holes {
            if let Some(mut patch) = self.next_in_pass().await? {
                patch.runs.retain(|run| run.hole > 0);
                patch.damaged.clear();
                return Ok(Some(patch));
            }

            // The second pass may get hashes from before the last holes have arrived. A block that looks equal by those has been
            // written again during the transfer, so the log has it.
            self.sends_only_holes = false;
            self.offset = 0;
            self.known_to = 0;
            self.asked = JoinSet::new();
        }
        self.next_in_pass().await
    }

    async fn next_in_pass(&mut self) -> io::Result<Option<Patch>> {
        loop {
            self.offset = self.missed.next(self.offset);
            if self.offset >= self.size {
                break;
            }
            if self.offset >= self.known_to {
                self.learn().await?;
            }
            let (image, from) = (self.image.clone(), self.offset);
            let own = blocking(move || image.next_used(from)).await?;
            let offset = self.theirs.range(from..).next().map_or(own, |(theirs, _)| own.min(*theirs));
            if offset >= self.known_to.min(self.size) {
                self.offset = self.known_to;
                continue;
            }
            if offset > from {
                self.offset = offset;
                continue;
            }
            self.offset = offset + PIECE;
            let image = self.image.clone();
            let piece = offset..self.offset.min(self.size);
            let theirs = self.theirs.remove(&offset).unwrap_or_default();
            return blocking(move || difference(&image, piece, &theirs)).await.map(Some);
        }
        let image = self.image.clone();
        blocking(move || image.check_holes()).await.map(|()| None)
    }
}
